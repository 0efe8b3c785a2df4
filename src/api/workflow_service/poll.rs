//! Workers' long polls for workflow tasks and activity tasks.
//!
//! A poll waits in matching until it is paired with a ready task. Matching is only in memory, so the pairing is not
//! binding: the handler proposes a `StartTask` op, and only that log entry assigns the task to the worker. If the state
//! machine refuses the op, the task is gone or another worker has it, and the poll goes on waiting. A task may also
//! arrive already started, when another op has started it for a poll that was reserved in advance.
//!
//! The worker may disconnect at any point. `UnstartedTask` and `UndeliveredTask` are guards that return the task to
//! matching when they are dropped, so that another worker gets it.

use std::future::{Future, pending};
use std::ops::Range;
use std::time::Duration;

use everstep_auth::Grant;
use everstep_base::telemetry::tasks::{self, Poll};
use everstep_base::telemetry::traces;
use everstep_cluster::Target;
use everstep_matching::{PollRequest, PollResult, Started, Task, UndeliveredTask, UnstartedTask};
use futures::FutureExt;
use prost_types::Timestamp;
use proto::temporal::api::enums::v1::TaskQueueKind;
use proto::temporal::api::taskqueue::v1::{PollerScalingDecision, TaskQueue};
use proto::temporal::api::workflowservice::v1::{
    PollActivityTaskQueueRequest, PollActivityTaskQueueResponse, PollWorkflowTaskQueueRequest,
    PollWorkflowTaskQueueResponse,
};
use statemachine::deployment::version::task_queue_of;
use statemachine::op::op::Kind;
use statemachine::op::{Op, Poller, StartTask, TaskRef, answer};
use statemachine::reject::code;
use statemachine::time::nanos_of_timestamp;
use statemachine::trouble::workers;
use statemachine::{QueueKey, Reject, TaskType, slot_of};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{assemble, deployment, worker};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{Done, Frontend, Namespace, accepted, is_bad_binary, name_of};
use crate::migration::gate;
use crate::quotas::LongPoll;
use crate::validate;

/// Shortest accepted client timeout of a poll (Temporal: common.MinLongPollTimeout).
const CLIENT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// A poll without a task returns this long before the client's deadline (Temporal: returnEmptyTaskTimeBudget).
const TIME_BUFFER: Duration = Duration::from_secs(1);
/// Fraction of `poll_timeout` that an idle poll waits. It is below 1 because proxies usually cut requests that are
/// silent for a minute, and a busy node may respond late. It is random so that polls that began together do not end
/// together.
const IDLE_TIMEOUT_SHARE: Range<f64> = 0.85..0.95;
/// Shortest duration of an empty poll on a node that is stopping.
const DRAINING_POLL_MIN: Duration = Duration::from_millis(200);
/// If a poll waits this long for its task, the worker is advised to use fewer pollers (Temporal:
/// matching.pollerScalingWaitTime).
const IDLE_WAIT: Duration = Duration::from_secs(1);
/// Extra time to start a task that was matched at the end of a poll, if the client sets no deadline.
const START_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn workflow_task_queue(
    frontend: &Frontend,
    mut call: Call<PollWorkflowTaskQueueRequest>,
) -> Result<PollWorkflowTaskQueueResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let times = Times::of(&call, frontend.settings(&namespace).frontend.poll_timeout)?;
    validate::length("Identity", &call.message.identity)?;
    validate::task_queue(&mut call.message.task_queue)?;
    validate::no_session(call.message.session_options.as_ref())?;
    #[expect(deprecated, reason = "older workers send checksums")]
    let binary_checksum = call.message.binary_checksum.clone();
    if is_bad_binary(&namespace, &binary_checksum) {
        let text = format!("Binary {binary_checksum} already marked as bad deployment.");
        return Err(Reject::invalid_argument(text).into());
    }
    #[expect(deprecated, reason = "older workers say their version so")]
    let poller = Poller {
        identity: call.message.identity.clone(),
        request_id: uuid::Uuid::new_v4().to_string(),
        version: call.message.worker_version_capabilities.clone(),
        deployment: call.message.deployment_options.clone(),
        binary_checksum,
        control_queue: String::new(),
        worker_instance_key: call.message.worker_instance_key.clone(),
        is_expected: false,
        worker: worker::heard(frontend, &namespace.id, &call.message.worker_instance_key, &call.message.identity),
    };
    check_normal_name(call.message.task_queue.as_ref(), &poller)?;
    let queue = key(&namespace, TaskType::Workflow, call.message.task_queue.as_ref());
    let sticky = call.message.task_queue.take().filter(|queue| queue.kind == TaskQueueKind::Sticky as i32);
    let (sticky, normal_queue) = (sticky.is_some(), sticky.map(|queue| queue.normal_name).unwrap_or_default());
    if let Some(polling) = poller.worker {
        let queue_id = || workers::id(&namespace.id, if sticky { &normal_queue } else { &queue.name });
        frontend.matching.liveness().note_workflow_poll(polling.id, queue_id);
    }
    let request = PollRequest { queue, sticky, normal_queue, poller, max_tasks_per_second: None, deadline: times.poll };
    wait(frontend, &namespace, request, &times, call.extensions.get()).await
}

pub async fn activity_task_queue(
    frontend: &Frontend,
    mut call: Call<PollActivityTaskQueueRequest>,
) -> Result<PollActivityTaskQueueResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let times = Times::of(&call, frontend.settings(&namespace).frontend.poll_timeout)?;
    validate::length("Identity", &call.message.identity)?;
    validate::task_queue(&mut call.message.task_queue)?;
    validate::no_session(call.message.session_options.as_ref())?;
    #[expect(deprecated, reason = "older workers say their version so")]
    let poller = Poller {
        identity: call.message.identity.clone(),
        request_id: uuid::Uuid::new_v4().to_string(),
        version: call.message.worker_version_capabilities.clone(),
        deployment: call.message.deployment_options.clone(),
        binary_checksum: String::new(),
        control_queue: worker::control_queue(frontend, &call.message.worker_control_task_queue),
        worker_instance_key: call.message.worker_instance_key.clone(),
        is_expected: false,
        worker: worker::heard(frontend, &namespace.id, &call.message.worker_instance_key, ""),
    };
    check_normal_name(call.message.task_queue.as_ref(), &poller)?;
    let queue = key(&namespace, TaskType::Activity, call.message.task_queue.as_ref());
    let rate = call.message.task_queue_metadata.as_ref().and_then(|metadata| metadata.max_tasks_per_second);
    let request = PollRequest {
        queue,
        sticky: false,
        normal_queue: String::new(),
        poller,
        max_tasks_per_second: rate,
        deadline: times.poll,
    };
    wait(frontend, &namespace, request, &times, call.extensions.get()).await
}

/// Refuses a versioned worker's poll of a sticky queue that does not say which task queue it belongs to.
fn check_normal_name(queue: Option<&TaskQueue>, poller: &Poller) -> Result<(), Reject> {
    let is_versioned = poller.deployment.is_some() || poller.version.as_ref().is_some_and(|it| it.use_versioning);
    if is_versioned && queue.is_some_and(|queue| queue.kind() == TaskQueueKind::Sticky && queue.normal_name.is_empty())
    {
        let text = "NormalName must be set on sticky queue when UseVersioning is true or DeploymentOptions are set.";
        return Err(Reject::invalid_argument(text));
    }
    Ok(())
}

/// Response to a poll, for each type of task.
pub(super) trait Answer: Default {
    const TASK_TYPE: TaskType;
    const LONG_POLL: LongPoll;

    /// Builds the response for a task that another op has already started for this poll.
    async fn of_started(frontend: &Frontend, started: Started, deadline: Instant) -> Result<Option<Self>, ApiError>;

    /// Starts a task from matching and builds the response.
    async fn of_unstarted(
        frontend: &Frontend,
        unstarted: UnstartedTask,
        poller: &Poller,
        deadline: Instant,
    ) -> Result<Option<Self>, ApiError>;

    /// Returns when the task was scheduled and started, if it is stored.
    fn times(&self) -> Option<[Timestamp; 2]> {
        None
    }

    /// Adds the poller scaling decision and the backlog count hint to the response.
    fn advise(&mut self, decision: Option<PollerScalingDecision>, backlog: u32);
}

impl Answer for PollWorkflowTaskQueueResponse {
    const TASK_TYPE: TaskType = TaskType::Workflow;
    const LONG_POLL: LongPoll = LongPoll::WorkflowTasks;

    fn times(&self) -> Option<[Timestamp; 2]> {
        self.query.is_none().then_some([self.scheduled_time?, self.started_time?])
    }

    async fn of_started(frontend: &Frontend, started: Started, deadline: Instant) -> Result<Option<Self>, ApiError> {
        let Some(task) = started.answer.workflow_task else { return Ok(None) };
        let (entry, events) = ((started.shard, None), assemble::Events::AsQueued);
        let undelivered = UndeliveredTask::new(frontend.matching.clone(), started.shard, task.task.clone());
        let response = assemble::workflow_task(frontend, entry, *task, started.queries, events, deadline).await?;
        undelivered.delivered();
        Ok(Some(response))
    }

    async fn of_unstarted(
        frontend: &Frontend,
        unstarted: UnstartedTask,
        poller: &Poller,
        deadline: Instant,
    ) -> Result<Option<Self>, ApiError> {
        workflow_task(frontend, unstarted, poller, deadline).await
    }

    fn advise(&mut self, decision: Option<PollerScalingDecision>, backlog: u32) {
        self.poller_scaling_decision = decision;
        // Workers use the backlog hint to divide their polls between the sticky queue and the normal queue.
        self.backlog_count_hint = backlog.into();
    }
}

impl Answer for PollActivityTaskQueueResponse {
    const TASK_TYPE: TaskType = TaskType::Activity;
    const LONG_POLL: LongPoll = LongPoll::ActivityTasks;

    fn times(&self) -> Option<[Timestamp; 2]> {
        Some([self.current_attempt_scheduled_time?, self.started_time?])
    }

    async fn of_started(frontend: &Frontend, started: Started, _: Instant) -> Result<Option<Self>, ApiError> {
        match started.answer.activity_task {
            Some(task) => assemble::activity_task(frontend, task).map(Some),
            None => Ok(None),
        }
    }

    async fn of_unstarted(
        frontend: &Frontend,
        unstarted: UnstartedTask,
        poller: &Poller,
        deadline: Instant,
    ) -> Result<Option<Self>, ApiError> {
        activity_task(frontend, unstarted, poller, deadline).await
    }

    fn advise(&mut self, decision: Option<PollerScalingDecision>, _: u32) {
        self.poller_scaling_decision = decision;
    }
}

/// Waits until a task has been started for this poll or its time is over.
pub(super) async fn wait<T: Answer>(
    frontend: &Frontend,
    namespace: &Namespace,
    mut request: PollRequest,
    times: &Times,
    grant: Option<&Grant>,
) -> Result<T, ApiError> {
    let begun = Instant::now();
    let mut end = worker::PollEnd::of(frontend, &request.poller);
    let _waiting = frontend.quotas.enter(namespace, T::LONG_POLL)?;
    if namespace.migration.is_some() && !Box::pin(gate::opens(frontend, namespace, times.poll)).await {
        return Ok(empty(frontend, begun).await);
    }
    // A task that started here could not be served, and would wait for its timeout.
    if frontend.server.has_withdrawn() {
        return Err(ApiError::Unavailable("the disk of this node is stalled or full".into()));
    }
    if !is_unsealed(frontend, times.poll).await {
        return Ok(empty(frontend, begun).await);
    }
    direct_to_version(frontend, &mut request).await?;
    let name = if request.sticky { tasks::STICKY } else { task_queue_of(&request.queue.name) };
    let measured = tasks::Queue { namespace: name_of(namespace), name, task_type: T::TASK_TYPE };
    loop {
        let (more_pollers, backlog);
        let mut result = traces::step("wait for a task", Vec::new, frontend.matching.poll(request.clone())).await?;
        if frontend.server.has_withdrawn()
            || frontend.is_revoked(grant, begun)
            || gate::has_closed(frontend, namespace, begun).await
        {
            give_back(frontend, std::mem::replace(&mut result, PollResult::Empty));
        }
        let answered = match result {
            PollResult::Empty => {
                measured.polled(Poll::Empty, begun.elapsed());
                return Ok(empty(frontend, begun).await);
            }
            PollResult::Started(started) => {
                (more_pollers, backlog) = (started.more_pollers, started.backlog);
                T::of_started(frontend, *started, times.start).await
            }
            // The oldest tasks may be those of a shard without a quorum, and must not keep the workers from the others. The
            // shard offers them again when it is back.
            PollResult::Task(unstarted) if until_leaderless(frontend, &unstarted).now_or_never().is_some() => {
                unstarted.refused();
                continue;
            }
            PollResult::Task(unstarted) => {
                (more_pollers, backlog) = (unstarted.more_pollers, unstarted.backlog);
                let leaderless = until_leaderless(frontend, &unstarted);
                tokio::select! {
                    biased;
                    answered = T::of_unstarted(frontend, unstarted, &request.poller, times.start) => answered,
                    // The start may still be committed, so the poll's request id cannot be used for another.
                    () = leaderless => return Ok(T::default()),
                }
            }
        };
        if let Some(mut answer) = settle(answered, times.poll).await? {
            answer.advise(scaling(begun.elapsed(), more_pollers), backlog);
            if let Some([scheduled, started]) = answer.times() {
                measured.started(nanos_of_timestamp(&started).saturating_sub(nanos_of_timestamp(&scheduled)));
            }
            measured.polled(Poll::Task, begun.elapsed());
            end.has_task = true;
            return Ok(answer);
        }
    }
}

/// Waits until the task's shard has lost its quorum. Queries and Nexus tasks are not started in a shard.
fn until_leaderless<'f>(frontend: &'f Frontend, task: &Task) -> impl Future<Output = ()> + 'f {
    match task.query {
        Some(_) => pending().left_future(),
        None => {
            frontend.server.until_leaderless(slot_of(&task.task.namespace_id, &task.task.workflow_id)).right_future()
        }
    }
}

/// Holds a poll while the cluster is sealed, because matching may still have tasks that cannot start. Returns false if
/// the poll's time is over first.
async fn is_unsealed(frontend: &Frontend, deadline: Instant) -> bool {
    let router = &frontend.router;
    if router.directory.read_only() != Some(everstep_cluster::ReadOnly::Sealed) {
        return true;
    }
    let waiting = async {
        let draining = frontend.server.draining();
        tokio::select! {
            () = router.directory.until_running() => true,
            () = draining.wait() => false,
            () = tokio::time::sleep_until(deadline) => false,
        }
    };
    Box::pin(waiting).await
}

/// Makes a versioned worker's poll wait in its version's queue, and registers the task queue with that version.
async fn direct_to_version(frontend: &Frontend, request: &mut PollRequest) -> Result<(), ApiError> {
    // A sticky poll's check for urgent tasks must not reach a version's queue by its internal name.
    if !request.normal_queue.is_empty() {
        validate::task_queue(&mut Some(TaskQueue { name: request.normal_queue.clone(), ..Default::default() }))?;
    }
    let Some(version) = deployment::version_of_worker(frontend, request.poller.deployment.as_ref())? else {
        return Ok(());
    };
    if !request.sticky {
        deployment::register(frontend, &request.queue, &version, request.deadline).await?;
        request.queue = request.queue.for_version(Some(&version));
    } else if !request.normal_queue.is_empty() {
        request.normal_queue = statemachine::deployment::version::queue_name(&request.normal_queue, Some(&version));
    }
    Ok(())
}

/// Returns a matched task to its queue for another worker. An unstarted task requeues itself when it is dropped; a
/// started task needs an `UndeliveredTask` guard for that.
fn give_back(frontend: &Frontend, result: PollResult) {
    if let PollResult::Started(started) = result {
        drop(UndeliveredTask::new(frontend.matching.clone(), started.shard, started.task().cloned()));
    }
}

/// Advises the worker to use fewer pollers if this poll waited long for its task, and more if tasks are still waiting.
fn scaling(waited: Duration, more_pollers: bool) -> Option<PollerScalingDecision> {
    let delta = match (waited >= IDLE_WAIT, more_pollers) {
        (true, _) => -1,
        (false, true) => 1,
        (false, false) => return None,
    };
    Some(PollerScalingDecision { poll_request_delta_suggestion: delta })
}

/// Returns an empty poll response. On a node that is shutting down, polls end immediately, so the response is delayed a
/// little. Otherwise a worker would poll again over the same connection in a tight loop.
async fn empty<T: Default>(frontend: &Frontend, begun: Instant) -> T {
    if frontend.server.draining().is_set() && begun.elapsed() < DRAINING_POLL_MIN {
        tokio::time::sleep(DRAINING_POLL_MIN).await;
    }
    T::default()
}

/// Returns the key of the polled queue. A sticky queue has a name of its own.
pub(super) fn key(namespace: &Namespace, task_type: TaskType, queue: Option<&TaskQueue>) -> QueueKey {
    let name = queue.map(|queue| queue.name.clone()).unwrap_or_default();
    debug_assert!(queue.is_some_and(|queue| queue.kind != TaskQueueKind::Unspecified as i32));
    QueueKey { namespace_id: namespace.id.clone(), task_type, name }
}

/// Deadlines of a poll: for getting a task, and for starting it.
pub(super) struct Times {
    pub poll: Instant,
    start: Instant,
}

impl Times {
    pub fn of<T>(call: &Call<T>, timeout: Duration) -> Result<Self, Reject> {
        // A starting node may have kept the request waiting already. That time counts towards the poll's timeout.
        let waited = call.received.elapsed();
        let timeout = timeout.mul_f64(rand::random_range(IDLE_TIMEOUT_SHARE)).saturating_sub(waited);
        let wait = match call.remaining() {
            Some(remaining) if remaining < CLIENT_TIMEOUT_MIN => {
                return Err(Reject::failed_precondition("Context timeout is too short."));
            }
            Some(remaining) => timeout.min(remaining - TIME_BUFFER),
            None => timeout,
        };
        let poll = Instant::now() + wait;
        let start = call.deadline.unwrap_or(poll + START_TIMEOUT);
        Ok(Self { poll, start })
    }
}

/// Decides whether a failure to start a task ends the poll. Returns `None` if the poll should go on waiting, and an
/// error if the client must see it.
async fn settle<T>(answered: Result<Option<T>, ApiError>, deadline: Instant) -> Result<Option<T>, ApiError> {
    match answered {
        Ok(answer) => Ok(answer),
        Err(ApiError::Reject(reject)) if reject.code() != code::RESOURCE_EXHAUSTED => {
            tracing::debug!(message = reject.message(), "the task is gone, the poll continues");
            Ok(None)
        }
        // The shard has no leader at the moment. Its ready tasks are stored, so the poll can simply wait.
        Err(ApiError::Unavailable(why)) if Instant::now() < deadline => {
            tracing::debug!(why, "cannot start the task, the poll continues");
            tokio::time::sleep(Duration::from_millis(50)).await;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

async fn workflow_task(
    frontend: &Frontend,
    unstarted: UnstartedTask,
    poller: &Poller,
    deadline: Instant,
) -> Result<Option<PollWorkflowTaskQueueResponse>, ApiError> {
    if let Some(query) = &unstarted.query {
        let response = assemble::query_task(frontend, query, deadline).await?;
        unstarted.done();
        return Ok(Some(response));
    }
    let (done, undelivered) = start(frontend, unstarted, poller, deadline).await?;
    let answer::Kind::WorkflowTaskStarted(started) = done.answer else {
        return Err(ApiError::Internal("unexpected answer to StartTask for a workflow task"));
    };
    let response = assemble::workflow_task(
        frontend,
        (done.shard, Some(done.index)),
        *started,
        done.queries,
        assemble::Events::AsQueued,
        deadline,
    )
    .await?;
    undelivered.delivered();
    Ok(Some(response))
}

async fn activity_task(
    frontend: &Frontend,
    unstarted: UnstartedTask,
    poller: &Poller,
    deadline: Instant,
) -> Result<Option<PollActivityTaskQueueResponse>, ApiError> {
    let (done, undelivered) = start(frontend, unstarted, poller, deadline).await?;
    let answer::Kind::ActivityTaskStarted(started) = done.answer else {
        return Err(ApiError::Internal("unexpected answer to StartTask for an activity"));
    };
    let response = assemble::activity_task(frontend, started)?;
    undelivered.delivered();
    Ok(Some(response))
}

/// Proposes `StartTask` for this poller. If the outcome is unknown, the task returns to matching. A proposal cannot be
/// cancelled, so a spawned tokio task awaits it even if the worker disconnects, and then returns the started task to
/// matching too.
async fn start(
    frontend: &Frontend,
    unstarted: UnstartedTask,
    poller: &Poller,
    deadline: Instant,
) -> Result<(Done, UndeliveredTask), ApiError> {
    let op = StartTask { task: Some(unstarted.task.clone()), poller: Some(poller.clone()) };
    let (router, matching) = (frontend.router.clone(), frontend.matching.clone());
    let (sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        let (task, op) = (&unstarted.task, Op { kind: Some(Kind::StartTask(op)) });
        let committed = router
            .propose_for_client(Target::of_task(task), &task.namespace_id, &op, Default::default(), deadline)
            .await;
        let started = committed.map_err(ApiError::from).and_then(accepted);
        match &started {
            Ok(_) => drop(unstarted.done()),
            Err(ApiError::Reject(reject)) if reject.code() == code::NOT_FOUND => unstarted.refused(),
            Err(ApiError::Reject(_)) => drop(unstarted.done()),
            Err(_) => drop(unstarted),
        }
        // If the client has left, the value is dropped, and `UndeliveredTask` returns the task to matching.
        let _dropped = sender.send(started.map(|done| {
            let undelivered = UndeliveredTask::new(matching, done.shard, task_of(&done.answer));
            (done, undelivered)
        }));
    });
    receiver.await.map_err(|_| ApiError::Internal("the task that starts a workflow task or activity panicked"))?
}

fn task_of(answer: &answer::Kind) -> Option<TaskRef> {
    match answer {
        answer::Kind::WorkflowTaskStarted(started) => started.task.clone(),
        answer::Kind::ActivityTaskStarted(started) => started.task.clone(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_polls_end_before_a_proxy_cuts_them() {
        let mut call = Call::new(tonic::Request::new(()));
        for number in 0..1000 {
            // Half of the polls have already waited ten seconds for the node to start.
            call.received = Instant::now() - Duration::from_secs(10 * (number % 2));
            let times = Times::of(&call, Duration::from_secs(60)).expect("no deadline");
            let waits = times.poll - call.received;
            assert!(waits > Duration::from_secs(50) && waits < Duration::from_secs(59), "{waits:?}");
        }
    }
}
