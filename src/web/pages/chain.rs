//! Finds what has become of a run. A page or a row shows one run, but the person who acts on it means the workflow.

use maud::{Markup, html};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse};
use tonic::{Code, Status};

use super::parts::{status_name, workflow_link};
use crate::api::Api;

/// The latest run of a workflow id, seen from one of its runs.
pub(super) struct Latest {
    pub(super) run_id: String,
    pub(super) info: WorkflowExecutionInfo,
    /// It is another run than the one that was asked about.
    pub(super) is_later: bool,
    /// It is open, and is that run or follows it by continue-as-new, a retry, a cron schedule or a reset.
    pub(super) goes_on: bool,
}

pub(super) async fn latest(api: &Api, namespace: &str, run: &WorkflowExecution) -> Result<Option<Latest>, Status> {
    let Some(info) = describe(api, namespace, WorkflowExecution { run_id: String::new(), ..run.clone() }).await? else {
        return Ok(None);
    };
    let run_id = info.execution.clone().unwrap_or_default().run_id;
    let is_later = run_id != run.run_id;
    let goes_on = info.close_time.is_none()
        && (!is_later
            || describe(api, namespace, run.clone()).await?.is_some_and(|own| own.first_run_id == info.first_run_id));
    Ok(Some(Latest { run_id, info, is_later, goes_on }))
}

/// Returns the first run of a workflow id's latest chain, if a request with this id has started it. The server recognises
/// a repeated start only until the workflow gets its next run.
pub(super) async fn started_by(
    api: &Api,
    namespace: &str,
    workflow_id: &str,
    request_id: &str,
) -> Result<Option<String>, Status> {
    let run = |run_id: &str| WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() };
    let Some(latest) = describe(api, namespace, run("")).await? else { return Ok(None) };
    let first = describe_fully(api, namespace, run(&latest.first_run_id)).await?.workflow_extended_info;
    Ok(first.is_some_and(|first| first.request_id_infos.contains_key(request_id)).then_some(latest.first_run_id))
}

impl Latest {
    /// Warns before work is repeated from an earlier run.
    pub(super) fn warning(&self, namespace: &str, workflow_id: &str) -> Markup {
        html! { @if self.is_later { p.red {
            "This workflow has " a href=(workflow_link(namespace, workflow_id, &self.run_id)) { "a later run" }
            " (" (status_name(self.info.status)) "). What that run has done would be done again."
        } } }
    }
}

/// Describes a run. Returns `None` if it does not exist.
async fn describe(api: &Api, namespace: &str, run: WorkflowExecution) -> Result<Option<WorkflowExecutionInfo>, Status> {
    Ok(describe_fully(api, namespace, run).await?.workflow_execution_info)
}

async fn describe_fully(
    api: &Api,
    namespace: &str,
    run: WorkflowExecution,
) -> Result<DescribeWorkflowExecutionResponse, Status> {
    let request = DescribeWorkflowExecutionRequest { namespace: namespace.into(), execution: Some(run) };
    match api.describe_workflow_execution(request).await {
        Err(status) if status.code() == Code::NotFound => Ok(Default::default()),
        described => described,
    }
}
