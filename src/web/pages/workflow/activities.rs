//! Shows a run's pending activities, and pauses, resumes or retries them.

use axum::Extension;
use axum::extract::Path;
use axum::response::Response;
use maud::{Markup, html};
use proto::temporal::api::enums::v1::PendingActivityState as State;
use proto::temporal::api::workflow::v1::PendingActivityInfo;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::time::nanos_of_timestamp;
use tonic::Status;

use super::{Described, Run};
use crate::User;
use crate::api::Api;
use crate::format::pascal;
use crate::input::Fields;
use crate::notice::done;
use crate::pages::error::ErrorPage;
use crate::pages::forms::{button, id_of};
use crate::pages::parts::{label, time_after};
use crate::pages::payloads;

/// Maximum number of pending activities listed on a run's page.
const LISTED_MAX: usize = 20;

/// Returns a run's pending activities, with the likeliest blockers first: paused activities, then failing activities.
pub(super) fn by_trouble(described: &Described) -> Vec<&PendingActivityInfo> {
    let mut all: Vec<_> = described.rest.pending_activities.iter().filter(|_| described.is_open()).collect();
    all.sort_by_key(|activity| (!activity.paused, activity.last_failure.is_none()));
    all
}

pub(super) fn pending(api: &Api, run: &Run, described: &Described) -> Markup {
    let (all, may_change) = (by_trouble(described), api.may("PauseActivity", &run.namespace));
    html! {
        @if !all.is_empty() {
            section #pending-activities {
                h2 { "Pending activities " span.soft { (all.len()) } }
                @for activity in all.iter().take(LISTED_MAX) { (row(run, activity, may_change, described.is_paused())) }
                @if all.len() > LISTED_MAX { p.soft { "And " (all.len() - LISTED_MAX) " more." } }
            }
        }
    }
}

fn row(run: &Run, activity: &PendingActivityInfo, may_change: bool, is_run_paused: bool) -> Markup {
    let state = match (activity.paused, activity.last_failure.is_some()) {
        (true, _) => label("orange", "Paused"),
        (false, true) => label("red", "Retrying"),
        (false, false) => label("blue", pascal(activity.state().as_str_name(), "PENDING_ACTIVITY_STATE_")),
    };
    let (link, id, attempt) = (run.link().then("activity"), &activity.activity_id, attempt_of(activity));
    let change = |name: &str, change: &str| {
        button(
            name,
            false,
            &link.clone().with("id", id),
            &[("change", change), ("activity", id), ("attempt", &attempt)],
        )
    };
    html! {
        div.activity id=(id_of(&["activity", id])) {
            p {
                (state) " " b { (activity.activity_type.as_ref().map_or("", |kind| &kind.name)) }
                span.soft {
                    " id " (id) ", attempt " (activity.attempt)
                    @if activity.maximum_attempts > 0 { " of " (activity.maximum_attempts) }
                    @if !activity.last_worker_identity.is_empty() { ", last on " (activity.last_worker_identity) }
                }
            }
            @if may_change { div.tools {
                @if activity.paused { (change("Resume", "unpause")) } @else { (change("Pause", "pause")) }
                @if activity.last_failure.is_some() && !activity.paused && !is_run_paused { (change("Retry now", "retry")) }
            } }
            @if let Some(failure) = &activity.last_failure { details { summary { "Last failure" } (payloads::failure(failure)) } }
            @if let Some(heartbeat) = &activity.heartbeat_details {
                details { summary { "Last heartbeat " (time_after("at", activity.last_heartbeat_time.as_ref())) } (payloads::payloads(Some(heartbeat), None)) }
            }
        }
    }
}

/// Returns a key for an activity's current attempt, by which a resubmitted "Retry now" detects that the attempt has
/// changed.
fn attempt_of(activity: &PendingActivityInfo) -> String {
    format!("{}-{}", activity.attempt, activity.scheduled_time.as_ref().map_or(0, nanos_of_timestamp))
}

pub(crate) async fn change(Extension(api): User, Path(run): Path<Run>, body: String) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let id = fields.value("activity");
    let (namespace, execution, identity) = (run.namespace.clone(), Some(run.execution()), api.identity());
    let notice = match fields.get("change") {
        "pause" => {
            let (activity, request_id) =
                (Some(service::pause_activity_request::Activity::Id(id)), Fields::new_request_id());
            api.pause_activity(service::PauseActivityRequest {
                namespace,
                execution,
                identity,
                activity,
                request_id,
                ..Default::default()
            })
            .await?;
            "The activity is paused."
        }
        "unpause" => {
            let activity = Some(service::unpause_activity_request::Activity::Id(id));
            api.unpause_activity(service::UnpauseActivityRequest {
                namespace,
                execution,
                identity,
                activity,
                ..Default::default()
            })
            .await?;
            "The activity is resumed."
        }
        "retry" => retry(&api, &run, &fields).await?,
        other => return Err(Status::not_found(format!("There is no change {other:?}.")).into()),
    };
    Ok(done(notice, &run.link()))
}

/// Retries an activity at once, skipping its backoff. `ResetActivity` has no request id and would abandon a running
/// attempt, so this first checks that no attempt is running and that an earlier submission has not already caused the
/// retry.
async fn retry(api: &Api, run: &Run, fields: &Fields) -> Result<&'static str, Status> {
    let (id, described) = (fields.value("activity"), run.describe(api).await?);
    let Some(activity) = described.rest.pending_activities.iter().find(|activity| activity.activity_id == id) else {
        return Ok("The activity has ended meanwhile.");
    };
    if described.is_paused() || activity.paused {
        return Err(Status::failed_precondition(
            "Nothing was tried: the activity or its workflow is paused. Resume it first.",
        ));
    }
    if activity.state() == State::Started {
        return Ok("An attempt of the activity is running now.");
    }
    if fields.is_repeated() && fields.value("attempt") != attempt_of(activity) {
        return Ok("The activity has been tried again meanwhile.");
    }
    let request = service::ResetActivityRequest {
        namespace: run.namespace.clone(),
        execution: Some(run.execution()),
        identity: api.identity(),
        activity: Some(service::reset_activity_request::Activity::Id(id)),
        keep_paused: true,
        ..Default::default()
    };
    api.reset_activity(request).await?;
    Ok("The activity is tried again now, as its first attempt.")
}
