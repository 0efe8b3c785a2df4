//! Links, labels and other small components that several pages share.

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat, Utc};
use maud::{Markup, Render, html};
use prost_types::Timestamp;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use serde::Deserialize;

use crate::format::{self, pascal};
use crate::link::Link;
use crate::page::Tab;

/// Number of entries on a page of a list.
pub(super) const PAGE_SIZE: i32 = 50;

/// The `page` query parameter of a list: a hex-encoded page token.
#[derive(Deserialize)]
pub(crate) struct PageOf {
    #[serde(default)]
    page: String,
}

impl PageOf {
    pub(super) fn token(&self) -> Bytes {
        page_token(&self.page)
    }
}

pub(super) fn page_token(text: &str) -> Bytes {
    hex::decode(text).unwrap_or_default().into()
}

/// Returns the link to the next page of a list, if there is one.
pub(super) fn next_page(list: &Link, token: &[u8]) -> Markup {
    html! {
        @if !token.is_empty() {
            p.more { a href=(list.clone().with("page", &hex::encode(token))) rel="next" { "Next" } }
        }
    }
}

/// Quotes and escapes text as a string literal for a visibility query.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

pub(super) fn workflows_link(namespace: &str) -> Link {
    Tab::Workflows.link(namespace)
}

pub(super) fn workflow_link(namespace: &str, workflow: &str, run: &str) -> Link {
    Link::to(&["namespaces", namespace, "workflows", workflow, run])
}

pub(super) fn task_queue_link(namespace: &str, queue: &str) -> Link {
    Tab::TaskQueues.link(namespace).then(queue)
}

/// Renders a time in UTC. JavaScript converts it to the format that the user has chosen.
pub(super) fn time(timestamp: Option<&Timestamp>) -> Markup {
    time_after("", timestamp)
}

/// Renders a time with the preposition `at`, `since` or `until`. When JavaScript shows relative times, it rewords both:
/// "since 9:00" becomes "for 5 min".
pub(super) fn time_after(word: &str, timestamp: Option<&Timestamp>) -> Markup {
    let time = timestamp.and_then(|at| DateTime::<Utc>::from_timestamp(at.seconds, u32::try_from(at.nanos).ok()?));
    html! {
        @if let Some(time) = time {
            time datetime=(time.to_rfc3339_opts(SecondsFormat::Millis, true)) data-word=[(!word.is_empty()).then_some(word)] {
                (format!("{word} {}", time.format("%Y-%m-%d %H:%M:%S UTC")).trim_start())
            }
        }
    }
}

/// Renders the duration from `start` to `end`. Without an end, the browser shows the elapsed time and keeps it current.
pub(super) fn taken(start: Option<&Timestamp>, end: Option<&Timestamp>) -> Markup {
    html! {
        @if end.is_some() {
            (format::between(start, end))
        } @else if let Some(start) = start.and_then(|at| DateTime::<Utc>::from_timestamp(at.seconds, 0)) {
            span data-since=(start.to_rfc3339_opts(SecondsFormat::Secs, true)) { "…" }
        }
    }
}

/// Lists the first `shown` items, and counts the others.
pub(super) fn short_list<T>(items: &[T], shown: usize, item: impl Fn(&T) -> Markup) -> Markup {
    html! {
        ul {
            @for first in items.iter().take(shown) { li { (item(first)) } }
            @if items.len() > shown { li { "and " (items.len() - shown) " more" } }
        }
    }
}

pub(super) fn label(colour: &str, text: impl Render) -> Markup {
    html! { span.label.(colour) { (text) } }
}

/// Returns a workflow status as it is spelled in visibility queries, such as `TimedOut`.
pub(super) fn status_name(status: i32) -> String {
    pascal(Status::try_from(status).unwrap_or_default().as_str_name(), "WORKFLOW_EXECUTION_STATUS_")
}

pub(super) fn status_label(status: i32) -> Markup {
    let colour = match Status::try_from(status).unwrap_or_default() {
        Status::Running => "blue",
        Status::Completed => "green",
        Status::Failed => "red",
        Status::TimedOut | Status::Terminated | Status::Paused => "orange",
        Status::Canceled | Status::ContinuedAsNew | Status::Unspecified => "grey",
    };
    label(colour, status_name(status))
}

/// Returns a name and a value for a definition list, or nothing if the value is empty.
pub(super) fn detail(name: &str, value: impl Render) -> Markup {
    let value = html! { (value) };
    html! {
        @if !value.0.is_empty() {
            dt { (name) }
            dd { (value) }
        }
    }
}

/// Renders text to which JavaScript adds a copy button.
pub(super) fn copyable(text: &str) -> Markup {
    html! { span data-copy { (text) } }
}

/// Returns the heading of a page, with its buttons.
pub(super) fn heading(title: Markup, tools: Markup) -> Markup {
    html! { div #heading { h1 { (title) } div #tools.tools { (tools) } } }
}
