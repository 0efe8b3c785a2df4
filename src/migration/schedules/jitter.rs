//! The time of a schedule on Temporal that jitter is delaying when its pause ends.
//!
//! Temporal takes that time only if it is among the few next times that its scheduler has cached. A short backfill that reaches
//! until the end of the pause leaves it there. After a long or a delayed one, only the schedule's actions show what became of it.
//! An update or a new run of the scheduler empties the cache, so the time is not safe until it is due.

use std::time::Duration;

use proto::temporal::api::common::v1::WorkflowExecution;
use statemachine::time::{nanos_of_timestamp, HOUR, MILLISECOND, SECOND};
use tokio::time::sleep;

use super::requests::Requests;
use super::{before_delayed, describe, times, Schedule, Span, LAG_MAX};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, runs};

/// A span without any time, in the year 2198. Temporal fills the cache anew for a span before the cached ones, so after this one's
/// backfill, the next begins by nominal times. From the cache, it would begin by due times, which differ from Everstep's.
pub const REFILL: Span = (2_000_000 * HOUR + SECOND / 2, 2_000_000 * HOUR + SECOND / 2 + MILLISECOND);
/// The cache has 14 times, of which Temporal needs the last five for its lists.
const SHORT_TIMES_MAX: usize = 6;
/// Longest wait for a schedule's next time, and how often the schedule is asked meanwhile.
const WAIT_MAX: i64 = 60 * SECOND;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for a time that is in the cache. An export keeps its workers waiting meanwhile.
const CACHED_WAIT_MAX: i64 = 10 * SECOND;
/// How long Temporal keeps a closed workflow at least.
const RETENTION_MIN: i64 = HOUR;

pub enum Fate {
    Taken,
    /// It is due later, and only in the cache.
    Cached(i64),
    Skipped(i64),
    Unknown(i64),
}

/// Returns when the time is due that jitter delays at `time`, if there is one.
async fn delayed_at(server: &Server, id: &str, schedule: &Schedule, time: i64) -> Result<Option<i64>, Failed> {
    if schedule.jitter() <= 0 {
        return Ok(None);
    }
    let (from, latest) = (before_delayed(server, id, schedule, time).await?, time.saturating_add(schedule.jitter()));
    let (all, later) = (times(server, id, from, latest).await?, times(server, id, time, latest).await?);
    Ok(all.into_iter().find(|due| *due > time && !later.contains(due)))
}

/// Returns when the time is due that jitter delays on Everstep, if the source of an import has taken it already. Everstep then does
/// not list it as a future time.
pub async fn taken_early(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<i64>, Failed> {
    if !server.is_everstep() {
        return Ok(None);
    }
    let next = schedule.info().future_action_times.first().map_or(i64::MAX, nanos_of_timestamp);
    let delayed = delayed_at(server, id, schedule, schedule.worked_until()).await?;
    Ok(delayed.filter(|due| *due < next && schedule.actions_left() > 0))
}

async fn is_short(server: &Server, id: &str, after: i64, until: i64) -> Result<bool, Failed> {
    Ok(times(server, id, after, until).await?.len() <= SHORT_TIMES_MAX)
}

/// Lets a long pause go on until jitter delays no time. That is about a sixth more at most. Returns whether it has waited.
pub async fn await_gap(server: &Server, id: &str, schedule: &Schedule) -> Result<bool, Failed> {
    let Some(pause) = schedule.pause.filter(|_| !schedule.state().paused) else { return Ok(false) };
    let Some(due) = delayed_at(server, id, schedule, now()).await? else { return Ok(false) };
    // One more time may pass until the backfill is sent.
    if is_short(server, id, pause.taken_until, due).await? {
        return Ok(false);
    }
    if due - now() > WAIT_MAX {
        eprintln!("waiting until {}, when the next time of the schedule {id:?} is due", rfc3339(due));
    }
    sleep(Duration::from_nanos((due - now()).max(0).unsigned_abs())).await;
    Ok(true)
}

/// Finds out what became of the time that jitter has delayed when a pause `ended`, with a backfill of some spans.
pub async fn fate(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    ended: i64,
    backfilled: &[Span],
) -> Result<Fate, Failed> {
    let Some(due) = delayed_at(server, id, schedule, ended).await?.filter(|_| schedule.actions_left() > 0) else {
        return Ok(Fate::Taken);
    };
    if let [REFILL, (after, until)] = *backfilled {
        let from = before_delayed(server, id, schedule, until).await?;
        if is_short(server, id, after, until).await? && times(server, id, from, ended).await?.is_empty() {
            if due - now() > CACHED_WAIT_MAX {
                return Ok(Fate::Cached(due));
            }
            sleep(Duration::from_nanos((due - now()).max(0).unsigned_abs())).await;
            let of_this_run = Requests::read(server, id, ended - LAG_MAX).await?.unwrap_or_default();
            if of_this_run.last_own().is_some_and(|(own, later)| !own.is_update && !later.iter().any(|it| it.is_update))
            {
                return Ok(Fate::Taken);
            }
        }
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
        if next.is_none() || now() > until {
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
