//! `/namespaces/{namespace}/workflows/+start`: the form that starts a workflow. "Start again" prefills it with an
//! earlier run's input and options.

use axum::Extension;
use axum::extract::{Path, Query};
use axum::response::Response;
use everstep_reads::search_attributes::is_reserved;
use maud::html;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{WorkflowIdConflictPolicy, WorkflowIdReusePolicy};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;
use serde::Deserialize;
use tonic::Status;

use crate::User;
use crate::api::Api;
use crate::input::{self, Fields};
use crate::notice::done;
use crate::page::{Page, Tab};
use crate::pages::chain;
use crate::pages::error::ErrorPage;
use crate::pages::forms::{arguments_area, check_box, hidden, request_id, submit, text_field};
use crate::pages::parts::{workflow_link, workflows_link};
use crate::pages::start_fields::StartFields;

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Again {
    workflow: String,
    run: String,
}

pub(crate) async fn form(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(again): Query<Again>,
) -> Result<Page, ErrorPage> {
    let earlier = earlier(&api, &namespace, &again).await?;
    let run = WorkflowExecution { workflow_id: again.workflow.clone(), run_id: again.run.clone() };
    let latest = if again.run.is_empty() { None } else { chain::latest(&api, &namespace, &run).await? };
    let kept = [
        ("memo", earlier.memo.as_ref().is_some_and(|memo| !memo.fields.is_empty())),
        ("search attributes", earlier.search_attributes.as_ref().is_some_and(|all| !all.indexed_fields.is_empty())),
        ("retry policy", earlier.retry_policy.is_some()),
        ("run timeout", earlier.workflow_run_timeout.is_some_and(|timeout| timeout.seconds > 0)),
        ("task timeout", earlier.workflow_task_timeout.is_some()),
        ("summary and details", earlier.user_metadata.is_some()),
        ("priority", earlier.priority.is_some()),
        ("headers", earlier.header.as_ref().is_some_and(|header| !header.fields.is_empty())),
    ];
    let kept: Vec<_> = kept.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect();
    let timeout = earlier.workflow_execution_timeout.filter(|timeout| *timeout != Default::default());
    let body = html! {
        h1 { "Start a workflow" }
        @if let Some(latest) = &latest { (latest.warning(&namespace, &again.workflow)) }
        form #start.fields method="post" action=(workflows_link(&namespace).page("start")) {
            (request_id()) (hidden("workflow", &again.workflow)) (hidden("run", &again.run))
            (hidden("latest", latest.as_ref().map_or("", |latest| &latest.run_id)))
            (text_field("Workflow id", "id", &earlier.workflow_id, "a new one, if empty"))
            (text_field("Type", "type", &earlier.workflow_type.unwrap_or_default().name, "as the worker names it"))
            (text_field("Task queue", "queue", &earlier.task_queue.unwrap_or_default().name, "the worker's"))
            (arguments_area(earlier.input.as_ref()))
            (text_field("Start delay", "delay", "", "none, or 10m"))
            (text_field("Execution timeout", "timeout", &input::duration_text(timeout.as_ref()), "none, or 24h"))
            (text_field("Cron schedule", "cron", &earlier.cron_schedule, "none, or 0 12 * * MON"))
            @if !again.run.is_empty() {
                p.soft { "Also as in the earlier run: " (kept.join(", ")) ". The new one has no parent, schedule or callbacks." }
            }
            (check_box("Terminate a running workflow with this id", "replace", false))
            p.buttons { (submit("Start")) }
        }
    };
    Ok(Page::of(&namespace, Tab::Workflows, "Start a workflow", body))
}

/// Rebuilds the start request of an earlier run from its first event. Without a run id, the request has only the
/// workflow id.
async fn earlier(api: &Api, namespace: &str, again: &Again) -> Result<StartWorkflowExecutionRequest, Status> {
    if again.run.is_empty() {
        return Ok(StartWorkflowExecutionRequest { workflow_id: again.workflow.clone(), ..Default::default() });
    }
    let run = WorkflowExecution { workflow_id: again.workflow.clone(), run_id: again.run.clone() };
    let first = api.events(namespace, &run, 1..=1).await?.pop().unwrap_or_default();
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(mut started)) = first.attributes else {
        return Err(Status::not_found("The first event of this run is missing."));
    };
    // Drop the reserved search attributes, which the server had set for the earlier run.
    started.search_attributes.iter_mut().for_each(|all| all.indexed_fields.retain(|name, _| !is_reserved(name)));
    Ok(StartWorkflowExecutionRequest {
        workflow_id: run.workflow_id,
        workflow_type: started.workflow_type,
        task_queue: started.task_queue,
        input: started.input,
        workflow_execution_timeout: started.workflow_execution_timeout,
        workflow_run_timeout: started.workflow_run_timeout,
        workflow_task_timeout: started.workflow_task_timeout,
        retry_policy: started.retry_policy,
        cron_schedule: started.cron_schedule,
        memo: started.memo,
        search_attributes: started.search_attributes,
        header: started.header,
        user_metadata: first.user_metadata,
        versioning_override: started.versioning_override,
        priority: started.priority,
        ..Default::default()
    })
}

pub(crate) async fn start(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let again = Again { workflow: fields.value("workflow"), run: fields.value("run") };
    let mut request = earlier(&api, &namespace, &again).await?;
    fields.update("id", &mut request.workflow_id, |id| Ok(id.into()))?;
    let shared = StartFields {
        workflow_type: &mut request.workflow_type,
        task_queue: &mut request.task_queue,
        input: &mut request.input,
        execution_timeout: &mut request.workflow_execution_timeout,
    };
    shared.update(&fields)?;
    fields.update("cron", &mut request.cron_schedule, |cron| Ok(cron.into()))?;
    let request_id = fields.request_id();
    let workflow_id = if request.workflow_id.is_empty() { request_id.clone() } else { request.workflow_id.clone() };
    let show = |run_id: &str| done("The workflow has started.", &workflow_link(&namespace, &workflow_id, run_id));
    if let Some(run_id) = chain::started_by(&api, &namespace, &workflow_id, &request_id).await? {
        return Ok(show(&run_id));
    }
    let seen = WorkflowExecution { workflow_id: again.workflow, run_id: fields.value("latest") };
    let is_outdated = seen.workflow_id == workflow_id
        && !seen.run_id.is_empty()
        && chain::latest(&api, &namespace, &seen).await?.is_some_and(|latest| latest.is_later && !latest.goes_on);
    if is_outdated {
        return Err(Status::aborted(
            "Nothing was started: the workflow has got another run meanwhile. Reload this page.",
        )
        .into());
    }
    let conflict = match fields.is_set("replace") {
        true => WorkflowIdConflictPolicy::TerminateExisting,
        false => WorkflowIdConflictPolicy::Fail,
    };
    let request = StartWorkflowExecutionRequest {
        namespace: namespace.clone(),
        workflow_id: workflow_id.clone(),
        workflow_start_delay: input::duration("Start delay", fields.get("delay"))?,
        workflow_id_reuse_policy: WorkflowIdReusePolicy::AllowDuplicate.into(),
        workflow_id_conflict_policy: conflict.into(),
        identity: api.identity(),
        request_id,
        ..request
    };
    Ok(show(&api.start_workflow_execution(request).await?.run_id))
}
