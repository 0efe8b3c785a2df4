//! The benchmark's workers. Like SDK workers, they keep a fixed number of polls open and process tasks in the
//! background.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use prost_types::Timestamp;
use proto::temporal::api::command::v1::{Command, command::Attributes};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::TaskQueueKind;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::taskqueue::v1::{StickyExecutionAttributes, TaskQueue, TaskQueueMetadata};
use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, PollActivityTaskQueueRequest, PollActivityTaskQueueResponse,
    PollWorkflowTaskQueueRequest, PollWorkflowTaskQueueResponse, RespondActivityTaskCompletedRequest,
    RespondWorkflowTaskCompletedRequest,
};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Status};

use super::connect::Client;
use super::load::Bench;
use super::scenario::{self, task_queue};
use super::schedules;
use super::updates;

const POLL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// This constant and the next two are the Go SDK's defaults.
const STICKY_TIMEOUT: prost_types::Duration = prost_types::Duration { seconds: 5, nanos: 0 };
const EAGER_ACTIVITIES_MAX: usize = 3;
const ACTIVITIES_PER_SECOND: f64 = 100_000.0;

/// A poll loop. Like an SDK worker, it completes each task over the connection on which it polled.
#[derive(Clone)]
struct Poller {
    bench: Arc<Bench>,
    queue: String,
    client: Client,
    /// Identity of the worker. All pollers of a connection belong to the same worker.
    identity: String,
}

/// Starts the workflow and activity pollers, which run until `stop` is cancelled.
pub(super) fn start(bench: &Arc<Bench>, stop: &CancellationToken) -> JoinHandle<()> {
    let polls = TaskTracker::new();
    let options = &bench.options;
    let (count, kinds): (_, &[bool]) = match options.is_like_sdk() {
        true => (options.workflow_pollers().div_ceil(2).max(options.task_queues), &[false, true]),
        false => (options.workflow_pollers(), &[false]),
    };
    for (number, &is_sticky) in (0..count).flat_map(|number| kinds.iter().map(move |kind| (number, kind))) {
        let (poller, stop) = (Poller::new(bench, number), stop.clone());
        polls.spawn(async move {
            while !stop.is_cancelled() {
                tokio::select! {
                    () = poller.poll_workflow_task(is_sticky) => {}
                    () = stop.cancelled() => {}
                }
            }
        });
    }
    for number in 0..options.activity_pollers() {
        let (poller, stop) = (Poller::new(bench, number), stop.clone());
        polls.spawn(async move {
            while !stop.is_cancelled() {
                tokio::select! {
                    () = poller.poll_activity_task() => {}
                    () = stop.cancelled() => {}
                }
            }
        });
    }
    polls.close();
    tokio::spawn(async move { polls.wait().await })
}

impl Poller {
    fn new(bench: &Arc<Bench>, number: usize) -> Self {
        let (connection, client) = bench.worker_client(number);
        let identity = format!("everstep-bench-worker-{connection}");
        Self { bench: bench.clone(), queue: bench.queue(number), client, identity }
    }

    fn sticky_queue(&self) -> TaskQueue {
        let name = format!("{}:{}", self.identity, self.queue);
        TaskQueue { name, kind: TaskQueueKind::Sticky as i32, normal_name: self.queue.clone() }
    }

    async fn poll_workflow_task(&self, is_sticky: bool) {
        let request = PollWorkflowTaskQueueRequest {
            namespace: self.bench.options.namespace.clone(),
            task_queue: Some(if is_sticky { self.sticky_queue() } else { task_queue(&self.queue) }),
            identity: self.identity.clone(),
            ..Default::default()
        };
        match self.client.clone().poll_workflow_task_queue(with_timeout(request)).await {
            Ok(response) => {
                let (poller, mut next) = (self.clone(), Some(response.into_inner()));
                tokio::spawn(async move {
                    while let Some(task) = next.filter(|task| !task.task_token.is_empty()) {
                        poller.bench.recorder.handed_out(since(task.scheduled_time));
                        next = poller.answer_workflow_task(task).await;
                    }
                });
            }
            Err(status) => failed(&self.bench, "poll", &status).await,
        }
    }

    /// Processes and completes a workflow task. Returns the run's next workflow task if the server's response includes
    /// it.
    async fn answer_workflow_task(&self, task: PollWorkflowTaskQueueResponse) -> Option<PollWorkflowTaskQueueResponse> {
        let received = SystemTime::now();
        let WorkflowExecution { workflow_id, run_id } = task.workflow_execution.clone().unwrap_or_default();
        let events = match self.whole_history(&task, &run_id).await {
            Ok(events) => events,
            Err(status) => {
                failed(&self.bench, "history", &status).await;
                return None;
            }
        };
        if task.previous_started_event_id == 0 {
            let lateness = schedules::nominal_time(&events).and_then(|time| received.duration_since(time).ok());
            lateness.into_iter().for_each(|lateness| self.bench.recorder.started_by_schedule(lateness));
        }
        let workflow_type = task.workflow_type.as_ref().map(|kind| kind.name.as_str()).unwrap_or_default();
        let is_measured = workflow_type == scenario::WORKFLOW && !self.bench.awaits_result(&workflow_id);
        let (mut commands, mut ends) = self.bench.plan.next(workflow_type, &self.queue, &events);
        let mut messages = Vec::new();
        for update in &task.messages {
            commands.splice(0..0, updates::handle(update, &self.bench.plan.payloads, &mut messages));
        }
        if !messages.is_empty() && self.bench.plan.is_last_update(&events, &task.messages) {
            commands.push(self.bench.plan.complete());
            ends = true;
        }
        let is_like_sdk = self.bench.options.is_like_sdk();
        if is_like_sdk {
            ask_for_eager_activities(&mut commands);
        }
        let is_sticky =
            is_like_sdk && !ends && workflow_type != scenario::IDLE && self.bench.histories.keep(&run_id, events);
        let request = RespondWorkflowTaskCompletedRequest {
            return_new_workflow_task: is_like_sdk,
            sticky_attributes: is_sticky.then(|| StickyExecutionAttributes {
                worker_task_queue: Some(self.sticky_queue()),
                schedule_to_start_timeout: Some(STICKY_TIMEOUT),
            }),
            namespace: self.bench.options.namespace.clone(),
            task_token: task.task_token,
            commands,
            messages,
            identity: self.identity.clone(),
            ..Default::default()
        };
        match self.client.clone().respond_workflow_task_completed(request).await {
            Ok(response) => {
                let response = response.into_inner();
                response.activity_tasks.into_iter().for_each(|task| self.run_activity(task));
                self.bench.recorder.transition();
                if ends && is_measured {
                    self.bench.completed(&workflow_id);
                } else if workflow_type == scenario::IDLE {
                    self.bench.record_idle();
                }
                response.workflow_task
            }
            Err(status) => {
                failed(&self.bench, "answer", &status).await;
                None
            }
        }
    }

    async fn whole_history(
        &self,
        task: &PollWorkflowTaskQueueResponse,
        run_id: &str,
    ) -> Result<Vec<HistoryEvent>, Status> {
        let new = task.history.clone().unwrap_or_default().events;
        let first = new.first().map_or(1, |event| event.event_id);
        let (mut events, mut next_page_token) = match self.bench.histories.take_before(run_id, first) {
            Some(known) => {
                ([known, new].concat(), Some(task.next_page_token.clone()).filter(|token| !token.is_empty()))
            }
            None => (Vec::new(), Some(Default::default())),
        };
        while let Some(token) = next_page_token {
            let request = GetWorkflowExecutionHistoryRequest {
                namespace: self.bench.options.namespace.clone(),
                execution: task.workflow_execution.clone(),
                next_page_token: token,
                ..Default::default()
            };
            let page = self.client.clone().get_workflow_execution_history(request).await?.into_inner();
            events.extend(page.history.unwrap_or_default().events);
            next_page_token = Some(page.next_page_token).filter(|token| !token.is_empty());
        }
        events.retain(|event| event.event_id <= task.started_event_id);
        Ok(events)
    }

    async fn poll_activity_task(&self) {
        let request = PollActivityTaskQueueRequest {
            task_queue_metadata: self
                .bench
                .options
                .is_like_sdk()
                .then_some(TaskQueueMetadata { max_tasks_per_second: Some(ACTIVITIES_PER_SECOND) }),
            namespace: self.bench.options.namespace.clone(),
            task_queue: Some(task_queue(&self.queue)),
            identity: self.identity.clone(),
            ..Default::default()
        };
        match self.client.clone().poll_activity_task_queue(with_timeout(request)).await {
            Ok(response) => self.run_activity(response.into_inner()),
            Err(status) => failed(&self.bench, "poll", &status).await,
        }
    }

    fn run_activity(&self, task: PollActivityTaskQueueResponse) {
        if !task.task_token.is_empty() {
            self.bench.recorder.handed_out(since(task.current_attempt_scheduled_time));
            let poller = self.clone();
            tokio::spawn(async move { poller.answer_activity_task(task).await });
        }
    }

    async fn answer_activity_task(&self, task: PollActivityTaskQueueResponse) {
        let request = RespondActivityTaskCompletedRequest {
            namespace: self.bench.options.namespace.clone(),
            task_token: task.task_token,
            result: Some(self.bench.plan.payloads.clone()),
            identity: self.identity.clone(),
            ..Default::default()
        };
        match self.client.clone().respond_activity_task_completed(request).await {
            Ok(_) => self.bench.recorder.transition(),
            Err(status) => failed(&self.bench, "answer", &status).await,
        }
    }
}

fn ask_for_eager_activities(commands: &mut [Command]) {
    let activities = commands.iter_mut().filter_map(|command| match &mut command.attributes {
        Some(Attributes::ScheduleActivityTaskCommandAttributes(activity)) => Some(activity),
        _ => None,
    });
    activities.take(EAGER_ACTIVITIES_MAX).for_each(|activity| activity.request_eager_execution = true);
}

async fn failed(bench: &Bench, call: &str, status: &Status) {
    bench.recorder.failed(call, status);
    tokio::time::sleep(RETRY_DELAY).await;
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(POLL_TIMEOUT);
    request
}

/// Returns the time elapsed since a server timestamp. It is exact only if the server's clock agrees with this
/// machine's.
fn since(time: Option<Timestamp>) -> Duration {
    let time = time.and_then(|time| SystemTime::try_from(time).ok());
    time.and_then(|time| time.elapsed().ok()).unwrap_or_default()
}
