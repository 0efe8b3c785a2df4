//! Finds out whether workers still poll a Temporal server.
//!
//! Temporal lists a worker for five minutes after its last poll, and an idle worker polls only about once a minute. So a
//! listed worker may or may not be there. A query settles that within seconds: a workflow worker that is there takes it,
//! and polls again. Other workers are known to be gone only when their poll would have ended. A worker without a free slot
//! does not poll at all, so its task queue is closed (`fence`), or else the operator must vouch for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{bail, ensure};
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

use super::activities::Activities;
use super::late::MayArrive;
use super::server::{Failed, Server};
use super::{Concessions, Report, fence, now, runs, settings, time_of};

/// Longest time between two polls of an idle worker.
pub const POLL_INTERVAL_MAX: i64 = 72 * SECOND;
/// The time from the end of a wait for workers until the target can take an activity's result.
const HAND_OVER_TIME: i64 = 10 * SECOND;
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Number of a queue's runs among which one is sought that can be queried.
const CANDIDATES: i32 = 20;

/// The task queues whose workers could move a namespace's runs, and the activities that are pending on them.
#[derive(Debug, Default, Clone)]
pub struct Queues {
    names: BTreeSet<(TaskQueueType, String)>,
    pub activities: Activities,
}

impl Queues {
    pub fn add(&mut self, kind: TaskQueueType, name: &str) {
        self.names.insert((kind, name.into()));
    }

    pub fn has_activities(&self) -> bool {
        self.names.iter().any(|(kind, _)| *kind == TaskQueueType::Activity)
    }

    pub fn contains(&self, name: &str) -> bool {
        [TaskQueueType::Workflow, TaskQueueType::Activity].iter().any(|kind| self.names.contains(&(*kind, name.into())))
    }

    pub fn merge(&mut self, other: Self) {
        self.names.extend(other.names);
        self.activities.merge(other.activities);
    }
}

/// A worker that Temporal lists, with the type and the name of its task queue.
pub type Poller = (TaskQueueType, String, PollerInfo);

/// Watches a server's workers from a moment on.
pub struct Watch<'s> {
    server: &'s Server,
    began: i64,
    concessions: Concessions,
    /// All task queues that the watch has been given.
    watched: BTreeSet<(TaskQueueType, String)>,
    /// The identities of workflow workers that have not taken a query, each with its task queues.
    gone: BTreeMap<String, BTreeSet<String>>,
    queried: BTreeSet<String>,
    /// The activity task queues that give out no more tasks.
    closed: BTreeSet<String>,
    /// Those that it could not close. The operator vouches for their workers.
    unclosed: BTreeSet<String>,
}

impl<'s> Watch<'s> {
    pub fn new(server: &'s Server, began: i64, concessions: Concessions) -> Self {
        let (watched, gone, queried, closed, unclosed) = Default::default();
        Self { server, began, concessions, watched, gone, queried, closed, unclosed }
    }

    /// Adds queues to the watch, and fails if a worker shows itself within seconds. Returns those that may still be there.
    pub async fn probe(&mut self, queues: &Queues) -> anyhow::Result<Vec<Poller>> {
        self.watched.extend(queues.names.iter().cloned());
        let doubtful = self.doubtful().await?;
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
        if doubtful.is_empty() {
            return Ok(doubtful);
        }
        self.doubtful().await
    }

    /// Returns once the workers are known to have been gone since the watch began. Fails if one has polled or may only be
    /// busy, and if an activity would time out before that is known.
    pub async fn require_none(&mut self, queues: &Queues) -> anyhow::Result<()> {
        let (mut doubtful, activities) = (self.probe(queues).await?, &queues.activities);
        let open = activities.open_queues();
        fence::require_possible(self.server, &open).or_else(|why| self.require_word(&open, why))?;
        let harmed = |doubtful: &[Poller]| {
            activities.timing_out_before(doubtful.iter().map(next_poll_before).max()? + HAND_OVER_TIME)
        };
        if harmed(&doubtful).is_some() {
            // No activity is sacrificed to wait for a worker that can get no task.
            doubtful.retain(|(kind, name, poller)| {
                *kind != TaskQueueType::Activity
                    || !activities.has_nothing_for(name, &poller.identity, time_of(poller.last_access_time))
            });
        }
        let Some(last @ (_, name, poller)) = doubtful.iter().max_by_key(|it| next_poll_before(it)) else {
            return Ok(());
        };
        let wait = Duration::from_nanos((next_poll_before(last) - now()).max(0).unsigned_abs());
        let purpose = format!("to see whether the worker {:?} polls the task queue {name:?} again", poller.identity);
        if let Some(activity) = harmed(&doubtful).filter(|_| !self.concessions.let_activities_time_out) {
            bail!(
                "{activity} would time out in the wait of {} s {purpose}: let it end first, shorten the wait with \
                 --workers-stop-together, or pass --let-activities-time-out",
                wait.as_secs()
            );
        }
        eprintln!("waiting {} s {purpose}", wait.as_secs());
        tokio::time::sleep(wait).await;
        self.doubtful().await.map(drop)
    }

    /// Closes the task queues of pending activities. Returns whether one of them was still open.
    pub async fn fence(&mut self, activities: &Activities) -> anyhow::Result<bool> {
        let open = &activities.open_queues() - &self.closed;
        if open.is_empty() {
            return Ok(false);
        } else if let Err(why) = fence::close(self.server, &open).await {
            let is_withheld = why.downcast_ref::<Failed>().is_some_and(|failed| failed.is_withheld);
            if is_withheld || why.is::<MayArrive>() || why.is::<fence::NotShown>() {
                return Err(why);
            }
            self.require_word(&open, why)?;
            self.unclosed.extend(open);
            return Ok(false);
        }
        eprintln!(
            "closed the task queues of pending activities; if this command is interrupted, run it again, or `undo`"
        );
        self.closed.extend(open);
        Ok(true)
    }

    /// Ends the closing of queues, and takes over those that earlier attempts have closed.
    pub async fn end_fence(&mut self) -> anyhow::Result<()> {
        let closed = fence::forget_open(self.server, &self.closed).await?;
        self.closed.extend(closed);
        Ok(())
    }

    /// Fails if a worker may still be running an attempt that the target would retry for lack of heartbeats.
    pub fn require_no_overlap(&self, activities: &Activities) -> anyhow::Result<()> {
        let Some(activity) = activities.may_overlap.as_ref().filter(|_| !self.concessions.busy_workers_stopped) else {
            return Ok(());
        };
        bail!(
            "{activity} is running at {}. If its worker goes on sending heartbeats there, it runs on both sides: let the attempt \
             end or time out, or make sure that all workers have stopped, and pass --busy-workers-stopped",
            self.server
        )
    }

    /// Returns whether the source still knows of all the queues that this command has closed.
    pub async fn are_still_closed(&self) -> anyhow::Result<bool> {
        Ok(self.closed.is_subset(&fence::recorded(self.server).await?))
    }

    /// Fails if a user has reopened one of them.
    pub async fn require_limits(&self) -> anyhow::Result<()> {
        match fence::lifted(self.server, &self.closed).await?.first() {
            Some(queue) => bail!(
                "a user has changed the limit of the task queue {queue:?}, so {} may give out its activities: change no limit \
                 until `finish` has ended, and run it again",
                self.server
            ),
            None => Ok(()),
        }
    }

    pub fn note_closed(&self, report: &mut Report) {
        let open = &self.unclosed - &self.closed;
        for (queues, state) in [(&self.closed, "now have a rate limit of 0"), (&open, "can still give them out")] {
            if let Some(first) = queues.first() {
                let (count, server) = (queues.len(), self.server);
                report.note(format!(
                    "{count} of the task queues of pending activities, such as {first:?}, {state} at {server}"
                ));
            }
        }
    }

    /// Fails unless the operator vouches for the workers of task queues that cannot be closed.
    fn require_word(&self, open: &BTreeSet<String>, why: anyhow::Error) -> anyhow::Result<()> {
        ensure!(
            self.concessions.busy_workers_stopped,
            "the task queues of pending activities, such as {:?}, cannot be closed at {}: {why:#}. A worker that is busy \
             or limits its rate looks stopped, and would run them there too. To leave the queues open, make sure that all \
             workers have stopped, and pass --busy-workers-stopped",
            open.first().map_or("", String::as_str),
            self.server
        );
        Ok(())
    }

    /// Returns the pollers that may still be there. Fails if one has polled since the watch began.
    async fn doubtful(&self) -> anyhow::Result<Vec<Poller>> {
        let (asked, mut pollers) = (now(), pollers(self.server, &self.watched).await?);
        if let Some((_, name, poller)) = pollers.iter().find(|(.., it)| time_of(it.last_access_time) > self.began) {
            bail!("the worker {:?} still polls the task queue {name:?} at {}", poller.identity, self.server);
        }
        pollers.retain(|poller| next_poll_before(poller) > asked);
        pollers.retain(|(kind, name, poller)| {
            !self.gone.get(&poller.identity).is_some_and(|queues| {
                self.concessions.workers_stop_together || (takes_queries(*kind, poller) && queues.contains(name))
            })
        });
        Ok(pollers)
    }
}

/// Returns the time before which a worker polls again, if it is there and has a free slot.
fn next_poll_before((.., poller): &Poller) -> i64 {
    time_of(poller.last_access_time) + POLL_INTERVAL_MAX
}

/// Returns the listed workers of some task queues.
async fn pollers(server: &Server, queues: &BTreeSet<(TaskQueueType, String)>) -> Result<Vec<Poller>, Failed> {
    let described = futures::stream::iter(queues).map(|(kind, name)| async move {
        let pollers = settings::describe_queue(server, name, *kind).await?.pollers;
        Ok::<_, Failed>(Vec::from_iter(pollers.into_iter().map(|poller| (*kind, name.clone(), poller))))
    });
    described.buffer_unordered(runs::CONCURRENCY).try_concat().await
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
    let (mut asked, listed) = (BTreeSet::new(), pollers(server, &queues.names).await?);
    for (kind, queue, poller) in listed.into_iter().filter(|poller| next_poll_before(poller) > now()) {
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
