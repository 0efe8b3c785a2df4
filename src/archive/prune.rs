//! Deletes an archive's oldest days: first the shards' stubs, so that none names a missing file, and then the objects.

use everstep_base::{boxed, clock};
use everstep_cluster::{RouteError, Target};
use statemachine::archive::{day_of, op, start_of, to_op, Cursor, PruneArchiveRequest, PruneArchiveResponse, Remove};
use statemachine::state::Namespace;
use statemachine::Reject;
use tokio::time::{sleep, Instant};

use crate::walk::stored_days;
use crate::{flush, Archive, ArchiveError, CALL_TIMEOUT, STEP_TIME};

/// Delay between ops, so that client requests are not held up.
const PAGE_DELAY: std::time::Duration = std::time::Duration::from_millis(20);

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
        if !self.remove_rows(namespace, request.before_day, &mut cursor, end).await? {
            return Ok(PruneArchiveResponse { cursor: Some(cursor), ..response });
        }
        for folder in stored_days(&folders).await?.range(..request.before_day).flat_map(|day| folders.of_day(*day)) {
            let mut objects = folders.storage.list(&folder).await?;
            // The records of erasures go last, because they must outlast every file that may have their runs.
            objects.sort_by_key(|object| object.name.contains('/'));
            for object in objects {
                if response.objects > 0 && Instant::now() >= end {
                    return Ok(PruneArchiveResponse { cursor: Some(cursor), ..response });
                }
                folders.storage.delete(&format!("{folder}/{}", object.name)).await?;
                response.objects += 1;
            }
            folders.storage.raw().delete_folder(&folder)?;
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

    /// Returns whether all shards are done.
    async fn remove_rows(
        &self,
        namespace: &Namespace,
        before_day: u32,
        cursor: &mut Cursor,
        end: Instant,
    ) -> Result<bool, ArchiveError> {
        let is_left = |cursor: &Cursor, shard: &u32| cursor.shards.get(shard).is_none_or(|from| !from.is_empty());
        while let Some(shard) = self.router.directory.data_shards().into_iter().find(|shard| is_left(cursor, shard)) {
            if Instant::now() >= end {
                return Ok(false);
            }
            let from = cursor.shards.get(&shard).cloned().unwrap_or_default();
            let page = Remove { closed_until: start_of(before_day) - 1, from, ..Default::default() };
            let op = to_op(&namespace.id, op::Kind::Remove(page));
            match self.router.propose(Target::Shard(shard), op, Instant::now() + CALL_TIMEOUT).await {
                Err(RouteError::Split) => {}
                committed => drop(cursor.shards.insert(shard, flush::page_of(committed?)?.next)),
            }
            sleep(PAGE_DELAY).await;
        }
        Ok(true)
    }
}
