//! Starts a batch operation on many workflows: the selected rows, all matches of a search, or a "Needs attention"
//! group.

use axum::Extension;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use proto::everstep::batch::v1::{Confirmation, FailedStep};
use proto::temporal::api::batch::v1::batch_operation_reset_activities::Activity;
use proto::temporal::api::batch::v1::{
    BatchOperationCancellation, BatchOperationDeletion, BatchOperationReset, BatchOperationResetActivities,
    BatchOperationSignal, BatchOperationTermination,
};
use proto::temporal::api::common::v1::{ResetOptions, WorkflowExecution, reset_options};
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::{DescribeBatchOperationRequest, StartBatchOperationRequest};
use statemachine::time::nanos_of_timestamp;
use tonic::{Code, Request, Status};

use super::confirm;
use crate::User;
use crate::api::Api;
use crate::input::Fields;
use crate::notice::done;
use crate::page::Tab;
use crate::pages::error::ErrorPage;

const SENT_BEFORE: &str = "The batch operation has started already, with what this form said when it was first sent.";
const LEFT_OUT: &str = "closed, recovered, changed or got a later run";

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

pub(super) fn executions(fields: &Fields, name: &str) -> Vec<WorkflowExecution> {
    let execution = |row: String| {
        let (run_id, workflow_id) = row.split_once('/')?;
        Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() })
    };
    fields.values(name).filter_map(execution).collect()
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
    let notice = match api.describe_batch_operation(earlier).await {
        Ok(_) => SENT_BEFORE.into(),
        Err(status) if status.code() == Code::NotFound => {
            match start(&api, &namespace, job_id, change, &fields).await {
                Err(status) if status.code() == Code::AlreadyExists => SENT_BEFORE.into(),
                caveat => format!("The batch operation has started.{}", caveat?),
            }
        }
        Err(status) => return Err(status.into()),
    };
    Ok(done(&notice, &link))
}

/// Returns a sentence about the confirmed workflows that the operation leaves out, if there are any.
async fn start(api: &Api, namespace: &str, job_id: String, change: Change, fields: &Fields) -> Result<String, Status> {
    let reason = match fields.get("reason") {
        "" if !change.needs_reason() => "changed in the web UI",
        _ => fields.require("reason", "Reason")?,
    };
    let request = StartBatchOperationRequest {
        namespace: namespace.into(),
        job_id,
        reason: reason.into(),
        operation: Some(change.operation(fields, api.identity())?),
        ..Default::default()
    };
    let mut request = api.workflow_request(request)?;
    if fields.get("target") == "failed" {
        request.extensions_mut().insert(FailedStep {});
    }
    let caveat = match executions(fields, "run") {
        selected if selected.is_empty() => aim_at_matches(api, &mut request, change, fields).await?,
        selected => aim_at_runs(api, request.get_mut(), (change, fields), selected).await?,
    };
    api.services.workflows.start_batch_operation(request).await?;
    Ok(caveat)
}

#[expect(deprecated, reason = "workflows are named in the field `executions`")]
async fn aim_at_runs(
    api: &Api,
    request: &mut StartBatchOperationRequest,
    (change, fields): (Change, &Fields),
    runs: Vec<WorkflowExecution>,
) -> Result<String, Status> {
    let mut executions = confirm::still_meant(api, &request.namespace, (change, fields), runs.clone()).await?;
    if executions.is_empty() {
        let what = match change {
            _ if fields.is_set("group") => "recovered or closed",
            Change::Reset => "got later runs",
            _ => "closed",
        };
        return Err(Status::not_found(format!("Nothing was changed: these workflows have {what} meanwhile.")));
    }
    let caveat = left_out(&runs, &executions);
    if change.needs_open() {
        // Clear the run ids, so that the operation reaches the current run of a workflow that has continued as new.
        executions.iter_mut().for_each(|execution| execution.run_id.clear());
        executions.sort_by(|one, other| one.workflow_id.cmp(&other.workflow_id));
        executions.dedup();
    }
    request.executions = executions;
    Ok(caveat)
}

async fn aim_at_matches(
    api: &Api,
    request: &mut Request<StartBatchOperationRequest>,
    change: Change,
    fields: &Fields,
) -> Result<String, Status> {
    let (query, until, shown) = (fields.value("query"), fields.value("until"), executions(fields, "match"));
    let time = until.parse().map_err(|_| Status::invalid_argument("The form has no valid time."))?;
    let (limited, agreed) = (confirm::started_until(&query, &until), fields.get("count").parse().unwrap_or_default());
    let count = confirm::count(api, &request.get_ref().namespace, change, &limited).await?;
    if count > agreed {
        let why = format!("Nothing was changed: {count} workflows match now, not {agreed}. Close this and ask again.");
        return Err(Status::aborted(why));
    }
    let namespace = &request.get_ref().namespace;
    let caveat = match shown.as_slice() {
        // The count lacks the open workflows that have a new run, which the operation follows.
        [] if change.needs_open() || count == agreed => String::new(),
        [] => format!(" It leaves out {} of the {agreed}, which {LEFT_OUT}.", agreed - count),
        shown => left_out(shown, &confirm::remaining(api, namespace, change, &limited, shown).await?),
    };
    let ids =
        shown.iter().map(|run| if change.needs_open() { &run.workflow_id } else { &run.run_id }).cloned().collect();
    request.get_mut().visibility_query =
        if change.needs_open() { confirm::or_every_open(&query) } else { &limited }.into();
    request.extensions_mut().insert(Confirmation { time: nanos_of_timestamp(&time), count: agreed, ids });
    Ok(caveat)
}

fn left_out(agreed: &[WorkflowExecution], remaining: &[WorkflowExecution]) -> String {
    let ids = Vec::from_iter(agreed.iter().filter(|run| !remaining.contains(run)).map(|run| &*run.workflow_id));
    if ids.is_empty() {
        return String::new();
    }
    let (named, others) = ids.split_at(ids.len().min(confirm::NAMED_MAX));
    let others = if others.is_empty() { "" } else { " and others" };
    format!(" It leaves out {} of the {}, which {LEFT_OUT}: {}{others}.", ids.len(), agreed.len(), named.join(", "))
}
