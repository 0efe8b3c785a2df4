//! Finds the schedules on Temporal whose pause a user has ended, so that the migration has not made up for its times.
//!
//! The user's request has replaced the migration's note, so only the scheduler's history shows that.

use super::missed::BACKFILL;
use super::note::Steps;
use super::requests::{Request, Requests};
use super::timing::{self, Update};
use super::{change, jitter, scheduler, times, Schedule, LAG_MAX};
use crate::server::Server;
use crate::{rfc3339, uncertain};

/// Names a schedule without a migration's note if it has missed times, or may be paused by mistake. It `had_note` if this command has seen one. Returns the
/// schedule if it has got a note after all, because it had yet to handle the pause of an interrupted command.
pub async fn name(server: &Server, id: &str, schedule: &Schedule, had_note: bool) -> anyhow::Result<Option<Schedule>> {
    if server.is_everstep() {
        return Ok(None);
    }
    let is_own = |request: &Request| request.is_own() && !request.is_dropped;
    // The migration's latest request can be in an earlier run of the scheduler if its command was interrupted.
    let back_to = server.unrecorded_since().or(server.was_interrupted().then_some(0));
    let Some(requests) = Requests::until(server, id, is_own, back_to).await? else {
        let may_be = server.was_interrupted() && !had_note && !schedule.state().paused;
        if may_be && !scheduler::is_chasm(server, id).await? {
            uncertain::name(server, format!(
                "{server} does not show whether a user has ended an interrupted command's pause of the schedule {id:?}: {BACKFILL}"
            )).await?;
        }
        return Ok(None);
    };
    let Some((own, later)) = requests.last(is_own) else { return Ok(None) };
    let steps = own.state.as_ref().map(|state| Steps::parse(state).0).unwrap_or_default();
    let mut of_users = later.iter().filter(|request| !request.is_own() && request.state.is_some());
    let of_user = of_users.clone().next();
    let (after, until) = match (steps.pause, steps.resumed_after) {
        (Some(pause), _) => (pause.taken_until, of_user.unwrap_or(own).time),
        (None, Some(after)) => (after, own.time),
        (None, None) => return Ok(None),
    };
    if steps.pause.is_some() && later.is_empty() && !schedule.state().paused {
        if let noted @ Some(_) = change::await_note(server, id).await? {
            return Ok(noted);
        }
    }
    // Temporal may also drop a time that jitter was delaying then.
    let until = jitter::delayed_at(server, id, schedule, until).await?.unwrap_or(until);
    let is_counted = steps.counted_until.is_some();
    // An update may have replaced the spec that had those times, or the limit that allowed them.
    let timing = steps.timing.or(own.timing);
    let is_changed = timing::update_by(later, timing) == Some(Update::ChangesTiming);
    let missed = times(server, id, after, until + LAG_MAX).await?;
    // Later times may have used the limit up.
    let had_actions = timing.is_none_or(|timing| timing.limit != Some(0));
    let has_missed = had_actions && !missed.into_iter().all(|time| schedule.has_started(time));
    let skips = is_counted || is_changed || has_missed;
    if skips {
        let limit = if is_counted { ", although its limit was lowered for them" } else { "" };
        uncertain::name(server, format!(
            "the schedule {id:?} skips the times from {} to {}{limit}, because it was changed before the migration had resumed \
             it: {BACKFILL}",
            rfc3339(after),
            rfc3339(until)
        )).await?;
    }
    let has_passed_pause_on = |it: &Request| it.is_update && it.state.as_ref().is_some_and(|state| state.paused);
    if steps.pause.is_some() && schedule.state().paused && of_user.is_some() && of_users.all(has_passed_pause_on) {
        uncertain::name(server, format!(
            "the schedule {id:?} stays paused, because an update has replaced the migration's note and kept its pause: unpause \
             it, unless you have meant that"
        )).await?;
    } else if !skips {
        return Ok(None);
    }
    change::conclude(server, id, schedule).await.map(|()| None)
}
