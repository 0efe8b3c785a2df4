//! `/namespaces/{namespace}/schedules`: list of schedules, a page for each of them, and the form that creates and changes them.

mod backfill;
mod cron;
mod form;
mod one;
mod pause_many;
mod words;

use axum::Extension;
use axum::extract::{Path, Query};
use maud::{Markup, html};
use prost_types::Timestamp;
use proto::temporal::api::schedule::v1::{ScheduleListEntry, ScheduleSpec};
use proto::temporal::api::workflowservice::v1::ListSchedulesRequest;

pub(crate) use self::backfill::backfill;
pub(crate) use self::form::{change, create, edit, new, preview};
pub(crate) use self::one::{act, page};
pub(crate) use self::pause_many::change as change_many;
use super::error::ErrorPage;
use super::forms::{encoded, id_of};
use super::parts::{PAGE_SIZE, PageOf, heading, label, next_page, status_label, time, time_after};
use crate::User;
use crate::link::Link;
use crate::page::{Page, Tab};

/// Number of upcoming start times shown for a schedule.
const NEXT_MAX: usize = 5;

fn schedule_link(namespace: &str, id: &str) -> Link {
    Tab::Schedules.link(namespace).then(id)
}

pub(crate) async fn list(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(page): Query<PageOf>,
) -> Result<Page, ErrorPage> {
    let request = ListSchedulesRequest {
        namespace: namespace.clone(),
        maximum_page_size: PAGE_SIZE,
        next_page_token: page.token(),
        ..Default::default()
    };
    let answer = api.list_schedules(request).await?;
    let (may_change, link) = (api.may("PatchSchedule", &namespace), Tab::Schedules.link(&namespace));
    let body = html! {
        (heading(html! { "Schedules" }, html! { @if may_change { a.button.main href=(link.clone().page("new")) { "Create a schedule" } } }))
        @if answer.schedules.is_empty() { p.soft { "No schedules." } } @else {
            form #list method="post" action=(link) data-selection {
                @if may_change { div.tools.many {
                    span data-selected="None selected" { "Selected rows" }
                    button name="change" value="pause" { "Pause selected" }
                    button name="change" value="unpause" { "Resume selected" }
                    button name="change" value="pause-all" { "Pause all" }
                    button name="change" value="unpause-all" { "Resume all" }
                } }
                div.scroll tabindex="0" { table.list.stacked {
                    thead { tr {
                        @if may_change { th.pick { input type="checkbox" data-all="schedule" aria-label="Select all rows"; } }
                        th { "State" } th { "Schedule" } th { "When" } th { "Workflow type" } th { "Last run" } th { "Next start" }
                    } }
                    tbody { @for entry in &answer.schedules { (row(&namespace, entry, may_change)) } }
                } }
            }
        }
        (next_page(&link, &answer.next_page_token))
    };
    Ok(Page::of(&namespace, Tab::Schedules, "Schedules", body).live())
}

fn row(namespace: &str, entry: &ScheduleListEntry, may_change: bool) -> Markup {
    let (id, info) = (&entry.schedule_id, entry.info.clone().unwrap_or_default());
    html! {
        tr id=(id_of(&["schedule", id])) {
            @if may_change { td.pick { input type="checkbox" name="schedule" value=(encoded(id)) aria-label={ "Select " (id) }; } }
            td { (state_label(info.paused, &info.future_action_times)) }
            td.id { a href=(schedule_link(namespace, id)) { (id) } @if !info.notes.is_empty() { p.reason.soft { (info.notes) } } }
            td.id { (words::sentences(&info.spec.unwrap_or_default()).join(". ")) }
            td.id { (info.workflow_type.unwrap_or_default().name) }
            td { @if let Some(last) = info.recent_actions.last() { (status_label(last.start_workflow_status)) } }
            td.time { (time(info.future_action_times.first().filter(|_| !info.paused))) }
        }
    }
}

fn state_label(is_paused: bool, next: &[Timestamp]) -> Markup {
    match (is_paused, next) {
        (true, _) => label("orange", "Paused"),
        (false, []) => label("grey", "No next start"),
        (false, _) => label("green", "Active"),
    }
}

/// Describes a schedule's spec in words, and lists its next start times.
fn times(spec: &ScheduleSpec, next: &[Timestamp]) -> Markup {
    html! {
        @for sentence in words::sentences(spec) { p { b { (sentence) } } }
        @if spec.start_time.is_some() { p { "Its times begin " (time_after("at", spec.start_time.as_ref())) "." } }
        @if spec.end_time.is_some() { p { "Its times end " (time_after("at", spec.end_time.as_ref())) "." } }
        @if next.is_empty() { p.soft { "No next start." } } @else {
            p.soft { "Next starts" }
            ol.times { @for at in next.iter().take(NEXT_MAX) { li { (time(Some(at))) } } }
        }
    }
}
