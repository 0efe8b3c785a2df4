//! Builds the responses that deliver tasks to workers, with the task token, the history and the attached queries.

use bytes::Bytes;
use everstep_base::token::{QueryRef, TokenKind};
use everstep_cluster::{Consistency, Queries, Target};
use everstep_reads::history::Token;
use everstep_reads::requests::{GetTaskHistory, HistoryPage};
use prost::Name;
use proto::Message as _;
use proto::everstep::peer::v1::QueryTask;
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::TaskQueueKind;
use proto::temporal::api::history::v1::History;
use proto::temporal::api::protocol::v1::Message;
use proto::temporal::api::protocol::v1::message::SequencingId;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::update::v1::Request;
use proto::temporal::api::workflowservice::v1::{PollActivityTaskQueueResponse, PollWorkflowTaskQueueResponse};
use statemachine::op;
use statemachine::time::timestamp_if_set;
use tokio::time::Instant;

use crate::errors::ApiError;
use crate::frontend::Frontend;

/// Part of the history to send with a workflow task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Events {
    /// The full history, or only the new events if the task came from a sticky queue, whose worker has the rest cached.
    AsQueued,
    /// Events since the worker's last task, which it has just completed.
    New,
}

/// Builds the poll response for a started workflow task. `index` is that of the entry that started the task, or
/// `None` if this node has applied it.
pub async fn workflow_task(
    frontend: &Frontend,
    (shard, index): (u32, Option<u64>),
    started: op::WorkflowTaskStarted,
    queries: Queries,
    events: Events,
    deadline: Instant,
) -> Result<PollWorkflowTaskQueueResponse, ApiError> {
    let task = started.task.ok_or(ApiError::Internal("a started workflow task has no TaskRef"))?;
    let known = started.sticky || events == Events::New;
    let first = if known { started.previous_started_event_id + 1 } else { 1 };
    let read = GetTaskHistory { task: Some(task.clone()), first_event_id: first, is_query: false };
    let consistency = index.map_or(Consistency::Monotonic, |index| Consistency::After { shard, index });
    let HistoryPage { history, next, updates, .. } =
        frontend.router.fetch(Target::of_task(&task), read, consistency, deadline).await?;
    let next_page_token = page_token(frontend, &task, next)?;
    Ok(PollWorkflowTaskQueueResponse {
        task_token: frontend.tokens()?.seal(TokenKind::WorkflowTask, &task.namespace_id, &task),
        workflow_type: Some(WorkflowType { name: started.workflow_type }),
        previous_started_event_id: started.previous_started_event_id,
        started_event_id: task.started_event_id,
        attempt: started.attempt,
        history,
        next_page_token,
        workflow_execution_task_queue: Some(normal_queue(started.task_queue)),
        scheduled_time: timestamp_if_set(started.scheduled_time),
        started_time: timestamp_if_set(started.started_time),
        queries,
        messages: updates.into_iter().map(|update| message(update, task.started_event_id - 1)).collect(),
        workflow_execution: Some(execution(task)),
        ..Default::default()
    })
}

/// Builds the protocol message that delivers an update to a worker, which handles it after the event `event_id`.
fn message(update: Request, event_id: i64) -> Message {
    let id = update.meta.as_ref().map(|meta| meta.update_id.clone()).unwrap_or_default();
    let body = prost_types::Any {
        type_url: format!("type.googleapis.com/{}", Request::full_name()),
        value: update.encode_to_vec(),
    };
    Message {
        id: format!("{id}/request"),
        protocol_instance_id: id,
        sequencing_id: Some(SequencingId::EventId(event_id)),
        body: Some(body),
    }
}

fn page_token(frontend: &Frontend, task: &op::TaskRef, next: Option<Token>) -> Result<Bytes, ApiError> {
    let tokens = frontend.tokens()?;
    Ok(next.map(|next| tokens.seal(TokenKind::HistoryPage, &task.namespace_id, &next)).unwrap_or_default())
}

/// Builds the response for a query without a workflow task. On a sticky queue the worker has the history.
pub async fn query_task(
    frontend: &Frontend,
    query: &QueryTask,
    deadline: Instant,
) -> Result<PollWorkflowTaskQueueResponse, ApiError> {
    let task = op::TaskRef {
        namespace_id: query.namespace_id.clone(),
        workflow_id: query.workflow_id.clone(),
        run_id: query.run_id.clone(),
        ..Default::default()
    };
    let (history, next_page_token) = match query.sticky {
        false => {
            let read = GetTaskHistory { task: Some(task.clone()), first_event_id: 1, is_query: true };
            let page = frontend.read(&task.namespace_id, &task.workflow_id, read, deadline).await?;
            (page.history.unwrap_or_default(), page_token(frontend, &task, page.next)?)
        }
        true => (History::default(), Bytes::new()),
    };
    let name = QueryRef { asking_node: query.asking_node, id: query.id };
    Ok(PollWorkflowTaskQueueResponse {
        task_token: frontend.query_token(TokenKind::Query, &task.namespace_id, &name)?,
        workflow_type: Some(WorkflowType { name: query.workflow_type.clone() }),
        previous_started_event_id: query.previous_started_event_id,
        attempt: 1,
        history: Some(history),
        next_page_token,
        query: query.query.clone(),
        workflow_execution_task_queue: Some(normal_queue(query.normal_queue.clone())),
        workflow_execution: Some(execution(task)),
        ..Default::default()
    })
}

/// Builds the response for a started activity.
pub fn activity_task(
    frontend: &Frontend,
    started: op::ActivityTaskStarted,
) -> Result<PollActivityTaskQueueResponse, ApiError> {
    let task = started.task.ok_or(ApiError::Internal("a started activity has no TaskRef"))?;
    let mut response = started.response.ok_or(ApiError::Internal("a started activity has no response"))?;
    response.task_token = frontend.tokens()?.seal(TokenKind::ActivityTask, &task.namespace_id, &task);
    response.scheduled_event_id = task.scheduled_event_id;
    Ok(*response)
}

fn normal_queue(name: String) -> TaskQueue {
    TaskQueue { name, kind: TaskQueueKind::Normal as i32, ..Default::default() }
}

fn execution(task: op::TaskRef) -> WorkflowExecution {
    WorkflowExecution { workflow_id: task.workflow_id, run_id: task.run_id }
}
