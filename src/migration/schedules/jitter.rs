//! The time of a schedule on Temporal that jitter is delaying when its pause ends.
//!
//! Temporal takes that time only if it is among the few next times that its scheduler has cached, and an update or a new run of the
//! scheduler empties that cache. So the patch that ends the pause removes the time from the cache, and the next patch backfills it,
//! which starts it early. Where the cache may keep the time, the pause goes on until it is due. If a time is delayed at the end of
//! the pause all the same, only the schedule's actions show what became of it.

use std::time::Duration;

use proto::temporal::api::common::v1::WorkflowExecution;
use statemachine::time::{nanos_of_timestamp, HOUR, MILLISECOND, SECOND};
use tokio::time::sleep;

use super::scheduler::{self, Resumption};
use super::{before_delayed, describe, times, Schedule, Span, LAG_MAX};
use crate::server::{Failed, Server};
use crate::version::Version;
use crate::{now, rfc3339, runs};

/// A span without any time, in the year 2198. Temporal fills the cache anew for a span before the cached ones, so after this one's
/// backfill, it goes on by nominal times. From the cache, it would go on by due times, which differ from Everstep's.
pub const REFILL: Span = (2_000_000 * HOUR + SECOND / 2, 2_000_000 * HOUR + SECOND / 2 + MILLISECOND);
/// A cache that holds a schedule's last time is not filled anew for a later span.
const CACHED_TIMES: usize = 14;
/// A scheduler interrupts its backfills after so many times, and while so many actions wait.
const BACKFILLED_AT_ONCE: usize = 10;
const WAITING_MAX: usize = 500;
/// Longest wait for a schedule's next time, and how often the schedule is asked meanwhile.
const WAIT_MAX: i64 = 60 * SECOND;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long Temporal keeps a closed workflow at least.
const RETENTION_MIN: i64 = HOUR;

pub enum Fate {
    Taken,
    Skipped(i64),
    Unknown(i64),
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

/// Returns when the time is due that jitter delays on a running schedule, if a migration has dealt with it already. Everstep does not
/// list a time as future that the source of an import has taken.
pub async fn taken_early(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<i64>, Failed> {
    if !server.is_everstep() {
        return backfilled_early(server, id, schedule, schedule.worked_until()).await;
    }
    let next = schedule.info().future_action_times.first().map_or(i64::MAX, nanos_of_timestamp);
    let delayed = delayed_at(server, id, schedule, schedule.worked_until()).await?;
    Ok(delayed.filter(|due| *due < next && schedule.actions_left() > 0))
}

/// Returns when the time is due that jitter delays at `time` on Temporal, if an earlier resumption has backfilled it.
pub async fn backfilled_early(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    time: i64,
) -> Result<Option<i64>, Failed> {
    if server.is_everstep() {
        return Ok(None);
    }
    let Some(due) = delayed_at(server, id, schedule, time).await? else { return Ok(None) };
    let is_backfilled = schedule.has_started(due)
        || scheduler::backfilled_by_migration(server, id, due - schedule.jitter()).await?.iter().any(|it| it.1 == due);
    Ok(is_backfilled.then_some(due))
}

/// Returns whether Temporal handles a backfill of this span, and a [`REFILL`] that empties the cache after it, in one step.
async fn leaves_no_cache(server: &Server, id: &str, schedule: &Schedule, (after, until): Span) -> Result<bool, Failed> {
    let all = times(server, id, after, REFILL.0).await?;
    let count = all.iter().filter(|due| **due <= until).count();
    Ok(count < BACKFILLED_AT_ONCE
        && count + (schedule.info().buffer_size as usize) < WAITING_MAX
        && all.len() > count + CACHED_TIMES
        && !server.version.is_before(Version::READABLE_TIME_CACHE))
}

/// Lets a pause go on until jitter delays no time, if the cache might keep that time. Returns whether it has waited.
pub async fn await_gap(server: &Server, id: &str, schedule: &Schedule) -> Result<bool, Failed> {
    let Some(pause) = schedule.pause.filter(|_| !schedule.state().paused) else { return Ok(false) };
    let Some(due) = still_to_take(server, id, schedule, pause.taken_until, now()).await? else { return Ok(false) };
    if leaves_no_cache(server, id, schedule, (pause.taken_until, due)).await? {
        return Ok(false);
    }
    if due - now() > WAIT_MAX {
        eprintln!("waiting until {}, when the next time of the schedule {id:?} is due", rfc3339(due));
    }
    sleep(Duration::from_nanos((due - now()).max(0).unsigned_abs())).await;
    Ok(true)
}

/// Like [`delayed_at`], but only for a time whose nominal time follows `after`, and that the schedule's limit allows.
pub async fn still_to_take(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    after: i64,
    time: i64,
) -> Result<Option<i64>, Failed> {
    let Some(due) = delayed_at(server, id, schedule, time).await?.filter(|_| schedule.actions_left() > 0) else {
        return Ok(None);
    };
    let from = before_delayed(server, id, schedule, time).await?.max(after);
    Ok(times(server, id, from, due).await?.contains(&due).then_some(due))
}

/// Finds out what became of the time that jitter has delayed at a resumption, whose backfills have reached until `after`.
pub async fn fate(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    after: i64,
    resumption: &Resumption,
) -> Result<Fate, Failed> {
    let Some(due) = still_to_take(server, id, schedule, after, resumption.time).await? else { return Ok(Fate::Taken) };
    // A user's backfill could bring the time back into the cache.
    if resumption.cached_from == Some(REFILL.0)
        && leaves_no_cache(server, id, schedule, (after, due)).await?
        && scheduler::backfilled_by_users(server, id, resumption.time - LAG_MAX).await?.is_empty()
    {
        return Ok(Fate::Skipped(due));
    }
    // Temporal may take it late, together with the next one.
    let until = now() + WAIT_MAX;
    let next = times(server, id, due, until - LAG_MAX).await?.first().copied();
    let run = workflow_of(server, id, schedule, due).await?;
    while let Some(latest) = describe(server, id).await? {
        if latest.has_started(due) || runs::describe(server, &run).await?.is_some() {
            break;
        }
        // Actions start in order.
        let is_overtaken = next.is_some_and(|next| latest.last_started() >= next);
        let would_show = !latest.policies().keep_original_workflow_id && latest.read_at < due + RETENTION_MIN;
        if is_overtaken && would_show {
            return Ok(Fate::Skipped(due));
        }
        if next.is_none() && (due > until || latest.read_at > due + LAG_MAX) || now() > until {
            return Ok(Fate::Unknown(due));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(Fate::Taken)
}

/// Returns the workflow of a time. Its id has the nominal time, a whole second, and a list has the time only if it begins before that.
async fn workflow_of(server: &Server, id: &str, schedule: &Schedule, due: i64) -> Result<WorkflowExecution, Failed> {
    let (mut before, mut nominal) = (due.saturating_sub(schedule.jitter()).max(0) / SECOND - 1, due / SECOND);
    while nominal - before > 1 {
        let middle = before + (nominal - before) / 2;
        match times(server, id, middle * SECOND, due).await?.is_empty() {
            true => nominal = middle,
            false => before = middle,
        }
    }
    let prefix = schedule.workflow().map_or("", |workflow| &workflow.workflow_id);
    Ok(WorkflowExecution { workflow_id: format!("{prefix}-{}", rfc3339(nominal * SECOND)), run_id: String::new() })
}
