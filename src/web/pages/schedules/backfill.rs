//! Backfills a schedule, after the user has confirmed the number of workflows that this starts.

use axum::Extension;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use everstep_reads::schedules::MATCHING_TIMES_MAX;
use maud::html;
use proto::temporal::api::schedule::v1::{BackfillRequest, SchedulePatch};
use proto::temporal::api::workflowservice::v1::{ListScheduleMatchingTimesRequest, PatchScheduleRequest};
use statemachine::time::{nanos_of_timestamp, timestamp};
use tonic::Status;

use super::schedule_link;
use crate::User;
use crate::format::counted;
use crate::input::{self, Fields};
use crate::notice::done;
use crate::page::Tab;
use crate::pages::error::ErrorPage;
use crate::pages::forms::{choice, confirmation, hidden, question, submit_drastic};
use crate::pages::parts::time;

/// Overlap policies offered for a backfill. The schedule's own policy is not the default, because the usual policy,
/// Skip, would drop every start but the first.
const OVERLAPS: [(&str, &str); 3] =
    [("3", "One after the other"), ("6", "At the same time"), ("0", "As the schedule's overlap policy says")];

pub(crate) async fn backfill(
    Extension(api): User,
    Path((namespace, id)): Path<(String, String)>,
    body: String,
) -> Result<Response, ErrorPage> {
    let (fields, link) = (Fields::parse(&body), schedule_link(&namespace, &id));
    let (from, to) = (fields.value("from"), fields.value("to"));
    let (start_time, end_time) = (
        input::time("From", input::required(from.trim(), "From")?)?,
        input::time("To", input::required(to.trim(), "To")?)?,
    );
    if fields.is_set("confirmed") {
        let backfill =
            BackfillRequest { start_time, end_time, overlap_policy: fields.get("overlap").parse().unwrap_or_default() };
        let patch = Some(SchedulePatch { backfill_request: vec![backfill], ..Default::default() });
        let (identity, request_id) = (api.identity(), fields.request_id());
        api.patch_schedule(PatchScheduleRequest { namespace, schedule_id: id, patch, identity, request_id }).await?;
        return Ok(done("The backfill has started.", &link));
    }
    // A backfill includes its start time, but `ListScheduleMatchingTimes` excludes it, so list from 1 ns earlier.
    let start_time = start_time.map(|start| timestamp(nanos_of_timestamp(&start).saturating_sub(1)));
    let request =
        ListScheduleMatchingTimesRequest { namespace: namespace.clone(), schedule_id: id, start_time, end_time };
    let times = api.list_schedule_matching_times(request).await?.start_time;
    if times.is_empty() {
        return Err(Status::invalid_argument("The schedule has no time in this range.").into());
    }
    let effect = format!(
        "Start {}{}",
        counted(times.len(), "workflow"),
        if times.len() >= MATCHING_TIMES_MAX { " or more" } else { "" }
    );
    let content = html! {
        p { "The first is that of " (time(times.first())) ". A pause of the schedule ends the backfill." }
        (choice("Run them", "overlap", &OVERLAPS, "3"))
        (hidden("from", &from)) (hidden("to", &to))
    };
    let form = confirmation(&link.then("backfill"), content, submit_drastic(&effect));
    Ok(question(&namespace, Tab::Schedules, &format!("{effect}?"), form).into_response())
}
