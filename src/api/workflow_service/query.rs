//! Workflow queries. A query sees every change that was acknowledged before it, and writes nothing.
//!
//! If the run has a pending workflow task, the worker may not have seen the latest events yet. The query is then
//! buffered on the shard's leader and delivered with a workflow task. Otherwise the query goes through matching as a
//! query task of its own.

use std::time::Duration;

use everstep_base::nexus::links;
use everstep_base::token::{QueryRef, TokenKind, bad_task_token};
use everstep_cluster::{Buffered, SYSTEM_SHARD, Target};
use everstep_matching::{QUERY_WINDOW, QueryAnswer, QueryError, QueryRequest};
use everstep_reads::describe::awaited_place;
use everstep_reads::requests::{FoundRun, GetRun};
use proto::everstep::peer::v1::QueryTask;
use proto::temporal::api::common::v1::Payloads;
use proto::temporal::api::enums::v1::{
    QueryRejectCondition, QueryResultType, ResourceExhaustedCause, WorkerDeploymentVersionStatus,
    WorkflowExecutionStatus as Status,
};
use proto::temporal::api::errordetails::v1::{QueryFailedFailure, WorkflowNotReadyFailure};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::query::v1::{QueryRejected, WorkflowQuery};
use proto::temporal::api::workflowservice::v1::{
    QueryWorkflowRequest, QueryWorkflowResponse, RespondQueryTaskCompletedRequest, RespondQueryTaskCompletedResponse,
};
use statemachine::deployment::Version;
use statemachine::op::ResetSticky;
use statemachine::op::op::Kind;
use statemachine::reject::code;
use statemachine::{QueueKey, Reject, TaskType, state, tables};
use tokio::time::{Instant, timeout_at};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace, name_of, namespace_metadata};
use crate::quotas::LongPoll;
use crate::validate;

/// Once a workflow task has reached this attempt, queries fail with "Workflow Task in failed state".
const FAILING_ATTEMPTS: i32 = 3;
/// How long a query waits for a run to get its place under a concurrency limit.
const PLACE_WAIT: Duration = Duration::from_secs(5);

pub async fn query(
    frontend: &Frontend,
    mut call: Call<QueryWorkflowRequest>,
) -> Result<QueryWorkflowResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let execution =
        validate::execution(call.message.execution.as_ref(), &frontend.settings(&namespace).limits)?.clone();
    let query = call.message.query.take();
    let query = query.ok_or_else(|| Reject::invalid_argument("WorkflowQuery is not set on request."))?;
    validate::required("QueryType", &query.query_type)?;
    validate::blob(query.query_args.as_ref(), &frontend.settings(&namespace).limits)?;
    let condition = call.message.query_reject_condition();
    let deadline = call.until(CALL_TIMEOUT);
    let place_deadline = deadline.min(Instant::now() + PLACE_WAIT);
    let _waiting = frontend.quotas.enter(&namespace, LongPoll::Query)?;
    let (mut run_id, mut watch) = (execution.run_id, None);
    loop {
        let read = GetRun {
            namespace_id: namespace.id.clone(),
            workflow_id: execution.workflow_id.clone(),
            run_id: run_id.clone(),
        };
        let FoundRun { run, version, may_be_stale } =
            frontend.read(&namespace.id, &execution.workflow_id, read, deadline).await?;
        let run = Box::new(run.unwrap_or_default());
        let respond = |query_result, query_rejected: Option<_>| QueryWorkflowResponse {
            link: Some(links::to_run(
                &run,
                if query_rejected.is_some() { "Query rejected" } else { "Query processed" },
            )),
            query_result,
            query_rejected,
        };
        if let Some(status) = rejected_status(&run, condition) {
            return Ok(respond(None, Some(QueryRejected { status: status as i32 })));
        }
        let may_get_place = run.awaits_place && Instant::now() < place_deadline;
        if may_get_place
            || first_task_comes(&run, everstep_base::clock::now(), deadline.saturating_duration_since(Instant::now()))
        {
            run_id.clone_from(&run.run_id);
            let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &execution.workflow_id };
            match &mut watch {
                // Start watching the run and then read it again, so that a change just before the watch began is not
                // missed.
                None => watch = Some(frontend.router.directory.watch(target, &run_id)),
                Some(watch) => {
                    drop(timeout_at(if may_get_place { place_deadline } else { deadline }, watch.changed()).await)
                }
            }
            continue;
        }
        require_ready(&run)?;
        if may_be_stale
            && run.status() == Status::Running
            && is_idle(&run)
            && frontend.router.directory.read_only().is_none()
        {
            evict(frontend, &namespace, &run, deadline).await?;
        } else if is_idle(&run) {
            return Ok(respond(query_directly(frontend, &namespace, &run, version, query, deadline).await?, None));
        }
        // Keep querying this run, even if a newer run of the workflow starts meanwhile.
        run_id.clone_from(&run.run_id);
        let (workflow_id, query) = (&execution.workflow_id, query.clone());
        match frontend.router.query_buffered(&namespace.id, workflow_id, &run_id, query, deadline).await? {
            Buffered::Answered(result) => {
                let failed = result.result_type() != QueryResultType::Answered;
                return Ok(respond(query_result(failed, result.answer, result.error_message, result.failure)?, None));
            }
            Buffered::Full => return Err(too_many_queries().into()),
            // The workflow task ended without a result for the query, so check the run again.
            Buffered::Dispatch if Instant::now() < deadline => {}
            Buffered::Dispatch => return Err(ApiError::DeadlineExceeded),
        }
    }
}

/// Gives the run a workflow task, because its worker would answer from events that the cluster has lost.
async fn evict(
    frontend: &Frontend,
    namespace: &Namespace,
    run: &state::Run,
    deadline: Instant,
) -> Result<(), ApiError> {
    let (workflow_id, run_id) = (run.workflow_id.clone(), run.run_id.clone());
    let op = ResetSticky { namespace: Some(namespace_metadata(namespace)), workflow_id, run_id, evicts: true };
    frontend.propose(&namespace.id, &run.workflow_id, Kind::ResetSticky(op), deadline).await.map(drop)
}

/// Returns the run's status if the query must be rejected, because of its reject condition or because the run is
/// paused.
fn rejected_status(run: &state::Run, condition: QueryRejectCondition) -> Option<Status> {
    let status = run.status();
    let unwanted = match condition {
        // Workers get no tasks of a paused workflow, not even for queries.
        _ if status == Status::Paused => true,
        QueryRejectCondition::NotOpen => status != Status::Running,
        QueryRejectCondition::NotCompletedCleanly => !matches!(status, Status::Running | Status::Completed),
        QueryRejectCondition::Unspecified | QueryRejectCondition::None => false,
    };
    unwanted.then_some(status)
}

/// Returns true if the run's first workflow task is delayed (by a start delay, a retry or a cron schedule) but due before the
/// caller's timeout. The query then waits for it.
fn first_task_comes(run: &state::Run, now: i64, timeout: Duration) -> bool {
    let wait = Duration::from_nanos(u64::try_from(run.first_task_deadline - now).unwrap_or_default());
    run.status() == Status::Running && run.first_task_deadline > 0 && wait < timeout
}

fn require_ready(run: &state::Run) -> Result<(), Reject> {
    let open = run.status() == Status::Running;
    let started = run.previous_started_event_id > 0 || run.task.as_ref().is_some_and(|task| task.started_event_id > 0);
    let not_ready = |message: &str| {
        Err(Reject::with_detail(code::FAILED_PRECONDITION, message, &WorkflowNotReadyFailure::default()))
    };
    if let Some(place) = awaited_place(run) {
        return not_ready(&format!("The workflow waits for {place}."));
    }
    match &run.task {
        _ if !open && !started => not_ready("Workflow execution closed before WorkflowTaskStarted event"),
        None if open && !started => not_ready("Workflow task is not scheduled yet."),
        Some(task) if open && task.attempt >= FAILING_ATTEMPTS => {
            not_ready("Unable to query workflow due to Workflow Task in failed state.")
        }
        _ => Ok(()),
    }
}

/// Returns true if the run has no workflow task that the query could join.
fn is_idle(run: &state::Run) -> bool {
    run.status() != Status::Running || run.task.is_none()
}

fn too_many_queries() -> Reject {
    Reject::resource_exhausted(
        ResourceExhaustedCause::BusyWorkflow,
        "consistent query buffer is full, this may be caused by too many queries and workflow not able to process query \
         fast enough",
    )
}

/// Sends the query to a worker in a task of its own.
async fn query_directly(
    frontend: &Frontend,
    namespace: &Namespace,
    run: &state::Run,
    version: Option<Version>,
    query: WorkflowQuery,
    deadline: Instant,
) -> Result<Option<Payloads>, ApiError> {
    let queue = |name: &str| QueueKey {
        namespace_id: namespace.id.clone(),
        task_type: TaskType::Workflow,
        name: name.to_owned(),
    };
    let task = QueryTask {
        namespace_id: namespace.id.clone(),
        namespace: name_of(namespace).to_owned(),
        workflow_id: run.workflow_id.clone(),
        run_id: run.run_id.clone(),
        workflow_type: run.workflow_type.clone(),
        query: Some(query),
        normal_queue: run.task_queue.clone(),
        previous_started_event_id: run.previous_started_event_id,
        next_event_id: run.next_event_id,
        ..Default::default()
    };
    let sticky = run.sticky.as_ref().filter(|sticky| sticky.version == version).map(|sticky| {
        let timeout = Duration::from_nanos(sticky.schedule_to_start.max(0) as u64);
        (queue(&sticky.queue), timeout)
    });
    let request = QueryRequest { sticky, normal: queue(&run.task_queue).for_version(version.as_ref()), task, deadline };
    let is_over =
        run.close_time != 0 && version.as_ref().is_some_and(|version| is_drained(frontend, namespace, version));
    let answer = match is_over && !frontend.matching.has_recent_poller(&request.normal, QUERY_WINDOW).await {
        true => Err(QueryError::NoPoller),
        false => frontend.matching.query(request).await,
    };
    match answer {
        Ok(answer) => {
            let failed = answer.completed_type() != QueryResultType::Answered;
            let QueryAnswer { query_result, error_message, failure, .. } = answer;
            self::query_result(failed, query_result, error_message, failure)
        }
        Err(error @ QueryError::NoPoller) => {
            let drained = version.filter(|version| is_drained(frontend, namespace, version));
            Err(Reject::failed_precondition(drained.map_or(error.to_string(), |it| drained_text(&it.build_id))).into())
        }
        Err(QueryError::Deadline) => Err(ApiError::DeadlineExceeded),
        Err(QueryError::Exhausted(error)) => Err(error.into()),
    }
}

fn is_drained(frontend: &Frontend, namespace: &Namespace, version: &Version) -> bool {
    let rows = frontend.router.directory.local(SYSTEM_SHARD);
    let found = rows.and_then(|rows| tables::deployment(&rows, &namespace.id, &version.deployment_name).ok()?);
    let mut versions = found.into_iter().flat_map(|deployment| deployment.versions);
    versions.any(|row| row.build_id == version.build_id && row.status() == WorkerDeploymentVersionStatus::Drained)
}

/// Returns Temporal's error for a query that only the workers of a drained version could answer.
fn drained_text(build_id: &str) -> String {
    format!(
        "You are trying to query a closed Workflow that is PINNED to Worker Deployment Version {build_id}, but {build_id} \
         is drained and has no pollers to answer the query. Immediately: You can re-deploy Workers in this Deployment \
         Version to take those queries, or you can workflow update-options to change your workflow to AUTO_UPGRADE. For \
         the future: In your infrastructure, consider waiting longer after the last queried timestamp as reported in \
         Describe Deployment before you sunset Workers. Or mark this workflow as AUTO_UPGRADE."
    )
}

fn query_result(
    failed: bool,
    result: Option<Payloads>,
    message: String,
    failure: Option<Failure>,
) -> Result<Option<Payloads>, ApiError> {
    if failed {
        let detail = QueryFailedFailure { failure };
        return Err(Reject::with_detail(code::INVALID_ARGUMENT, message, &detail).into());
    }
    Ok(result)
}

/// Handles RespondQueryTaskCompleted: passes a worker's result to the node on which the query waits.
pub async fn completed(
    frontend: &Frontend,
    call: Call<RespondQueryTaskCompletedRequest>,
) -> Result<RespondQueryTaskCompletedResponse, ApiError> {
    let token = call.message.task_token.clone();
    let namespace = frontend.namespace_of_task(&call, &call.message.namespace, TokenKind::Query, &token).await?;
    let opened: Result<QueryRef, Reject> =
        frontend.tokens()?.open(TokenKind::Query, &namespace.id, &token).map_err(bad_task_token);
    let asked = opened?;
    let mut answer = call.message;
    if validate::blob_is_too_big(answer.query_result.as_ref(), &frontend.settings(&namespace).limits) {
        answer = QueryAnswer {
            completed_type: QueryResultType::Failed as i32,
            error_message: "Blob data size exceeds limit.".into(),
            ..Default::default()
        };
    }
    if let Some(short) = validate::shortened_failure(answer.failure.as_ref(), &frontend.settings(&namespace).limits) {
        answer.failure = Some(short);
    }
    if !frontend.matching.complete_query(asked.asking_node, asked.id, answer).await {
        return Err(Reject::not_found("query task not found, or already expired").into());
    }
    Ok(RespondQueryTaskCompletedResponse {})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(status: Status, previous_started_event_id: i64, task: Option<(i64, i32)>) -> state::Run {
        let task = task.map(|(started_event_id, attempt)| state::WorkflowTask {
            started_event_id,
            attempt,
            ..Default::default()
        });
        state::Run { status: status as i32, previous_started_event_id, task, ..Default::default() }
    }

    #[test]
    fn a_condition_can_reject_a_status() {
        let closed = run(Status::Failed, 3, None);
        assert_eq!(rejected_status(&closed, QueryRejectCondition::NotOpen), Some(Status::Failed));
        assert_eq!(rejected_status(&closed, QueryRejectCondition::NotCompletedCleanly), Some(Status::Failed));
        assert_eq!(rejected_status(&closed, QueryRejectCondition::None), None);
        let done = run(Status::Completed, 3, None);
        assert_eq!(rejected_status(&done, QueryRejectCondition::NotCompletedCleanly), None);
        assert_eq!(rejected_status(&run(Status::Running, 3, None), QueryRejectCondition::NotOpen), None);
    }

    #[test]
    fn workflows_that_cannot_be_queried() {
        let text = |run: &state::Run| require_ready(run).map_err(|reject| reject.message().to_owned());
        let never = text(&run(Status::Terminated, 0, Some((0, 1))));
        assert_eq!(never, Err("Workflow execution closed before WorkflowTaskStarted event".into()));
        let delayed = text(&run(Status::Running, 0, None));
        assert_eq!(delayed, Err("Workflow task is not scheduled yet.".into()));
        let failing = text(&run(Status::Running, 3, Some((0, 3))));
        assert_eq!(failing, Err("Unable to query workflow due to Workflow Task in failed state.".into()));
        for ready in
            [run(Status::Running, 3, None), run(Status::Running, 0, Some((0, 1))), run(Status::Completed, 3, None)]
        {
            assert_eq!(text(&ready), Ok(()));
        }
    }

    #[test]
    fn a_query_waits_for_a_first_task_due_in_time() {
        let delayed = state::Run { first_task_deadline: 5_000, ..run(Status::Running, 0, None) };
        assert!(first_task_comes(&delayed, 1_000, Duration::from_nanos(4_001)));
        assert!(!first_task_comes(&delayed, 1_000, Duration::from_nanos(4_000)));
        assert!(first_task_comes(&delayed, 6_000, Duration::from_nanos(1)), "it is due and about to come");
        assert!(!first_task_comes(&delayed, 6_000, Duration::ZERO));
        assert!(!first_task_comes(&run(Status::Running, 0, Some((0, 1))), 1_000, Duration::MAX));
        let closed = state::Run { status: Status::Terminated as i32, ..delayed };
        assert!(!first_task_comes(&closed, 1_000, Duration::MAX));
    }

    #[test]
    fn a_query_waits_for_an_open_task() {
        assert!(is_idle(&run(Status::Running, 3, None)));
        assert!(!is_idle(&run(Status::Running, 3, Some((0, 1)))));
        assert!(is_idle(&run(Status::Completed, 3, Some((0, 1)))));
    }
}
