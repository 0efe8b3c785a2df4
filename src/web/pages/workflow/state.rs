//! `…/state`: shows which activities, timers, children and updates were open at a given point in a run's history.

use axum::Extension;
use axum::extract::{Path, Query};
use maud::{Markup, html};
use serde::Deserialize;

use super::steps::{Outcome, Step, is_routine, steps};
use super::{Run, View, history};
use crate::User;
use crate::link::Link;
use crate::page::Page;
use crate::pages::error::ErrorPage;
use crate::pages::parts::{time, time_after};
use crate::pages::payloads::cause;

#[derive(Deserialize)]
pub(crate) struct At {
    event: i64,
}

/// Shows the steps that were open right after an event.
pub(crate) async fn state(
    Extension(api): User,
    Path(run): Path<Run>,
    Query(At { event }): Query<At>,
) -> Result<Page, ErrorPage> {
    let described = run.describe(&api).await?;
    let events = run.events_where(&api, 1..=event, |one| one.event_id == event || !is_routine(one)).await?;
    let at = events.last().and_then(|event| event.event_time);
    let all = steps(&events);
    let (open, ended): (Vec<_>, Vec<_>) = all.iter().partition(|step| step.outcome == Outcome::Open);
    let body = html! {
        h2 { "After event " (event) ", " (time(at.as_ref())) }
        p.buttons {
            @if event > 1 { a.button href=(link_to_state(&run, event - 1)) { "Event before" } " " }
            a.button href=(link_to_state(&run, event.saturating_add(1))) { "Event after" }
            " " a.button href=(history::link_to(&run, event)) { "Show it in the history" }
        }
        h3 { "Open" }
        @if open.is_empty() { p.soft { "Nothing." } }
        (list(&run, &open))
        @if !ended.is_empty() {
            details { summary { (ended.len()) " ended before" } (list(&run, &ended)) }
        }
    };
    Ok(run.page(&api, &described, View::History, body))
}

pub(super) fn link_to_state(run: &Run, event: i64) -> Link {
    run.link().then("state").with("event", &event.to_string())
}

fn list(run: &Run, steps: &[&Step<'_>]) -> Markup {
    html! {
        ul { @for step in steps {
            li {
                a href=(history::link_to(run, step.first.event_id)) { (step.kind.name()) " " (step.name) }
                " " (time_after("since", step.first.event_time.as_ref()))
                @if let Some(failure) = step.failure { ": " (cause(failure)) }
            }
        } }
    }
}
