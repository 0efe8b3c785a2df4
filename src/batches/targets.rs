//! Reads a job's targets page by page, from a visibility query or from the executions that the request names.
//!
//! The job pages through a list that changes meanwhile, yet must read each target exactly once. A list has the open
//! runs first, by start time, then the closed runs, by close time, each newest first. The job reads it once from the
//! top. A run can only move from the open part to the top of the closed part, which leaves three cases:
//!
//! * A run that closes before the job reaches it is found among the closed runs, if the operation applies to closed
//!   runs or follows the run's chain (`reads/batch/chains.rs`).
//! * A run that closes after the job has processed it is not processed again. Only deletions and resets read closed
//!   runs: a deleted run is gone, and a reset run has been replaced, while a reset applies only to a workflow's latest
//!   run.
//! * A run that starts after the job began, such as the result of a reset, is not a target. The query excludes runs
//!   that started after `until`, the latest time on any shard when the job began. `until` is also the value of
//!   `NOW()` in the query. For a confirmed job, it is the time at which the person was asked.

use std::time::Duration;

use bytes::Bytes;
use everstep_cluster::{Consistency, FetchError, RouteError, Target};
pub use everstep_reads::query::only_running;
use everstep_reads::requests::{CountTargets, FindTargets, GetShard, ListKind, ResolveTarget, Scope, Search};
use futures::future::try_join_all;
use proto::everstep::batch::v1::{Beginning, Start, Target as BatchTarget};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::StartBatchOperationRequest;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use statemachine::op::NamespaceMetadata;
use statemachine::tables::{self, List, RunKey};
use statemachine::{Fault, Rule};
use tokio::time::Instant;

use super::attempt::Shared;
use super::operation::is_for_activities;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A search that takes longer ends its job.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of pages of closed runs that are searched for one page of targets.
const CLOSED_PAGES_MAX: usize = 100;
/// Page size while the targets of a confirmed job are counted.
const COUNTED_TOGETHER: usize = 1000;

/// Begins a job's position while the job reads the runs that have closed. No page token begins with these bytes.
const CLOSED_RUNS: &[u8] = b"closed runs:";

/// Returns whether a job's operation is meant for a whole chain of runs.
fn is_for_chains(start: &Start) -> bool {
    match start.request.as_ref().and_then(|request| request.operation.as_ref()) {
        Some(Operation::TerminationOperation(_) | Operation::CancellationOperation(_)) => true,
        Some(Operation::SignalOperation(_)) => start.confirmation.is_some(),
        _ => false,
    }
}

/// A page of targets, to which the job has not yet assigned sequence numbers.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) targets: Vec<BatchTarget>,
    /// Position of the next page.
    pub(super) position: Bytes,
    pub(super) is_last: bool,
}

/// Reason why targets could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The query is invalid, so the job cannot continue.
    #[error("{0}")]
    Refused(String),
}

impl From<RouteError> for ReadError {
    fn from(error: RouteError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<Fault> for ReadError {
    fn from(fault: Fault) -> Self {
        Self::Unavailable(fault.to_string())
    }
}

impl From<FetchError> for ReadError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Reject(reject) => Self::Refused(reject.message().to_owned()),
            FetchError::Route(error) => error.into(),
        }
    }
}

/// Returns the query for the targets of a request. Only deletions and resets apply to closed runs.
pub fn query(request: &StartBatchOperationRequest) -> String {
    let query = &request.visibility_query;
    match &request.operation {
        Some(
            Operation::DeletionOperation(_) | Operation::ResetOperation(_) | Operation::DeleteActivitiesOperation(_),
        ) => format!("({query})"),
        _ => only_running(query),
    }
}

/// Returns the list that has the targets of a request.
pub fn list(request: &StartBatchOperationRequest) -> List {
    match &request.operation {
        Some(operation) if is_for_activities(operation) => List::Activities,
        _ => List::Workflows,
    }
}

/// Returns the executions that a request names.
pub fn named(request: &StartBatchOperationRequest) -> Vec<WorkflowExecution> {
    let newer = request.target_executions.iter();
    let newer = newer.map(|one| WorkflowExecution { workflow_id: one.business_id.clone(), run_id: one.run_id.clone() });
    #[expect(deprecated, reason = "clients still send the older field")]
    let older = request.executions.iter().cloned();
    older.chain(newer).collect()
}

impl Shared {
    /// Reads the page at a position, with at most `size` targets. `key` is the job's.
    pub(super) async fn page(&self, key: RunKey, until: i64, position: Bytes, size: usize) -> Result<Page, ReadError> {
        let request = self.start.request.clone().unwrap_or_default();
        if request.visibility_query.is_empty() {
            return self.named_page(&request, &position, size).await;
        }
        let wanted = self.wanted(&request, until, size);
        if let Some(after) = position.strip_prefix(CLOSED_RUNS) {
            // The job's rows are read first, so that a target that has left them has its effect in the other views.
            let job = Target::Workflow { namespace_id: self.namespace_id(), workflow_id: &request.job_id };
            let stored =
                tables::batch_targets(&self.batches.router.read(job, Instant::now() + READ_TIMEOUT).await?, key)?;
            let in_progress = stored.into_iter().map(|target| target.first_run_id).collect();
            let after = position.slice_ref(after);
            return self.continued(FindTargets { is_continued: true, in_progress, after, ..wanted }).await;
        }
        let follows_chains = wanted.follows_chains;
        let found = self.search(FindTargets { after: position, ..wanted }).await?;
        let targets = found.entries.into_iter().filter_map(|entry| entry.target).collect();
        if found.next.is_empty() && follows_chains {
            return Ok(Page { targets, is_last: false, position: Bytes::from_static(CLOSED_RUNS) });
        }
        Ok(Page { targets, is_last: found.next.is_empty(), position: found.next })
    }

    /// Returns the next workflows that have gone on to another run since the job began.
    async fn continued(&self, mut wanted: FindTargets) -> Result<Page, ReadError> {
        let mut targets = Vec::new();
        for _ in 0..CLOSED_PAGES_MAX {
            let found = self.search(FindTargets { size: wanted.size - targets.len() as i32, ..wanted.clone() }).await?;
            targets.extend(found.entries.into_iter().filter_map(|entry| entry.target));
            wanted.after = found.next;
            if wanted.after.is_empty() || targets.len() as i32 >= wanted.size {
                break;
            }
        }
        Ok(Page { targets, is_last: wanted.after.is_empty(), position: [CLOSED_RUNS, &wanted.after].concat().into() })
    }

    /// Counts a new job's targets and fixes its cutoff time: executions that start later are not targets. Fails if they
    /// are more than were confirmed.
    pub(super) async fn begin(&self) -> Result<Beginning, ReadError> {
        let request = self.start.request.clone().unwrap_or_default();
        if request.visibility_query.is_empty() {
            return Ok(Beginning { total: named(&request).len() as i64, until: 0 });
        }
        let (latest, confirmation) = (self.search(GetShard {}).await?.time, self.start.confirmation.as_ref());
        let until = confirmation.map_or(latest, |confirmed| confirmed.time.min(latest));
        let targets = Some(self.wanted(&request, until, COUNTED_TOGETHER));
        let total = self.search(CountTargets { targets, is_exact: confirmation.is_some() }).await?.value;
        match confirmation.map(|confirmed| confirmed.count).filter(|agreed| total > *agreed) {
            Some(agreed) => {
                Err(ReadError::Refused(format!("Nothing was changed: {total} workflows match now, not {agreed}.")))
            }
            None => Ok(Beginning { total, until }),
        }
    }

    /// Describes the targets, with the search attributes from the job's start, so that the query keeps its meaning.
    fn wanted(&self, request: &StartBatchOperationRequest, until: i64, size: usize) -> FindTargets {
        let NamespaceMetadata { id: namespace_id, search_attributes, .. } =
            self.start.namespace.clone().unwrap_or_default();
        FindTargets {
            scope: Some(Scope { namespace_id, search_attributes, list: self.list_kind().into(), now: until }),
            job: self.run_id.clone(),
            query: format!("{} AND StartTime <= {until}", query(request)),
            visibility_query: request.visibility_query.clone(),
            only: self.start.confirmation.iter().flat_map(|confirmed| confirmed.ids.clone()).collect(),
            only_latest: matches!(request.operation, Some(Operation::ResetOperation(_))),
            follows_chains: is_for_chains(&self.start)
                && self.batches.router.directory.format().has(Rule::BatchFollowsChains),
            size: size as i32,
            ..Default::default()
        }
    }

    fn list_kind(&self) -> ListKind {
        if self.is_for_activities() { ListKind::Activities } else { ListKind::Workflows }
    }

    async fn search<S: Search>(&self, search: S) -> Result<S::Output, ReadError> {
        let _permit = self.batches.searches.acquire().await;
        Ok(self.batches.router.search(search, Consistency::Linearizable, Instant::now() + SEARCH_TIMEOUT).await?)
    }

    /// Returns the next page of the executions that the request names. `position` is the number of executions already
    /// read.
    async fn named_page(
        &self,
        request: &StartBatchOperationRequest,
        position: &[u8],
        size: usize,
    ) -> Result<Page, ReadError> {
        let (named, first) = (named(request), position.try_into().map_or(0, u64::from_be_bytes) as usize);
        let end = named.len().min(first.saturating_add(size));
        let is_last = end == named.len();
        let resolve = |WorkflowExecution { workflow_id, run_id }| async move {
            let target = BatchTarget { workflow_id, run_id, ..Default::default() };
            if !target.run_id.is_empty() {
                return Ok(target);
            }
            let (namespace_id, id) = (self.namespace_id().into(), target.workflow_id.clone());
            self.fetch(&target, ResolveTarget { namespace_id, list: self.list_kind().into(), id }).await
        };
        let targets = try_join_all(named.into_iter().take(end).skip(first).map(resolve)).await?;
        Ok(Page { targets, position: (end as u64).to_be_bytes().to_vec().into(), is_last })
    }
}
