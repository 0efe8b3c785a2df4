//! Reads every byte of an archive, and compares it with what the cluster has written.

use std::collections::BTreeSet;

use everstep_base::{blocking, boxed};
use statemachine::archive::{VerifyArchiveRequest, VerifyArchiveResponse};
use statemachine::state::Namespace;
use statemachine::Reject;

use crate::folders::{given_up, Folders, RUNS};
use crate::runs_file::{again_if_damaged, digest, info, is_among, Head};
use crate::walk::{Found, Walk};
use crate::{lost, Archive, ArchiveError};

/// Records are read together until they have this size.
const PART_BYTES: u64 = 8 << 20;

impl Archive {
    #[boxed]
    pub async fn verify(
        &self,
        namespace: &Namespace,
        request: VerifyArchiveRequest,
    ) -> Result<VerifyArchiveResponse, ArchiveError> {
        let (folders, _maintaining) = (self.folders(namespace)?, self.maintaining.lock().await);
        if let Some(name) = request
            .give_up
            .iter()
            .find(|name| !name.starts_with(&folders.path(&folders.of_runs)) || !name.ends_with(RUNS))
        {
            let why =
                format!("{name:?} is no file of histories in this archive: give its whole name, as `verify` prints it");
            return Err(Reject::invalid_argument(why).into());
        }
        if request.repair {
            folders.storage.prepare_writes().await?;
        }
        folders.storage.check_key_object().await?;
        let mut walk = Walk::new(self, &folders, request.cursor.clone().unwrap_or_default(), request.first_day).await?;
        let mut response = VerifyArchiveResponse::default();
        while let Some(found) = walk.next().await? {
            let checked = match request.give_up.contains(&folders.path(&folders.runs(found.id))) {
                true => self.give_up(&folders, &found, &mut response).await,
                false => self.check_file(&folders, &found, &walk.erased, request.repair, &mut response).await,
            };
            if let Err(error) = checked {
                response.problems.push(error.into_problem()?);
            }
            response.files += 1;
        }
        for row in Vec::from_iter(walk.given_up.iter().filter_map(|file| file.row.as_ref())) {
            let saved = match request.repair {
                true => self.save_runs(&folders, row).await,
                false => self.check_given_up(&folders, row).await.map(|()| 0),
            };
            match saved {
                Ok(runs) => response.requeued += runs,
                Err(error) => response.problems.push(error.into_problem()?),
            }
        }
        response.problems.extend(walk.strays.iter().map(|name| format!("{name} is no index of this archive")));
        response.cursor = walk.into_cursor();
        if response.cursor.is_none() {
            response.backlog = Some(self.backlog(namespace, i64::MAX).await?);
        }
        Ok(response)
    }

    async fn check_file(
        &self,
        folders: &Folders<'_>,
        found: &Found,
        erased: &BTreeSet<String>,
        repair: bool,
        response: &mut VerifyArchiveResponse,
    ) -> Result<(), ArchiveError> {
        if found.is_lone_index(folders).await? {
            response.repaired += u64::from(check_lone_index(folders, found, repair).await?);
            return Ok(());
        }
        if erased.contains(&given_up(found.id)) {
            let record = folders.path(&format!("{}/{}", folders.erased_folder(found.id.day), given_up(found.id)));
            let why = format!("it was given up, so erasures have skipped it; repeat them, and delete {record}");
            return Err(folders.damaged(&folders.runs(found.id), &why));
        }
        let head = match (again_if_damaged(|| check_runs(folders, found)).await, &found.row) {
            (Err(ArchiveError::Damaged(problem)), Some(row)) => {
                let advice = if repair {
                    response.requeued += self.save_runs(folders, row).await?;
                    "put a copy back, or see `--give-up`"
                } else {
                    "run `--repair` to save what is left of it, and then put a copy back, or see `--give-up`"
                };
                return Err(ArchiveError::Damaged(format!("{problem} ({}); {advice}", lost::describe(row))));
            }
            (checked, _) => checked?,
        };
        let entries = || head.contents.entries.iter();
        match check_rest(folders, found, &head, erased).await {
            Err(ArchiveError::Damaged(_)) if repair => {
                let runs = entries().filter_map(info).filter_map(|run| run.execution);
                let runs = runs.filter(|run| erased.contains(&run.run_id)).map(|run| (run.run_id, run.workflow_id));
                self.erase_runs(folders, found.id, &runs.collect()).await?;
                response.repaired += 1;
            }
            checked => checked?,
        }
        if found.row.is_some() {
            response.runs +=
                entries().filter(|entry| !entry.info.is_empty() && !is_among(entry, erased)).count() as u64;
        }
        Ok(())
    }

    async fn give_up(
        &self,
        folders: &Folders<'_>,
        found: &Found,
        response: &mut VerifyArchiveResponse,
    ) -> Result<(), ArchiveError> {
        if folders.has_runs(found.id).await? {
            let path = folders.path(&folders.runs(found.id));
            return Err(ArchiveError::Damaged(format!(
                "{path} is not missing, so it is not given up; run `--repair`, and move it away first"
            )));
        }
        if let Some(row) = &found.row {
            response.requeued += self.save_runs(folders, row).await?;
        }
        lost::give_up(folders, found.id).await?;
        response.repaired += 1;
        Ok(())
    }
}

/// Reports or deletes an index without a file of runs. Returns whether it was deleted.
async fn check_lone_index(folders: &Folders<'_>, found: &Found, repair: bool) -> Result<bool, ArchiveError> {
    let index = folders.index(found.id);
    match folders.storage.read_plain(&index).await? {
        None => Ok(false),
        Some(_) if repair => Ok(folders.storage.delete(&index).await.map(|()| true)?),
        Some(_) => Err(folders.damaged(&index, "it is the index of no file; `--repair` deletes it")),
    }
}

/// Checks what cannot be repaired: the table of contents and the records.
async fn check_runs(folders: &Folders<'_>, found: &Found) -> Result<Head, ArchiveError> {
    let (name, head) = (folders.runs(found.id), Head::read(folders, found.id).await?);
    if found.row.as_ref().is_some_and(|row| row.digest != head.digest()) {
        return Err(folders.damaged(&name, "it has other runs than the cluster has written"));
    }
    if found.bytes.is_some_and(|bytes| bytes != head.file_bytes()) {
        return Err(folders.damaged(&name, "it was cut short or extended"));
    }
    let records = Vec::from_iter(head.records());
    let mut rest = records.as_slice();
    while let Some((_, first)) = rest.first() {
        let count = rest.partition_point(|(_, range)| range.end - first.start <= PART_BYTES).max(1);
        let (part, start) = (rest.split_off(..count).unwrap_or_default(), first.start);
        let data = folders.read(&name, start..part.last().map_or(start, |(_, range)| range.end)).await?;
        let is_sound = |(entry, range): &(&statemachine::archive::Entry, std::ops::Range<u64>)| {
            let record = &data[(range.start - start) as usize..(range.end - start) as usize];
            if entry.info.is_empty() {
                record.iter().all(|byte| *byte == 0)
            } else {
                digest(record) == entry.digest
            }
        };
        if !blocking::in_place(|| part.iter().all(is_sound)) {
            return Err(folders.damaged(&name, "a record was changed"));
        }
    }
    Ok(head)
}

/// Checks what writing the file again would mend: its index, and that its erased runs are gone.
async fn check_rest(
    folders: &Folders<'_>,
    found: &Found,
    head: &Head,
    erased: &BTreeSet<String>,
) -> Result<(), ArchiveError> {
    let name = folders.index(found.id);
    let problem = if blocking::in_place(|| head.contents.entries.iter().any(|entry| is_among(entry, erased))) {
        folders.damaged(&folders.runs(found.id), "it still has a run that was erased")
    } else {
        match folders.storage.read_plain(&name).await? {
            Some(index) if digest(&index) == head.contents.index_digest => return Ok(()),
            Some(_) => folders.damaged(&name, "it was changed, or belongs to another file"),
            // The upload was interrupted or is under way, so the runs are in another file too, or still in the cluster.
            None if found.row.is_none() => return Ok(()),
            None => folders.missing(&name),
        }
    };
    Err(ArchiveError::Damaged(format!("{problem}; `--repair` mends that")))
}
