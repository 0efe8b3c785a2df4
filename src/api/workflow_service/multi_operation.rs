//! Update-with-start (ExecuteMultiOperation): a workflow start and an update in one request, committed as one op. On
//! failure, the error carries a separate status for the start and for the update.

use proto::temporal::api::enums::v1::UpdateWorkflowExecutionLifecycleStage as Stage;
use proto::temporal::api::errordetails::v1::MultiOperationExecutionFailure;
use proto::temporal::api::errordetails::v1::multi_operation_execution_failure::OperationStatus;
use proto::temporal::api::failure::v1::MultiOperationExecutionAborted;
use proto::temporal::api::workflowservice::v1::execute_multi_operation_request::operation::Operation;
use proto::temporal::api::workflowservice::v1::execute_multi_operation_response::{Response, response};
use proto::temporal::api::workflowservice::v1::{
    ExecuteMultiOperationRequest, ExecuteMultiOperationResponse, StartWorkflowExecutionRequest,
    StartWorkflowExecutionResponse, UpdateWorkflowExecutionRequest,
};
use statemachine::Reject;
use statemachine::op::op::Kind;
use statemachine::op::{StartWorkflowAnswer, UpdateWithStart, UpdateWithStartAnswer, answer};
use statemachine::reject::code;
use statemachine::update::outcome;
use tokio::time::Instant;

use super::update::{self, UpdateWait};
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Done, Frontend, Namespace, namespace_metadata, require_registered};
use crate::quotas::LongPoll;
use crate::stored_usage::require_room;
use crate::{search_attributes, validate};

/// Number of attempts. If the existing run closes before it accepts the update, a second attempt may start a new run.
const TRIES: usize = 2;

pub async fn execute(
    frontend: &Frontend,
    mut call: Call<ExecuteMultiOperationRequest>,
) -> Result<ExecuteMultiOperationResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let _waiting = frontend.quotas.enter(&namespace, LongPoll::MultiOperation)?;
    // Release the admission permit immediately, because this request may last as long as the update does.
    drop(frontend.admission.admit(&namespace.id, Instant::now())?);
    require_registered(&namespace)?;
    require_room(frontend, &namespace).await?;
    let (mut start, mut update) = operations(&mut call.message)?;
    let name = &call.message.namespace;
    let start_checked = prepare_start(frontend, &namespace, name, &mut start);
    let update_checked = prepare_update(frontend, name, &start, &mut update);
    let stage = match (start_checked, update_checked) {
        (Ok(()), Ok(stage)) => stage,
        (Err(start), Ok(_)) => return Err(call_error(status(&start), aborted_status()).into()),
        (Ok(()), Err(update)) => return Err(call_error(aborted_status(), status(&update)).into()),
        (Err(start), Err(update)) => return Err(call_error(status(&start), status(&update)).into()),
    };
    let both = UpdateWithStartCall {
        start,
        update,
        stage,
        end: update::WaitEnd::of(frontend, &namespace, &call),
        deadline: call.until(CALL_TIMEOUT),
    };
    let mut tries = 1;
    loop {
        match both.execute(frontend, &namespace).await? {
            Ok(response) => return Ok(response),
            Err(refused) if refused.run_had_closed() && tries < TRIES => tries += 1,
            Err(refused) => return Err(refused.into_reject().into()),
        }
    }
}

fn operations(
    message: &mut ExecuteMultiOperationRequest,
) -> Result<(StartWorkflowExecutionRequest, UpdateWorkflowExecutionRequest), Reject> {
    let mut sent = std::mem::take(&mut message.operations).into_iter().map(|operation| operation.operation);
    match (sent.next(), sent.next(), sent.next()) {
        (Some(Some(Operation::StartWorkflow(start))), Some(Some(Operation::UpdateWorkflow(update))), None) => {
            Ok((start, update))
        }
        _ => Err(Reject::invalid_argument("Operations have to be exactly [Start, Update].")),
    }
}

fn check_namespace(name: &str, namespace: &str) -> Result<(), Reject> {
    if name != namespace {
        return Err(Reject::invalid_argument("Operation namespace did not match request's namespace."));
    }
    Ok(())
}

fn prepare_start(
    frontend: &Frontend,
    namespace: &Namespace,
    name: &str,
    start: &mut StartWorkflowExecutionRequest,
) -> Result<(), Reject> {
    check_namespace(&start.namespace, name)?;
    super::nexus_task::shorten_own_callbacks(frontend, &mut start.completion_callbacks);
    validate::start(start, &frontend.settings(namespace), frontend.router.directory.format())?;
    search_attributes::prepare(
        &mut start.search_attributes,
        &namespace_metadata(namespace),
        &frontend.settings(namespace),
    )?;
    if !start.cron_schedule.is_empty() {
        return Err(Reject::invalid_argument("CronSchedule is not allowed."));
    }
    if start.request_eager_execution {
        return Err(Reject::invalid_argument("RequestEagerExecution is not supported."));
    }
    if start.workflow_start_delay.is_some() {
        return Err(Reject::invalid_argument("WorkflowStartDelay is not supported."));
    }
    Ok(())
}

fn prepare_update(
    frontend: &Frontend,
    name: &str,
    start: &StartWorkflowExecutionRequest,
    update: &mut UpdateWorkflowExecutionRequest,
) -> Result<Stage, Reject> {
    check_namespace(&update.namespace, name)?;
    let stage = update::prepare(update, &frontend.live.of(name).limits)?;
    update::check_callbacks(frontend, update)?;
    let execution = validate::execution(update.workflow_execution.as_ref(), &frontend.live.of(name).limits)?;
    if execution.workflow_id != start.workflow_id {
        return Err(Reject::invalid_argument("WorkflowId is not consistent with previous operation(s)."));
    }
    if !execution.run_id.is_empty() {
        return Err(Reject::invalid_argument("RunId is not allowed."));
    }
    if !update.first_execution_run_id.is_empty() {
        return Err(Reject::invalid_argument("FirstExecutionRunId is not allowed."));
    }
    Ok(stage)
}

/// A validated update-with-start request.
struct UpdateWithStartCall {
    start: StartWorkflowExecutionRequest,
    update: UpdateWorkflowExecutionRequest,
    stage: Stage,
    end: update::WaitEnd,
    deadline: Instant,
}

impl UpdateWithStartCall {
    /// Proposes the start and the update, and waits for the update's stage. The inner error is a refused update.
    async fn execute(
        &self,
        frontend: &Frontend,
        namespace: &Namespace,
    ) -> Result<Result<ExecuteMultiOperationResponse, Refused>, ApiError> {
        let op = UpdateWithStart {
            namespace: Some(namespace_metadata(namespace)),
            start: Some(self.start.clone()),
            update: Some(self.update.clone()),
        };
        let workflow_id = &self.start.workflow_id;
        let done = frontend.propose(&namespace.id, workflow_id, Kind::UpdateWithStart(op), self.deadline).await;
        let Done { shard, index, answer, .. } = done.map_err(|error| match error {
            ApiError::Reject(reject) => call_error(status(&reject), aborted_status()).into(),
            error => error,
        })?;
        let answer::Kind::UpdateWithStart(UpdateWithStartAnswer { start, update, update_refused }) = answer else {
            return Err(ApiError::Internal("unexpected answer to UpdateWithStart"));
        };
        let start = start.unwrap_or_default();
        let started = start.started;
        if let Some(reject) = update_refused {
            return Ok(Err(Refused { started, reject: Reject(Box::new(reject)) }));
        }
        let wanted = UpdateWait { namespace_id: &namespace.id, workflow_id, stage: self.stage, end: self.end };
        let caller = update::Caller::of(&self.update);
        match update::wait_for_admitted(frontend, (shard, index), &wanted, update.unwrap_or_default(), &caller).await {
            Ok(update) => Ok(Ok(ExecuteMultiOperationResponse {
                responses: vec![
                    Response { response: Some(response::Response::StartWorkflow(start_response(start))) },
                    Response { response: Some(response::Response::UpdateWorkflow(update)) },
                ],
            })),
            Err(ApiError::Reject(reject)) => Ok(Err(Refused { started, reject })),
            Err(error) => Err(error),
        }
    }
}

fn start_response(answer: StartWorkflowAnswer) -> StartWorkflowExecutionResponse {
    StartWorkflowExecutionResponse {
        run_id: answer.run_id,
        first_execution_run_id: answer.first_run_id,
        started: answer.started,
        status: answer.status,
        link: answer.link,
        ..Default::default()
    }
}

// ---- refusals ----

/// A refused update. `started` is true if the same request started the run.
#[derive(Debug)]
struct Refused {
    started: bool,
    reject: Reject,
}

impl Refused {
    /// Returns true if an existing run closed before it accepted the update.
    fn run_had_closed(&self) -> bool {
        !self.started && outcome::is_closing(&self.reject)
    }

    fn into_reject(self) -> Reject {
        let late = self.run_had_closed().then(|| Reject::new(code::ABORTED, self.reject.message()));
        let update = status(&late.unwrap_or(self.reject));
        call_error(if self.started { OperationStatus::default() } else { aborted_status() }, update)
    }
}

fn status(reject: &Reject) -> OperationStatus {
    OperationStatus {
        code: reject.code(),
        message: reject.message().to_owned(),
        details: reject.0.detail.iter().cloned().collect(),
    }
}

/// The status for the start or the update when it was skipped because the other operation failed.
fn aborted_status() -> OperationStatus {
    let detail = MultiOperationExecutionAborted::default();
    status(&Reject::with_detail(code::ABORTED, "Operation was aborted.", &detail))
}

/// Builds the error for the request as a whole, with the status code of the operation that failed.
fn call_error(start: OperationStatus, update: OperationStatus) -> Reject {
    let at_fault = [&start, &update].into_iter().find(|status| status.code != code::ABORTED && status.code != 0);
    let code = at_fault.map_or(code::ABORTED, |status| status.code);
    let failure = MultiOperationExecutionFailure { statuses: vec![start, update] };
    Reject::with_detail(code, "Update-with-Start could not be executed.", &failure)
}

#[cfg(test)]
mod tests {
    use proto::Message;

    use super::*;

    /// Returns the request's overall status code, and the codes of the start and the update.
    fn codes(refused: Refused) -> (i32, Vec<i32>) {
        let reject = refused.into_reject();
        let detail = reject.0.detail.as_ref().expect("one for each operation");
        let failure = MultiOperationExecutionFailure::decode(detail.value.as_slice()).expect("the detail");
        (reject.code(), failure.statuses.iter().map(|status| status.code).collect())
    }

    #[test]
    fn a_refused_update_says_whether_the_start_took_place() {
        let refused = |started| Refused { started, reject: Reject::invalid_argument("too many updates") };
        assert_eq!(codes(refused(true)), (code::INVALID_ARGUMENT, vec![0, code::INVALID_ARGUMENT]));
        assert_eq!(codes(refused(false)), (code::INVALID_ARGUMENT, vec![code::ABORTED, code::INVALID_ARGUMENT]));
    }

    #[test]
    fn an_update_is_retried_only_if_an_existing_run_closed() {
        let refused = |started| {
            let reject = Reject::not_found("workflow update was aborted by closing workflow");
            Refused { started, reject }
        };
        assert!(refused(false).run_had_closed() && !refused(true).run_had_closed());
        assert_eq!(codes(refused(true)), (code::NOT_FOUND, vec![0, code::NOT_FOUND]));
        assert_eq!(codes(refused(false)), (code::ABORTED, vec![code::ABORTED, code::ABORTED]));
    }
}
