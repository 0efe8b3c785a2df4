//! What a schedule's overlap policy does to a backfill on Temporal, in which all times of a pause are due at once.

use anyhow::ensure;
use proto::temporal::api::enums::v1::{ScheduleOverlapPolicy as Policy, TaskQueueType};
use statemachine::time::{MINUTE, nanos_of_timestamp};

use super::missed::BACKFILL;
use super::{Refused, Schedule, Span, scheduler, times};
use crate::server::{Failed, Server};
use crate::{rfc3339, settings, time_of, uncertain};

/// How long a pause is expected to take at most, unless its command is interrupted.
const PAUSE_MAX: i64 = 15 * MINUTE;
/// How long it may take to deduct a time from a limit and to backfill it.
const BACKFILL_TIME: i64 = MINUTE;
/// How long Temporal certainly lists a worker that has left. It forgets it after five minutes.
const POLLERS_KEPT: i64 = 4 * MINUTE;
const CONSENT: &str = "--let-schedules-skip";

/// A backfill ignores a limit, so its times are deducted beforehand. One that waits could then be replaced by a later time, or be
/// deducted again in the next move.
pub fn must_start_at_once(schedule: &Schedule) -> bool {
    schedule.state().limited_actions && schedule.policies().overlap_policy() != Policy::AllowAll
}

pub fn stops_others(schedule: &Schedule) -> bool {
    matches!(schedule.policies().overlap_policy(), Policy::CancelOther | Policy::TerminateOther)
}

/// Fails with [`Refused`] if a pause that begins now, and ends on Temporal, may have times that cannot start at once.
pub async fn require_no_skips(server: &Server, id: &str, schedule: &Schedule) -> anyhow::Result<()> {
    if server.lets_schedules_skip || !must_start_at_once(schedule) || schedule.state().paused {
        return Ok(());
    }
    let waiting = usize::try_from(schedule.info().buffer_size).unwrap_or_default();
    let due = waiting + times(server, id, schedule.taken_until(), schedule.read_at + PAUSE_MAX).await?.len();
    let at_once = usize::from(schedule.is_idle() || schedule.waiting_times_max() == 0);
    let reason = format!(
        "it has a limit and allows no overlaps, so a pause that ends on Temporal could skip times of the next {} minutes; move it \
         at another moment, pause it or remove its limit meanwhile, or pass {CONSENT}",
        PAUSE_MAX / MINUTE
    );
    ensure!(due.min(schedule.remaining_actions()) <= at_once, Refused(reason));
    Ok(())
}

/// Returns the part of some spans, which are in order, that a backfill may take. Names the times that would have started in time.
pub async fn to_backfill(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    spans: Vec<Span>,
) -> anyhow::Result<Vec<Span>> {
    if !must_start_at_once(schedule) && schedule.waiting_times_max() == usize::MAX {
        return Ok(spans);
    }
    let mut missed = Vec::new();
    for &(after, until) in &spans {
        missed.extend(times(server, id, after, until).await?.into_iter().map(|time| (after, time)));
    }
    if must_start_at_once(schedule) {
        return within_limit(server, id, schedule, spans, missed).await;
    }
    let last = missed.last().filter(|(_, last)| stops_others(schedule) && schedule.runs_only_after(*last));
    if let Some((_, &(_, until))) = last.zip(spans.last()) {
        let finding = format!(
            "the schedule {id:?} skips times of its pause from {} on, because they would stop the workflow of a later trigger or time",
            rfc3339(missed[0].1)
        );
        return uncertain::name(server, finding).await.map(|()| vec![(until, until)]);
    }
    if missed.len() > usize::from(schedule.is_idle()) + schedule.waiting_times_max() {
        name_overlaps(server, id, schedule, missed[0].1).await?;
    }
    Ok(spans)
}

/// Keeps the time that can start at once. Each of the `missed` spans ends with a time.
async fn within_limit(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    spans: Vec<Span>,
    missed: Vec<Span>,
) -> anyhow::Result<Vec<Span>> {
    // Once the schedule goes on, one of its own times can come first.
    let next = schedule.info().future_action_times.first().map_or(i64::MAX, nanos_of_timestamp);
    let at_once =
        usize::from(schedule.is_idle() && (schedule.pause.is_some() || next > schedule.read_at + BACKFILL_TIME));
    let (Some(&(_, first)), Some(&(_, until))) = (missed.get(at_once), spans.last()) else { return Ok(spans) };
    let (skipped, is_counted) =
        (format!("times of its pause from {} on", rfc3339(first)), schedule.counted_until.is_some());
    let has_actions = schedule.noted_actions().saturating_add(is_counted.into()) > at_once;
    let would_start =
        schedule.waiting_times_max() > 0 || schedule.is_idle() && at_once == 0 || schedule.runs_only_after(first);
    if is_counted && at_once == 0 {
        let finding =
            format!("the schedule {id:?} skips {skipped}, although its limit was lowered for one: {BACKFILL}");
        uncertain::name(server, finding).await?;
    } else if has_actions && would_start {
        let why = "with its overlap policy and limit, a backfill can take only a time that starts at once";
        ensure!(
            server.lets_schedules_skip,
            "the schedule {id:?} cannot be resumed without skipping {skipped}, because {why}. If a single time waits for a \
             running workflow, let that end first. With {CONSENT}, later times get the actions"
        );
        if !is_counted {
            eprintln!("the schedule {id:?} skips {skipped}, because {why}");
        }
    } else if has_actions {
        name_overlaps(server, id, schedule, first).await?;
    }
    Ok(Vec::from_iter(missed.into_iter().take(at_once).chain([(until, until)])))
}

/// Names the times that the overlap policy drops, unless a workflow would have been running during them anyway.
async fn name_overlaps(server: &Server, id: &str, schedule: &Schedule, first: i64) -> anyhow::Result<()> {
    let would_start = schedule.runs_only_after(first)
        || (schedule.is_idle() || stops_others(schedule)) && may_have_had_workers(server, schedule).await?;
    if !would_start {
        return Ok(());
    }
    let finding = format!(
        "the schedule {id:?} may skip times of its pause from {} on, because with its overlap policy they cannot all start at \
         once: {BACKFILL}",
        rfc3339(first)
    );
    uncertain::name(server, finding).await
}

/// Names the times of some backfilled spans if a user has triggered or backfilled the schedule `since` the command has looked at it.
/// A patch has no conflict token, so that shows only afterwards.
pub async fn name_crossed(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    spans: &[Span],
    since: i64,
) -> anyhow::Result<()> {
    if schedule.waiting_times_max() == usize::MAX {
        return Ok(());
    }
    for &(after, until) in spans {
        let Some(&first) = times(server, id, after, until).await?.first() else { continue };
        if scheduler::was_given_actions(server, id, since).await? != Some(true) {
            break;
        }
        let finding = format!(
            "a user has triggered or backfilled the schedule {id:?} as its times from {} on were made up for, and its overlap \
             policy may have skipped or stopped either: {BACKFILL}",
            rfc3339(first)
        );
        return uncertain::name(server, finding).await;
    }
    Ok(())
}

async fn may_have_had_workers(server: &Server, schedule: &Schedule) -> Result<bool, Failed> {
    let Some(pause) = schedule.pause else { return Ok(false) };
    if schedule.read_at - pause.time > POLLERS_KEPT {
        return Ok(true);
    }
    let pollers = settings::describe_queue(server, schedule.task_queue(), TaskQueueType::Workflow).await?.pollers;
    Ok(pollers.iter().any(|poller| time_of(poller.last_access_time) > pause.time))
}
