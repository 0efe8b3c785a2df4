//! Finds the schedules on Temporal to which a user's update has written an outdated note of the migration.
//!
//! An update sends back the state that its client has read, and most SDKs send no conflict token. So it can pause the schedule again,
//! with a note that asks for times which the migration has made up for already.

use proto::temporal::api::schedule::v1::SchedulePatch;

use super::missed::BACKFILL;
use super::requests::{Request, Requests};
use super::{LAG_MAX, Schedule, change};
use crate::server::{Failed, Server};
use crate::{rfc3339, time_of, uncertain};

fn finding(id: &str, after: i64) -> String {
    format!(
        "an update has written an outdated note of the migration to the schedule {id:?}, which may skip times from {} on, and \
         may have an earlier limit back: see that its pause and its limit are as its users want, and {BACKFILL}",
        rfc3339(after)
    )
}

/// Returns the finding if a schedule has got such a note just before the migration's latest patch, or since.
pub async fn find(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<String>, Failed> {
    Ok(find_in(id, &requests_if_updated(server, id, schedule).await?))
}

pub(super) fn find_in(id: &str, requests: &Requests) -> Option<String> {
    requests.outdated_note().into_iter().chain(requests.overwritten_note()).min().map(|after| finding(id, after))
}

/// Names such a note if the migration's latest patch has replaced it.
pub(super) async fn name_overwritten(server: &Server, id: &str, requests: &Requests) -> anyhow::Result<()> {
    match requests.overwritten_note() {
        Some(after) => uncertain::name(server, finding(id, after)).await,
        None => Ok(()),
    }
}

async fn requests_if_updated(server: &Server, id: &str, schedule: &Schedule) -> Result<Requests, Failed> {
    if time_of(schedule.info().update_time) <= schedule.steps().after().map_or(0, |after| after - LAG_MAX) {
        return Ok(Requests::default());
    }
    Ok(Requests::until(server, id, Request::is_own_patch, 0).await?.unwrap_or_default())
}

/// Names and removes a note that is outdated, and returns the schedule as it is then. It stays as the update has left it, because
/// nothing shows whether that was meant to pause it.
pub async fn remove(server: &Server, id: &str, read: Option<Schedule>) -> anyhow::Result<Option<Schedule>> {
    let schedule = match read {
        Some(schedule) if schedule.has_note() => schedule,
        other => return Ok(other),
    };
    let Some(after) = requests_if_updated(server, id, &schedule).await?.outdated_note() else {
        return Ok(Some(schedule));
    };
    uncertain::name(server, finding(id, after)).await?;
    let note = Some(schedule.state().notes).filter(|note| !note.is_empty());
    let patch = match schedule.stored.paused {
        true => SchedulePatch { pause: note.unwrap_or("Paused by an update".into()), ..Default::default() },
        false => SchedulePatch { unpause: note.unwrap_or("Unpaused by an update".into()), ..Default::default() },
    };
    // Temporal would ignore a patch whose request id stands for that note.
    let as_own = Schedule { pause: None, resumed_after: None, counted_until: None, ..schedule };
    change::patch(server, id, &as_own, patch).await
}
