//! What a schedule's overlap policy does to a backfill on Temporal, in which all times of a pause are due at once.

use proto::temporal::api::enums::v1::{ScheduleOverlapPolicy as Policy, TaskQueueType};

use super::missed::{Doubts, BACKFILL};
use super::{times, Schedule, Span};
use crate::server::{Failed, Server};
use crate::{rfc3339, settings, time_of};

/// A backfill ignores a limit, so its times are deducted beforehand. One that waits could then be replaced by a later time, or be
/// deducted again in the next move.
pub fn must_start_at_once(schedule: &Schedule) -> bool {
    schedule.state().limited_actions && schedule.policies().overlap_policy() != Policy::AllowAll
}

/// Returns the part of some spans, which are in order, that a backfill may take. Names the times that would have started in time.
pub async fn to_backfill(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    spans: Vec<Span>,
    doubts: &mut Doubts,
) -> Result<Vec<Span>, Failed> {
    let (policy, info) = (schedule.policies().overlap_policy(), schedule.info());
    let is_limited = must_start_at_once(schedule);
    if !is_limited && schedule.waiting_times_max() == usize::MAX {
        return Ok(spans);
    }
    let mut missed = Vec::new();
    for &(after, until) in &spans {
        missed.extend(times(server, id, after, until).await?.into_iter().map(|time| (after, time)));
    }
    let is_idle = info.running_workflows.is_empty() && info.buffer_size == 0;
    // Once the schedule goes on, one of its own times can come first.
    let at_once = usize::from(is_idle && (schedule.pause.is_some() || !is_limited));
    let kept = if is_limited { at_once } else { at_once + schedule.waiting_times_max() };
    let (Some(&(_, first)), Some(&(_, until))) = (missed.get(kept), spans.last()) else { return Ok(spans) };
    let would_start = if is_limited && (schedule.waiting_times_max() > 0 || is_idle && at_once == 0) {
        true
    } else {
        let stops = matches!(policy, Policy::CancelOther | Policy::TerminateOther);
        (is_idle || stops) && has_had_workers(server, schedule).await?
    };
    let actions = schedule.remaining_actions().saturating_add(usize::from(schedule.counted_until.is_some()));
    if would_start && actions > kept || schedule.counted_until.is_some() && kept == 0 {
        let (first, limit) =
            (rfc3339(if is_limited { first } else { missed[0].1 }), is_limited.then_some(" and limit"));
        doubts.add(format!(
            "the schedule {id:?} may skip times of its pause from {first} on, because with its overlap policy{} they cannot all \
             start at once: {BACKFILL}",
            limit.unwrap_or_default()
        ));
    }
    Ok(if is_limited { Vec::from_iter(missed.into_iter().take(kept).chain([(until, until)])) } else { spans })
}

/// Without a worker, the first time's workflow would have been running during the later ones anyway.
async fn has_had_workers(server: &Server, schedule: &Schedule) -> Result<bool, Failed> {
    let Some(pause) = schedule.pause else { return Ok(false) };
    let pollers = settings::describe_queue(server, schedule.task_queue(), TaskQueueType::Workflow).await?.pollers;
    Ok(pollers.iter().any(|poller| time_of(poller.last_access_time) > pause.time))
}
