//! `/open`: shows a history file exported by this web UI, Temporal's UI or Temporal's CLI.

use everstep_base::proto_json;
use maud::html;
use proto::temporal::api::history::v1::HistoryEvent;
use serde_json::Value;
use tonic::Status;

use super::error::ErrorPage;
use super::workflow::event_row;
use crate::input::Fields;
use crate::link::Link;
use crate::page::Page;

/// Maximum number of events shown from an exported history.
const EVENTS_MAX: usize = 10_000;

pub(crate) async fn form() -> Page {
    let body = html! {
        h1 { "Open an exported history" }
        form #import.fields method="post" action=(Link::to(&["open"])) data-answer="exported" {
            label { span { "File" } input type="file" accept=".json,application/json" data-into="history"; }
            label { span { "or its content" } textarea #history name="history" rows="6" spellcheck="false" placeholder="{\"events\": [ … ]}" {} }
            p.buttons { button.main { "Show" } }
            p.soft { "Nothing is stored." }
        }
        section #exported {}
    };
    Page::new("Open a file", body)
}

pub(crate) async fn show(body: String) -> Result<Page, ErrorPage> {
    let fields = Fields::parse(&body);
    let refused = |why: String| Status::invalid_argument(format!("This is not an exported history: {why}"));
    let file: Value = serde_json::from_str(fields.get("history")).map_err(|error| refused(error.to_string()))?;
    let events = file.get("events").or_else(|| file.pointer("/history/events")).unwrap_or(&file);
    let events = events.as_array().ok_or_else(|| refused("it has no `events`".into()))?;
    let read = events.iter().take(EVENTS_MAX).map(|event| proto_json::from_json::<HistoryEvent>(&event.to_string()));
    let read: Vec<HistoryEvent> = read.collect::<Result<_, _>>().map_err(refused)?;
    let start = read.first().and_then(|event| event.event_time);
    let body = html! {
        h1 { "Exported history" }
        section #exported {
            @if events.len() > EVENTS_MAX { p.note { "The first " (EVENTS_MAX) " of " (events.len()) " events." } }
            @for event in &read { (event_row(None, event, start.as_ref())) }
        }
    };
    Ok(Page::new("Exported history", body))
}
