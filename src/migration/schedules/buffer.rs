//! The actions of a schedule that wait for its running workflow.

use std::time::Duration;

use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::schedule::v1::ScheduleInfo;
use statemachine::schedule::import::continues_after;
use statemachine::time::{MILLISECOND, SECOND};
use tokio::time::sleep;

use super::requests::{REPEATED, Requests};
use super::{LAG_MAX, Schedule, Span, all_times, describe, overlap, overtaken_since, scheduler, times, timing};
use crate::report::Problem;
use crate::server::Failed;
use crate::{Server, now, time_of};

/// A backfill on Temporal counts as in progress if it starts so many workflows within that time, each for a time well in the past.
const BACKFILLED_MIN: usize = 5;
const BACKFILL_GAP_MAX: i64 = 10 * SECOND;
const LATE_MIN: i64 = 3 * SECOND;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Counts the times that wait for a schedule's running workflow.
pub async fn waiting_times(server: &Server, id: &str, schedule: &Schedule) -> Result<usize, Failed> {
    let (info, until) = (schedule.info(), schedule.pause.map_or_else(now, |pause| pause.time));
    let mut after = continues_after(&ScheduleInfo { buffer_size: 1, ..info.clone() }, until);
    if schedule.waiting_times_max() == 1 {
        // The times during which the last action itself waited were skipped.
        after = info.recent_actions.iter().map(|action| time_of(action.actual_time)).fold(after, i64::max);
    }
    Ok(times(server, id, after, until).await?.len().min(schedule.waiting_times_max()))
}

/// Returns the span of times that a migration's pause has dropped, although a later action has started since. A pause does
/// not hold back actions that were backfilled or triggered.
pub fn passed_over(schedule: &Schedule) -> Option<Span> {
    let (pause, info) =
        (schedule.pause.filter(|_| schedule.policies().overlap_policy() == Policy::BufferAll)?, schedule.info());
    let at = info.recent_actions.iter().position(|action| time_of(action.actual_time) > pause.time)?;
    let (before, first) = (&info.recent_actions[at.checked_sub(1)?], &info.recent_actions[at]);
    let still_runs = before.start_workflow_result.as_ref().is_some_and(|run| info.running_workflows.contains(run));
    let span = (pause.taken_until.max(time_of(before.schedule_time)), time_of(first.schedule_time) - MILLISECOND);
    (!still_runs && span.0 < span.1).then_some(span)
}

/// Returns whether actions have started since the schedule was `paused`, and not all later times wait. Triggered and backfilled
/// actions go on during a pause, and the schedule's own times between them are dropped.
pub async fn may_have_dropped(server: &Server, id: &str, schedule: &Schedule, paused: i64) -> Result<bool, Failed> {
    let info = schedule.info();
    let has_gone_on = info.recent_actions.iter().any(|action| time_of(action.actual_time) > paused);
    if !has_gone_on || schedule.policies().overlap_policy() != Policy::BufferAll {
        return Ok(false);
    }
    Ok(all_times(server, id, schedule.last_started(), paused).await?.len() as i64 != info.buffer_size)
}

/// Returns the problem of a schedule whose waiting actions a target would not find again. No server describes them, so a target
/// takes the times that follow the last action.
pub async fn lost_actions(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<Problem>, Failed> {
    if schedule.state().paused && schedule.info().buffer_size > 0 {
        // They would start if the pause ended before the running workflow does.
        let reason = "it is paused, and has waiting actions; let its workflow end, or with --leave-refused it moves without them";
        return Ok(Some(Problem::new("schedule", id, reason)));
    }
    let reason = match difference(server, id, schedule).await? {
        Some(how) => {
            format!("{how}; run its workers at the source until it has caught up, or with --leave-refused it moves with all times since its last action or update instead")
        }
        None if is_backfilling(server, id, schedule).await? => {
            "a backfill is in progress, or a trigger waits; let it end, or with --leave-refused it moves without the rest".into()
        }
        None => return Ok(None),
    };
    Ok(Some(Problem::new("schedule", id, reason)))
}

/// Temporal does not describe backfills. One whose workflows may overlap starts ten in a second, even during a pause.
async fn is_backfilling(server: &Server, id: &str, schedule: &Schedule) -> Result<bool, Failed> {
    if server.is_everstep() {
        return server.has_backfills(id).await;
    }
    let is_busy_since = |schedule: &Schedule, since: i64| {
        let late = schedule
            .info()
            .recent_actions
            .into_iter()
            .filter(|action| time_of(action.actual_time) > since.max(time_of(action.schedule_time) + LATE_MIN));
        late.count() >= BACKFILLED_MIN
    };
    // One that has just ended starts no more.
    let mut is_busy = is_busy_since(schedule, schedule.read_at - 2 * BACKFILL_GAP_MAX);
    let since = now() + LATE_MIN;
    while is_busy {
        sleep(POLL_INTERVAL).await;
        if describe(server, id).await?.is_some_and(|later| is_busy_since(&later, since)) {
            return Ok(true);
        }
        is_busy = now() < since + BACKFILL_GAP_MAX;
    }
    Ok(false)
}

async fn difference(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<String>, Failed> {
    let (info, policy) = (schedule.info(), schedule.policies().overlap_policy());
    if schedule.pause.is_some() && timing::update(server, id, schedule).await?.is_some() {
        return Ok(Some("a user has updated it during a migration's pause".into()));
    }
    if schedule.hides_buffer(server) && scheduler::may_have_other_actions(server, id, &info, policy).await? {
        return Ok(Some("actions may wait that were triggered, backfilled or due before it was last changed".into()));
    }
    // Where times are skipped, the count below would take a triggered or backfilled action for one of them.
    let last_time = info.recent_actions.last().map_or(0, |action| time_of(action.schedule_time));
    if info.buffer_size > 0 {
        match scheduler::was_given_actions(server, id, last_time).await? {
            Some(false) => {}
            Some(true) => return Ok(Some("a waiting action may have been triggered or backfilled".into())),
            None => {
                return Ok(Some(
                    "actions are waiting, and its scheduler's history cannot be read to tell which".into(),
                ));
            }
        }
    }
    if info.buffer_size > 0 && schedule.state().limited_actions {
        let requests = Requests::read(server, id, last_time).await?.unwrap_or_default();
        let later = times(server, id, last_time, schedule.read_at).await?;
        if later.iter().any(|time| requests.has_backfilled((time - MILLISECOND, time + MILLISECOND))) {
            return Ok(Some("a waiting action may have been backfilled, and deducted from its limit".into()));
        }
    }
    let overtaken = overtaken_since(server, id, schedule).await?.map(|paused| {
        // A scheduler that lags has not taken all times until its pause.
        let earlier = info.recent_actions.iter().map(|it| time_of(it.schedule_time)).filter(|time| *time <= paused);
        (earlier.fold(schedule.taken_until(), i64::max).min(paused), schedule.last_started())
    });
    for (after, until) in passed_over(schedule).into_iter().chain(overtaken) {
        if !times(server, id, after, until).await?.is_empty() {
            return Ok(Some("an action has overtaken times of an interrupted `finish`".into()));
        }
    }
    // Behind a running workflow, a time can begin to wait before the cut.
    let is_about_to_wait =
        schedule.pause.is_none() && policy == Policy::BufferAll && !info.running_workflows.is_empty();
    if info.buffer_size == 0 && !is_about_to_wait {
        return Ok(None);
    }
    let until = schedule.pause.map_or(schedule.read_at, |pause| pause.time);
    let handled = if schedule.pause.is_some() { scheduler::paused_at(server, id, until).await? } else { Some(now()) };
    let after = continues_after(&ScheduleInfo { buffer_size: 1, ..info.clone() }, schedule.taken_until());
    let found = times(server, id, after, handled.unwrap_or(until + LAG_MAX)).await?;
    // Of the times that wait for a workflow to be stopped, only the last one starts.
    let lost = if overlap::stops_others(schedule) { 1 } else { info.buffer_size }
        - found.len().min(schedule.waiting_times_max()) as i64;
    let skipped = found.iter().filter(|time| **time < until - LAG_MAX).count() as i64 - info.buffer_size;
    let state = schedule.state();
    let takes_times = !state.paused && (!state.limited_actions || state.remaining_actions > info.buffer_size);
    Ok(if lost > 0 {
        Some(format!("{lost} of its waiting actions were triggered, backfilled or due before its last update"))
    } else {
        (skipped > 0 && policy == Policy::BufferAll && takes_times)
            .then(|| format!("it has skipped {skipped} times since its last action"))
    })
}

/// Returns when the last pass, which began at `cut`, has read a schedule at the earliest. It does so once the schedule is paused.
pub async fn moved_at(server: &Server, id: &str, schedule: &Schedule, cut: i64) -> Result<i64, Failed> {
    let Some(pause) = schedule.pause else { return Ok(cut) };
    Ok(scheduler::paused_at(server, id, pause.time).await?.unwrap_or(pause.time).max(cut))
}

/// Returns whether the source has taken actions after the hand-over that have no workflow there, or `None` if that is unknown:
/// without its scheduler's history, or if `finish` has repeated a user's request after its pause.
pub async fn has_late_actions(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    cut: i64,
) -> Result<Option<bool>, Failed> {
    let (info, paused) = (schedule.info(), schedule.pause.map_or(cut, |pause| pause.time));
    let senders = match scheduler::is_chasm(server, id).await? {
        true => None,
        false => scheduler::senders_of_actions(server, id, moved_at(server, id, schedule, cut).await?).await?,
    };
    if senders.iter().flatten().any(|sender| !sender.ends_with(REPEATED)) {
        return Ok(Some(true));
    }
    if info.buffer_size > 0 {
        let until = scheduler::paused_at(server, id, paused).await?.unwrap_or(paused + LAG_MAX);
        if info.buffer_size > times(server, id, continues_after(&info, paused), until).await?.len() as i64 {
            return Ok(Some(true));
        }
    }
    let has_started_all = info.running_workflows.is_empty() && info.buffer_size == 0 && info.overlap_skipped == 0;
    Ok(senders.map_or(has_started_all, |repetitions| repetitions.is_empty()).then_some(false))
}
