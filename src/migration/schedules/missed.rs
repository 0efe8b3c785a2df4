//! Finds the times that a schedule on Temporal has missed because of a migration, and what cannot be known about them.

use std::collections::BTreeSet;

use proto::temporal::api::schedule::v1::ScheduleInfo;

use super::jitter::{self, Fate};
use super::requests::Requests;
use super::{before_delayed, buffer, overtaken_since, reached_at, scheduler, times, Pause, Schedule, Span, LAG_MAX};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, time_of};

pub const BACKFILL: &str = "backfill what has no workflow";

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

    pub fn require_none(self, id: &str) -> Result<(), Doubted> {
        self.0.is_empty().then_some(()).ok_or_else(|| Doubted(id.into()))
    }
}

/// The error for a schedule with doubts, which needs no further command.
#[derive(Debug, thiserror::Error)]
#[error("see to what is said above about the schedule {0:?}: no later command repeats that")]
pub struct Doubted(String);

/// Returns the times of the pause that are due by now, or an empty span if a user's request makes them doubtful.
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
        let paused = reached_at(server, id, schedule, pause).await?.unwrap_or(pause.time);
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
        let until = before_delayed(server, id, schedule, until).await?;
        return Ok(Vec::from_iter(passed_over.into_iter().chain([(after, until.max(after))])));
    };
    let since = rfc3339(after);
    doubts.add(format!("the schedule {id:?} skips the times of its pause from {since} on, because a user has {change} then: {BACKFILL}"));
    Ok(vec![(until, until)])
}

/// Returns the times that the server has skipped since `after`, before it has handled the end of the pause, and how many actions
/// the schedule's limit has left for them.
pub async fn since(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    after: i64,
    doubts: &mut Doubts,
) -> Result<Option<(Span, usize)>, Failed> {
    let latest = now().saturating_add(schedule.jitter()).saturating_add(LAG_MAX);
    let Some(&first) = times(server, id, after, latest).await?.first() else { return Ok(None) };
    let unknown = |times| format!("{server} does not show whether the schedule {id:?} skips {times}: {BACKFILL}");
    // Jitter can put `after` into the future.
    let Some(resumption) = scheduler::resumption(server, id, after.saturating_sub(schedule.jitter())).await? else {
        let delayed = jitter::delayed_at(server, id, schedule, schedule.read_at).await?;
        let is_reached = first <= delayed.unwrap_or(schedule.read_at);
        if is_reached && !schedule.has_started(first) && schedule.actions_left() > 0 {
            doubts.add(unknown(format!("its times from {} on", rfc3339(first))));
        }
        return Ok(None);
    };
    if let Some(until) = schedule.counted_until {
        return Ok((first <= until).then_some(((after, until), usize::MAX)));
    }
    let until = match jitter::fate(server, id, schedule, after, &resumption).await? {
        Fate::Taken => resumption.time,
        Fate::Skipped(due) => due,
        Fate::Unknown(due) => {
            doubts.add(unknown(format!("its time {}", rfc3339(due))));
            resumption.time
        }
    };
    let mut left = usize::MAX;
    if schedule.state().limited_actions {
        let began = resumption.backfilled.iter().find(|span| **span != jitter::REFILL).map_or(after, |span| span.0);
        left = actions_left(server, id, schedule, ((after, until), began), doubts).await?;
    }
    Ok((first <= until).then_some(((after, until), left)))
}

/// Returns how many actions the limit has left for a span, after a backfill of the pause from `began` on. Of the waiting times, those
/// of that backfill are deducted already, and later ones must give way. Only those from before the pause come first.
async fn actions_left(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    ((after, until), began): (Span, i64),
    doubts: &mut Doubts,
) -> Result<usize, Failed> {
    let started = schedule.last_started();
    let earlier = times(server, id, started, began).await?.len().min(schedule.info().buffer_size as usize);
    let left = schedule.remaining_actions().saturating_sub(earlier);
    if let Some(lost) =
        times(server, id, after, until).await?.get(left).filter(|_| left < schedule.backfilled_times_max())
    {
        // Earlier times that were backfilled need no action.
        let may_be_more =
            earlier > 0 && Requests::read(server, id, 0).await?.is_none_or(|all| all.has_backfilled((started, began)));
        if started > until || may_be_more && schedule.remaining_actions() > 0 {
            let lost = rfc3339(*lost);
            doubts.add(format!(
                "the schedule {id:?} may use its last actions for later times instead of those from {lost} on"
            ));
        }
    }
    Ok(left)
}
