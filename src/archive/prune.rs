//! Deletes an archive's oldest days: first the shards' stubs, so that none names a missing file, and then the objects.

use chrono::TimeDelta;
use everstep_base::{boxed, clock};
use futures::future::try_join_all;
use statemachine::Reject;
use statemachine::archive::{FileId, PruneArchiveRequest, PruneArchiveResponse, Remove, day_of, op, start_of, to_op};
use statemachine::state::Namespace;
use tokio::time::Instant;

use crate::folders::Folders;
use crate::walk::stored_days;
use crate::{Archive, ArchiveError, READS_MAX, STEP_TIME};

impl Archive {
    #[boxed]
    pub async fn prune(
        &self,
        namespace: &Namespace,
        request: PruneArchiveRequest,
    ) -> Result<PruneArchiveResponse, ArchiveError> {
        let folders = self.folders(namespace)?;
        if request.before_day > day_of(clock::now()) {
            return Err(Reject::invalid_argument("only days that are over can be pruned; days count in UTC").into());
        }
        if request.dry_run {
            return self.count_prunable(namespace, request).await;
        }
        let mut cursor = self.after_uploads(namespace, request.cursor).await?;
        let (end, mut response) = (Instant::now() + STEP_TIME, PruneArchiveResponse::default());
        let closed_until = start_of(request.before_day) - 1;
        let page = |from| to_op(&namespace.id, op::Kind::Remove(Remove { closed_until, from, ..Default::default() }));
        if self.sweep(page, &mut cursor, end).await?.is_none() {
            return Ok(PruneArchiveResponse { cursor: Some(cursor), ..response });
        }
        let days = cursor.last.map_or(0, |last| last.day)..request.before_day;
        for day in stored_days(&folders).await?.into_iter().filter(|day| days.contains(day)) {
            cursor.last = Some(FileId { day, number: 0 });
            self.complete_records(&folders, day, &mut self.erased(&folders, day).await?).await?;
            for folder in folders.of_day(day) {
                if !empty(&folders, &folder, end, &mut response.objects).await? {
                    return Ok(PruneArchiveResponse { cursor: Some(cursor), ..response });
                }
            }
        }
        Ok(response)
    }

    async fn count_prunable(
        &self,
        namespace: &Namespace,
        request: PruneArchiveRequest,
    ) -> Result<PruneArchiveResponse, ArchiveError> {
        let mut cursor = request.cursor.unwrap_or_default();
        let (end, mut response) = (Instant::now() + STEP_TIME, PruneArchiveResponse::default());
        while let Some(last_day) = cursor.last.map_or(request.before_day, |last| last.day).checked_sub(1) {
            if Instant::now() >= end {
                return Ok(PruneArchiveResponse { cursor: Some(cursor), ..response });
            }
            let files = self.files(namespace, last_day).await?;
            let Some(first) = files.first() else { break };
            cursor.last = first.id;
            response.runs += files.iter().map(|file| u64::from(file.runs)).sum::<u64>();
        }
        Ok(response)
    }
}

/// Deletes a folder's files, and counts them. Returns false if the time has ended first.
async fn empty(folders: &Folders<'_>, folder: &str, end: Instant, deleted: &mut u64) -> Result<bool, ArchiveError> {
    // The records of erasures stay, because a restore can bring their runs back.
    let objects = folders.storage.list(folder).await?.into_iter();
    let (records, files): (Vec<_>, Vec<_>) = objects.partition(|object| object.name.contains('/'));
    let names = Vec::from_iter(files.iter().map(|file| format!("{folder}/{}", file.name)));
    for names in names.chunks(READS_MAX) {
        if *deleted > 0 && Instant::now() >= end {
            return Ok(false);
        }
        try_join_all(names.iter().map(|name| folders.storage.delete(name))).await?;
        *deleted += names.len() as u64;
    }
    folders.storage.raw().delete_unfinished(folder, TimeDelta::zero())?;
    if records.is_empty() {
        folders.storage.raw().delete_folder(folder)?;
    }
    Ok(true)
}
