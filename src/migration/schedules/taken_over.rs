//! Finds the schedules on Temporal whose pause a user has ended, so that the migration has not made up for its times.
//!
//! The user's request has replaced the migration's note, so only the scheduler's history shows that.

use super::missed::BACKFILL;
use super::note::Steps;
use super::requests::{Request, Requests};
use super::timing::{self, Update};
use super::{LAG_MAX, Schedule, Span, change, describe, jitter, outdated_note, times};
use crate::server::Server;
use crate::{now, rfc3339, uncertain};

/// Names a schedule without a migration's note if it has missed times, or may be paused by mistake. It `had_note` if this command has seen one. Returns the
/// schedule if it has got a note after all, because it had yet to handle the pause of an interrupted command.
pub async fn name(server: &Server, id: &str, schedule: &Schedule, had_note: bool) -> anyhow::Result<Option<Schedule>> {
    if server.is_everstep() {
        return Ok(None);
    }
    let is_own = |request: &Request| request.is_own() && !request.is_dropped;
    // The migration's latest request can be in an earlier run of the scheduler if its command was interrupted, or its note has stayed.
    let has_kept_note = Steps::in_note(&schedule.stored.notes).after().is_some();
    let back_to = if has_kept_note { Some(0) } else { server.interrupted_since() };
    let requests = match back_to {
        Some(back_to) => Requests::until(server, id, is_own, back_to).await?,
        None => Requests::read(server, id, 0).await?,
    };
    let Some(requests) = requests else {
        // `resume_all` names a schedule whose latest run cannot be read either.
        if server.was_interrupted() && !had_note && Requests::read(server, id, now()).await?.is_some() {
            uncertain::name(server, format!(
                "{server} does not show whether a user has ended or replaced an interrupted command's pause of the schedule {id:?}: {BACKFILL}"
            )).await?;
        }
        return Ok(None);
    };
    change::repeat_dropped(server, id, &requests).await?;
    let Some((own, later)) = requests.last(is_own) else { return Ok(None) };
    if let Some(finding) = outdated_note::find_in(id, &requests) {
        uncertain::name(server, finding).await?;
        return change::conclude(server, id, schedule).await.map(|()| None);
    }
    if own.is_repeated_pause() && name_overtaken(server, id, schedule).await? {
        return change::conclude(server, id, schedule).await.map(|()| None);
    }
    let steps = own.steps();
    let mut of_users = later.iter().filter(|request| !request.is_own() && request.state.is_some());
    let of_user = of_users.clone().next();
    let (after, ending) = match (steps.pause, steps.resumed_after) {
        (Some(pause), _) => (pause.taken_until, of_user.unwrap_or(own)),
        (None, Some(after)) => (after, own),
        (None, None) => return Ok(None),
    };
    if steps.pause.is_some() && later.is_empty() && !schedule.state().paused {
        // A user's update can have undone the pause in the same workflow task.
        let noted = match own.handled {
            Some(_) => describe(server, id).await?.filter(Schedule::has_note),
            None => change::await_note(server, id).await?,
        };
        if noted.is_some() {
            return Ok(noted);
        }
    }
    let (until, has_missed) = missed(server, id, schedule, (after, ending.handled.unwrap_or_else(now))).await?;
    let is_counted = steps.counted_until.is_some();
    // An update may have replaced the spec that had those times, or the limit that allowed them.
    let timing = steps.timing.or(own.timing);
    let is_changed = timing::update_by(later, timing) == Some(Update::ChangesTiming);
    // Later times may have used the limit up.
    let had_actions = timing.is_none_or(|timing| timing.limit != Some(0));
    let skips = is_counted || is_changed || had_actions && has_missed;
    if skips {
        let limit = if is_counted { ", and its limit may have been lowered for them" } else { "" };
        name_span(server, id, (after, until), limit).await?;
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

/// Returns whether a user has ended the pause just before the migration's latest backfill, and names what that has skipped. A further
/// backfill could repeat the times that the schedule has taken by itself since.
pub async fn name_overtaken(server: &Server, id: &str, schedule: &Schedule) -> anyhow::Result<bool> {
    let requests = Requests::until(server, id, Request::is_own_pause, 0).await?.unwrap_or_default();
    let Some(span) = requests.overtaken() else { return Ok(false) };
    if let (until, true) = missed(server, id, schedule, span).await? {
        name_span(server, id, (span.0, until), "").await?;
    }
    Ok(true)
}

/// Returns until when a pause that has ended with a span may have skipped times, and whether one of them may lack a workflow.
async fn missed(server: &Server, id: &str, schedule: &Schedule, (after, until): Span) -> anyhow::Result<(i64, bool)> {
    // Temporal may also drop a time that jitter was delaying then, or that has passed during the workflow task.
    let until = jitter::delayed_at(server, id, schedule, until).await?.unwrap_or(until);
    let until = until.max(schedule.read_at.min(until + LAG_MAX));
    Ok((until, !times(server, id, after, until).await?.into_iter().all(|time| schedule.has_started(time))))
}

async fn name_span(server: &Server, id: &str, (after, until): Span, limit: &str) -> anyhow::Result<()> {
    let finding = format!(
        "the schedule {id:?} skips the times from {} to {}{limit}, because it was changed before the migration had resumed it: \
         {BACKFILL}",
        rfc3339(after),
        rfc3339(until)
    );
    uncertain::name(server, finding).await
}
