//! Reads runs from a server, many at a time and within a limit of memory.

use std::future::Future;

use futures::{Stream, StreamExt, TryStreamExt};
use proto::Message;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{PendingWorkflowTaskState, WorkflowExecutionStatus as Status};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{History, HistoryEvent, WorkflowExecutionStartedEventAttributes as Started};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse, GetWorkflowExecutionHistoryRequest,
};
use statemachine::callback::is_done;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::callbacks::calls_source;
use super::server::{Failed, Server};

/// Number of runs that are in progress at a time.
pub const CONCURRENCY: usize = 64;
/// Total size in KiB of the encoded histories in memory. Decoding and checking them takes several times as much.
const HISTORY_KIB_MAX: u32 = 8 << 10;
const HISTORY_PAGE: i32 = 1000;

/// Limits the histories that are in memory at a time. One that exceeds the limit is read alone.
pub struct Memory(Semaphore);

impl Default for Memory {
    fn default() -> Self {
        Self(Semaphore::new(HISTORY_KIB_MAX as usize))
    }
}

impl Memory {
    pub async fn reserve(&self, run: &Described) -> SemaphorePermit<'_> {
        let kib = (run.info.history_size_bytes / 1024).clamp(1, HISTORY_KIB_MAX.into());
        self.0.acquire_many(kib as u32).await.expect("the semaphore is never closed")
    }
}

/// Runs `work` for each item on all cores, [`CONCURRENCY`] at a time, and returns the results as they come.
pub fn in_parallel<'s, T: 's, R: Send + 'static, F: Future<Output = anyhow::Result<R>> + Send + 'static>(
    items: impl Stream<Item = anyhow::Result<T>> + 's,
    work: impl Fn(T) -> F + 's,
) -> std::pin::Pin<Box<dyn Stream<Item = anyhow::Result<R>> + 's>> {
    let spawned = items.map_ok(move |item| {
        let task = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(work(item)));
        async move { task.await? }
    });
    spawned.try_buffer_unordered(CONCURRENCY).boxed_local()
}

/// Returns the runs that match a query, one by one.
pub fn listed<'s>(
    server: &'s Server,
    query: &'s str,
) -> impl Stream<Item = anyhow::Result<WorkflowExecutionInfo>> + 's {
    server.list_runs(query).map_err(anyhow::Error::new).map_ok(|page| futures::stream::iter(page).map(Ok)).try_flatten()
}

pub fn execution(info: &WorkflowExecutionInfo) -> WorkflowExecution {
    info.execution.clone().unwrap_or_default()
}

pub fn is_open(info: &WorkflowExecutionInfo) -> bool {
    matches!(info.status(), Status::Running | Status::Paused)
}

/// A run's description.
pub struct Described {
    pub execution: WorkflowExecution,
    pub info: WorkflowExecutionInfo,
    /// The response without `info`.
    pub rest: DescribeWorkflowExecutionResponse,
}

impl Described {
    pub fn is_open(&self) -> bool {
        is_open(&self.info)
    }

    /// Returns whether a worker has the workflow task. The server then holds back events, which no API shows.
    pub fn has_started_task(&self) -> bool {
        self.is_open()
            && self.rest.pending_workflow_task.is_some_and(|task| task.state() == PendingWorkflowTaskState::Started)
    }

    /// Returns why an open run cannot go on at another server, as far as its description tells.
    #[expect(deprecated, reason = "runs of the old worker versioning are recognised by this field")]
    pub fn obstacle(&self, namespace_id: &str) -> Option<&'static str> {
        let parent = &self.info.parent_namespace_id;
        let has_deployment =
            self.info.versioning_info.as_ref().is_some_and(|it| it.behavior != 0 || it.versioning_override.is_some());
        let is_in_version_set =
            !has_deployment && self.info.most_recent_worker_version_stamp.as_ref().is_some_and(|it| it.use_versioning);
        let obstacles = [
            (!self.rest.pending_nexus_operations.is_empty(), "it waits for a Nexus operation"),
            (
                self.rest
                    .callbacks
                    .iter()
                    .any(|callback| !is_done(callback.state()) && calls_source(callback.callback.as_ref())),
                "a Nexus operation waits for it",
            ),
            (!parent.is_empty() && parent != namespace_id, "its parent is in another namespace"),
            (
                !self.info.assigned_build_id.is_empty() || is_in_version_set,
                "it uses the deprecated versioning by build ids",
            ),
        ];
        obstacles.into_iter().find(|(holds, _)| *holds && self.is_open()).map(|(_, reason)| reason)
    }
}

/// Describes a run. Returns `None` if it does not exist.
pub async fn describe(server: &Server, run: &WorkflowExecution) -> Result<Option<Described>, Failed> {
    let request =
        DescribeWorkflowExecutionRequest { namespace: server.namespace.clone(), execution: Some(run.clone()) };
    Ok(server.find(request).await?.map(|mut rest| {
        let info = rest.workflow_execution_info.take().unwrap_or_default();
        Described { execution: execution(&info), info, rest }
    }))
}

/// Describes the latest run of the chain that began with `first`. Returns `None` if another chain has the workflow id now.
pub async fn latest_of_chain(
    server: &Server,
    first: &WorkflowExecution,
) -> Result<Option<WorkflowExecutionInfo>, Failed> {
    let latest = describe(server, &WorkflowExecution { run_id: String::new(), ..first.clone() }).await?;
    let Some(Described { mut info, execution, .. }) = latest else { return Ok(None) };
    if info.first_run_id.is_empty() && execution != *first {
        // Older servers name the first run only in the history.
        info.first_run_id = started(server, &execution).await?.unwrap_or_default().first_execution_run_id;
    }
    Ok((execution == *first || info.first_run_id == first.run_id).then_some(info))
}

/// Reads a run's first event. Returns `None` if the run does not exist.
pub async fn started(server: &Server, run: &WorkflowExecution) -> Result<Option<Box<Started>>, Failed> {
    Ok(match history(server, run, 1).await?.and_then(|mut events| events.pop()?.attributes) {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => Some(started),
        _ => None,
    })
}

/// Reads the first `length` events of a run. Beyond the length that a description gives, servers add the events of a
/// workflow task that is not stored. Returns `None` if the run does not exist.
pub async fn history(
    server: &Server,
    run: &WorkflowExecution,
    length: i64,
) -> Result<Option<Vec<HistoryEvent>>, Failed> {
    let length = usize::try_from(length).unwrap_or_default();
    let mut request = GetWorkflowExecutionHistoryRequest {
        namespace: server.namespace.clone(),
        execution: Some(run.clone()),
        maximum_page_size: HISTORY_PAGE.min(length.try_into().unwrap_or(i32::MAX)),
        skip_archival: true,
        ..Default::default()
    };
    let mut events = Vec::new();
    loop {
        let page = match server.call(request.clone()).await {
            Err(failed) if failed.is_missing() => {
                let lost = failed.with_status(tonic::Status::data_loss("the run exists, but its history is not found"));
                return describe(server, run).await?.map_or(Ok(None), |_| Err(lost));
            }
            page => page?,
        };
        // A batch that cannot be decoded leaves a gap, for which the run is refused.
        let raw = page.raw_history.into_iter().filter_map(|batch| History::decode(batch.data).ok());
        events.extend(page.history.into_iter().chain(raw).flat_map(|history| history.events));
        if events.len() >= length || page.next_page_token.is_empty() {
            events.truncate(length);
            crate::events::fill_in_references(&mut events);
            return Ok(Some(events));
        }
        request.next_page_token = page.next_page_token;
    }
}
