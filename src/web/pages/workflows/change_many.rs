//! Starts a batch operation on many workflows: the selected rows, all matches of a search, or a "Needs attention"
//! group.

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::Extension;
use proto::everstep::batch::v1::Confirmation;
use proto::temporal::api::batch::v1::batch_operation_reset_activities::Activity;
use proto::temporal::api::batch::v1::{
    BatchOperationCancellation, BatchOperationDeletion, BatchOperationReset, BatchOperationResetActivities,
    BatchOperationSignal, BatchOperationTermination,
};
use proto::temporal::api::common::v1::{reset_options, ResetOptions, WorkflowExecution};
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::{DescribeBatchOperationRequest, StartBatchOperationRequest};
use statemachine::time::nanos_of_timestamp;
use tonic::{Code, Status};

use super::confirm;
use crate::api::Api;
use crate::input::Fields;
use crate::notice::done;
use crate::page::Tab;
use crate::pages::error::ErrorPage;
use crate::User;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Signal,
    Cancel,
    Terminate,
    Reset,
    Delete,
    /// Retries the activities of one type.
    Retry,
}

impl Change {
    fn named(name: &str) -> Result<Self, Status> {
        let all = [Self::Signal, Self::Cancel, Self::Terminate, Self::Reset, Self::Delete, Self::Retry];
        let found = all.into_iter().find(|change| change.verb().eq_ignore_ascii_case(name));
        found.ok_or_else(|| Status::invalid_argument(format!("There is no change {name:?}.")))
    }

    pub(super) fn verb(self) -> String {
        format!("{self:?}")
    }

    pub(super) fn needs_open(self) -> bool {
        !matches!(self, Self::Reset | Self::Delete)
    }

    pub(super) fn needs_reason(self) -> bool {
        matches!(self, Self::Terminate | Self::Delete)
    }

    fn operation(self, fields: &Fields, identity: String) -> Result<Operation, Status> {
        Ok(match self {
            Self::Signal => Operation::SignalOperation(BatchOperationSignal {
                signal: fields.require("signal", "Signal")?.into(),
                input: fields.payloads("input")?,
                identity,
                ..Default::default()
            }),
            Self::Cancel => Operation::CancellationOperation(BatchOperationCancellation { identity }),
            Self::Terminate => {
                Operation::TerminationOperation(BatchOperationTermination { identity, ..Default::default() })
            }
            Self::Reset => {
                let target = match fields.get("target") {
                    "first" => reset_options::Target::FirstWorkflowTask(()),
                    _ => reset_options::Target::LastWorkflowTask(()),
                };
                let options = Some(ResetOptions { target: Some(target), current_run_only: true, ..Default::default() });
                Operation::ResetOperation(BatchOperationReset { identity, options, ..Default::default() })
            }
            Self::Delete => Operation::DeletionOperation(BatchOperationDeletion { identity }),
            Self::Retry => Operation::ResetActivitiesOperation(BatchOperationResetActivities {
                identity,
                activity: Some(Activity::Type(fields.value("activity"))),
                reset_attempts: true,
                keep_paused: true,
                ..Default::default()
            }),
        })
    }
}

/// Encodes a run as the form value `RUN_ID/WORKFLOW_ID`.
pub(super) fn row(run: &WorkflowExecution) -> String {
    format!("{}/{}", run.run_id, run.workflow_id)
}

pub(super) fn executions(fields: &Fields) -> Vec<WorkflowExecution> {
    let execution = |row: String| {
        let (run_id, workflow_id) = row.split_once('/')?;
        Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() })
    };
    fields.values("run").filter_map(execution).collect()
}

/// Asks for confirmation, and starts the batch operation once the user has confirmed. The job id contains the form's
/// request id, so a resubmitted form finds the existing job instead of starting a second one.
pub(crate) async fn change(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let change = Change::named(fields.get("operation"))?;
    if !fields.is_set("confirmed") {
        return Ok(confirm::ask(&api, &namespace, change, &fields).await?.into_response());
    }
    let job_id = format!("{}-{}", change.verb().to_lowercase(), fields.request_id());
    let link = Tab::Batches.link(&namespace).then(&job_id);
    let earlier = DescribeBatchOperationRequest { namespace: namespace.clone(), job_id: job_id.clone() };
    let takes_all = match api.describe_batch_operation(earlier).await {
        Ok(_) => true,
        Err(status) if status.code() == Code::NotFound => start(&api, &namespace, job_id, change, &fields).await?,
        Err(status) => return Err(status.into()),
    };
    let caveat = if takes_all {
        ""
    } else {
        " It may miss workflows that get a new run meanwhile, because the cluster does not use data format 4 yet."
    };
    Ok(done(&format!("The batch operation has started.{caveat}"), &link))
}

/// Returns whether the operation takes all workflows that the user agreed to.
async fn start(api: &Api, namespace: &str, job_id: String, change: Change, fields: &Fields) -> Result<bool, Status> {
    let reason = match fields.get("reason") {
        "" if !change.needs_reason() => "changed in the web UI",
        _ => fields.require("reason", "Reason")?,
    };
    let operation = change.operation(fields, api.identity())?;
    let (mut visibility_query, mut executions, mut confirmed) = (String::new(), executions(fields), None);
    if !executions.is_empty() {
        executions = confirm::affected(api, namespace, change, executions).await?;
        if executions.is_empty() {
            let what = if change == Change::Reset { "got later runs" } else { "closed" };
            return Err(Status::not_found(format!("Nothing was changed: these workflows have {what} meanwhile.")));
        }
    }
    if !executions.is_empty() && change.needs_open() {
        // Clear the run ids, so that the operation reaches the current run of a workflow that has continued as new.
        executions.iter_mut().for_each(|execution| execution.run_id.clear());
        executions.sort_by(|one, other| one.workflow_id.cmp(&other.workflow_id));
        executions.dedup();
    } else if executions.is_empty() {
        let (query, until) = (fields.value("query"), fields.value("until"));
        visibility_query = confirm::started_until(&query, &until);
        let time = until.parse().map_err(|_| Status::invalid_argument("The form has no valid time."))?;
        let agreed = fields.get("count").parse().unwrap_or_default();
        let ids = fields.values("match").collect();
        let query = if change.needs_open() { confirm::or_every_open(&query) } else { &visibility_query };
        confirmed = Some((query.to_owned(), Confirmation { time: nanos_of_timestamp(&time), count: agreed, ids }));
        let count = confirm::count(api, namespace, change, &visibility_query).await?;
        if count > agreed {
            let why =
                format!("Nothing was changed: {count} workflows match now, not {agreed}. Close this and ask again.");
            return Err(Status::aborted(why));
        }
    }
    #[expect(deprecated, reason = "workflows are named in this field")]
    let request = StartBatchOperationRequest {
        namespace: namespace.into(),
        visibility_query,
        executions,
        job_id,
        reason: reason.into(),
        operation: Some(operation),
        ..Default::default()
    };
    let takes_all = confirmed.is_none() || !change.needs_open();
    if let Some((visibility_query, confirmation)) = confirmed {
        let mut request = api.workflow_request(StartBatchOperationRequest { visibility_query, ..request.clone() })?;
        request.extensions_mut().insert(confirmation);
        match api.services.workflows.start_batch_operation(request).await {
            // Older data formats know only a cutoff for runs.
            Err(status) if status.code() == Code::FailedPrecondition => {}
            started => return once(started).map(|()| true),
        }
    }
    once(api.start_batch_operation(request).await)?;
    Ok(takes_all)
}

/// Accepts a job that exists already. It has the form's request id, so the form was sent twice.
fn once<T>(started: Result<T, Status>) -> Result<(), Status> {
    started.err().filter(|status| status.code() != Code::AlreadyExists).map_or(Ok(()), Err)
}
