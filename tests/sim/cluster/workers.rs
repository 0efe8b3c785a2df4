//! Workers, each tied to one node. An order runs an activity, a child on another queue and a timer; the child runs an activity.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{self as command, Command};
use proto::temporal::api::common::v1::{ActivityType, RetryPolicy, WorkflowType};
use proto::temporal::api::enums::v1::{CommandType, EventType};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use proto::temporal::api::workflowservice::v1::{
    PollActivityTaskQueueRequest, PollWorkflowTaskQueueRequest, PollWorkflowTaskQueueResponse,
    RespondActivityTaskCompletedRequest, RespondWorkflowTaskCompletedRequest,
};
use tonic::Status;
use tonic::transport::Channel;

use crate::operator::{channel, seconds, within};
use crate::site::API_PORT;
use crate::world;

pub const NAMESPACE: &str = "default";
pub const ORDER: &str = "Order";
pub const POLL_SECONDS: u64 = 70;
pub const CALL_SECONDS: u64 = 10;

pub type Client = WorkflowServiceClient<Channel>;

pub fn client(node: u64) -> Client {
    Client::new(channel(node, API_PORT))
}

pub fn queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue { name: name.into(), ..Default::default() })
}

/// What the workers of a cluster were given.
#[derive(Default)]
pub struct Handed {
    runs: BTreeMap<String, String>,
    pub attempts: BTreeSet<(String, i32)>,
    /// Describes each attempt of an activity that was given out twice, and each workflow with a second run.
    pub doubled: Vec<String>,
}

/// Polls a queue, and that of its children, at one node. Never returns.
pub async fn work(node: u64, name: String, handed: Rc<RefCell<Handed>>) {
    let (client, names) = (client(node), [format!("{name}-children"), name]);
    let poller = async |name: &str, is_for_activities: bool| loop {
        let done = match is_for_activities {
            true => run_activity(client.clone(), name, &handed).await,
            false => run_workflow_task(client.clone(), name, &handed).await,
        };
        if done.is_err() {
            seconds(2).await;
        }
    };
    join_all(names.iter().flat_map(|name| [poller(name, false), poller(name, true)])).await;
}

async fn run_activity(mut client: Client, name: &str, handed: &RefCell<Handed>) -> Result<(), Status> {
    let poll =
        PollActivityTaskQueueRequest { namespace: NAMESPACE.into(), task_queue: queue(name), ..Default::default() };
    let task = within(POLL_SECONDS, client.poll_activity_task_queue(poll)).await?;
    let Some(run) = task.workflow_execution else { return Ok(()) };
    if !handed.borrow_mut().attempts.insert((run.workflow_id.clone(), task.attempt)) {
        handed.borrow_mut().doubled.push(format!("attempt {} of the activity of {}", task.attempt, run.workflow_id));
    }
    tokio::time::sleep(world::up_to(100)).await;
    let (namespace, task_token) = (NAMESPACE.into(), task.task_token);
    let result = RespondActivityTaskCompletedRequest { namespace, task_token, ..Default::default() };
    within(CALL_SECONDS, client.respond_activity_task_completed(result)).await.map(drop)
}

async fn run_workflow_task(mut client: Client, name: &str, handed: &RefCell<Handed>) -> Result<(), Status> {
    let poll =
        PollWorkflowTaskQueueRequest { namespace: NAMESPACE.into(), task_queue: queue(name), ..Default::default() };
    let task = within(POLL_SECONDS, client.poll_workflow_task_queue(poll)).await?;
    let Some(run) = &task.workflow_execution else { return Ok(()) };
    let earlier = handed.borrow_mut().runs.insert(run.workflow_id.clone(), run.run_id.clone());
    if earlier.is_some_and(|earlier| earlier != run.run_id) {
        handed.borrow_mut().doubled.push(format!("the run of {}", run.workflow_id));
    }
    let commands = Vec::from_iter(decide(&task, &run.workflow_id, name));
    let (namespace, task_token) = (NAMESPACE.into(), task.task_token);
    let result = RespondWorkflowTaskCompletedRequest { namespace, task_token, commands, ..Default::default() };
    within(CALL_SECONDS, client.respond_workflow_task_completed(result)).await.map(drop)
}

/// Returns the workflow's next command, unless it waits.
fn decide(task: &PollWorkflowTaskQueueResponse, id: &str, name: &str) -> Option<Command> {
    let events = &task.history.as_ref()?.events;
    let has = |kind| events.iter().any(|event| event.event_type() == kind);
    let (time, is_order) =
        (|seconds| Duration::from_secs(seconds).try_into().ok(), task.workflow_type.as_ref()?.name == ORDER);
    let (kind, attributes) = if !has(EventType::ActivityTaskScheduled) {
        let activity = command::ScheduleActivityTaskCommandAttributes {
            activity_id: "1".into(),
            activity_type: Some(ActivityType { name: "charge".into() }),
            task_queue: queue(name),
            start_to_close_timeout: time(CALL_SECONDS),
            retry_policy: Some(RetryPolicy { maximum_interval: time(2), ..Default::default() }),
            ..Default::default()
        };
        (CommandType::ScheduleActivityTask, Attributes::ScheduleActivityTaskCommandAttributes(activity))
    } else if has(if is_order { EventType::TimerFired } else { EventType::ActivityTaskCompleted }) {
        (
            CommandType::CompleteWorkflowExecution,
            Attributes::CompleteWorkflowExecutionCommandAttributes(Default::default()),
        )
    } else if has(EventType::ActivityTaskCompleted) && !has(EventType::StartChildWorkflowExecutionInitiated) {
        return Some(start_child(&format!("{id}-payment"), &format!("{name}-children")));
    } else if has(EventType::ChildWorkflowExecutionCompleted) && !has(EventType::TimerStarted) {
        let timer = command::StartTimerCommandAttributes { timer_id: "1".into(), start_to_fire_timeout: time(1) };
        (CommandType::StartTimer, Attributes::StartTimerCommandAttributes(timer))
    } else {
        return None;
    };
    Some(Command { command_type: kind.into(), attributes: Some(attributes), ..Default::default() })
}

pub fn start_child(id: &str, name: &str) -> Command {
    let child = command::StartChildWorkflowExecutionCommandAttributes {
        workflow_id: id.into(),
        workflow_type: Some(WorkflowType { name: "Payment".into() }),
        task_queue: queue(name),
        ..Default::default()
    };
    let attributes = Some(Attributes::StartChildWorkflowExecutionCommandAttributes(child));
    Command { command_type: CommandType::StartChildWorkflowExecution.into(), attributes, ..Default::default() }
}
