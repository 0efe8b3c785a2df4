//! Pieces of several pages.

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat, Utc};
use maud::{html, Markup, Render};
use prost_types::Timestamp;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use serde::Deserialize;

use crate::web::format::{self, pascal};
use crate::web::link::Link;
use crate::web::page::Tab;

/// Number of entries on a page of a list.
pub(super) const PAGE_SIZE: i32 = 50;

/// Position in a list, as in the link to its next page.
#[derive(Deserialize)]
pub(in crate::web) struct PageOf {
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
pub(super) fn older(list: &Link, token: &[u8]) -> Markup {
    html! {
        @if !token.is_empty() {
            p.more { a href=(list.clone().with("page", &hex::encode(token))) rel="next" { "Older" } }
        }
    }
}

/// Formats text as a string in a query.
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

/// Formats a time in UTC. The browser shows it as its user likes.
pub(super) fn time(timestamp: Option<&Timestamp>) -> Markup {
    time_after("", timestamp)
}

/// Formats a time after `at`, `since` or `until`. The browser changes this word when it shows ages.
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

/// Formats the time for which something took or has taken. While it goes on, the browser counts.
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

/// Returns the name of a workflow status as queries have it.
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

/// Returns a row of a list of details, unless its value is empty.
pub(super) fn detail(name: &str, value: impl Render) -> Markup {
    let value = html! { (value) };
    html! {
        @if !value.0.is_empty() {
            dt { (name) }
            dd { (value) }
        }
    }
}

/// Returns a text, to which the script adds a button that copies it.
pub(super) fn copyable(text: &str) -> Markup {
    html! { span data-copy { (text) } }
}

/// Returns the heading of a page, with its buttons.
pub(super) fn heading(title: Markup, tools: Markup) -> Markup {
    html! { div #heading { h1 { (title) } div #tools.tools { (tools) } } }
}
