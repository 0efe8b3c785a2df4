//! Reads every byte of an archive, and compares it with what the cluster has written.

use std::collections::BTreeSet;

use everstep_base::{blocking, boxed};
use statemachine::archive::{VerifyArchiveRequest, VerifyArchiveResponse};
use statemachine::state::Namespace;

use crate::folders::Folders;
use crate::runs_file::{again_if_damaged, digest, is_among, rewrite, Head};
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
        let mut walk = Walk::new(self, &folders, request.cursor.unwrap_or_default(), request.first_day).await?;
        let mut response = VerifyArchiveResponse::default();
        while let Some(found) = walk.next().await? {
            let checked = async {
                let head = again_if_damaged(|| check_runs(&folders, &found)).await?;
                match check_rest(&folders, &found, &head, &walk.erased).await {
                    Err(ArchiveError::Damaged(_)) if request.repair => {
                        rewrite(&folders, found.id).await?;
                        response.repaired += 1;
                    }
                    checked => checked?,
                }
                Ok::<_, ArchiveError>(head.contents.entries.iter().filter(|entry| !entry.info.is_empty()).count() as u64)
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
