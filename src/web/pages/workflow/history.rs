//! `…/history`: all events of a run. The browser loads them in chunks as the user scrolls, and unloads distant chunks.

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Path, Query};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use everstep_base::proto_json;
use futures::{StreamExt, TryStreamExt, stream};
use maud::{Markup, html};
use prost_types::Timestamp;
use proto::temporal::api::history::v1::HistoryEvent;
use serde::Deserialize;

use super::history_filter::{self, KINDS};
use super::state::link_to_state;
use super::{Run, View, reset};
use crate::link::Link;
use crate::page::Page;
use crate::pages::error::ErrorPage;
use crate::pages::parts::time;
use crate::{User, format, history_text};

/// Payloads and strings in the event list are truncated to this size. An event's own page shows them in full.
const LISTED_BYTES_MAX: usize = 1500;
/// Number of events in each chunk of the history that the browser loads.
const PIECE: i64 = 200;
/// Event types that the compact history view hides.
const ROUTINE: [&str; 4] =
    ["WorkflowTaskScheduled", "WorkflowTaskStarted", "WorkflowTaskCompleted", "ActivityTaskStarted"];
const FORMS: [(&str, &str); 3] = [("compact", "Compact"), ("full", "Full"), ("json", "JSON")];

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Parameters {
    from: u32,
    form: String,
    kind: String,
    text: String,
}

impl Parameters {
    fn from(&self) -> i64 {
        self.from.max(1).into()
    }

    fn form(&self) -> &str {
        FORMS.iter().find(|(form, _)| *form == self.form).map_or("compact", |(form, _)| form)
    }
}

/// Returns a link to the history page, scrolled to an event.
pub(super) fn link_to(run: &Run, event: i64) -> Link {
    let from = (event - 1) / PIECE * PIECE + 1;
    run.link()
        .then("history")
        .with("form", "full")
        .with("from", &from.to_string())
        .with_fragment(&format!("event-{event}"))
}

pub(crate) async fn page(
    Extension(api): User,
    Path(run): Path<Run>,
    Query(parameters): Query<Parameters>,
) -> Result<Page, ErrorPage> {
    let described = run.describe(&api).await?;
    let (count, start) = (described.info.history_length, described.info.start_time.as_ref());
    let (from, form, list) = (parameters.from(), parameters.form(), run.link().then("history"));
    let filtered = list.clone().with("kind", &parameters.kind).with("text", &parameters.text);
    let with = |form: &str, from: i64| filtered.clone().with("form", form).with("from", &from.to_string());
    let head = html! {
        form #filter.search method="get" action=(list) role="search" data-keep {
            input #query-events type="search" name="text" value=(parameters.text) aria-label="Text in events" placeholder="a name, an id or a part of a payload";
            select name="kind" aria-label="Kind of events" data-submits {
                @for (key, name, _) in KINDS { option value=(key) selected[key == parameters.kind] { (name) } }
            }
            input type="hidden" name="form" value=(form);
            button { "Filter" }
        }
        nav #forms.filters aria-label="Form" {
            @for (key, name) in FORMS { a href=(with(key, from)) aria-current=[(key == form).then_some("true")] { (name) } }
            a href=(run.link().then("export")) download { "Download" }
        }
    };
    if filtered != list {
        let filter = (parameters.kind.as_str(), parameters.text.as_str());
        let (found, next) = history_filter::search(&api, &run, filter, (from, count), PIECE as usize).await?;
        let body = html! {
            (head)
            p.soft role="status" { "Matches: " (found.len()) @if next.is_some() { " and more" } " of " (format::counted(count, "event")) ". " a href=(list) { "Show all" } }
            (piece(&run, &found, start, if form == "json" { form } else { "full" }))
            @if let Some(next) = next { p.more { a href=(with(form, next)) rel="next" { "Later matches" } } }
        };
        return Ok(run.page(&api, &described, View::History, body));
    }
    let events = run.events(&api, from..=from + PIECE - 1).await?;
    let body = html! {
        (head)
        div #events data-keep data-events=(count) data-piece=(PIECE) data-from=(from) data-src=(run.link().then("events").with("form", form)) {
            (piece(&run, &events, start, form))
        }
        nav #pages.pages aria-label="Pages" data-keep {
            @if from > 1 { a href=(with(form, 1)) { "First" } a href=(with(form, (from - PIECE).max(1))) rel="prev" { "Earlier" } }
            @if from + PIECE <= count { a href=(with(form, from + PIECE)) rel="next" { "Later" } a href=(with(form, (count - 1) / PIECE * PIECE + 1)) { "Last" } }
        }
    };
    Ok(run.page(&api, &described, View::History, body).live())
}

/// Shows one event with all of its payloads.
pub(crate) async fn event_page(
    Extension(api): User,
    Path((namespace, id, run, event)): Path<(String, String, String, u32)>,
) -> Result<Page, ErrorPage> {
    let (run, id) = (Run { namespace, id, run }, i64::from(event));
    let (described, events) = tokio::try_join!(run.describe(&api), run.events(&api, id..=id))?;
    let event = events.first().ok_or_else(|| tonic::Status::not_found(format!("This run has no event {id}.")))?;
    let text = history_text::event(event);
    let body = html! {
        h2 { "Event " (id) ": " (text.name) " " span.soft { (time(event.event_time.as_ref())) } }
        p.buttons {
            a.button href=(link_to(&run, id)) { "Show it in the history" }
            a.button href=(link_to_state(&run, id)) { "What was open then" }
            @if api.may("ResetWorkflowExecution", &run.namespace) { a.button href=(reset::link(&run, id)) data-dialog { "Reset to before this event" } }
        }
        pre.whole tabindex="0" { (text.details(usize::MAX)) }
    };
    Ok(run.page(&api, &described, View::History, body))
}

/// Returns one chunk of the history as an HTML fragment, for the scrolling list.
pub(crate) async fn events(
    Extension(api): User,
    Path(run): Path<Run>,
    Query(parameters): Query<Parameters>,
) -> Result<Page, ErrorPage> {
    let from = parameters.from();
    let (first, events) = tokio::try_join!(run.events(&api, 1..=1), run.events(&api, from..=from + PIECE - 1))?;
    let start = first.first().and_then(|event| event.event_time);
    Ok(Page::fragment(piece(&run, &events, start.as_ref(), parameters.form())))
}

fn piece(run: &Run, events: &[HistoryEvent], start: Option<&Timestamp>, form: &str) -> Markup {
    if form == "json" {
        let events = events.iter().map(|event| format!("{:#}", proto_json::to_json(event)));
        return html! { pre tabindex="0" { (events.collect::<Vec<_>>().join(",\n")) } };
    }
    let is_shown =
        |event: &&HistoryEvent| form != "compact" || !ROUTINE.contains(&history_text::name(event.event_type).as_str());
    html! { @for event in events.iter().filter(is_shown) { (row(Some(run), event, start)) } }
}

/// Returns an event's row, which expands to show all attributes. `run` is `None` for an event from an exported history
/// file.
pub(in crate::pages) fn row(run: Option<&Run>, event: &HistoryEvent, start: Option<&Timestamp>) -> Markup {
    let text = history_text::event(event);
    html! {
        details.event id={ "event-" (text.id) } {
            summary {
                span.soft { (text.id) }
                span.(colour(&text.name)) { (text.name) }
                span.soft.time title={ (format::time(event.event_time.as_ref())) " UTC" } { "+" (format::between(start, event.event_time.as_ref())) }
                span.what { (text.summary) }
            }
            pre tabindex="0" { (text.details(run.map_or(usize::MAX, |_| LISTED_BYTES_MAX))) }
            @if let Some(run) = run { p { a href=(run.link_to_event(event.event_id)) { "Open this event" } } }
        }
    }
}

/// Returns the colour of an event by its outcome.
fn colour(name: &str) -> &'static str {
    let ends = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    if ends(&["Failed", "Rejected"]) {
        "red"
    } else if ends(&["TimedOut", "Terminated", "Canceled", "CancelRequested"]) {
        "orange"
    } else if ends(&["ExecutionCompleted", "ActivityTaskCompleted", "UpdateCompleted"]) {
        "green"
    } else if ends(&["Signaled", "TimerFired", "UpdateAccepted"]) {
        "blue"
    } else if name.starts_with("WorkflowTask") {
        "soft"
    } else {
        "plain"
    }
}

/// Returns the history as a file, like `temporal workflow show --output json`.
pub(crate) async fn export(Extension(api): User, Path(run): Path<Run>) -> Result<Response, ErrorPage> {
    let last = run.describe(&api).await?.info.history_length;
    let pages = api.history_pages(run.namespace.clone(), run.execution(), 1..=last).map_ok(|(events, memory)| {
        let texts = events
            .iter()
            .map(|event| format!("{}{}", if event.event_id == 1 { "" } else { "," }, proto_json::to_json(event)));
        Bytes::from_owner(Reserved { text: texts.collect(), _memory: memory })
    });
    let [open, close] = [r#"{"events":["#, "]}"].map(|text| stream::iter([Ok(Bytes::from(text))]));
    let name: String =
        run.id.chars().map(|c| if c.is_ascii_alphanumeric() || "-_.".contains(c) { c } else { '_' }).collect();
    let headers = [
        (CONTENT_TYPE, "application/json".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"{name}_events.json\"")),
    ];
    Ok((headers, Body::from_stream(open.chain(pages).chain(close))).into_response())
}

/// A part of a download, which keeps its memory reserved until it is sent.
struct Reserved {
    text: String,
    _memory: tonic::Extensions,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}
