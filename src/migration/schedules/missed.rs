//! Finds the times that a schedule on Temporal has missed because of a migration, and what cannot be known about them.

use std::collections::BTreeSet;

use anyhow::ensure;
use proto::temporal::api::schedule::v1::ScheduleInfo;

use super::jitter::{self, Fate};
use super::{before_delayed, buffer, overtaken_since, scheduler, times, Pause, Schedule, Span, LAG_MAX};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, time_of};

const BACKFILL: &str = "backfill what has no workflow";

/// What the operator must see to once a schedule is resumed.
#[derive(Default)]
pub struct Doubts(BTreeSet<String>);

impl Doubts {
    /// Prints it at once, because the next step removes its only trace, and the command may be killed then.
    pub fn add(&mut self, doubt: String) {
        if self.0.insert(doubt.clone()) {
            eprintln!("{doubt}");
        }
    }

    pub fn require_none(self, id: &str) -> anyhow::Result<()> {
        ensure!(
            self.0.is_empty(),
            "the schedule {id:?} is resumed, but see to what is said above: no later command repeats that"
        );
        Ok(())
    }
}

/// Returns the times of the pause until now, or an empty span if a user's request makes them doubtful.
pub async fn in_pause(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    pause: Pause,
    doubts: &mut Doubts,
) -> Result<Vec<Span>, Failed> {
    let (overtaken, all) = (overtaken_since(server, id, schedule).await?, schedule.info());
    let mut taken_until = pause.taken_until;
    if all.buffer_size > 0 || schedule.hides_buffer(server) {
        let paused = scheduler::paused_at(server, id, pause.time).await?.unwrap_or(pause.time);
        taken_until = before_delayed(server, id, schedule, paused).await?;
        if buffer::may_have_dropped(server, id, schedule, paused).await? {
            doubts.add(format!(
                "the schedule {id:?} may have dropped waiting times until {}: {BACKFILL}",
                rfc3339(paused)
            ));
        }
    }
    // The pause may be older than a schedule that an export has created.
    let mut info = ScheduleInfo { buffer_size: 0, create_time: None, ..schedule.info_as_paused() };
    info.recent_actions.retain(|action| overtaken.is_none_or(|paused| time_of(action.schedule_time) <= paused));
    let are_pushed_out =
        overtaken.is_some() && info.recent_actions.is_empty() && all.action_count > all.recent_actions.len() as i64;
    let (after, until) = (super::remains_after(server, id, schedule, info, taken_until).await?, now());
    let is_overlapped = |(from, to): &Span| *to > after && *from < until;
    let change = if schedule.has_new_spec() {
        "changed its spec"
    } else if scheduler::backfilled_by_users(server, id, pause.time).await?.iter().any(is_overlapped) {
        "backfilled it"
    } else if are_pushed_out {
        "triggered it often"
    } else {
        let passed_over = buffer::passed_over(schedule).map(|(from, until)| (from, until.min(after)));
        return Ok(Vec::from_iter(passed_over.into_iter().chain([(after, until.max(after))])));
    };
    let since = rfc3339(after);
    doubts.add(format!("the schedule {id:?} skips the times of its pause from {since} on, because a user has {change} then: {BACKFILL}"));
    Ok(vec![(until, until)])
}

/// Returns the times that the server has skipped since `after`, before it has handled the end of the pause.
pub async fn since(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    after: i64,
    doubts: &mut Doubts,
) -> Result<Option<Span>, Failed> {
    let from = before_delayed(server, id, schedule, after).await?;
    let latest = now().saturating_add(schedule.jitter()).saturating_add(LAG_MAX);
    let Some(&first) = times(server, id, from, latest).await?.first() else { return Ok(None) };
    let mut doubt = |times| {
        doubts.add(format!("{server} does not show whether the schedule {id:?} skips {times}: {BACKFILL}"));
    };
    let Some((ended, backfilled)) = scheduler::resumption(server, id, after).await? else {
        if !schedule.has_started(first) && first <= schedule.read_at && schedule.actions_left() > 0 {
            doubt(format!("its times from {} on", rfc3339(first)));
        }
        return Ok(None);
    };
    let until = match jitter::fate(server, id, schedule, ended, &backfilled).await? {
        Fate::Taken => ended,
        Fate::Skipped(due) => due,
        Fate::Unknown(due) => {
            doubt(format!("its time {}", rfc3339(due)));
            ended
        }
    };
    if schedule.state().limited_actions && schedule.counted_until.is_none() {
        let began = backfilled.iter().find(|span| **span != jitter::REFILL).map_or(from, |(after, _)| *after);
        if let Some(lost) = first_displaced(server, id, schedule, (from, until), began).await? {
            doubts.add(format!(
                "the schedule {id:?} may use its last actions for other times than those from {} on",
                rfc3339(lost)
            ));
        }
    }
    Ok(Some((from, schedule.counted_until.unwrap_or(until))).filter(|(_, until)| first <= *until))
}

/// Returns the first time in a span for which the limit may have no action left, although that time comes before others that get one.
/// The backfill of the pause has `began` at a time.
async fn first_displaced(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    (after, until): Span,
    began: i64,
) -> Result<Option<i64>, Failed> {
    let started = schedule.last_started();
    // Times that have waited since before the pause are not deducted yet.
    let has_earlier = schedule.info().buffer_size > 0 && !times(server, id, started, began).await?.is_empty();
    let left = if has_earlier { schedule.actions_left() } else { schedule.remaining_actions() };
    let is_out_of_order = started > until || has_earlier && schedule.remaining_actions() > 0;
    let missed = times(server, id, after, until).await?;
    Ok(missed.get(left).copied().filter(|_| is_out_of_order && left < schedule.backfilled_times_max()))
}
