//! Pauses or resumes the selected schedules, or all schedules, after a confirmation.
//!
//! Temporal's API replaces a schedule's notes when it is paused. This module writes a marker followed by the old notes
//! instead. "Resume all" uses the marker to resume only the schedules that "Pause all" paused, and restores their old
//! notes.

use std::collections::HashSet;

use axum::Extension;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use maud::html;
use proto::temporal::api::schedule::v1::{ScheduleListInfo, SchedulePatch};
use proto::temporal::api::workflowservice::v1::{ListSchedulesRequest, PatchScheduleRequest};
use statemachine::schedule::NOTES_BYTES_MAX;
use statemachine::text::truncate;
use tonic::Status;

use crate::User;
use crate::api::Api;
use crate::format::counted;
use crate::input::Fields;
use crate::notice::done;
use crate::page::{Page, Tab};
use crate::pages::error::{ErrorPage, explained};
use crate::pages::forms::{confirmation, hidden, question, submit_drastic};
use crate::pages::parts::short_list;

const PAUSED_ALL: &str = "[Pause all]";
const PAUSED_SELECTED: &str = "[Paused]";
/// Notes for a resumed schedule that has no earlier notes to restore. The API needs a non-empty text to resume a
/// schedule.
const RESUMED: &str = "Resumed in the web UI";
/// Maximum number of schedules that one form submission changes, and the number of concurrent requests for them.
const CHANGED_MAX: usize = 2000;
const CHANGED_TOGETHER: usize = 16;
const NAMED_MAX: usize = 8;

#[derive(Clone, Copy)]
struct Change {
    pauses: bool,
    is_for_all: bool,
}

impl Change {
    /// Returns the patch that pauses or resumes a schedule, or `None` if the change does not apply to it.
    fn patch(self, info: &ScheduleListInfo) -> Option<SchedulePatch> {
        if self.pauses {
            let notes = format!("{} {}", if self.is_for_all { PAUSED_ALL } else { PAUSED_SELECTED }, info.notes);
            return (!info.paused)
                .then(|| SchedulePatch { pause: truncate(&notes, NOTES_BYTES_MAX).into(), ..Default::default() });
        }
        let is_wanted = info.paused && (!self.is_for_all || info.notes.starts_with(PAUSED_ALL));
        is_wanted.then(|| SchedulePatch { unpause: notes_after_pause(&info.notes).into(), ..Default::default() })
    }
}

/// Returns the notes to set when a schedule is resumed: its notes from before the pause if they were saved, or else a
/// default text.
pub(super) fn notes_after_pause(notes: &str) -> &str {
    let earlier =
        [PAUSED_ALL, PAUSED_SELECTED].into_iter().find_map(|mark| notes.strip_prefix(mark)?.strip_prefix(' '));
    earlier.filter(|notes| !notes.is_empty()).unwrap_or(RESUMED)
}

/// A schedule to pause or resume, with its patch.
struct Target {
    id: String,
    notes: String,
    patch: SchedulePatch,
}

pub(crate) async fn change(
    Extension(api): User,
    Path(namespace): Path<String>,
    body: String,
) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let name = fields.get("change");
    let change = match name {
        "pause" | "unpause" | "pause-all" | "unpause-all" => {
            Change { pauses: name.starts_with("pause"), is_for_all: name.ends_with("-all") }
        }
        other => return Err(Status::invalid_argument(format!("There is no change {other:?}.")).into()),
    };
    let is_confirmed = fields.is_set("confirmed");
    let named: Option<HashSet<_>> = (is_confirmed || !change.is_for_all).then(|| fields.values("schedule").collect());
    if named.as_ref().is_some_and(HashSet::is_empty) {
        return Err(Status::invalid_argument("No schedule is selected.").into());
    }
    let (targets, left) = find(&api, &namespace, change, named.as_ref()).await?;
    if !is_confirmed {
        return Ok(ask(&namespace, name, change, &targets, left).into_response());
    }
    let count = targets.len();
    let patches = targets.into_iter().map(|target| {
        let (namespace, identity, request_id) = (namespace.clone(), api.identity(), Fields::new_request_id());
        api.patch_schedule(PatchScheduleRequest {
            namespace,
            schedule_id: target.id,
            patch: Some(target.patch),
            identity,
            request_id,
        })
    });
    let results: Vec<_> = stream::iter(patches.collect::<Vec<_>>()).buffer_unordered(CHANGED_TOGETHER).collect().await;
    let (failed, verb): (Vec<_>, _) =
        (results.into_iter().filter_map(Result::err).collect(), if change.pauses { "paused" } else { "resumed" });
    if let Some(first) = failed.first() {
        let why = format!("{} of {count} could not be {verb}: {}", failed.len(), explained(first));
        return Err(Status::new(first.code(), why).into());
    }
    let already = if left > 0 { format!(" {left} had been changed meanwhile.") } else { String::new() };
    Ok(done(&format!("{} {verb}.{already}", counted(count, "schedule")), &Tab::Schedules.link(&namespace)))
}

/// Returns the schedules to pause or resume, and the number of schedules to report as skipped. If `named` is given,
/// only those schedule ids are considered.
async fn find(
    api: &Api,
    namespace: &str,
    change: Change,
    named: Option<&HashSet<String>>,
) -> Result<(Vec<Target>, usize), Status> {
    let (mut targets, mut left, mut next_page_token) = (Vec::new(), 0, bytes::Bytes::new());
    loop {
        let request = ListSchedulesRequest { namespace: namespace.to_owned(), next_page_token, ..Default::default() };
        let answer = api.list_schedules(request).await?;
        for entry in
            answer.schedules.into_iter().filter(|entry| named.is_none_or(|named| named.contains(&entry.schedule_id)))
        {
            let info = entry.info.unwrap_or_default();
            match change.patch(&info) {
                Some(patch) => targets.push(Target { id: entry.schedule_id, notes: info.notes, patch }),
                None => left += usize::from(info.paused || named.is_some()),
            }
        }
        if targets.len() > CHANGED_MAX {
            return Err(Status::resource_exhausted(format!(
                "These are more than {CHANGED_MAX} schedules. Select some."
            )));
        }
        next_page_token = answer.next_page_token;
        if next_page_token.is_empty() || named.is_some_and(|named| targets.len() + left == named.len()) {
            return Ok((targets, left));
        }
    }
}

fn ask(namespace: &str, name: &str, change: Change, targets: &[Target], left: usize) -> Page {
    let effect = format!("{} {}", if change.pauses { "Pause" } else { "Resume" }, counted(targets.len(), "schedule"));
    let content = html! {
        (short_list(targets, NAMED_MAX, |target| html! { (target.id) @if !change.pauses { " " span.soft { (target.notes) } } }))
        @if left > 0 { p {
            "Left alone: " (counted(left, "schedule"))
            @if change.pauses { ", already paused." } @else if change.is_for_all { ", not paused by \"Pause all\". To resume these, select them." } @else { ", not paused." }
        } }
    };
    if targets.is_empty() {
        return question(
            namespace,
            Tab::Schedules,
            if change.pauses { "Nothing to pause" } else { "Nothing to resume" },
            content,
        );
    }
    let fields =
        html! { (content) (hidden("change", name)) @for target in targets { (hidden("schedule", &target.id)) } };
    question(
        namespace,
        Tab::Schedules,
        &format!("{effect}?"),
        confirmation(&Tab::Schedules.link(namespace), fields, submit_drastic(&effect)),
    )
}
