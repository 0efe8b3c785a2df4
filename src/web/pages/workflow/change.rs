//! Handles the forms that change a run: signal, update, reset, pause, resume, cancel, terminate and delete.

use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::html;
use proto::temporal::api::enums::v1::{UpdateWorkflowExecutionLifecycleStage as Stage, WorkflowExecutionStatus};
use proto::temporal::api::update::v1::{Input, Meta, Request, WaitPolicy, outcome};
use proto::temporal::api::workflowservice::v1 as service;
use tonic::{Code, Status};

use super::{Run, reset, waiting};
use crate::User;
use crate::api::Api;
use crate::input::Fields;
use crate::notice::{done, done_with};
use crate::pages::error::{ErrorPage, explained, refused};
use crate::pages::parts::workflows_link;
use crate::pages::payloads::{cause, payloads};

pub(crate) async fn change(
    Extension(api): User,
    Path((namespace, workflow, run, name)): Path<(String, String, String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let (mut run, fields) = (Run { namespace, id: workflow, run }, Fields::parse(&body));
    // A message that is sent again must not reach two runs, so messages do not follow the chain.
    if ["pause", "unpause", "cancel", "terminate"].contains(&name.as_str())
        && let Some(latest) = run.latest(&api).await?.filter(|latest| latest.goes_on)
    {
        run.run = latest.run_id;
    }
    change_run(api, run, name, fields).await
}

async fn change_run(api: Api, run: Run, name: String, fields: Fields) -> Result<Response, ErrorPage> {
    let (namespace, workflow_execution, identity) = (run.namespace.clone(), Some(run.execution()), api.identity());
    let (workflow_id, run_id) = (run.id.clone(), run.run.clone());
    let (reason, request_id) = (fields.get("reason").to_owned(), fields.request_id());
    let notice = match name.as_str() {
        "signal" => return Ok(signal(&api, &run, &fields).await?),
        "update" => return update(&api, &run, &fields).await,
        "reset" => return Ok(reset::reset(&api, &run, &fields).await?),
        "pause" => {
            let request_id = Fields::new_request_id();
            let request =
                service::PauseWorkflowExecutionRequest { namespace, workflow_id, run_id, identity, reason, request_id };
            let result = api.pause_workflow_execution(request).await;
            unless_in(WorkflowExecutionStatus::Paused, &api, &run, result).await?;
            "The workflow is paused."
        }
        "unpause" => {
            let request_id = Fields::new_request_id();
            let request = service::UnpauseWorkflowExecutionRequest {
                namespace,
                workflow_id,
                run_id,
                identity,
                reason,
                request_id,
            };
            let result = api.unpause_workflow_execution(request).await;
            unless_in(WorkflowExecutionStatus::Running, &api, &run, result).await?;
            "The workflow is resumed."
        }
        "cancel" => {
            let request = service::RequestCancelWorkflowExecutionRequest {
                namespace,
                workflow_execution,
                identity,
                request_id,
                reason,
                ..Default::default()
            };
            api.request_cancel_workflow_execution(request).await?;
            // The API answers OK for a closed run too.
            if !run.describe(&api).await?.rest.workflow_extended_info.is_some_and(|info| info.cancel_requested) {
                return Err(Status::failed_precondition("Nothing was cancelled: this run has closed meanwhile.").into());
            }
            "Cancellation requested."
        }
        "terminate" => {
            let request = service::TerminateWorkflowExecutionRequest {
                namespace,
                workflow_execution,
                reason,
                identity,
                ..Default::default()
            };
            let result = api.terminate_workflow_execution(request).await;
            let notice = if result.is_ok() { "The workflow is terminated." } else { "This run is terminated already." };
            unless_in(WorkflowExecutionStatus::Terminated, &api, &run, result).await?;
            notice
        }
        "delete" => {
            let request = service::DeleteWorkflowExecutionRequest { namespace, workflow_execution };
            fields.unless_done_before(Code::NotFound, api.delete_workflow_execution(request).await)?;
            return Ok(done(&format!("The run of {} is deleted.", run.id), &workflows_link(&run.namespace)));
        }
        _ => return Err(Status::not_found(format!("There is no change {name:?}.")).into()),
    };
    Ok(done(notice, &run.link()))
}

/// Treats a rejected request as success if the run already has the `wanted` status, perhaps because an earlier attempt
/// succeeded.
async fn unless_in<T>(
    wanted: WorkflowExecutionStatus,
    api: &Api,
    run: &Run,
    result: Result<T, Status>,
) -> Result<(), Status> {
    let Err(status) = result else { return Ok(()) };
    let is_refusal = [Code::NotFound, Code::FailedPrecondition].contains(&status.code());
    match is_refusal && run.describe(api).await?.info.status() == wanted {
        true => Ok(()),
        false => Err(status),
    }
}

async fn signal(api: &Api, run: &Run, fields: &Fields) -> Result<Response, Status> {
    let name = fields.require("name", "Name")?;
    let request = service::SignalWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        workflow_execution: Some(run.execution()),
        signal_name: name.into(),
        input: fields.payloads("input")?,
        identity: api.identity(),
        request_id: fields.request_id(),
        ..Default::default()
    };
    api.signal_workflow_execution(request).await.map_err(unsent)?;
    Ok(done(&format!("Signal sent: {name}"), &run.link()))
}

/// Sends an update and waits for its result.
async fn update(api: &Api, run: &Run, fields: &Fields) -> Result<Response, ErrorPage> {
    let name = fields.require("name", "Name")?;
    let input = Input { name: name.into(), args: fields.payloads("input")?, ..Default::default() };
    let meta = Meta { update_id: fields.request_id(), identity: api.identity() };
    let request = service::UpdateWorkflowExecutionRequest {
        namespace: run.namespace.clone(),
        workflow_execution: Some(run.execution()),
        wait_policy: Some(WaitPolicy { lifecycle_stage: Stage::Completed.into() }),
        request: Some(Request { meta: Some(meta), input: Some(input), ..Default::default() }),
        ..Default::default()
    };
    let outcome = match api.update_workflow_execution(request).await {
        Err(status) if status.code() == Code::DeadlineExceeded => None,
        answer => answer.map_err(unsent)?.outcome.and_then(|outcome| outcome.value),
    };
    match outcome {
        Some(outcome::Value::Success(result)) => {
            Ok(done_with(&format!("Update completed: {name}"), payloads(Some(&result), None), &run.link()))
        }
        Some(outcome::Value::Failure(failure)) => Err(refused(html! { "The update failed: " (cause(&failure)) })),
        None => {
            let no_worker = waiting::no_worker(api, run, &run.describe(api).await?).await.unwrap_or_default();
            Err(Status::deadline_exceeded(format!("The update has not ended yet. {no_worker}")).into())
        }
    }
}

fn unsent(status: Status) -> Status {
    match status.code() {
        Code::NotFound => Status::not_found(format!(
            "Nothing was delivered: {}. If the workflow has a next run, send it from there.",
            explained(&status).trim_end_matches('.')
        )),
        _ => status,
    }
}
