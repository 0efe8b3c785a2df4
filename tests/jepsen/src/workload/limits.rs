//! Workload `limits`: workflows of a few fairness keys, whose type and activities have concurrency limits. Each runs
//! more activities than its key allows at once. The workers record the times during which a task surely held a place.

use std::sync::Arc;
use std::time::Duration;

use proto::everstep::concurrency::v1::concurrency_service_client::ConcurrencyServiceClient;
use proto::everstep::concurrency::v1::{
    DescribeConcurrencyRequest, DescribeConcurrencyResponse, Limit, UpdateConcurrencyRequest,
};
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{Command, ScheduleActivityTaskCommandAttributes};
use proto::temporal::api::common::v1::{ActivityType, Priority};
use proto::temporal::api::enums::v1::{CommandType, EventType};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1 as service;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;

use super::{Context, Session, Tasks, start_request};
use crate::client::{self, Client, NAMESPACE};
use crate::worker::{ANSWER, POLL, pause};

/// Name of the workload, and of its task queue and workflow type.
pub const NAME: &str = "limits";
/// The limits, each as the total and the number per key.
pub const OF_WORKFLOWS: (u32, u32) = (3, 1);
pub const OF_ACTIVITIES: (u32, u32) = (5, 2);
const KEYS: u64 = 4;
const ACTIVITIES: usize = 3;
/// The client starts workflows while fewer than this many tasks wait or run.
const BACKLOG: u64 = 24;
const ACTIVITY_TIME: Duration = Duration::from_millis(150);
const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(3);
const INTERVAL: Duration = Duration::from_millis(300);

pub fn start(context: &Arc<Context>, clients: &mut JoinSet<()>) {
    clients.spawn(run(context.clone()));
}

pub fn fairness_key(workflow_id: &str) -> &str {
    workflow_id.rsplit('-').next().unwrap_or_default()
}

fn queue() -> Option<TaskQueue> {
    Some(TaskQueue { name: NAME.into(), ..Default::default() })
}

fn limits_client(context: &Context) -> ConcurrencyServiceClient<Channel> {
    let members = context.cluster.ids();
    ConcurrencyServiceClient::new(client::channel(
        &context.cluster,
        members[rand::random_range(0..members.len())],
        ANSWER,
    ))
}

async fn run(context: Arc<Context>) {
    for (workflow_type, (total, per_key)) in [(NAME, OF_WORKFLOWS), ("", OF_ACTIVITIES)] {
        let set = Some(Limit { total: Some(total), per_key: Some(per_key), ..Default::default() });
        let (namespace, task_queue, workflow_type) = (NAMESPACE.into(), NAME.into(), workflow_type.into());
        let request = UpdateConcurrencyRequest { namespace, task_queue, workflow_type, set, ..Default::default() };
        while limits_client(&context).update_concurrency(request.clone()).await.is_err() {
            sleep(INTERVAL).await;
        }
    }
    let mut workers = JoinSet::new();
    for node in context.cluster.everybody() {
        for is_for_activities in [false, true, true, true] {
            workers.spawn(work(Session::new(&context, NAME, node), node, is_for_activities));
        }
    }
    let (session, mut numbers) = (Session::new(&context, NAME, context.nodes[0]), 0_u64..);
    // Even the shortest run has workflows that wait for each other.
    let mut missing = 2 * KEYS;
    loop {
        for number in numbers.by_ref().take(missing as usize) {
            start_one(&session, &format!("{NAME}-{number}-{}", rand::random_range(0..KEYS))).await;
        }
        if !context.pause(INTERVAL).await {
            break;
        }
        missing = BACKLOG.saturating_sub(unfinished(&session).await.unwrap_or(BACKLOG));
    }
    while unfinished(&session).await != Some(0) {
        sleep(INTERVAL).await;
    }
}

/// Returns the number of tasks that hold or await a place.
async fn unfinished(session: &Session) -> Option<u64> {
    let sum = |found: &DescribeConcurrencyResponse| {
        found.by_workflow_type.values().map(|it| it.running + it.waiting).sum::<u64>()
    };
    let request =
        DescribeConcurrencyRequest { namespace: NAMESPACE.into(), task_queue: NAME.into(), ..Default::default() };
    let mut client = limits_client(&session.context);
    let call = |_| client.describe_concurrency(request);
    session
        .once(0, "unfinished", NAME, Value::Null, |found| json!({ "tasks": sum(found) }), call)
        .await
        .ok()
        .as_ref()
        .map(sum)
}

async fn start_one(session: &Session, id: &str) {
    let priority = Some(Priority { fairness_key: fairness_key(id).into(), ..Default::default() });
    let request = &service::StartWorkflowExecutionRequest {
        task_queue: queue(),
        priority,
        ..start_request(NAME, id, Tasks::ToWorkers, &Value::Null, id)
    };
    let call = |mut client: Client| async move { client.start_workflow_execution(request.clone()).await };
    if let Ok(started) = session.until_known("start", id, Value::Null, |_| Value::Null, call).await {
        session.context.remember(NAME, id, &started.run_id);
    }
}

async fn work(session: Session, node: u64, is_for_activities: bool) {
    let mut polling = client::connect(&session.context.cluster, node, POLL);
    loop {
        let done = if is_for_activities {
            run_activity(&session, &mut polling).await
        } else {
            run_workflow_task(&session, &mut polling).await
        };
        if done.is_err() {
            pause(&session.context, node).await;
        }
    }
}

async fn run_activity(session: &Session, polling: &mut Client) -> Result<(), Status> {
    let poll = service::PollActivityTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: queue(),
        ..Default::default()
    };
    let task = polling.poll_activity_task_queue(poll).await?.into_inner();
    let Some(run) = task.workflow_execution else { return Ok(()) };
    let input = json!({ "received": session.context.recorder.now() });
    sleep(ACTIVITY_TIME).await;
    let request = service::RespondActivityTaskCompletedRequest { task_token: task.task_token, ..Default::default() };
    let call = |mut client: Client| async move { client.respond_activity_task_completed(request).await };
    session.once(0, "activity", &run.workflow_id, input, |_| Value::Null, call).await.map(drop)
}

async fn run_workflow_task(session: &Session, polling: &mut Client) -> Result<(), Status> {
    let poll = service::PollWorkflowTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: queue(),
        ..Default::default()
    };
    let task = polling.poll_workflow_task_queue(poll).await?.into_inner();
    let Some(run) = task.workflow_execution else { return Ok(()) };
    let commands = decide(&task.history.unwrap_or_default().events);
    let input =
        json!({ "closes": commands.iter().any(|it| it.command_type() == CommandType::CompleteWorkflowExecution) });
    let request =
        service::RespondWorkflowTaskCompletedRequest { task_token: task.task_token, commands, ..Default::default() };
    let call = |mut client: Client| async move { client.respond_workflow_task_completed(request).await };
    session.once(0, "task", &run.workflow_id, input, |_| Value::Null, call).await.map(drop)
}

fn decide(events: &[HistoryEvent]) -> Vec<Command> {
    let count = |kind| events.iter().filter(|event| event.event_type() == kind).count();
    let command = |kind: CommandType, attributes| Command {
        command_type: kind.into(),
        attributes: Some(attributes),
        ..Default::default()
    };
    if count(EventType::ActivityTaskCompleted) == ACTIVITIES {
        let complete = Attributes::CompleteWorkflowExecutionCommandAttributes(Default::default());
        return vec![command(CommandType::CompleteWorkflowExecution, complete)];
    }
    let activities =
        (count(EventType::ActivityTaskScheduled)..ACTIVITIES).map(|number| ScheduleActivityTaskCommandAttributes {
            activity_id: number.to_string(),
            activity_type: Some(ActivityType { name: "Work".into() }),
            task_queue: queue(),
            start_to_close_timeout: client::duration(ACTIVITY_TIMEOUT),
            ..Default::default()
        });
    activities
        .map(|it| command(CommandType::ScheduleActivityTask, Attributes::ScheduleActivityTaskCommandAttributes(it)))
        .collect()
}
