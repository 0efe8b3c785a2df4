//! Makes up for the times of a migration's pause on an Everstep cluster.
//!
//! Any later pause there drops the actions of a backfill that still wait. It keeps those of a trigger, and a trigger can
//! name the time that it stands for.

use std::time::Duration;

use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::schedule::v1::{SchedulePatch, TriggerImmediatelyRequest};
use statemachine::schedule::WAITING_MAX;
use statemachine::time::{timestamp, SECOND};

use super::{describe, patch, times, Schedule, LAG_MAX, PATCH_TIME};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, time_of};

/// How often a schedule's actions are counted, until no time is due while that is done.
const COUNTS_MAX: usize = 20;

/// Returns the times in some spans that are to be triggered, or `None` if a backfill must take them.
pub async fn missed(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    spans: &[(i64, i64)],
) -> Result<Option<Vec<i64>>, Failed> {
    if !server.is_everstep() || schedule.waiting_times_max() == 0 {
        return Ok(None);
    }
    let mut missed = Vec::new();
    for (after, until) in spans {
        missed.extend(times(server, id, *after, *until).await?);
    }
    if missed.len() + schedule.info().buffer_size as usize >= WAITING_MAX {
        eprintln!("the schedule {id:?} is too far behind for its buffer, so a backfill catches up; a pause ends that");
        return Ok(None);
    }
    if matches!(schedule.policies().overlap_policy(), Policy::CancelOther | Policy::TerminateOther) {
        // Each of these times would stop the workflow of the one before.
        missed.drain(..missed.len().saturating_sub(1));
    }
    Ok(Some(missed))
}

/// Returns the patch that takes the action of a time.
pub async fn trigger(server: &Server, id: &str, schedule: &Schedule, due: i64) -> Result<SchedulePatch, Failed> {
    // The workflow is named after the nominal time, a whole second. A list has the time only if it begins before that.
    let (mut before, mut nominal) = (due.saturating_sub(schedule.jitter()).max(0) / SECOND - 1, due / SECOND);
    while nominal - before > 1 {
        let middle = before + (nominal - before) / 2;
        match times(server, id, middle * SECOND, due).await?.is_empty() {
            true => nominal = middle,
            false => before = middle,
        }
    }
    let trigger = TriggerImmediatelyRequest { scheduled_time: Some(timestamp(nominal * SECOND)), overlap_policy: 0 };
    Ok(SchedulePatch { trigger_immediately: Some(trigger), ..Default::default() })
}

/// Sends a request that unpauses a schedule whose times until `after` are dealt with. The schedule skips the times before
/// the request arrives, and does not tell when that was. So if one may have passed, its counts must show whether it has.
pub async fn unpause(server: &Server, id: &str, request: SchedulePatch, after: i64) -> Result<(), Failed> {
    let taken = |schedule: &Schedule| {
        let info = schedule.info();
        info.action_count + info.buffer_size + info.overlap_skipped + info.buffer_dropped + info.missed_catchup_window
    };
    let Some(paused) = describe(server, id).await? else { return Ok(()) };
    let before = taken(&paused) + i64::from(request.trigger_immediately.is_some());
    patch(server, id, request).await?;
    let doubtful = times(server, id, after, now()).await?;
    if doubtful.is_empty() {
        return Ok(());
    }
    for _ in 0..COUNTS_MAX {
        tokio::time::sleep(Duration::from_nanos(PATCH_TIME.unsigned_abs())).await;
        let settled = now() - PATCH_TIME;
        // Any request makes the schedule take the times that are due.
        patch(server, id, SchedulePatch::default()).await?;
        let Some(schedule) = describe(server, id).await? else { return Ok(()) };
        let all = times(server, id, after, now()).await?;
        if all.last().is_none_or(|last| *last < settled) {
            let skipped = usize::try_from(before + all.len() as i64 - taken(&schedule)).unwrap_or_default();
            for due in doubtful.into_iter().take(skipped) {
                patch(server, id, trigger(server, id, &schedule, due).await?).await?;
            }
            return Ok(());
        }
    }
    eprintln!("the schedule {id:?} may have skipped the time {}", rfc3339(doubtful[0]));
    Ok(())
}

/// Returns the time until which a paused schedule has started its times or lets them wait, given that actions wait. Once its
/// running workflow closes, it keeps only the triggered ones, which are the times that follow its last action.
pub async fn kept_until(server: &Server, id: &str, schedule: &Schedule, paused: i64) -> Result<i64, Failed> {
    let info = schedule.info();
    if let Some(last) = info.recent_actions.last().filter(|_| schedule.policies().overlap_policy() == Policy::BufferAll)
    {
        let later = times(server, id, time_of(last.schedule_time), paused + LAG_MAX).await?;
        let kept = later.get((info.buffer_size as usize).saturating_sub(1));
        // A time after `paused` waits if it was due before the pause had arrived.
        if let Some(kept) = kept.filter(|kept| **kept > paused || time_of(last.actual_time) > paused) {
            return Ok(*kept);
        }
    }
    super::before_delayed(server, id, schedule, paused).await
}
