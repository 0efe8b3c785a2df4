//! The workers of one version. Their identity is the version's number, and they record every task that they receive.
//!
//! A workflow runs one activity for each signal, and completes when it has been told to and its activities are done.

use std::sync::Arc;
use std::time::Duration;

use proto::temporal::api::command::v1::{Command, ScheduleActivityTaskCommandAttributes, command::Attributes};
use proto::temporal::api::common::v1::{ActivityType, WorkflowExecution};
use proto::temporal::api::deployment::v1::WorkerDeploymentOptions;
use proto::temporal::api::enums::v1::{CommandType, EventType, VersioningBehavior, WorkerVersioningMode};
use proto::temporal::api::history::v1::{HistoryEvent, history_event::Attributes as Of};
use proto::temporal::api::workflowservice::v1::{
    PollActivityTaskQueueRequest, PollWorkflowTaskQueueRequest, RespondActivityTaskCompletedRequest,
    RespondWorkflowTaskCompletedRequest,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::{NAME, is_pinned, queue};
use crate::client::{self, Client, NAMESPACE};
use crate::history::{Op, Outcome};
use crate::worker::{ANSWER, DONE, POLL, TIMEOUT, another, pause, whole_history};
use crate::workload::Context;

const POLLERS: usize = 3;
const ACTIVITY_TIMEOUT: Duration = Duration::from_secs(3);

struct Worker {
    context: Arc<Context>,
    node: u64,
    version: u32,
    polling: Client,
    answering: Vec<(u64, Client)>,
}

/// Starts workers on every node. They stop when the result is dropped.
pub fn start(context: &Arc<Context>, version: u32) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for node in context.cluster.everybody() {
        let (polling, answering) = (client::connect(&context.cluster, node, POLL), context.clients(ANSWER));
        let worker = Arc::new(Worker { context: context.clone(), node, version, polling, answering });
        for _ in 0..POLLERS {
            tasks.spawn(worker.clone().run_workflow_tasks());
            tasks.spawn(worker.clone().run_activities());
        }
    }
    tasks
}

impl Worker {
    fn options(&self) -> Option<WorkerDeploymentOptions> {
        Some(WorkerDeploymentOptions {
            deployment_name: NAME.into(),
            build_id: self.version.to_string(),
            worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
        })
    }

    /// Records a received task, and returns its workflow id. `is_first`: no workflow task has completed before it.
    fn record(&self, execution: Option<&WorkflowExecution>, is_first: bool) -> String {
        let (recorder, key) = (&self.context.recorder, execution.cloned().unwrap_or_default().workflow_id);
        let now = recorder.now();
        recorder.push(Op {
            id: recorder.id(),
            workload: NAME.into(),
            process: self.context.worker_process(self.node),
            node: self.node,
            f: "task".into(),
            key: key.clone(),
            input: json!({ "version": self.version, "first": is_first }),
            invoke: now,
            complete: now,
            outcome: Outcome::Ok,
            output: Value::Null,
            error: String::new(),
        });
        key
    }

    async fn run_workflow_tasks(self: Arc<Self>) {
        loop {
            let poll = PollWorkflowTaskQueueRequest {
                namespace: NAMESPACE.into(),
                task_queue: queue(),
                identity: self.version.to_string(),
                deployment_options: self.options(),
                ..Default::default()
            };
            let task = match self.polling.clone().poll_workflow_task_queue(poll).await {
                Ok(task) if task.get_ref().task_token.is_empty() => continue,
                Ok(task) => task.into_inner(),
                Err(_) => {
                    pause(&self.context, self.node).await;
                    continue;
                }
            };
            let key = self.record(task.workflow_execution.as_ref(), task.previous_started_event_id == 0);
            let Some(events) = whole_history(&self.answering, self.node, &task).await else { continue };
            let behavior = if is_pinned(&key) { VersioningBehavior::Pinned } else { VersioningBehavior::AutoUpgrade };
            let request = RespondWorkflowTaskCompletedRequest {
                namespace: NAMESPACE.into(),
                task_token: task.task_token,
                commands: decide(&events),
                identity: self.version.to_string(),
                deployment_options: self.options(),
                versioning_behavior: behavior as i32,
                ..Default::default()
            };
            let answer = client::persist(TIMEOUT, |tried| {
                let (mut client, request) = (another(&self.answering, self.node, tried), request.clone());
                async move { client.respond_workflow_task_completed(request).await }
            });
            // After a refusal, the server schedules the task again.
            let _answer = answer.await;
        }
    }

    async fn run_activities(self: Arc<Self>) {
        loop {
            let poll = PollActivityTaskQueueRequest {
                namespace: NAMESPACE.into(),
                task_queue: queue(),
                identity: self.version.to_string(),
                deployment_options: self.options(),
                ..Default::default()
            };
            let task = match self.polling.clone().poll_activity_task_queue(poll).await {
                Ok(task) if task.get_ref().task_token.is_empty() => continue,
                Ok(task) => task.into_inner(),
                Err(_) => {
                    pause(&self.context, self.node).await;
                    continue;
                }
            };
            self.record(task.workflow_execution.as_ref(), false);
            let (namespace, task_token) = (NAMESPACE.into(), task.task_token);
            let request = RespondActivityTaskCompletedRequest { namespace, task_token, ..Default::default() };
            let answer = client::persist(TIMEOUT, |tried| {
                let (mut client, request) = (another(&self.answering, self.node, tried), request.clone());
                async move { client.respond_activity_task_completed(request).await }
            });
            let _answer = answer.await;
        }
    }
}

fn decide(events: &[HistoryEvent]) -> Vec<Command> {
    let count = |kind: EventType| events.iter().filter(|event| event.event_type() == kind).count();
    let is_end = |event: &&HistoryEvent| matches!(&event.attributes, Some(Of::WorkflowExecutionSignaledEventAttributes(signal)) if signal.signal_name == DONE);
    let ends = events.iter().filter(is_end).count();
    let wanted = count(EventType::WorkflowExecutionSignaled) - ends;
    let command = |kind: CommandType, attributes| Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Default::default()
    };
    if ends > 0 && count(EventType::ActivityTaskCompleted) == wanted {
        let complete = Attributes::CompleteWorkflowExecutionCommandAttributes(Default::default());
        return vec![command(CommandType::CompleteWorkflowExecution, complete)];
    }
    let schedule = |number: usize| {
        let activity = ScheduleActivityTaskCommandAttributes {
            activity_id: number.to_string(),
            activity_type: Some(ActivityType { name: "Work".into() }),
            task_queue: queue(),
            start_to_close_timeout: client::duration(ACTIVITY_TIMEOUT),
            ..Default::default()
        };
        command(CommandType::ScheduleActivityTask, Attributes::ScheduleActivityTaskCommandAttributes(activity))
    };
    (count(EventType::ActivityTaskScheduled)..wanted).map(schedule).collect()
}
