//! The time of a schedule on Temporal that jitter is delaying when its pause ends.
//!
//! Temporal takes that time only if it is among the few next times that its scheduler has cached. An update drops it from that cache.
//! A backfill can bring it back even after it has started, and it then pushes the next time aside. So the pause goes on until the
//! time is due. If the next one is delayed by the time that the pause ends, only the schedule's actions show what became of it.

use std::time::Duration;

use proto::temporal::api::common::v1::WorkflowExecution;
use statemachine::time::{HOUR, MILLISECOND, SECOND, nanos_of_timestamp};
use tokio::time::sleep;

use super::missed::BACKFILL;
use super::requests::{Request, Requests};
use super::{LAG_MAX, Refused, Schedule, Span, all_times, before_delayed, describe, times};
use crate::server::{Failed, Server};
use crate::version::Version;
use crate::{now, rfc3339, runs, time_of, uncertain};

/// A span without any time, in the year 2198. Temporal fills the cache anew for a span before the cached ones, so after this one's
/// backfill, the next begins by nominal times. From the cache, it would begin by due times, which differ from Everstep's.
pub const REFILL: Span = (2_000_000 * HOUR + SECOND / 2, 2_000_000 * HOUR + SECOND / 2 + MILLISECOND);
/// Longest wait for a delayed time while workers may be waiting for the command.
pub const BRIEF: i64 = 10 * SECOND;
/// How long it may take from the end of that wait until Temporal has ended the pause.
const LATENCY_MAX: i64 = 2 * SECOND;
/// Longest wait for a schedule's next time, and how often the schedule is asked meanwhile.
const WAIT_MAX: i64 = 60 * SECOND;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long Temporal keeps a closed workflow at least.
const RETENTION_MIN: i64 = HOUR;

/// Whether a schedule takes a delayed time by itself. The others have the time at which it is due.
pub enum Fate {
    Taken,
    Skipped(i64),
    Unknown(i64),
}

/// The error for a schedule that a later attempt must resume.
#[derive(Debug, thiserror::Error)]
#[error("the schedule {id:?} cannot be resumed before {}, because jitter delays a time until then", rfc3339(*due))]
pub struct Delayed {
    pub id: String,
    pub due: i64,
}

/// Returns when the time is due that jitter delays at `time`, if there is one.
pub async fn delayed_at(server: &Server, id: &str, schedule: &Schedule, time: i64) -> Result<Option<i64>, Failed> {
    if schedule.jitter() <= 0 {
        return Ok(None);
    }
    let (from, latest) = (before_delayed(server, id, schedule, time).await?, time.saturating_add(schedule.jitter()));
    let (all, later) = (times(server, id, from, latest).await?, times(server, id, time, latest).await?);
    Ok(all.into_iter().find(|due| *due > time && !later.contains(due)))
}

/// Returns when the time is due that jitter delays on Everstep, if the source of an import or an earlier spec has taken it already.
/// Everstep then does not list it as a future time.
pub async fn taken_early(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<i64>, Failed> {
    if !server.is_everstep() {
        return Ok(None);
    }
    let next = schedule.info().future_action_times.first().map_or(i64::MAX, nanos_of_timestamp);
    let Some(due) = delayed_at(server, id, schedule, schedule.worked_until()).await? else { return Ok(None) };
    if schedule.actions_left() > 0 {
        return Ok((due < next).then_some(due));
    }
    // Without actions it lists no time. Temporal skips one that an update meets then.
    let nominal = nominal_time(server, id, schedule, due).await?;
    let is_updated = time_of(schedule.info().update_time) >= nominal;
    Ok((is_updated || has_workflow(server, schedule, nominal).await?).then_some(due))
}

/// Like [`before_delayed`], but returns when the delayed time is due if the schedule has passed it already, under an earlier spec.
pub async fn dealt_with(server: &Server, id: &str, schedule: &Schedule, time: i64) -> Result<i64, Failed> {
    let before = before_delayed(server, id, schedule, time).await?;
    if let Some(pause) = schedule.pause.filter(|_| schedule.noted_timing.is_some()) {
        // The command that has paused the schedule has found that out.
        return Ok(before.max(pause.taken_until));
    }
    Ok(match after_update(server, id, schedule, time).await? {
        Some(Fate::Skipped(due)) => due,
        _ => before,
    })
}

/// Fails with [`Refused`] if Temporal does not show whether a schedule has passed the time that jitter is delaying.
pub async fn require_known(server: &Server, id: &str, schedule: &Schedule) -> anyhow::Result<()> {
    // A paused scheduler lists past times as future ones.
    let time = if schedule.is_paused() { schedule.read_at } else { schedule.worked_until() };
    match after_update(server, id, schedule, time).await? {
        Some(Fate::Unknown(due)) => Err(Refused(format!(
            "it was updated while jitter delays a time, and Temporal does not show whether that time has yet to start; wait until {}",
            rfc3339(due)
        ))
        .into()),
        _ => Ok(()),
    }
}

/// Finds out what Temporal does with the time that jitter delays at `time`, if the schedule was updated during that delay.
async fn after_update(server: &Server, id: &str, schedule: &Schedule, time: i64) -> Result<Option<Fate>, Failed> {
    let (info, updated) = (schedule.info(), time_of(schedule.info().update_time));
    if server.is_everstep() || updated < time.saturating_sub(schedule.jitter()) {
        return Ok(None);
    }
    let Some(due) = delayed_at(server, id, schedule, time).await? else { return Ok(None) };
    let nominal = nominal_time(server, id, schedule, due).await?;
    if updated < nominal {
        return Ok(None);
    }
    Ok(Some(if lists_what_remains(server, id, schedule, due).await? {
        match info.future_action_times.first().is_some_and(|next| nanos_of_timestamp(next) <= due) {
            true => Fate::Taken,
            false => Fate::Skipped(due),
        }
    } else if has_workflow(server, schedule, nominal).await? {
        Fate::Skipped(due)
    } else {
        Fate::Unknown(due)
    }))
}

/// Returns whether a time that an update has met during its delay is among the future ones, unless Temporal has passed it.
async fn lists_what_remains(server: &Server, id: &str, schedule: &Schedule, due: i64) -> Result<bool, Failed> {
    let may_be_waiting = due <= schedule.read_at && schedule.info().buffer_size > 0;
    if schedule.is_paused() || may_be_waiting || server.version.is_before(Version::LISTS_DELAYED_TIMES) {
        return Ok(false);
    }
    // After an unpause, the time may be only in the cache.
    let updated = time_of(schedule.info().update_time);
    Ok(Requests::read(server, id, updated).await?.is_some_and(|all| !all.has_unpaused(updated)))
}

/// Lets a pause go on until jitter delays no time, or fails with [`Delayed`] if that is not soon. Returns whether it has waited.
pub async fn await_gap(server: &Server, id: &str, schedule: &Schedule) -> anyhow::Result<bool> {
    let Some(pause) = schedule.pause.filter(|_| !schedule.state().paused) else { return Ok(false) };
    let upcoming = async || {
        let soon = delayed_at(server, id, schedule, now() + LATENCY_MAX).await?;
        Ok::<_, Failed>(soon.max(delayed_at(server, id, schedule, now()).await?))
    };
    let require_soon = |due: i64| (due - now() <= BRIEF).then_some(()).ok_or_else(|| Delayed { id: id.into(), due });
    let Some(due) = upcoming().await? else { return Ok(false) };
    let has_actions = schedule.remaining_actions() > 0 || schedule.counted_until.is_some();
    if !has_actions || times(server, id, pause.taken_until, REFILL.0).await?.is_empty() {
        return Ok(false);
    }
    require_soon(due)?;
    sleep_until(due).await;
    upcoming().await?.map(require_soon).transpose()?;
    Ok(true)
}

pub async fn sleep_until(time: i64) {
    sleep(Duration::from_nanos((time - now()).max(0).unsigned_abs())).await;
}

/// Finds out what became of the time that jitter has delayed when a pause `ended`, if its nominal time follows `after`.
pub async fn fate(server: &Server, id: &str, schedule: &Schedule, after: i64, ended: i64) -> Result<Fate, Failed> {
    let Some(due) = delayed_at(server, id, schedule, ended).await?.filter(|_| schedule.has_had_actions()) else {
        return Ok(Fate::Taken);
    };
    if !all_times(server, id, after, due).await?.contains(&due) {
        return Ok(Fate::Taken);
    }
    // Temporal may take it late, together with the next one.
    let until = now() + WAIT_MAX;
    let next = times(server, id, due, until - LAG_MAX).await?.first().copied();
    let nominal = nominal_time(server, id, schedule, due).await?;
    while let Some(latest) = describe(server, id).await? {
        if latest.has_started(due) || has_workflow(server, &latest, nominal).await? {
            break;
        }
        // Actions start in order.
        let is_overtaken = next.is_some_and(|next| latest.last_started() >= next);
        let would_show = !latest.policies().keep_original_workflow_id && latest.read_at < due + RETENTION_MIN;
        if is_overtaken && would_show {
            return Ok(Fate::Skipped(due));
        }
        if next.is_none() && (due > until || latest.read_at > due + LATENCY_MAX) || now() > until {
            return Ok(Fate::Unknown(due));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(Fate::Taken)
}

/// Names the delayed times that an old version may have dropped for the requests which followed the end of a pause, `since` a time.
pub async fn name_dropped(server: &Server, id: &str, since: i64) -> anyhow::Result<()> {
    if !server.version.is_before(Version::LISTS_DELAYED_TIMES) {
        return Ok(());
    }
    let Some(schedule) = describe(server, id).await?.filter(|it| it.jitter() > 0) else { return Ok(()) };
    let requests = Requests::until(server, id, Request::is_own_pause, since).await?.unwrap_or_default();
    for request in requests.own_since_pause().filter(|it| it.time >= since && may_drop(it, &server.version)) {
        let Some(due) = delayed_at(server, id, &schedule, request.handled.unwrap_or_else(now)).await? else { continue };
        let has_had_action = schedule.has_had_actions() || schedule.last_started() > due;
        if has_had_action && !has_workflow(server, &schedule, nominal_time(server, id, &schedule, due).await?).await? {
            let finding = format!(
                "the schedule {id:?} may skip its time {}, which jitter was delaying as it was resumed: after that time, {BACKFILL}",
                rfc3339(due)
            );
            uncertain::name(server, finding).await?;
        }
    }
    Ok(())
}

/// Returns whether a migration's request is for a running schedule, and can remove a delayed time from the cache.
fn may_drop(request: &Request, version: &Version) -> bool {
    let is_resuming = request.steps().resumed_after.is_some();
    if request.is_update {
        return is_resuming && version.is_before(Version::UPDATES_KEEP_DELAYED_TIMES);
    }
    let kept_since = match request.patch.backfill_request.is_empty() {
        true => Version::PATCHES_KEEP_DELAYED_TIMES,
        false => Version::LISTS_DELAYED_TIMES,
    };
    !is_resuming && !request.patch.unpause.is_empty() && version.is_before(kept_since)
}

/// A nominal time is a whole second, and a list has a time only if it begins before that.
async fn nominal_time(server: &Server, id: &str, schedule: &Schedule, due: i64) -> Result<i64, Failed> {
    let (mut before, mut nominal) = (due.saturating_sub(schedule.jitter()).max(0) / SECOND - 1, due / SECOND);
    while nominal - before > 1 {
        let middle = before + (nominal - before) / 2;
        match times(server, id, middle * SECOND, due).await?.is_empty() {
            true => nominal = middle,
            false => before = middle,
        }
    }
    Ok(nominal * SECOND)
}

/// Returns whether a workflow shows that a time has started. Its id ends with the nominal time.
async fn has_workflow(server: &Server, schedule: &Schedule, nominal: i64) -> Result<bool, Failed> {
    let (prefix, suffix) = (schedule.workflow().map_or("", |it| &it.workflow_id), format!("-{}", rfc3339(nominal)));
    let run = WorkflowExecution { workflow_id: format!("{prefix}{suffix}"), run_id: String::new() };
    let mut recent = schedule.info().recent_actions.into_iter().filter_map(|action| action.start_workflow_result);
    Ok(recent.any(|run| run.workflow_id.ends_with(&suffix)) || runs::describe(server, &run).await?.is_some())
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::schedule::v1::{SchedulePatch, ScheduleState};

    use super::*;
    use crate::schedules::note::Steps;

    #[test]
    fn each_request_for_a_running_schedule_keeps_a_delayed_time_from_some_version_on() {
        let resuming = Steps { resumed_after: Some(SECOND), ..Default::default() }.note("");
        let kept_since = |is_update, note: &str, backfills| {
            let mut request = Request::default();
            request.patch = SchedulePatch {
                unpause: note.into(),
                backfill_request: vec![Default::default(); backfills],
                ..Default::default()
            };
            (request.is_update, request.state) =
                (is_update, Some(ScheduleState { notes: note.into(), ..Default::default() }));
            (20..).find(|minor| !may_drop(&request, &Version(format!("1.{minor}.0"))))
        };
        assert_eq!(kept_since(false, &resuming, 1), Some(20), "it ends the pause");
        assert_eq!(
            [kept_since(false, "own", 0), kept_since(true, &resuming, 0), kept_since(false, "own", 1)],
            [22, 24, 25].map(Some)
        );
    }
}
