//! `/namespaces/{namespace}/workflows/{workflow}/{run}`: the pages of a workflow run. The overview shows what the run
//! is waiting for, and its timeline, input and result. The history and queries have their own pages.

mod actions;
mod activities;
mod change;
mod history;
mod history_filter;
mod overview;
mod queries;
mod relations;
mod reset;
mod state;
mod steps;
mod timeline;
mod waiting;

use std::ops::RangeInclusive;

use axum::Extension;
use axum::extract::Path;
use axum::response::{IntoResponse, Redirect, Response};
use maud::{Markup, html};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse, GetWorkflowExecutionHistoryRequest,
};
use serde::Deserialize;
use tonic::Status;

pub(crate) use self::activities::change as change_activity;
pub(crate) use self::change::change;
pub(super) use self::history::row as event_row;
pub(crate) use self::history::{event_page, events, export, page as history_page};
pub(crate) use self::overview::page;
pub(crate) use self::queries::{ask, metadata, page as queries_page};
pub(crate) use self::reset::form as reset_form;
pub(crate) use self::state::state;
pub(crate) use self::timeline::page as timeline;
pub(crate) use self::waiting::explain;
use super::chain::{self, Latest};
use super::error::ErrorPage;
use super::parts::{copyable, heading, status_label, workflow_link};
use super::payloads;
use crate::User;
use crate::api::Api;
use crate::link::Link;
use crate::page::{Page, Tab};

/// The namespace, workflow id and run id from a page's URL.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Run {
    namespace: String,
    #[serde(rename = "workflow")]
    id: String,
    run: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum View {
    Overview,
    Timeline,
    History,
    Queries,
}

/// A run's `DescribeWorkflowExecution` response, with the execution info split off.
struct Described {
    info: WorkflowExecutionInfo,
    /// The rest of the response, without its `workflow_execution_info`.
    rest: DescribeWorkflowExecutionResponse,
    /// Only the archive has the run.
    is_archived: bool,
}

impl Described {
    /// Refuses an action that an archived run does not allow.
    fn in_cluster(self, action: &str) -> Result<Self, Status> {
        match self.is_archived {
            true => Err(Status::failed_precondition(format!("An archived run cannot be {action}."))),
            false => Ok(self),
        }
    }

    fn is_paused(&self) -> bool {
        self.info.status() == WorkflowExecutionStatus::Paused
    }

    fn is_open(&self) -> bool {
        matches!(self.info.status(), WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused)
    }
}

impl Run {
    fn execution(&self) -> WorkflowExecution {
        WorkflowExecution { workflow_id: self.id.clone(), run_id: self.run.clone() }
    }

    fn link(&self) -> Link {
        workflow_link(&self.namespace, &self.id, &self.run)
    }

    /// Returns the link to another run of the same workflow id.
    fn link_to_run(&self, run: &str) -> Link {
        workflow_link(&self.namespace, &self.id, run)
    }

    fn link_to_event(&self, event: i64) -> Link {
        self.link().then("history").then("events").then(&event.to_string())
    }

    fn describe_request(&self) -> DescribeWorkflowExecutionRequest {
        DescribeWorkflowExecutionRequest { namespace: self.namespace.clone(), execution: Some(self.execution()) }
    }

    async fn describe(&self, api: &Api) -> Result<Described, Status> {
        let mut rest = api.describe_workflow_execution(self.describe_request()).await?;
        let info = rest.workflow_execution_info.take().unwrap_or_default();
        let first_event = GetWorkflowExecutionHistoryRequest {
            namespace: self.namespace.clone(),
            execution: info.execution.clone(),
            maximum_page_size: 1,
            ..Default::default()
        };
        let is_archived = info.close_time.is_some()
            && api.get_workflow_execution_history(first_event).await.is_ok_and(|page| page.archived);
        Ok(Described { info, rest, is_archived })
    }

    async fn events(&self, api: &Api, range: RangeInclusive<i64>) -> Result<Vec<HistoryEvent>, Status> {
        api.events(&self.namespace, &self.execution(), range).await
    }

    async fn events_where(
        &self,
        api: &Api,
        range: RangeInclusive<i64>,
        is_wanted: impl Fn(&HistoryEvent) -> bool + Sync,
    ) -> Result<Vec<HistoryEvent>, Status> {
        api.events_where(&self.namespace, &self.execution(), range, &is_wanted).await
    }

    async fn latest(&self, api: &Api) -> Result<Option<Latest>, Status> {
        chain::latest(api, &self.namespace, &self.execution()).await
    }

    /// Wraps `body` in the layout that a run's pages share: the heading, the action buttons and the tabs.
    fn page(&self, api: &Api, described: &Described, current: View, body: Markup) -> Page {
        let info = &described.info;
        let views = [
            (View::Overview, html! { "Overview" }, self.link()),
            (View::Timeline, html! { "Timeline" }, self.link().then("timeline")),
            (View::History, html! { "History " span.soft { (info.history_length) } }, self.link().then("history")),
            (View::Queries, html! { "Queries and call stack" }, self.link().then("queries")),
        ];
        let metadata = described.rest.execution_config.as_ref().and_then(|config| config.user_metadata.as_ref());
        let summary = metadata.and_then(|metadata| metadata.summary.as_ref());
        let body = html! {
            (heading(html! { (status_label(info.status)) " " (copyable(&self.id)) }, actions::buttons(api, self, described)))
            p #subtitle.soft {
                (info.r#type.as_ref().map_or("", |kind| &kind.name))
                @if summary.is_some() { " · " (payloads::summary(summary)) }
                @if described.is_archived { " · archived" }
            }
            nav #views.tabs aria-label="Views of the workflow" {
                @for (view, name, link) in views { a href=(link) aria-current=[(view == current).then_some("page")] { (name) } }
            }
            (body)
        };
        Page::of(&self.namespace, Tab::Workflows, &self.id, body)
    }
}

/// Redirects to the latest run of a workflow.
pub(crate) async fn latest(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
) -> Result<Response, ErrorPage> {
    let run = Run { namespace, id, run: String::new() };
    let execution = run.describe(&api).await?.info.execution.unwrap_or_default();
    Ok(Redirect::to(run.link_to_run(&execution.run_id).path()).into_response())
}
