//! Finds out whether workers still poll a Temporal server.
//!
//! Temporal lists a worker for five minutes after its last poll, and an idle worker polls only about once a minute. So a
//! listed worker may or may not be there. A query settles that within seconds: a workflow worker that is there takes it,
//! and polls again. Other workers are known to be gone only when their poll would have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::bail;
use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{TaskQueueType, WorkerVersioningMode};
use proto::temporal::api::query::v1::WorkflowQuery;
use proto::temporal::api::taskqueue::v1::PollerInfo;
use proto::temporal::api::workflowservice::v1::{
    ListWorkflowExecutionsRequest, QueryWorkflowRequest, ResetStickyTaskQueueRequest,
};
use statemachine::time::SECOND;
use tonic::Code;

use super::server::{Failed, Server};
use super::{now, runs, settings, time_of};

/// Longest time between two polls of an idle worker.
pub const POLL_INTERVAL_MAX: i64 = 72 * SECOND;
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Number of a queue's runs among which one is sought that can be queried.
const CANDIDATES: i32 = 20;

/// The task queues whose workers could move a namespace's runs.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Queues(BTreeSet<(TaskQueueType, String)>);

impl Queues {
    pub fn add(&mut self, kind: TaskQueueType, name: &str) {
        self.0.insert((kind, name.into()));
    }

    pub fn contains(&self, name: &str) -> bool {
        [TaskQueueType::Workflow, TaskQueueType::Activity].iter().any(|kind| self.0.contains(&(*kind, name.into())))
    }

    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

/// Watches a server's workers from a moment on.
pub struct Watch<'s> {
    server: &'s Server,
    began: i64,
    /// The operator's word that workers with the same identity, which is that of their process, have stopped together.
    stop_together: bool,
    /// The identities of workflow workers that have not taken a query, each with its task queues.
    gone: BTreeMap<String, BTreeSet<String>>,
    queried: BTreeSet<String>,
}

impl<'s> Watch<'s> {
    pub fn new(server: &'s Server, began: i64, stop_together: bool) -> Self {
        Self { server, began, stop_together, gone: BTreeMap::new(), queried: BTreeSet::new() }
    }

    /// Returns once the queues' workers are known to have been gone since the watch began, and fails if one has polled.
    pub async fn require_none(&mut self, queues: &Queues) -> anyhow::Result<()> {
        let doubtful = self.doubtful(queues).await?;
        let to_query: BTreeSet<_> = doubtful
            .iter()
            .filter(|(kind, ..)| *kind == TaskQueueType::Workflow)
            .map(|(_, name, _)| name.clone())
            .collect();
        let to_query: Vec<_> = to_query.difference(&self.queried).cloned().collect();
        let server = self.server;
        let queries = futures::stream::iter(&to_query)
            .map(|name| async move { Ok::<_, anyhow::Error>((name, is_deserted(server, name).await?)) });
        let answers: Vec<_> = queries.buffer_unordered(runs::CONCURRENCY).try_collect().await?;
        for (kind, name, poller) in &doubtful {
            if takes_queries(*kind, poller) && answers.contains(&(name, true)) {
                self.gone.entry(poller.identity.clone()).or_default().insert(name.clone());
            }
        }
        self.queried.extend(to_query.iter().cloned());
        let doubtful = if doubtful.is_empty() { doubtful } else { self.doubtful(queues).await? };
        if let Some((_, name, poller)) = doubtful.iter().max_by_key(|(.., poller)| time_of(poller.last_access_time)) {
            let wait = Duration::from_nanos(
                (time_of(poller.last_access_time) + POLL_INTERVAL_MAX - now()).max(0).unsigned_abs(),
            );
            eprintln!(
                "waiting {} s to see whether the worker {:?} polls the task queue {name:?} again",
                wait.as_secs(),
                poller.identity
            );
            tokio::time::sleep(wait).await;
            self.doubtful(queues).await?;
        }
        Ok(())
    }

    /// Returns the pollers that may still be there. Fails if one has polled since the watch began.
    async fn doubtful(&self, queues: &Queues) -> anyhow::Result<Vec<(TaskQueueType, String, PollerInfo)>> {
        let asked = now();
        let described = futures::stream::iter(&queues.0).map(|(kind, name)| async move {
            Ok::<_, Failed>((*kind, name, settings::describe_queue(self.server, name, *kind).await?.pollers))
        });
        let mut described = described.buffer_unordered(runs::CONCURRENCY);
        let mut doubtful = Vec::new();
        while let Some((kind, name, pollers)) = described.try_next().await? {
            for poller in pollers {
                let last = time_of(poller.last_access_time);
                if last > self.began {
                    bail!("the worker {:?} still polls the task queue {name:?} at {}", poller.identity, self.server);
                }
                let is_gone = self.gone.get(&poller.identity).is_some_and(|queues| {
                    self.stop_together || (takes_queries(kind, &poller) && queues.contains(name))
                });
                if last + POLL_INTERVAL_MAX > asked && !is_gone {
                    doubtful.push((kind, name.clone(), poller));
                }
            }
        }
        Ok(doubtful)
    }
}

fn takes_queries(kind: TaskQueueType, poller: &PollerInfo) -> bool {
    kind == TaskQueueType::Workflow && !is_versioned(poller)
}

#[expect(deprecated, reason = "workers with version sets say so in this field")]
fn is_versioned(poller: &PollerInfo) -> bool {
    poller.worker_version_capabilities.as_ref().is_some_and(|it| it.use_versioning)
        || poller
            .deployment_options
            .as_ref()
            .is_some_and(|it| it.worker_versioning_mode() == WorkerVersioningMode::Versioned)
}

/// Returns a present worker of which no query could tell that it has stopped, with its queue.
pub async fn slow_to_rule_out(server: &Server, queues: &Queues) -> anyhow::Result<Option<(String, String)>> {
    let mut asked = BTreeSet::new();
    for (kind, queue, poller) in Watch::new(server, i64::MAX, false).doubtful(queues).await? {
        if !takes_queries(kind, &poller)
            || (asked.insert(queue.clone()) && run_to_query(server, &queue).await?.is_none())
        {
            return Ok(Some((poller.identity, queue)));
        }
    }
    Ok(None)
}

/// Returns whether a query has found no unversioned worker on a workflow task queue. Fails if a worker has answered it.
async fn is_deserted(server: &Server, queue: &str) -> anyhow::Result<bool> {
    let Some(run) = run_to_query(server, queue).await? else { return Ok(false) };
    let (namespace, execution) = (server.namespace.clone(), Some(run));
    server.find(ResetStickyTaskQueueRequest { namespace: namespace.clone(), execution: execution.clone() }).await?;
    let query = Some(WorkflowQuery { query_type: "__stack_trace".into(), ..Default::default() });
    match server
        .call_once(QueryWorkflowRequest { namespace, execution, query, ..Default::default() }, QUERY_TIMEOUT)
        .await
    {
        Ok(answer) if answer.query_rejected.is_none() => {
            bail!("a worker still serves the task queue {queue:?} at {server}")
        }
        Ok(_) => Ok(false),
        Err(Failed { status, .. }) => Ok(matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
            || status.message().starts_with("no poller seen")),
    }
}

/// Finds a run whose queries go straight to the unversioned workers of a task queue.
async fn run_to_query(server: &Server, queue: &str) -> Result<Option<WorkflowExecution>, Failed> {
    if !server.has_queries || queue.contains(['\'', '\\']) {
        return Ok(None);
    }
    for status in ["Completed", "Running"] {
        let query = format!("TaskQueue = '{queue}' AND ExecutionStatus = '{status}'");
        let request = ListWorkflowExecutionsRequest {
            namespace: server.namespace.clone(),
            page_size: CANDIDATES,
            query,
            ..Default::default()
        };
        for info in server.call(request).await?.executions {
            let Some(run) = runs::describe(server, &runs::execution(&info)).await? else { continue };
            let has_run_a_task = run.info.history_length >= 4;
            if has_run_a_task && run.rest.pending_workflow_task.is_none() && run.info.versioning_info.is_none() {
                return Ok(Some(run.execution));
            }
        }
    }
    Ok(None)
}
