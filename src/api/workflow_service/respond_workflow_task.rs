//! Handles completed and failed workflow tasks.

use std::collections::BTreeSet;

use bytes::Bytes;
use everstep_base::config::Limits;
use everstep_base::token::TokenKind;
use everstep_cluster::{NamespaceError, QueryResults};
use everstep_effects::nexus::SYSTEM_ENDPOINT;
use proto::Message;
use proto::temporal::api::command::v1::{Command, command};
use proto::temporal::api::enums::v1::WorkerVersioningMode;
use proto::temporal::api::enums::v1::{QueryResultType, WorkflowTaskFailedCause as Cause};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::query::v1::WorkflowQueryResult;
use proto::temporal::api::taskqueue::v1::StickyExecutionAttributes;
use proto::temporal::api::workflowservice::v1::{
    RespondWorkflowTaskCompletedRequest, RespondWorkflowTaskCompletedResponse, RespondWorkflowTaskFailedRequest,
    RespondWorkflowTaskFailedResponse,
};
use statemachine::deployment::{Version, version};
use statemachine::op::op::Kind as OpKind;
use statemachine::op::{CompleteWorkflowTask, FailWorkflowTask, NamespaceMetadata, TaskRef, answer};
use statemachine::{QueueKey, Reject, Rule, TaskType, budget, state};
use tokio::time::Instant;

use super::{assemble, completion_pages, deployment, nexus_task, system_endpoint, worker};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Done, Frontend, is_bad_binary, limit_message, name_of, namespace_metadata};
use crate::validate;

/// gRPC paths of the RPCs that are equivalent to cross-namespace commands. A command needs the same role as its RPC.
const START_WORKFLOW: &str = "/temporal.api.workflowservice.v1.WorkflowService/StartWorkflowExecution";
const SIGNAL_WORKFLOW: &str = "/temporal.api.workflowservice.v1.WorkflowService/SignalWorkflowExecution";
const CANCEL_WORKFLOW: &str = "/temporal.api.workflowservice.v1.WorkflowService/RequestCancelWorkflowExecution";

pub async fn completed(
    frontend: &Frontend,
    mut call: Call<RespondWorkflowTaskCompletedRequest>,
) -> Result<RespondWorkflowTaskCompletedResponse, ApiError> {
    check_size(frontend, &call.message)?;
    let token = std::mem::replace(&mut call.message.task_token, Bytes::new());
    let namespace = frontend.namespace_of_task(&call, &call.message.namespace, TokenKind::WorkflowTask, &token).await?;
    let task = frontend.task(&namespace, TokenKind::WorkflowTask, &token)?;
    validate::length("Identity", &call.message.identity)?;
    if call.message.intermediate_page {
        completion_pages::keep(frontend, &token, call.message.page_number, call.message.commands)?;
        return Ok(RespondWorkflowTaskCompletedResponse::default());
    }
    let results = query_results(std::mem::take(&mut call.message.query_results), &frontend.settings(&namespace).limits);
    let joined = match call.message.page_number {
        0 => Some(Default::default()),
        _ => Box::pin(completion_pages::join(frontend, token, &mut call.message)).await?,
    };
    let Some(_reserved) = joined else {
        count_too_large();
        let why = "the commands of this task are too large (limits.entry_bytes); spread them over several tasks";
        fail(frontend, &namespace, task, Cause::RequestTooLarge, why.into(), call.until(CALL_TIMEOUT)).await?;
        return Err(Reject::invalid_argument(why).into());
    };
    call.message.worker_control_task_queue = worker::control_queue(frontend, &call.message.worker_control_task_queue);
    call.message.sticky_attributes = with_queue(call.message.sticky_attributes)?;
    check_versioning(frontend, &mut call.message)?;
    check_supported(frontend, &namespace, &task, &call).await?;
    if crate::versions::fails_on_system_payloads(&call.client_name, call.client_version()) {
        system_endpoint::ask_for_plain_results(&mut call.message.commands);
    }
    let deadline = call.until(CALL_TIMEOUT);
    let ends = call.message.commands.iter().any(ends_run);
    let other_namespaces = other_namespaces(frontend, &call, &namespace).await?;
    let nexus_endpoints = nexus_task::endpoints_of(frontend, &call.message.commands, deadline).await?;
    let worker = version::of_worker(frontend.router.directory.format(), call.message.deployment_options.as_ref());
    decline_eager_activities(frontend, &namespace, worker.as_ref(), &mut call.message.commands);
    #[expect(deprecated, reason = "older workers send checksums")]
    let bad_binary = is_bad_binary(&namespace, &call.message.binary_checksum);
    let op = CompleteWorkflowTask {
        bad_binary,
        // Go and Java name their worker only in polls, so the task's token stands in.
        worker: worker::heard(frontend, &namespace.id, &call.message.worker_instance_key, "")
            .or_else(|| frontend.matching.liveness().note_call(task.worker)),
        namespace: Some(namespace_metadata(&namespace)),
        task: Some(task.clone()),
        request: Some(call.message),
        other_namespaces,
        nexus_endpoints,
    };
    let done = frontend.propose_with_query_results(&task, OpKind::CompleteWorkflowTask(op), results, deadline).await;
    let done = match done {
        Err(ApiError::Reject(reject)) if budget::is_too_costly(&reject) => {
            let (workflow_id, why) = (&task.workflow_id, reject.message());
            tracing::warn!(
                namespace = name_of(&namespace),
                workflow_id,
                why,
                "a workflow task does not fit into a log entry"
            );
            count_too_large();
            if budget::is_too_heavy(&reject) {
                let message = format!("{why}; spread the commands over several tasks");
                fail(frontend, &namespace, task, Cause::RequestTooLarge, message, deadline).await?;
            }
            return Err(reject.into());
        }
        done => done?,
    };
    frontend.admission.task_completed(Instant::now(), usize::from(ends));
    response(frontend, done, deadline).await
}

async fn response(
    frontend: &Frontend,
    done: Done,
    deadline: Instant,
) -> Result<RespondWorkflowTaskCompletedResponse, ApiError> {
    let Done { shard, index, answer: answer::Kind::CompleteWorkflowTask(answer), queries } = done else {
        return Err(ApiError::Internal("unexpected answer to CompleteWorkflowTask"));
    };
    let workflow_task = match answer.new_task {
        Some(started) => Some(
            assemble::workflow_task(frontend, (shard, Some(index)), *started, queries, assemble::Events::New, deadline)
                .await?,
        ),
        None => None,
    };
    let activities = answer.activities.into_iter().map(|started| assemble::activity_task(frontend, started));
    Ok(RespondWorkflowTaskCompletedResponse {
        workflow_task,
        activity_tasks: activities.collect::<Result<_, _>>()?,
        reset_history_event_id: answer.reset_history_event_id,
    })
}

/// Only the answers to updates and queries may make a completion larger than any other request. The workflow does not
/// decide how many of them meet in one task, and SDKs cannot send them in pages.
fn check_size(frontend: &Frontend, request: &RespondWorkflowTaskCompletedRequest) -> Result<(), Reject> {
    let answers = request
        .messages
        .iter()
        .map(Message::encoded_len)
        .chain(request.query_results.values().map(Message::encoded_len));
    let max = frontend.live.message_limits().request_bytes;
    let exempt: usize = answers.filter(|bytes| *bytes <= max && frontend.has(Rule::LargeCompletions)).sum();
    limit_message(request.encoded_len() - exempt, max)
}

/// Ignores the behavior that a workflow type declares if its worker is not versioned, as Temporal 1.33 does.
fn check_versioning(frontend: &Frontend, request: &mut RespondWorkflowTaskCompletedRequest) -> Result<(), Reject> {
    let options = request.deployment_options.as_ref();
    if deployment::version_of_worker(frontend, options)?.is_some() || request.versioning_behavior == 0 {
        return Ok(());
    }
    if options.is_some_and(|options| options.worker_versioning_mode() == WorkerVersioningMode::Unspecified) {
        let text = "versioning behavior cannot be specified with an unspecified or unknown worker versioning mode";
        return Err(Reject::invalid_argument(text));
    }
    request.versioning_behavior = 0;
    Ok(())
}

/// Turns off eager execution for activities whose task queue has a limit or a backlog that is falling behind, so
/// that they neither bypass the limit nor overtake waiting tasks.
fn decline_eager_activities(
    frontend: &Frontend,
    namespace: &state::Namespace,
    worker: Option<&Version>,
    commands: &mut [Command],
) {
    for command in commands {
        let Some(command::Attributes::ScheduleActivityTaskCommandAttributes(activity)) = &mut command.attributes else {
            continue;
        };
        if activity.request_eager_execution {
            let name = activity.task_queue.as_ref().map(|queue| queue.name.clone()).unwrap_or_default();
            let queue = QueueKey { namespace_id: namespace.id.clone(), task_type: TaskType::Activity, name };
            activity.request_eager_execution = frontend.matching.allows_eager(&queue.for_version(worker));
        }
    }
}

/// Refuses a completion that schedules an activity in a session, or a bad operation at the system endpoint.
async fn check_supported(
    frontend: &Frontend,
    namespace: &state::Namespace,
    task: &TaskRef,
    call: &Call<RespondWorkflowTaskCompletedRequest>,
) -> Result<(), ApiError> {
    let checked = call.message.commands.iter().try_for_each(|command| match &command.attributes {
        Some(command::Attributes::ScheduleActivityTaskCommandAttributes(activity)) => {
            validate::no_session(activity.session_options.as_ref().and_then(|options| options.placement.as_ref()))
                .map_err(|reject| (Cause::BadScheduleActivityAttributes, reject))
        }
        Some(command::Attributes::ScheduleNexusOperationCommandAttributes(sent))
            if sent.endpoint == SYSTEM_ENDPOINT =>
        {
            system_endpoint::check(frontend, namespace, sent)
                .map_err(|reject| (Cause::BadScheduleNexusOperationAttributes, reject))
        }
        _ => Ok(()),
    });
    let Err((cause, reject)) = checked else { return Ok(()) };
    fail(frontend, namespace, task.clone(), cause, reject.message().into(), call.until(CALL_TIMEOUT)).await?;
    Err(reject.into())
}

fn count_too_large() {
    metrics::counter!("everstep_workflow_tasks_too_large_total").increment(1);
}

/// Fails a workflow task whose completion cannot be proposed, so that the workflow's history shows the reason. A failed task
/// is retried at once, so every second attempt is left to time out.
async fn fail(
    frontend: &Frontend,
    namespace: &state::Namespace,
    task: TaskRef,
    cause: Cause,
    message: String,
    deadline: Instant,
) -> Result<(), ApiError> {
    if task.attempt % 2 == 0 {
        return Ok(());
    }
    let request = RespondWorkflowTaskFailedRequest {
        cause: cause as i32,
        failure: Some(Failure { message, ..Default::default() }),
        ..Default::default()
    };
    let workflow_id = task.workflow_id.clone();
    let op =
        FailWorkflowTask { namespace: Some(namespace_metadata(namespace)), task: Some(task), request: Some(request) };
    frontend.propose(&namespace.id, &workflow_id, OpKind::FailWorkflowTask(op), deadline).await.map(drop)
}

/// Validates a worker's sticky attributes. Attributes without a queue name are dropped, since they mean that the run is
/// not sticky.
fn with_queue(sticky: Option<StickyExecutionAttributes>) -> Result<Option<StickyExecutionAttributes>, Reject> {
    let has_queue = |sticky: &StickyExecutionAttributes| {
        sticky.worker_task_queue.as_ref().is_some_and(|queue| !queue.name.is_empty())
    };
    let mut sticky = sticky.filter(has_queue);
    if let Some(sticky) = &mut sticky {
        validate::task_queue(&mut sticky.worker_task_queue)?;
    }
    Ok(sticky)
}

fn ends_run(command: &Command) -> bool {
    use command::Attributes as A;
    matches!(
        command.attributes,
        Some(
            A::CompleteWorkflowExecutionCommandAttributes(_)
                | A::FailWorkflowExecutionCommandAttributes(_)
                | A::CancelWorkflowExecutionCommandAttributes(_)
        )
    )
}

/// Returns the metadata of the other namespaces that the commands target, leaving out those that are unknown or
/// closed for a migration. In each of them, the worker needs the role for the RPC that is equivalent to the command.
async fn other_namespaces(
    frontend: &Frontend,
    call: &Call<RespondWorkflowTaskCompletedRequest>,
    own: &state::Namespace,
) -> Result<Vec<NamespaceMetadata>, ApiError> {
    let mut names = BTreeSet::new();
    for (path, name) in call.message.commands.iter().filter_map(named_namespace) {
        if name != name_of(own) {
            frontend.authorize_other(call, path, name)?;
            names.insert(name);
        }
    }
    let mut found = Vec::new();
    for name in names {
        match frontend.namespaces.by_name(name).await {
            Ok(namespace) if namespace.migration.is_some() => {}
            Ok(namespace) => found.push(namespace_metadata(&namespace)),
            Err(NamespaceError::NotFound) => {}
            Err(NamespaceError::Route(error)) => return Err(error.into()),
        }
    }
    Ok(found)
}

/// Returns the gRPC path of the RPC that is equivalent to a command, and the namespace that the command targets.
#[expect(deprecated, reason = "the namespace fields are still sent")]
fn named_namespace(command: &Command) -> Option<(&'static str, &str)> {
    use command::Attributes as A;
    let (path, name) = match command.attributes.as_ref()? {
        A::StartChildWorkflowExecutionCommandAttributes(sent) => (START_WORKFLOW, &sent.namespace),
        A::SignalExternalWorkflowExecutionCommandAttributes(sent) => (SIGNAL_WORKFLOW, &sent.namespace),
        A::RequestCancelExternalWorkflowExecutionCommandAttributes(sent) => (CANCEL_WORKFLOW, &sent.namespace),
        _ => return None,
    };
    (!name.is_empty()).then_some((path, name.as_str()))
}

/// Replaces oversized query results with failures, so that the querying client gets an error.
fn query_results(mut results: QueryResults, limits: &Limits) -> QueryResults {
    for result in results.values_mut() {
        if validate::blob_is_too_big(result.answer.as_ref(), limits) {
            *result = WorkflowQueryResult {
                result_type: QueryResultType::Failed as i32,
                error_message: "Blob data size exceeds limit.".into(),
                ..Default::default()
            };
        }
    }
    results
}

pub async fn failed(
    frontend: &Frontend,
    mut call: Call<RespondWorkflowTaskFailedRequest>,
) -> Result<RespondWorkflowTaskFailedResponse, ApiError> {
    let token = std::mem::replace(&mut call.message.task_token, Bytes::new());
    let namespace = frontend.namespace_of_task(&call, &call.message.namespace, TokenKind::WorkflowTask, &token).await?;
    let task = frontend.task(&namespace, TokenKind::WorkflowTask, &token)?;
    validate::length("Identity", &call.message.identity)?;
    if matches!(call.message.cause(), Cause::GrpcMessageTooLarge | Cause::RequestTooLarge) {
        count_too_large();
    }
    let failure = call.message.failure.as_ref();
    if let Some(short) = validate::shortened_failure(failure, &frontend.settings(&namespace).limits) {
        call.message.failure = Some(short);
    }
    let deadline = call.until(CALL_TIMEOUT);
    let workflow_id = task.workflow_id.clone();
    let op = FailWorkflowTask {
        namespace: Some(namespace_metadata(&namespace)),
        task: Some(task),
        request: Some(call.message),
    };
    frontend.propose(&namespace.id, &workflow_id, OpKind::FailWorkflowTask(op), deadline).await?;
    Ok(RespondWorkflowTaskFailedResponse {})
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::taskqueue::v1::TaskQueue;

    use super::*;

    #[test]
    fn sticky_attributes_without_a_queue_are_none() {
        let of = |name: &str| StickyExecutionAttributes {
            worker_task_queue: Some(TaskQueue { name: name.into(), ..Default::default() }),
            ..Default::default()
        };
        for empty in [None, Some(StickyExecutionAttributes::default()), Some(of(""))] {
            assert!(with_queue(empty).is_ok_and(|sticky| sticky.is_none()));
        }
        assert!(with_queue(Some(of("worker-1"))).is_ok_and(|sticky| sticky.is_some()));
        assert!(with_queue(Some(of("/_sys/worker/1"))).is_err());
    }
}
