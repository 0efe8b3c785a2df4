//! Erases workflows from an archive.
//!
//! The workflows' stubs are removed first, which records an erasure on each of their days, with the workflow's slot. All files of
//! those days are searched, because a repeated upload leaves a run in two. So an interrupted erasure finds its days again. On other
//! days, only a file with a run that has never got a stub can have the workflow: that of an interrupted upload, of a time that a
//! restore has undone, or of a format that did not count stubs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chrono::TimeDelta;
use everstep_base::{blocking, boxed};
use everstep_cluster::{Consistency, FetchError, Target};
use everstep_reads::requests::{CountStubs, GetRun};
use futures::stream::{self, StreamExt};
use statemachine::Reject;
use statemachine::archive::{
    EraseFromArchiveRequest, EraseFromArchiveResponse, FileId, Remove, op, settings, start_of, to_op,
};
use statemachine::reject::code;
use statemachine::slot::slot_of;
use statemachine::state::Namespace;
use statemachine::time::nanos_of_timestamp;
use tokio::time::{Instant, sleep};

use crate::folders::Folders;
use crate::runs_file::{Head, info, rewrite};
use crate::verify::check_lone_index;
use crate::walk::{Found, Walk};
use crate::{Archive, ArchiveError, CALL_TIMEOUT, READS_MAX, flush};

/// Workflow ids by run id.
pub(crate) type Runs = BTreeMap<String, String>;

const BATCH_FILES: usize = 8 * READS_MAX;
/// A temporary file that has not changed for this long has no writer.
const ABANDONED_AFTER: TimeDelta = TimeDelta::minutes(10);
/// A temporary file that is being written changes or disappears within this time.
const WRITE_TIME: Duration = Duration::from_secs(3);

impl Archive {
    /// Erases the runs that had closed when the first request came.
    #[boxed]
    pub async fn erase(
        &self,
        namespace: &Namespace,
        request: EraseFromArchiveRequest,
    ) -> Result<EraseFromArchiveResponse, ArchiveError> {
        let folders = self.folders(namespace)?;
        if request.cursor.is_none() || request.dry_run {
            let planned = self.plan_erasure(namespace, &request).await?;
            if request.dry_run {
                return Ok(planned);
            }
        }
        let cursor = self.after_uploads(namespace, request.cursor.clone()).await?;
        let closed_until = cursor.closed_until;
        let _maintaining = self.maintaining.lock().await;
        let mut walk = Walk::new(self, &folders, cursor, request.first_day).await?;
        walk.repairs = true;
        let mut response = EraseFromArchiveResponse::default();
        if request.cursor.is_none() {
            // This also records the runs whose files are lost, and may come back.
            for workflow_id in request.workflow_ids.iter().cloned() {
                let (run_id, closed_from) = (request.run_id.clone(), start_of(request.first_day));
                self.remove_stubs(
                    namespace,
                    Remove { closed_from, closed_until, workflow_id, run_id, ..Default::default() },
                )
                .await?;
            }
            response.problems = delete_unfinished(&folders, request.first_day).await?;
        }
        let slots = BTreeSet::from_iter(request.workflow_ids.iter().map(|id| slot_of(&namespace.id, id).into()));
        while let Some(mut files) = walk.next(BATCH_FILES, u64::MAX).await? {
            // Pruning removes stubs without a record of an erasure.
            if walk.erased.slots.is_disjoint(&slots) && !walk.erased.is_pruned {
                files.retain(|found| found.row.as_ref().is_none_or(|row| row.stubs < row.runs));
            }
            let given_up = files.extract_if(.., |found| found.is_given_up && found.bytes.is_none());
            response.given_up.extend(given_up.map(|found| folders.path(&folders.runs(found.id))));
            let searches = Vec::from_iter(files.iter().map(|found| wanted_in(&folders, found, &request, closed_until)));
            let wanted: Vec<_> = stream::iter(searches).buffered(READS_MAX).collect().await;
            for (found, runs) in files.iter().zip(wanted) {
                let erased = match runs {
                    Ok(runs) if !runs.is_empty() => self.erase_runs(&folders, found.id, &runs).await.map(|()| runs),
                    nothing => nothing,
                };
                match erased {
                    Ok(erased) => response.erased.extend(erased),
                    Err(error) => response.problems.push(error.into_problem()?),
                }
                response.files += 1;
            }
        }
        Ok(EraseFromArchiveResponse { cursor: walk.into_cursor(), ..response })
    }

    /// Counts the archived runs. Fails if the cluster has a run that the erasure would miss.
    async fn plan_erasure(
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
                Ok(_) if !namespace.config.as_ref().is_some_and(settings::is_enabled) => {
                    let why = "and would archive it once archival is enabled again: delete it there, or enable archival first";
                    return Err(Reject::failed_precondition(format!("the cluster still has {id:?}, {why}")).into());
                }
                Ok(_) => response.in_cluster.push(id.clone()),
                Err(FetchError::Reject(reject)) if reject.code() == code::NOT_FOUND => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(response)
    }

    /// Erases runs from a file, and writes it again. They are recorded first, so that `verify` names an interrupted erasure.
    pub(crate) async fn erase_runs(
        &self,
        folders: &Folders<'_>,
        file: FileId,
        runs: &Runs,
    ) -> Result<(), ArchiveError> {
        for (run_id, workflow_id) in runs.clone() {
            folders.note_erased_run(file.day, &run_id).await?;
            let remove =
                Remove { closed_until: i64::MAX, workflow_id, run_id, found_on: Some(file.day), ..Default::default() };
            self.remove_stubs(folders.namespace, remove).await?;
        }
        rewrite(folders, file).await
    }

    pub(crate) async fn remove_stubs(&self, namespace: &Namespace, mut page: Remove) -> Result<(), ArchiveError> {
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

/// In a folder, a node that was killed during a write leaves a part of the file. Returns a problem for each that must stay.
async fn delete_unfinished(folders: &Folders<'_>, first_day: u32) -> Result<Vec<String>, ArchiveError> {
    let days = crate::walk::stored_days(folders).await?;
    let young = || {
        let of_days = days.range(first_day..).flat_map(|day| folders.of_day(*day));
        let young = of_days.map(|folder| folders.storage.raw().delete_unfinished(&folder, ABANDONED_AFTER));
        young.collect::<anyhow::Result<Vec<_>>>().map(|files| files.concat())
    };
    let before = young()?;
    if before.is_empty() {
        return Ok(Vec::new());
    }
    sleep(WRITE_TIME).await;
    let left = young()?.into_iter().filter(|file| before.contains(file));
    Ok(left
        .map(|(path, _)| {
            format!("{} is a part of a file whose writer may be gone; try again in ten minutes", path.display())
        })
        .collect())
}

/// Returns the runs of a file that the request names.
async fn wanted_in(
    folders: &Folders<'_>,
    found: &Found,
    request: &EraseFromArchiveRequest,
    closed_until: i64,
) -> Result<Runs, ArchiveError> {
    if found.is_lone_index(folders).await? {
        return check_lone_index(folders, found, false).await.map(|_| Runs::new());
    }
    let (entries, wanted) =
        (Head::read(folders, found.id).await?.contents.entries, BTreeSet::from_iter(&request.workflow_ids));
    let closed = entries
        .iter()
        .filter_map(info)
        .filter(|run| run.close_time.is_some_and(|time| nanos_of_timestamp(&time) <= closed_until));
    let runs = closed.filter_map(|run| run.execution).filter(|run| {
        wanted.contains(&run.workflow_id)
            && (request.run_id.is_empty() || run.run_id.eq_ignore_ascii_case(&request.run_id))
    });
    Ok(blocking::in_place(|| runs.map(|run| (run.run_id, run.workflow_id)).collect()))
}
