//! Builds the responses that deliver tasks to workers, with the task token, the history and the attached queries.

use bytes::Bytes;
use everstep_base::blocking;
use everstep_base::token::{QueryRef, TokenKind};
use everstep_cluster::Queries;
use everstep_raft::ReadView;
use everstep_reads::history::Token;
use everstep_reads::{self as reads};
use prost::Name;
use proto::everstep::peer::v1::QueryTask;
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::TaskQueueKind;
use proto::temporal::api::history::v1::History;
use proto::temporal::api::protocol::v1::message::SequencingId;
use proto::temporal::api::protocol::v1::Message;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::update::v1::Request;
use proto::temporal::api::workflowservice::v1::{PollActivityTaskQueueResponse, PollWorkflowTaskQueueResponse};
use proto::Message as _;
use statemachine::tables::RunKey;
use statemachine::time::{timestamp_if_set, SECOND};
use statemachine::update::outcome::sent_with;
use statemachine::{op, state};

use crate::errors::ApiError;
use crate::frontend::Frontend;

/// The events of a run younger than this are assumed to be still in memory, so reading them does not block on the disk.
const WRITTEN_LATELY: i64 = 60 * SECOND;

/// Part of the history to send with a workflow task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Events {
    /// The full history, or only the new events if the task came from a sticky queue, whose worker has the rest cached.
    AsQueued,
    /// Events since the worker's last task, which it has just completed.
    New,
}

/// Builds the poll response for a started workflow task. `rows` must include the log entry that started the task.
pub fn workflow_task(
    frontend: &Frontend,
    rows: &ReadView,
    started: op::WorkflowTaskStarted,
    queries: Queries,
    events: Events,
) -> Result<PollWorkflowTaskQueueResponse, ApiError> {
    let task = started.task.ok_or(ApiError::Internal("a started workflow task has no TaskRef"))?;
    let known = started.sticky || events == Events::New;
    let first = if known { started.previous_started_event_id + 1 } else { 1 };
    let (key, run) = resolve(rows, &task)?;
    let read = || reads::history::task_history(rows, key, &run, first);
    // Reading a full history may block on the disk, unless the run is so young that its events are still in memory.
    let is_new = known || started.started_time - run.start_time < WRITTEN_LATELY;
    let (history, next) = if is_new { read()? } else { blocking::in_place(read)? };
    let updates = sent_with(rows, key, &run, task.stamp)?;
    let next_page_token = page_token(frontend, &task, next)?;
    Ok(PollWorkflowTaskQueueResponse {
        task_token: frontend.tokens()?.seal(TokenKind::WorkflowTask, &task.namespace_id, &task),
        workflow_type: Some(WorkflowType { name: started.workflow_type }),
        previous_started_event_id: started.previous_started_event_id,
        started_event_id: task.started_event_id,
        attempt: started.attempt,
        history: Some(history),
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

fn resolve(rows: &ReadView, task: &op::TaskRef) -> Result<(RunKey, Box<state::Run>), ApiError> {
    Ok(reads::describe::resolve(rows, &task.namespace_id, &task.workflow_id, &task.run_id)?)
}

fn page_token(frontend: &Frontend, task: &op::TaskRef, next: Option<Token>) -> Result<Bytes, ApiError> {
    let tokens = frontend.tokens()?;
    Ok(next.map(|next| tokens.seal(TokenKind::HistoryPage, &task.namespace_id, &next)).unwrap_or_default())
}

/// Builds the response for a query without a workflow task. On a sticky queue `rows` is `None`, as the worker has the history.
pub fn query_task(
    frontend: &Frontend,
    rows: Option<&ReadView>,
    query: &QueryTask,
) -> Result<PollWorkflowTaskQueueResponse, ApiError> {
    let task = op::TaskRef {
        namespace_id: query.namespace_id.clone(),
        workflow_id: query.workflow_id.clone(),
        run_id: query.run_id.clone(),
        ..Default::default()
    };
    let (history, next_page_token) = match rows {
        Some(rows) => {
            let (key, run) = resolve(rows, &task)?;
            let (history, next) = blocking::in_place(|| reads::history::query_history(rows, key, &run, 1))?;
            (history, page_token(frontend, &task, next)?)
        }
        None => (History::default(), Bytes::new()),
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
