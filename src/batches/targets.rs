//! Reads a job's targets page by page, from a visibility query or from the executions that the request names.
//!
//! The job pages through a list that changes meanwhile, yet must read each target exactly once. A list has the open
//! runs first, by start time, then the closed runs, by close time, each newest first. The job reads it once from the
//! top. A run can only move from the open part to the top of the closed part, which leaves three cases:
//!
//! * A run that closes before the job reaches it is found among the closed runs, if the operation applies to closed
//!   runs or follows the run's chain (`chains`).
//! * A run that closes after the job has processed it is not processed again. Only deletions and resets read closed
//!   runs: a deleted run is gone, and a reset run has been replaced, while a reset applies only to a workflow's latest
//!   run.
//! * A run that starts after the job began, such as the result of a reset, is not a target. The query excludes runs
//!   that started after `until`, the latest time on any shard when the job began. `until` is also the value of
//!   `NOW()` in the query. For a confirmed job, it is the time at which the person was asked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use everstep_base::blocking;
use everstep_cluster::{Directory, RouteError, Target};
use everstep_raft::ReadView;
pub use everstep_reads::query::only_running;
use everstep_reads::query::Query;
use everstep_reads::visibility::{self, PageRequest};
use proto::everstep::batch::v1::{Beginning, Confirmation, Start, Target as BatchTarget};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::StartBatchOperationRequest;
use statemachine::reject::{Decided, Stop};
use statemachine::tables::{self, List, RunKey};
use statemachine::workflow::run;
use statemachine::{state, Fault, Kv, Reject, Rule};
use tokio::time::Instant;

use super::attempt::Shared;
use super::operation::is_for_activities;
use super::{chains, Batches};

/// Timeout of the read barriers before a search.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of pages of closed runs that are searched for one page of targets.
const CLOSED_PAGES_MAX: usize = 100;
/// Page size while the targets of a confirmed job are counted.
const COUNTED_TOGETHER: usize = 1000;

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

impl From<Stop> for ReadError {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Reject(reject) => Self::Refused(reject.message().to_owned()),
            Stop::Fault(fault) => fault.into(),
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
        let (batches, request) = (&self.batches, self.start.request.clone().unwrap_or_default());
        // The job's rows are read first, so that a target that has left them has its effect in the other views.
        let job = Target::Workflow { namespace_id: &namespace(&self.start).id, workflow_id: &request.job_id };
        let in_progress = match position.starts_with(chains::CLOSED_RUNS) {
            true => tables::batch_targets(&batches.router.read(job, Instant::now() + READ_TIMEOUT).await?, key)?,
            false => Vec::new(),
        };
        let shards = batches.read_all().await?;
        if request.visibility_query.is_empty() {
            return batches.named_page(&shards, &self.start, &request, &position, size);
        }
        let search = self.search(shards, until, size);
        batches.search(move |is_wanted| search.page(in_progress, &position, is_wanted)).await
    }

    /// Counts a new job's targets and fixes its cutoff time: executions that start later are not targets.
    pub(super) async fn begin(&self) -> Result<Beginning, ReadError> {
        let request = self.start.request.clone().unwrap_or_default();
        if request.visibility_query.is_empty() {
            return Ok(Beginning { total: named(&request).len() as i64, until: 0 });
        }
        let (shards, confirmation) = (self.batches.read_all().await?, self.start.confirmation.clone());
        let mut latest = 0;
        for rows in shards.values() {
            latest = latest.max(tables::shard_row(rows)?.time);
        }
        let until = confirmation.as_ref().map_or(latest, |confirmed| confirmed.time.min(latest));
        let search = self.search(shards, until, COUNTED_TOGETHER);
        Ok(Beginning {
            total: self.batches.search(move |is_wanted| search.count(confirmation, is_wanted)).await?,
            until,
        })
    }

    fn search(&self, shards: BTreeMap<u32, ReadView>, until: i64, size: usize) -> Search {
        let (directory, request) =
            (self.batches.router.directory.clone(), self.start.request.clone().unwrap_or_default());
        let follows_chains = chains::are_followed(&self.start) && directory.format().has(Rule::BatchFollowsChains);
        let (namespace, job) = (namespace(&self.start), self.run_id.clone());
        let only = self.start.confirmation.iter().flat_map(|confirmed| confirmed.ids.clone()).collect();
        Search { directory, shards, namespace, request, job, only, follows_chains, until, size }
    }
}

/// The search for one page of a query's targets.
struct Search {
    directory: Arc<Directory>,
    shards: BTreeMap<u32, ReadView>,
    namespace: state::Namespace,
    request: StartBatchOperationRequest,
    /// The job's UUID.
    job: String,
    /// The workflow ids or run ids that a person has confirmed. Empty if all matches are targets.
    only: BTreeSet<String>,
    follows_chains: bool,
    until: i64,
    size: usize,
}

impl Search {
    fn page(&self, in_progress: Vec<BatchTarget>, position: &[u8], in_time: &dyn Fn() -> bool) -> Decided<Page> {
        let mut page = match position.strip_prefix(chains::CLOSED_RUNS) {
            Some(after) => self.continued(in_progress, after, in_time),
            None => self.matching(position, in_time),
        }?;
        if !self.only.is_empty() {
            page.targets.retain(|target| self.only.contains(&target.workflow_id) || self.only.contains(&target.run_id));
        }
        Ok(page)
    }

    /// Counts the targets. Fails if they are more than were confirmed.
    fn count(&self, confirmation: Option<Confirmation>, in_time: &dyn Fn() -> bool) -> Decided<i64> {
        let list = (&self.namespace, list(&self.request));
        let Some(Confirmation { count: agreed, .. }) = confirmation else {
            let query = checked(&query(&self.request), list, self.until)?;
            return Ok(visibility::count_of(&rows_of(&self.shards), list, &query, in_time)?.count);
        };
        let (mut count, mut page) = (0, Page::default());
        while !page.is_last {
            page = self.page(Vec::new(), &page.position, in_time)?;
            count += page.targets.len() as i64;
        }
        match count <= agreed {
            true => Ok(count),
            false => Err(Reject::failed_precondition(format!(
                "Nothing was changed: {count} workflows match now, not {agreed}."
            ))
            .into()),
        }
    }

    /// Returns the next runs that match the query.
    fn matching(&self, after: &[u8], in_time: &dyn Fn() -> bool) -> Decided<Page> {
        let list = (&self.namespace, list(&self.request));
        let query = checked(&format!("{} AND StartTime <= {}", query(&self.request), self.until), list, self.until)?;
        let page = PageRequest { size: self.size as i32, after, in_time };
        let page = visibility::page_of(&rows_of(&self.shards), list, &query, &page)?;
        let only_latest = matches!(self.request.operation, Some(Operation::ResetOperation(_)));
        let mut targets = Vec::with_capacity(page.executions.len());
        for execution in page.executions.into_iter().filter_map(|info| info.execution) {
            let WorkflowExecution { workflow_id, run_id } = execution;
            let (rows, namespace_id) = (self.rows(&workflow_id)?, &self.namespace.id);
            let latest = if only_latest { tables::current(rows, namespace_id, &workflow_id)? } else { None };
            let run = if self.follows_chains { run::find(rows, namespace_id, &workflow_id, &run_id)? } else { None };
            if latest.is_none_or(|latest| latest.run_id == run_id) {
                let first_run_id = run.map(|run| run.row.first_run_id).unwrap_or_default();
                targets.push(BatchTarget { workflow_id, run_id, first_run_id, ..Default::default() });
            }
        }
        if page.next.is_empty() && self.follows_chains {
            return Ok(Page { targets, is_last: false, position: Bytes::from_static(chains::CLOSED_RUNS) });
        }
        Ok(Page { targets, is_last: page.next.is_empty(), position: page.next.into() })
    }

    /// Returns the next workflows that have gone on to another run since the job began.
    fn continued(&self, in_progress: Vec<BatchTarget>, after: &[u8], in_time: &dyn Fn() -> bool) -> Decided<Page> {
        let list = (&self.namespace, List::Workflows);
        let query = checked(&self.request.visibility_query, list, self.until)?;
        let closed = checked(&chains::closed_since(self.until), list, self.until)?;
        let in_progress = in_progress.into_iter().map(|target| target.first_run_id).collect();
        let continued =
            chains::Continued { namespace_id: &self.namespace.id, job: &self.job, query: &query, in_progress };
        let (mut targets, mut after) = (Vec::new(), after.to_vec());
        for _ in 0..CLOSED_PAGES_MAX {
            let page = PageRequest { size: (self.size - targets.len()) as i32, after: &after, in_time };
            let page = visibility::page_of(&rows_of(&self.shards), list, &closed, &page)?;
            for info in page.executions {
                let rows = self.rows(info.execution.as_ref().map_or("", |run| &run.workflow_id))?;
                targets.extend(continued.target(rows, info)?);
            }
            after = page.next;
            if after.is_empty() || targets.len() >= self.size {
                break;
            }
        }
        Ok(Page { targets, is_last: after.is_empty(), position: [chains::CLOSED_RUNS, &after].concat().into() })
    }

    /// Returns the rows of the shard that has a workflow.
    fn rows(&self, workflow_id: &str) -> Result<&dyn Kv, Fault> {
        let shard = self.directory.shard_of(Target::Workflow { namespace_id: &self.namespace.id, workflow_id });
        let rows = self.shards.get(&shard).ok_or_else(|| Fault::corrupt("slot map", format!("no shard {shard}")))?;
        Ok(rows)
    }
}

/// Checks a query, with `now` as the value of `NOW()`.
fn checked(text: &str, (namespace, list): (&state::Namespace, List), now: i64) -> Result<Query, Reject> {
    Query::for_list_at(text, &namespace.search_attributes, list, now).map_err(Reject::from)
}

impl Batches {
    /// Returns the next page of the executions that the request names. `position` is the number of executions already
    /// read. A name without a run id resolves to the latest run. For a workflow, the target also records the chain's
    /// first run id, so that the operation can follow the chain to a later run.
    fn named_page(
        &self,
        shards: &BTreeMap<u32, ReadView>,
        start: &Start,
        request: &StartBatchOperationRequest,
        position: &[u8],
        size: usize,
    ) -> Result<Page, ReadError> {
        let named = named(request);
        let namespace_id = start.namespace.as_ref().map(|metadata| metadata.id.as_str()).unwrap_or_default();
        let first = position.try_into().map_or(0, u64::from_be_bytes) as usize;
        let end = named.len().min(first.saturating_add(size));
        let mut targets = Vec::with_capacity(size);
        for WorkflowExecution { workflow_id, run_id } in named[first.min(end)..end].iter().cloned() {
            let mut target = BatchTarget { workflow_id, run_id, ..Default::default() };
            if target.run_id.is_empty() {
                let workflow_id = target.workflow_id.as_str();
                let shard = self.router.directory.shard_of(Target::Workflow { namespace_id, workflow_id });
                let rows = shards.get(&shard).ok_or_else(|| ReadError::Unavailable(format!("no shard {shard}")))?;
                if list(request) == List::Activities {
                    let found = statemachine::standalone::find(rows, namespace_id, workflow_id, "")?;
                    target.run_id = found.map(|(_, execution)| execution.run_id).unwrap_or_default();
                } else if let Some(run) = run::find(rows, namespace_id, workflow_id, "")? {
                    target.run_id = run.row.run_id;
                    target.first_run_id = run.row.first_run_id;
                }
            }
            targets.push(target);
        }
        let position = (end as u64).to_be_bytes().to_vec().into();
        Ok(Page { targets, position, is_last: end == named.len() })
    }

    /// Returns a linearizable read view of each data shard.
    async fn read_all(&self) -> Result<BTreeMap<u32, ReadView>, ReadError> {
        let deadline = Instant::now() + READ_TIMEOUT;
        let reads = self.router.directory.data_shards().into_iter().map(|shard| async move {
            let rows = self.router.read(Target::Shard(shard), deadline).await?;
            Result::<_, RouteError>::Ok((shard, rows))
        });
        Ok(futures::future::try_join_all(reads).await?.into_iter().collect())
    }

    /// Runs a search on a blocking thread. The search must regularly call the function it is given, which returns false
    /// once the caller is gone.
    async fn search<T: Send + 'static>(
        &self,
        search: impl FnOnce(&dyn Fn() -> bool) -> Decided<T> + Send + 'static,
    ) -> Result<T, ReadError> {
        let permit = self.searches.clone().acquire_owned().await.expect("it is never closed");
        let caller = Arc::new(());
        let waits = Arc::downgrade(&caller);
        let found = blocking::spawn(move || {
            let _permit = permit;
            search(&|| Weak::strong_count(&waits) > 0)
        });
        let found = found.await.map_err(|_| ReadError::Refused("the search panicked".into()))?;
        drop(caller);
        Ok(found?)
    }
}

fn rows_of(shards: &BTreeMap<u32, ReadView>) -> Vec<&dyn Kv> {
    shards.values().map(|rows| rows as &dyn Kv).collect()
}

/// Returns what searches need of the namespace, as it was when the job was started: the query keeps its meaning.
fn namespace(start: &Start) -> state::Namespace {
    let metadata = start.namespace.clone().unwrap_or_default();
    state::Namespace { id: metadata.id, search_attributes: metadata.search_attributes, ..Default::default() }
}
