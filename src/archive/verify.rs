//! Reads every byte of an archive, and compares it with what the cluster has written.

use std::collections::BTreeSet;

use everstep_base::{blocking, boxed};
use statemachine::archive::{VerifyArchiveRequest, VerifyArchiveResponse};
use statemachine::state::Namespace;

use crate::folders::{given_up, Folders};
use crate::runs_file::{again_if_damaged, digest, info, is_among, Head};
use crate::walk::{Found, Walk};
use crate::{Archive, ArchiveError};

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
        match request.repair {
            true => folders.storage.prepare_writes().await?,
            false => folders.storage.check_key_object().await?,
        }
        let mut walk = Walk::new(self, &folders, request.cursor.clone().unwrap_or_default(), request.first_day).await?;
        let mut response = VerifyArchiveResponse::default();
        while let Some(found) = walk.next().await? {
            let checked = async {
                if let Some(is_deleted) = drop_index(&folders, &found, &request).await? {
                    response.repaired += u64::from(is_deleted);
                    return Ok(0);
                }
                if walk.erased.contains(&given_up(found.id)) {
                    let record =
                        folders.path(&format!("{}/{}", folders.erased_folder(found.id.day), given_up(found.id)));
                    let why = format!("it was given up, so erasures have skipped it; repeat them, and delete {record}");
                    return Err(folders.damaged(&folders.runs(found.id), &why));
                }
                let head = again_if_damaged(|| check_runs(&folders, &found)).await?;
                match check_rest(&folders, &found, &head, &walk.erased).await {
                    Err(ArchiveError::Damaged(_)) if request.repair => {
                        let runs = head.contents.entries.iter().filter_map(info).filter_map(|run| run.execution);
                        let erased = runs
                            .filter(|run| walk.erased.contains(&run.run_id))
                            .map(|run| (run.run_id, run.workflow_id));
                        self.erase_runs(&folders, found.id, &erased.collect()).await?;
                        response.repaired += 1;
                    }
                    checked => checked?,
                }
                let is_known = found.row.is_some();
                Ok::<_, ArchiveError>(
                    head.contents
                        .entries
                        .iter()
                        .filter(|entry| is_known && !entry.info.is_empty() && !is_among(entry, &walk.erased))
                        .count() as u64,
                )
            };
            match checked.await {
                Ok(runs) => response.runs += runs,
                Err(error) => response.problems.push(error.into_problem()?),
            }
            response.files += 1;
        }
        response.problems.extend(walk.strays.iter().map(|name| format!("{name} is no index of this archive")));
        response.cursor = walk.into_cursor();
        if response.cursor.is_none() {
            response.backlog = Some(self.backlog(namespace, i64::MAX).await?);
        }
        Ok(response)
    }
}

/// Deletes the index of a file whose runs are missing, if the request allows that. Returns whether it has, or `None` for a file
/// that must have its runs.
async fn drop_index(
    folders: &Folders<'_>,
    found: &Found,
    request: &VerifyArchiveRequest,
) -> Result<Option<bool>, ArchiveError> {
    let (runs, index) = (folders.runs(found.id), folders.index(found.id));
    let is_given_up = request.give_up.contains(&folders.path(&runs));
    if is_given_up && folders.has_runs(found.id).await? {
        let path = folders.path(&runs);
        return Err(ArchiveError::Damaged(format!("{path} is not missing, so it is not given up; move it away first")));
    } else if !is_given_up && !found.is_lone_index(folders).await? {
        return Ok(None);
    } else if !is_given_up && folders.storage.read_plain(&index).await?.is_none() {
        return Ok(Some(false));
    } else if !is_given_up && !request.repair {
        return Err(folders.damaged(&index, "it is the index of no file; `--repair` deletes it"));
    }
    folders.storage.delete(&index).await?;
    if is_given_up {
        folders.note_erased(found.id.day, &given_up(found.id)).await?;
    }
    Ok(Some(true))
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
