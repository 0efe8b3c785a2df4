//! Finds sound records for the stubs that name a missing or damaged file: in that file, or in another upload of the same day.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use everstep_base::blocking;
use everstep_reads::requests::ListedStub;
use statemachine::archive::{File, FileId, Settle, op, to_op};
use statemachine::tables::{self, WaitingKey};
use tokio::time::Instant;

use crate::folders::{Folders, RUNS, day_folder, parse_number};
use crate::new_file::{self, NewFile};
use crate::runs_file::{Head, digest, info};
use crate::{Archive, ArchiveError, CALL_TIMEOUT, PAGE_RUNS, record};

pub(crate) struct Salvage {
    pub(crate) found: NewFile,
    /// The stubs without a record so far, by run id.
    pub(crate) wanted: BTreeMap<String, ListedStub>,
}

/// Where a wanted run may be, with a digest for which a shard vouches.
struct Place {
    run_id: String,
    range: Range<u64>,
    digest: Bytes,
}

impl Archive {
    /// Leaves out erased runs, whose stubs a restore has brought back.
    pub(crate) async fn find_records(
        &self,
        folders: &Folders<'_>,
        lost: &File,
        stubs: Vec<ListedStub>,
    ) -> Result<Salvage, ArchiveError> {
        let day = lost.id.unwrap_or_default().day;
        let (erased, rows) = (folders.erased(day).await?, self.files(folders.namespace, day).await?);
        let stubs = stubs.into_iter().map(|stub| (tables::id_text(&tables::archived_run(&stub.key).run), stub));
        let mut salvage =
            Salvage { found: NewFile::default(), wanted: stubs.filter(|(id, _)| !erased.contains(id)).collect() };
        let is_apart =
            |row: &File| row.first_close_time > lost.last_close_time || row.last_close_time < lost.first_close_time;
        for object in folders.storage.list(&day_folder(&folders.of_runs, day)).await? {
            let Some(id) = parse_number(&object.name, RUNS).map(|number| FileId { day, number }) else { continue };
            let row = rows.iter().find(|row| row.id == Some(id));
            let places = if lost.id == Some(id) {
                salvage.places_of_stubs()
            } else if salvage.wanted.is_empty() || row.is_some_and(is_apart) {
                continue;
            } else {
                match Head::read(folders, id).await {
                    Err(ArchiveError::Damaged(_)) => continue,
                    head => salvage.places_in(&head?, row),
                }
            };
            if !places.is_empty() {
                let file = folders.storage.read_remains(&folders.runs(id)).await?;
                blocking::in_place(|| {
                    for place in places {
                        salvage.add(&folders.namespace.id, &place, &file);
                    }
                });
            }
        }
        Ok(salvage)
    }

    /// Writes a new file, and moves its runs' stubs to it.
    pub(crate) async fn save_records(&self, folders: &Folders<'_>, found: NewFile) -> Result<(), ArchiveError> {
        let erased = self.erased_among(folders, &found.runs).await?;
        let (encoded, file, runs) = found.encode(folders, &erased)?;
        new_file::write(folders, file.id.unwrap_or_default(), encoded).await?;
        // After a split, the runs belong to several shards.
        for runs in runs.chunks(PAGE_RUNS) {
            let settle = |from| op::Kind::Settle(Settle { file: Some(file.clone()), runs: runs.to_vec(), from });
            self.on_all_shards(|from| to_op(&folders.namespace.id, settle(from)), Instant::now() + 6 * CALL_TIMEOUT)
                .await?;
        }
        Ok(())
    }
}

impl Salvage {
    fn places_of_stubs(&self) -> Vec<Place> {
        let stubs = self.wanted.iter().filter_map(|(run_id, listed)| Some((run_id.clone(), listed.stub.clone()?)));
        stubs
            .map(|(run_id, stub)| Place { run_id, range: stub.offset..stub.offset + stub.bytes, digest: stub.digest })
            .collect()
    }

    fn places_in(&self, head: &Head, row: Option<&File>) -> Vec<Place> {
        let is_vouched_for = row.is_some_and(|row| row.digest == head.digest());
        let places = head.records().filter_map(|(entry, range)| {
            let run_id = info(entry)?.execution?.run_id;
            let is_same = self.wanted.get(&run_id)?.stub.as_ref()?.digest == entry.digest;
            (is_same || is_vouched_for).then(|| Place { run_id, range, digest: entry.digest.clone() })
        });
        blocking::in_place(|| places.collect())
    }

    /// Returns `None` unless the record is sound, and has the same end of the run as its stub.
    fn add(&mut self, namespace_id: &str, place: &Place, file: &[u8]) -> Option<()> {
        let record = file.get(place.range.start as usize..place.range.end as usize)?;
        let listed = self.wanted.get(&place.run_id).filter(|_| digest(record) == place.digest)?;
        let key = WaitingKey::new(namespace_id, listed.stub.as_ref()?.close_time, tables::archived_run(&listed.key));
        let run = tables::run(&record::rows(record)?, key.run).ok()?.filter(|run| run.close_time == key.close_time)?;
        self.found.add(key, &run, record);
        self.wanted.remove(&place.run_id).map(drop)
    }
}
