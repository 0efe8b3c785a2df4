//! What a page handler returns: the page's content and its place in the navigation. `frame` adds the common layout.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::Markup;

use super::link::Link;

/// A namespace's navigation tabs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tab {
    Overview,
    Attention,
    Workflows,
    Schedules,
    Batches,
    Activities,
    TaskQueues,
    Workers,
    Deployments,
    Settings,
}

impl Tab {
    /// All tabs in navigation order, each with its label and the last segment of its URL.
    pub(super) const ALL: [(Self, &str, Option<&str>); 10] = [
        (Self::Overview, "Overview", None),
        (Self::Attention, "Needs attention", Some("attention")),
        (Self::Workflows, "Workflows", Some("workflows")),
        (Self::Schedules, "Schedules", Some("schedules")),
        (Self::Batches, "Batch operations", Some("batches")),
        (Self::Activities, "Standalone activities", Some("activities")),
        (Self::TaskQueues, "Task queues", Some("task-queues")),
        (Self::Workers, "Workers", Some("workers")),
        (Self::Deployments, "Deployments", Some("deployments")),
        (Self::Settings, "Settings", Some("settings")),
    ];

    pub(super) fn link(self, namespace: &str) -> Link {
        let segment = Self::ALL.iter().find(|(tab, ..)| *tab == self).and_then(|(.., segment)| *segment);
        segment.into_iter().fold(Link::to(&["namespaces", namespace]), Link::then)
    }
}

#[derive(Clone)]
pub(super) struct Page {
    pub(super) status: StatusCode,
    pub(super) title: String,
    /// The namespace and the navigation tab to which the page belongs.
    pub(super) place: Option<(String, Tab)>,
    pub(super) body: Markup,
    pub(super) is_live: bool,
    /// True for an HTML fragment that JavaScript inserts into another page. It is sent without the common layout.
    pub(super) is_fragment: bool,
}

impl Page {
    pub(super) fn new(title: &str, body: Markup) -> Self {
        Self { status: StatusCode::OK, title: title.into(), place: None, body, is_live: false, is_fragment: false }
    }

    /// Creates a page under one of a namespace's tabs.
    pub(super) fn of(namespace: &str, tab: Tab, title: &str, body: Markup) -> Self {
        Self { place: Some((namespace.into(), tab)), ..Self::new(title, body) }
    }

    pub(super) fn fragment(body: Markup) -> Self {
        Self { is_fragment: true, ..Self::new("", body) }
    }

    /// Makes the browser poll the page and keep it up to date.
    pub(super) fn live(self) -> Self {
        Self { is_live: true, ..self }
    }

    pub(super) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        let mut response = self.status.into_response();
        response.extensions_mut().insert(self);
        response
    }
}
