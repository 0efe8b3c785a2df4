//! Erases workflows from an archive. Every file is searched, because a run may be in one that no stub names.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everstep_base::{blocking, boxed};
use everstep_cluster::{Consistency, FetchError, Target};
use everstep_reads::requests::{CountStubs, GetRun};
use statemachine::archive::{op, start_of, to_op, EraseFromArchiveRequest, EraseFromArchiveResponse, FileId, Remove};
use statemachine::reject::code;
use statemachine::state::Namespace;
use statemachine::time::nanos_of_timestamp;
use tokio::time::Instant;

use crate::folders::Folders;
use crate::runs_file::{info, rewrite, Head};
use crate::walk::Walk;
use crate::{flush, Archive, ArchiveError, CALL_TIMEOUT};

impl Archive {
    /// Erases the runs that had closed when the first request came.
    #[boxed]
    pub async fn erase(
        &self,
        namespace: &Namespace,
        request: EraseFromArchiveRequest,
    ) -> Result<EraseFromArchiveResponse, ArchiveError> {
        let folders = self.folders(namespace)?;
        if request.dry_run {
            return self.count_erasable(namespace, &request).await;
        }
        let cursor = self.after_uploads(namespace, request.cursor.clone()).await?;
        let closed_until = cursor.closed_until;
        for workflow_id in request.workflow_ids.iter().filter(|_| request.cursor.is_none()) {
            let (workflow_id, run_id, closed_from) =
                (workflow_id.clone(), request.run_id.clone(), start_of(request.first_day));
            self.remove_stubs(namespace, Remove { closed_from, closed_until, workflow_id, run_id, from: Bytes::new() })
                .await?;
        }
        let _maintaining = self.maintaining.lock().await;
        let mut walk = Walk::new(self, &folders, cursor, request.first_day).await?;
        let mut response = EraseFromArchiveResponse::default();
        if request.cursor.is_none() {
            delete_unfinished(&folders, request.first_day).await?;
        }
        while let Some(found) = walk.next().await? {
            match erase_in(&folders, found.id, &request, closed_until).await {
                Ok(erased) => response.erased.extend(erased),
                Err(error) => response.problems.push(error.into_problem()?),
            }
            response.files += 1;
        }
        Ok(EraseFromArchiveResponse { cursor: walk.into_cursor(), ..response })
    }

    async fn count_erasable(
        &self,
        namespace: &Namespace,
        request: &EraseFromArchiveRequest,
    ) -> Result<EraseFromArchiveResponse, ArchiveError> {
        let mut response = EraseFromArchiveResponse::default();
        for id in &request.workflow_ids {
            let read =
                GetRun { namespace_id: namespace.id.clone(), workflow_id: id.clone(), run_id: request.run_id.clone() };
            let GetRun { namespace_id, workflow_id, run_id } = read.clone();
            let count = CountStubs { namespace_id, workflow_id, run_id, closed_from: start_of(request.first_day) };
            response.archived.insert(id.clone(), self.count_stubs(count).await?.runs);
            let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: id };
            match self.router.fetch(target, read, Consistency::Linearizable, Instant::now() + CALL_TIMEOUT).await {
                Ok(_) => response.in_cluster.push(id.clone()),
                Err(FetchError::Reject(reject)) if reject.code() == code::NOT_FOUND => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(response)
    }

    async fn remove_stubs(&self, namespace: &Namespace, mut page: Remove) -> Result<(), ArchiveError> {
        loop {
            let op = to_op(&namespace.id, op::Kind::Remove(page.clone()));
            let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &page.workflow_id };
            page.from = flush::page_of(self.router.propose(target, op, Instant::now() + CALL_TIMEOUT).await?)?.next;
            if page.from.is_empty() {
                return Ok(());
            }
        }
    }
}

/// In a folder, a node that was killed during a write leaves a part of the file.
async fn delete_unfinished(folders: &Folders<'_>, first_day: u32) -> Result<(), ArchiveError> {
    for folder in crate::walk::stored_days(folders).await?.range(first_day..).flat_map(|day| folders.of_day(*day)) {
        folders.storage.raw().delete_unfinished(&folder, chrono::TimeDelta::zero())?;
    }
    Ok(())
}

/// Returns the workflow ids of the runs that were erased from the file, by run id.
async fn erase_in(
    folders: &Folders<'_>,
    file: FileId,
    request: &EraseFromArchiveRequest,
    closed_until: i64,
) -> Result<BTreeMap<String, String>, ArchiveError> {
    let (entries, wanted) =
        (Head::read(folders, file).await?.contents.entries, BTreeSet::from_iter(&request.workflow_ids));
    let closed = entries
        .iter()
        .filter_map(info)
        .filter(|run| run.close_time.is_some_and(|time| nanos_of_timestamp(&time) <= closed_until));
    let runs = closed.filter_map(|run| run.execution).filter(|run| {
        wanted.contains(&run.workflow_id)
            && (request.run_id.is_empty() || run.run_id.eq_ignore_ascii_case(&request.run_id))
    });
    let erased = blocking::in_place(|| BTreeMap::from_iter(runs.map(|run| (run.run_id, run.workflow_id))));
    drop(entries);
    for run_id in erased.keys() {
        folders.storage.write_plain(&format!("{}/{run_id}", folders.erased_folder(file.day)), Bytes::new()).await?;
    }
    if !erased.is_empty() {
        rewrite(folders, file).await?;
    }
    Ok(erased)
}
