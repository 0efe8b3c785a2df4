//! `/namespaces/{namespace}/workflows/{workflow}/{run}`: one run. What it waits for, its input and result, pending work, relations, and
//! everything that can be done with it; its history, timeline and queries have pages of their own.

mod activities;
mod change;
mod history;
mod queries;
mod relations;
mod steps;
mod timeline;
mod waiting;

use axum::extract::Path;
use axum::response::{IntoResponse, Redirect, Response};
use axum::Extension;
use maud::{html, Markup};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse, GetWorkflowExecutionHistoryReverseRequest,
};
use serde::Deserialize;
use statemachine::quarantine::SubjectKind;

pub(in crate::web) use self::change::{activity as change_activity, change};
pub(super) use self::history::row as event_row;
pub(in crate::web) use self::history::{events, export, page as history_page};
pub(in crate::web) use self::queries::{ask, page as queries_page};
pub(in crate::web) use self::timeline::{state, timeline};
use super::error::ErrorPage;
use super::parts::{data, fact, status_label, taken, task_queue_link, time, workflow_link};
use super::quarantine;
use crate::web::api::Api;
use crate::web::frame::{Page, Tab};
use crate::web::link::Link;
use crate::web::{decode, format, User};

/// Events at the end of the history that tell what a workflow waits for.
const LATEST_BATCHES: i32 = 100;
/// Events that the first page of a run shows.
const LATEST_SHOWN: usize = 12;

/// A run, as in the path of its page.
#[derive(Debug, Clone, Deserialize)]
pub(in crate::web) struct Run {
    namespace: String,
    #[serde(rename = "workflow")]
    id: String,
    run: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum View {
    Overview,
    History,
    Timeline,
    Queries,
}

impl Run {
    fn execution(&self) -> WorkflowExecution {
        WorkflowExecution { workflow_id: self.id.clone(), run_id: self.run.clone() }
    }

    fn link(&self) -> Link {
        workflow_link(&self.namespace, &self.id, &self.run)
    }

    async fn describe(&self, api: &Api) -> Result<DescribeWorkflowExecutionResponse, tonic::Status> {
        let request =
            DescribeWorkflowExecutionRequest { namespace: self.namespace.clone(), execution: Some(self.execution()) };
        api.describe_workflow_execution(request).await
    }

    /// Returns the latest events, oldest first.
    async fn latest_events(&self, api: &Api) -> Result<Vec<HistoryEvent>, tonic::Status> {
        let request = GetWorkflowExecutionHistoryReverseRequest {
            namespace: self.namespace.clone(),
            execution: Some(self.execution()),
            maximum_page_size: LATEST_BATCHES,
            ..Default::default()
        };
        let history = api.get_workflow_execution_history_reverse(request).await?.history.unwrap_or_default();
        let mut events = history.into_events().map_err(|error| tonic::Status::internal(error.to_string()))?;
        events.reverse();
        Ok(events)
    }

    /// Builds one of the run's pages: its name, what can be done with it, the links between the views, and the content.
    fn page(&self, api: &Api, described: &DescribeWorkflowExecutionResponse, current: View, body: Markup) -> Page {
        let info = described.workflow_execution_info.clone().unwrap_or_default();
        let views = [
            (View::Overview, "Overview", self.link()),
            (View::History, "History", self.link().then("history")),
            (View::Timeline, "Timeline", self.link().then("timeline")),
            (View::Queries, "Call stack and queries", self.link().then("queries")),
        ];
        let body = html! {
            h1 { (self.id) " " (status_label(info.status)) }
            (change::actions(api, self, described))
            nav.filters aria-label="Views of the workflow" {
                @for (view, name, link) in views { a href=(link) aria-current=[(view == current).then_some("page")] { (name) } }
            }
            (body)
        };
        Page::of(&self.namespace, Tab::Workflows, &self.id, body)
    }
}

/// Leads to the latest run of a workflow.
pub(in crate::web) async fn latest(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
) -> Result<Response, ErrorPage> {
    let described = Run { namespace: namespace.clone(), id: id.clone(), run: String::new() }.describe(&api).await?;
    let execution = described.workflow_execution_info.and_then(|info| info.execution).unwrap_or_default();
    Ok(Redirect::to(workflow_link(&namespace, &id, &execution.run_id).path()).into_response())
}

pub(in crate::web) async fn page(Extension(api): User, Path(run): Path<Run>) -> Result<Page, ErrorPage> {
    let execution = run.execution();
    let (described, first, latest) =
        tokio::join!(run.describe(&api), api.events(&run.namespace, &execution, 1..=1), run.latest_events(&api));
    let (described, first, latest) = (described?, first?, latest?);
    let info = described.workflow_execution_info.clone().unwrap_or_default();
    let (waits_for, relations) =
        tokio::join!(waiting::sentences(&api, &run, &described, &latest), relations::show(&api, &run, &info));
    let quarantined = quarantine::note(&api, SubjectKind::Workflow, &run.namespace, &run.id).await?;
    let body = html! {
        (quarantined)
        section.waits aria-label="State" { @for sentence in &waits_for { p { (sentence) } } }
        div.columns {
            section { h2 { "Input" } (input(first.first())) }
            section { h2 { "Result" } (result(latest.last(), &info)) }
        }
        (activities::pending(&api, &run, &described))
        h2 { "Facts" }
        dl { (facts(&run, &info, &described)) }
        (fields("Search attributes", info.search_attributes.as_ref().filter(|all| !all.indexed_fields.is_empty())))
        (fields("Memo", info.memo.as_ref().filter(|memo| !memo.fields.is_empty())))
        (relations)
        h2 { "Latest events" }
        @for event in latest.iter().rev().take(LATEST_SHOWN) { (history::row(Some(&run), event, info.start_time.as_ref(), false)) }
        p.more { a href=(run.link().then("history")) { "All " (info.history_length) " events" } }
    };
    Ok(run.page(&api, &described, View::Overview, body).live())
}

fn input(first: Option<&HistoryEvent>) -> Markup {
    let started = match first.and_then(|event| event.attributes.as_ref()) {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => started.input.as_ref(),
        _ => None,
    };
    started.map_or_else(|| html! { p.soft { "None." } }, data)
}

/// Shows how the run has ended.
fn result(last: Option<&HistoryEvent>, info: &WorkflowExecutionInfo) -> Markup {
    let nothing = || html! { p.soft { "None." } };
    if matches!(info.status(), Status::Running | Status::Paused) {
        return html! { p.soft { "Not yet." } };
    }
    match last.and_then(|event| event.attributes.as_ref()) {
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(event)) => {
            event.result.as_ref().map_or_else(nothing, data)
        }
        Some(Attributes::WorkflowExecutionFailedEventAttributes(event)) => {
            event.failure.as_ref().map_or_else(nothing, data)
        }
        Some(Attributes::WorkflowExecutionTerminatedEventAttributes(event)) => {
            html! { p { (event.reason) } p.soft { "By " (event.identity) } }
        }
        Some(Attributes::WorkflowExecutionCanceledEventAttributes(event)) => {
            event.details.as_ref().map_or_else(nothing, data)
        }
        _ => nothing(),
    }
}

fn facts(run: &Run, info: &WorkflowExecutionInfo, described: &DescribeWorkflowExecutionResponse) -> Markup {
    let config = described.execution_config.clone().unwrap_or_default();
    let timeout = |timeout: Option<prost_types::Duration>| {
        format::duration(timeout.filter(|timeout| timeout.seconds > 0).as_ref())
    };
    let link = |name: &str, execution: Option<&WorkflowExecution>| {
        execution.filter(|other| other.run_id != run.run).map(|other| {
            fact(name, html! { a href=(workflow_link(&run.namespace, &other.workflow_id, &other.run_id)) { (other.workflow_id) } })
        })
    };
    html! {
        (fact("Type", info.r#type.as_ref().map_or("", |kind| &kind.name)))
        (fact("Run", &run.run))
        (fact("Task queue", html! { a href=(task_queue_link(&run.namespace, &info.task_queue)) { (info.task_queue) } }))
        (fact("Started", time(info.start_time.as_ref())))
        (fact("Closed", time(info.close_time.as_ref())))
        (fact(if info.close_time.is_some() { "Took" } else { "Open for" }, taken(info.start_time.as_ref(), info.close_time.as_ref())))
        (fact("Run timeout", timeout(config.workflow_run_timeout)))
        (fact("Execution timeout", timeout(config.workflow_execution_timeout)))
        (fact("History", format!("{} events, {}", info.history_length, format::bytes(info.history_size_bytes))))
        (link("Parent", info.parent_execution.as_ref()).unwrap_or_default())
        (link("Root", info.root_execution.as_ref()).unwrap_or_default())
        @if let Some(summary) = config.user_metadata.as_ref().and_then(|metadata| metadata.summary.as_ref()) {
            (fact("Summary", decode::one_line(&decode::to_json(summary))))
        }
    }
}

fn fields<M: prost::Message + prost::Name>(heading: &str, message: Option<&M>) -> Markup {
    html! {
        @if let Some(message) = message {
            @let json = decode::to_json(message);
            @let inner = json.get("indexedFields").or_else(|| json.get("fields")).unwrap_or(&json);
            h2 { (heading) }
            pre tabindex="0" { (decode::lines(inner)) }
        }
    }
}
