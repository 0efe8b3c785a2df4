//! Saves the runs whose stubs name a missing or damaged file, but whose records the storage still has: in the sound parts of
//! that file, or in another upload of the same day. They are copied into a new file.

use std::collections::BTreeSet;
use std::ops::Range;

use everstep_base::blocking;
use everstep_cluster::Target;
use proto::Message;
use statemachine::archive::{file_of, op, to_op, Entry, File, FileId, Settle};
use statemachine::tables::{self, RunKey, WaitingKey};
use statemachine::time::nanos_of_timestamp;
use statemachine::visibility;
use tokio::time::Instant;

use crate::folders::{day_folder, parse_number, Folders, RUNS};
use crate::new_file::{self, NewFile};
use crate::runs_file::{digest, info, Head};
use crate::{flush, index, record, Archive, ArchiveError, CALL_TIMEOUT};

/// The sound records of a lost file's runs.
#[derive(Default)]
pub(crate) struct Salvaged {
    file: NewFile,
    /// In the order of the file's runs.
    pub(crate) workflow_ids: Vec<String>,
    /// The ids of the runs that are in `file` already, or erased.
    done: BTreeSet<String>,
}

/// A record that may replace a lost one.
struct Candidate {
    key: WaitingKey,
    workflow_id: String,
    run_id: String,
    entry: Entry,
    range: Range<u64>,
}

fn unless_damaged<T>(read: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
    read.map(Some).or_else(|error| error.into_problem().map(|_| None))
}

impl Archive {
    pub(crate) async fn find_records(&self, folders: &Folders<'_>, lost: &File) -> Result<Salvaged, ArchiveError> {
        let day = lost.id.unwrap_or_default().day;
        let mut salvaged = Salvaged { done: folders.erased(day).await?, ..Default::default() };
        let rows = self.files(folders.namespace, day).await?;
        for object in folders.storage.list(&day_folder(&folders.of_runs, day)).await? {
            let Some(id) = parse_number(&object.name, RUNS).map(|number| FileId { day, number }) else { continue };
            let row = rows.iter().find(|row| row.id == Some(id));
            if row.is_some_and(|row| {
                row.first_close_time > lost.last_close_time || row.last_close_time < lost.first_close_time
            }) {
                continue;
            }
            let Some(head) = unless_damaged(Head::read(folders, id).await)? else {
                if lost.id == Some(id) {
                    self.read_by_index(folders, id, &mut salvaged).await?;
                }
                continue;
            };
            let is_vouched_for = row.is_some_and(|row| row.digest == head.digest());
            let candidates = self.candidates(folders, lost, &head, is_vouched_for).await?;
            salvaged.read(folders, id, candidates).await?;
        }
        Ok(salvaged)
    }

    /// Adds the sound records of a file whose table of contents is damaged. Its index names the runs, and their stubs the places.
    async fn read_by_index(
        &self,
        folders: &Folders<'_>,
        id: FileId,
        salvaged: &mut Salvaged,
    ) -> Result<(), ArchiveError> {
        let (namespace, name) = (folders.namespace, folders.runs(id));
        let index = folders.storage.read_plain(&folders.index(id)).await?.unwrap_or_default();
        for (workflow_id, run_id) in blocking::in_place(|| index::ids(index)) {
            let stub = self.stub(namespace, (&workflow_id, &run_id), Instant::now() + CALL_TIMEOUT).await?.stub;
            let key = RunKey::new(&namespace.id, &workflow_id, &run_id);
            let Some((stub, key)) = stub.filter(|stub| file_of(stub) == id).zip(key) else { continue };
            let record = unless_damaged(folders.read(&name, stub.offset..stub.offset + stub.bytes).await)?;
            let Some(record) = record.filter(|record| digest(record) == stub.digest) else { continue };
            let rows = blocking::in_place(|| record::decode(&record, (&namespace.id, &workflow_id, &run_id)));
            if let Some(run) = tables::run(&rows.unwrap_or_default(), key)?.filter(|_| salvaged.done.insert(run_id)) {
                let info = visibility::info_with_priority(&run).encode_to_vec().into();
                salvaged.file.add(WaitingKey::new(&namespace.id, stub.close_time, key), &workflow_id, info, &record);
                salvaged.workflow_ids.push(workflow_id);
            }
        }
        Ok(())
    }

    /// Returns a file's records of the runs whose stubs name `lost`. Each matches a digest in a shard: its file's, or its stub's.
    async fn candidates(
        &self,
        folders: &Folders<'_>,
        lost: &File,
        head: &Head,
        is_vouched_for: bool,
    ) -> Result<Vec<Candidate>, ArchiveError> {
        let (namespace, mut found) = (folders.namespace, Vec::new());
        let in_period = head.records().filter_map(|(entry, range)| {
            let run = info(entry)?;
            let (ids, close_time) = (run.execution?, nanos_of_timestamp(&run.close_time?));
            let key =
                WaitingKey::new(&namespace.id, close_time, RunKey::new(&namespace.id, &ids.workflow_id, &ids.run_id)?);
            let candidate =
                Candidate { key, workflow_id: ids.workflow_id, run_id: ids.run_id, entry: entry.clone(), range };
            (lost.first_close_time..=lost.last_close_time).contains(&close_time).then_some(candidate)
        });
        for it in Vec::from_iter(in_period) {
            let stub = self.stub(namespace, (&it.workflow_id, &it.run_id), Instant::now() + CALL_TIMEOUT).await?.stub;
            let stub = stub.filter(|stub| Some(file_of(stub)) == lost.id && stub.close_time == it.key.close_time);
            found.extend(stub.is_some_and(|stub| is_vouched_for || stub.digest == it.entry.digest).then_some(it));
        }
        Ok(found)
    }

    /// Returns the number of saved runs.
    pub(crate) async fn salvage(&self, folders: &Folders<'_>, lost: &File) -> Result<u64, ArchiveError> {
        let Salvaged { file, workflow_ids, .. } = self.find_records(folders, lost).await?;
        if workflow_ids.is_empty() {
            return Ok(0);
        }
        let ((encoded, file, runs), namespace_id) = (file.encode(folders).await?, &folders.namespace.id);
        new_file::write(folders, file.id.unwrap_or_default(), encoded).await?;
        // After a split, the runs belong to several shards.
        for (run, workflow_id) in runs.into_iter().zip(&workflow_ids) {
            let op = to_op(namespace_id, op::Kind::Settle(Settle { file: Some(file.clone()), runs: vec![run] }));
            let target = Target::Workflow { namespace_id, workflow_id };
            flush::page_of(self.router.propose(target, op, Instant::now() + CALL_TIMEOUT).await?)?;
        }
        Ok(file.runs.into())
    }
}

impl Salvaged {
    /// Adds the candidates whose records are sound. They are read one by one only if they cannot be read together.
    async fn read(
        &mut self,
        folders: &Folders<'_>,
        id: FileId,
        candidates: Vec<Candidate>,
    ) -> Result<(), ArchiveError> {
        let Some((first, last)) = candidates.first().zip(candidates.last()) else { return Ok(()) };
        let (name, start) = (folders.runs(id), first.range.start);
        let together = unless_damaged(folders.read(&name, start..last.range.end).await)?;
        for Candidate { key, workflow_id, run_id, entry, range } in candidates {
            let record = match &together {
                Some(all) => Some(all.slice((range.start - start) as usize..(range.end - start) as usize)),
                None => unless_damaged(folders.read(&name, range).await)?,
            };
            if let Some(record) = record.filter(|record| digest(record) == entry.digest && self.done.insert(run_id)) {
                self.file.add(key, &workflow_id, entry.info, &record);
                self.workflow_ids.push(workflow_id);
            }
        }
        Ok(())
    }
}
