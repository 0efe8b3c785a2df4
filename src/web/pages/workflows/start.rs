//! `/namespaces/{namespace}/workflows/start`: form that starts a workflow, also again with the input of an earlier one.

use axum::extract::{Path, Query};
use axum::response::Response;
use axum::Extension;
use maud::html;
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{WorkflowIdConflictPolicy, WorkflowIdReusePolicy};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::WorkflowExecutionStartedEventAttributes;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;
use serde::Deserialize;
use tonic::Status;

use crate::web::api::Api;
use crate::web::frame::{done, Page, Tab};
use crate::web::input::{self, Fields};
use crate::web::pages::error::ErrorPage;
use crate::web::pages::parts::{arguments_area, check_box, text_field, workflow_link, workflows_link};
use crate::web::User;

#[derive(Deserialize, Default)]
#[serde(default)]
pub(in crate::web) struct Again {
    workflow: String,
    run: String,
}

pub(in crate::web) async fn form(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(again): Query<Again>,
) -> Result<Page, ErrorPage> {
    let earlier = if again.run.is_empty() { None } else { Some(earlier(&api, &namespace, &again).await?) };
    let earlier = earlier.unwrap_or_default();
    let body = html! {
        h1 { "Start a workflow" }
        form.fields method="post" action=(workflows_link(&namespace).page("start")) {
            (text_field("Workflow id", "id", &again.workflow, "a new one, if empty"))
            (text_field("Type", "type", &earlier.workflow_type.unwrap_or_default().name, "as the worker names it"))
            (text_field("Task queue", "queue", &earlier.task_queue.unwrap_or_default().name, "the worker's"))
            (arguments_area(earlier.input.as_ref()))
            (text_field("Start delay", "delay", "", "none, or 10m"))
            (text_field("Execution timeout", "timeout", "", "none, or 24h"))
            (text_field("Cron schedule", "cron", &earlier.cron_schedule, "none, or 0 12 * * MON"))
            (check_box("Terminate a running workflow with this id", "replace", false))
            p.buttons { button.main { "Start" } }
        }
    };
    Ok(Page::of(&namespace, Tab::Workflows, "Start a workflow", body))
}

/// Returns the first event of a run.
async fn earlier(api: &Api, namespace: &str, run: &Again) -> Result<WorkflowExecutionStartedEventAttributes, Status> {
    let run = WorkflowExecution { workflow_id: run.workflow.clone(), run_id: run.run.clone() };
    let history = api.events(namespace, &run, 1..=1).await?;
    match history.into_iter().next().and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => Ok(*started),
        _ => Err(Status::not_found("The first event of this run is missing.")),
    }
}

pub(in crate::web) async fn start(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let request_id = fields.request_id();
    let workflow_id = if fields.is_set("id") { fields.get("id") } else { &request_id };
    let conflict = match fields.is_set("replace") {
        true => WorkflowIdConflictPolicy::TerminateExisting,
        false => WorkflowIdConflictPolicy::Fail,
    };
    let request = StartWorkflowExecutionRequest {
        namespace: namespace.clone(),
        workflow_id: workflow_id.to_owned(),
        workflow_type: Some(WorkflowType { name: fields.require("type", "Type")?.into() }),
        task_queue: Some(TaskQueue { name: fields.require("queue", "Task queue")?.into(), ..Default::default() }),
        input: fields.payloads("input")?,
        workflow_start_delay: input::duration("Start delay", fields.get("delay"))?,
        workflow_execution_timeout: input::duration("Execution timeout", fields.get("timeout"))?,
        cron_schedule: fields.get("cron").into(),
        workflow_id_reuse_policy: WorkflowIdReusePolicy::AllowDuplicate.into(),
        workflow_id_conflict_policy: conflict.into(),
        identity: api.identity(),
        request_id: request_id.clone(),
        ..Default::default()
    };
    let started = api.start_workflow_execution(request).await?;
    Ok(done("The workflow has started", &workflow_link(&namespace, workflow_id, &started.run_id)))
}
