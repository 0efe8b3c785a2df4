//! Finds the times that a schedule on Temporal has missed because of a migration, and what cannot be known about them.

use anyhow::ensure;
use proto::temporal::api::schedule::v1::ScheduleInfo;

use super::jitter::{self, Fate};
use super::requests::Requests;
use super::timing::{self, Update};
use super::{
    LAG_MAX, Pause, Refused, Schedule, Span, before_delayed, buffer, overlap, overtaken_since, scheduler, taken_over,
    times,
};
use crate::server::Server;
use crate::{now, rfc3339, time_of, uncertain};

pub const BACKFILL: &str = "backfill what has no workflow";
const CHANGED: &str = "changed its spec, overlap policy or limit";

/// Returns the times of the pause so far, or an empty span if a user's request makes them doubtful.
pub async fn in_pause(server: &Server, id: &str, schedule: &Schedule, pause: Pause) -> anyhow::Result<Vec<Span>> {
    let (overtaken, all) = (overtaken_since(server, id, schedule).await?, schedule.info());
    let mut taken_until = pause.taken_until;
    if schedule.jitter() > 0 {
        // Only jitter makes a pause go on after a backfill.
        taken_over::name_overtaken(server, id, schedule).await?;
    }
    if all.buffer_size > 0 || schedule.hides_buffer(server) {
        let paused = scheduler::paused_at(server, id, pause.time).await?.unwrap_or(pause.time);
        // Times before the pause can still be waiting only behind a workflow from before it. Otherwise the pause has dropped them.
        if scheduler::lets_wait(schedule.policies().overlap_policy()) && !schedule.runs_only_after(paused) {
            taken_until = jitter::dealt_with(server, id, schedule, paused).await?;
        }
        if buffer::may_have_dropped(server, id, schedule, paused).await? {
            uncertain::name(
                server,
                format!("the schedule {id:?} may have dropped waiting times until {}: {BACKFILL}", rfc3339(paused)),
            )
            .await?;
        }
    }
    let mut info = ScheduleInfo { buffer_size: 0, ..schedule.info_as_paused() };
    info.recent_actions.retain(|action| overtaken.is_none_or(|paused| time_of(action.schedule_time) <= paused));
    let are_pushed_out =
        overtaken.is_some() && info.recent_actions.is_empty() && all.action_count > all.recent_actions.len() as i64;
    // A user may have ended the pause since the description.
    let (after, until) = (super::remains_after(server, id, schedule, info, taken_until).await?, schedule.read_at);
    let mut is_backfilled = false;
    let backfilled = scheduler::backfilled_by_users(server, id, pause.time).await?;
    if backfilled.is_none() {
        ensure!(!server.requires_histories, not_resumed(server, id));
        name_unreadable(server, id).await?;
    }
    for (from, to) in backfilled.unwrap_or_default() {
        let (from, to) = (after.max(from.saturating_sub(schedule.jitter())), to.min(until));
        is_backfilled = is_backfilled || from < to && !times(server, id, from, to).await?.is_empty();
    }
    let update = timing::update(server, id, schedule).await?;
    if update == Some(Update::KeepsTiming) {
        uncertain::name(server, format!(
            "a user has updated the schedule {id:?} during its pause: if that update was meant to pause it, pause it again"
        )).await?;
    }
    let change = if update == Some(Update::ChangesTiming) {
        CHANGED
    } else if is_backfilled {
        "backfilled it"
    } else if are_pushed_out {
        "triggered it often"
    } else {
        let passed_over = buffer::passed_over(schedule).map(|(from, until)| (from, until.min(after)));
        let spans = Vec::from_iter(passed_over.into_iter().chain([(after, until.max(after))]));
        return overlap::to_backfill(server, id, schedule, spans).await;
    };
    let since = rfc3339(after);
    uncertain::name(server, format!("the schedule {id:?} skips the times of its pause from {since} on, because a user has {change} then: {BACKFILL}")).await?;
    Ok(vec![(until, until)])
}

pub fn not_resumed(server: &Server, id: &str) -> Refused {
    Refused(format!(
        "this command takes no further step for the schedule {id:?}, which may still be paused, because {server} does not show \
         its scheduler's history. Do not unpause or backfill it yourself: allow reading that history and run the command again. \
         With --acknowledge-uncertain, the command resumes it at the risk of skipped or repeated times, and names it as uncertain"
    ))
}

/// Names a schedule that a migration may have paused, and whose scheduler's history cannot be read.
pub async fn name_unreadable(server: &Server, id: &str) -> anyhow::Result<()> {
    uncertain::name(server, unreadable(server, id)).await
}

pub fn unreadable(server: &Server, id: &str) -> String {
    format!(
        "{server} does not show the history of the scheduler of {id:?}. If a `finish` has paused that schedule, it may repeat \
         or skip times of the pause, as after a delayed request or a user's request, and may lack a user's trigger, backfill or pause: look for \
         workflows that have run twice, and {BACKFILL}"
    )
}

/// Returns the times that the server has skipped since `after`, before it has handled the end of the pause, and how many actions
/// the schedule's limit has left for them.
pub async fn since(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    after: i64,
) -> anyhow::Result<Option<(Span, usize)>> {
    if timing::update(server, id, schedule).await? == Some(Update::ChangesTiming) {
        let after = rfc3339(after);
        uncertain::name(
            server,
            format!(
                "the schedule {id:?} may skip times from {after} on, because a user has {CHANGED} since: {BACKFILL}"
            ),
        )
        .await?;
        return Ok(None);
    }
    if taken_over::name_overtaken(server, id, schedule).await? {
        return Ok(None);
    }
    let from = before_delayed(server, id, schedule, after).await?;
    let latest = now().saturating_add(schedule.jitter()).saturating_add(LAG_MAX);
    let Some(&first) = times(server, id, from, latest).await?.first() else { return Ok(None) };
    let unknown = |times| format!("{server} does not show whether the schedule {id:?} skips {times}: {BACKFILL}");
    let Some((ended, backfilled)) = scheduler::resumption(server, id, after).await? else {
        if !schedule.has_started(first) && first <= schedule.read_at && schedule.has_had_actions() {
            uncertain::name(server, unknown(format!("its times from {} on", rfc3339(first)))).await?;
        }
        return Ok(None);
    };
    // The source of an export may have taken a time that Temporal's jitter was still delaying. Its own jitter may have delayed
    // that time beyond the unpause, which has then backfilled nothing.
    let began = backfilled.iter().find(|span| **span != jitter::REFILL).map_or(after, |(began, _)| *began);
    let from = from.max(began);
    let Some(&first) = times(server, id, from, latest).await?.first() else { return Ok(None) };
    let until = match jitter::fate(server, id, schedule, from, ended).await? {
        Fate::Taken => ended,
        Fate::Skipped(due) => due,
        Fate::Unknown(due) => {
            uncertain::name(server, unknown(format!("its time {}", rfc3339(due)))).await?;
            ended
        }
    };
    let (span, mut left) = ((from, schedule.counted_until.unwrap_or(until)), usize::MAX);
    if overlap::to_backfill(server, id, schedule, vec![span]).await? != [span] {
        return Ok(None);
    }
    if schedule.state().limited_actions && schedule.counted_until.is_none() {
        left = actions_left(server, id, schedule, (span, began)).await?;
    }
    Ok((first <= span.1).then_some((span, left)))
}

/// Returns how many actions the limit has left for a span, after a backfill of the pause from `began` on. Of the waiting times, those
/// of that backfill are deducted already, and later ones must give way. Only those from before the pause come first.
async fn actions_left(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    ((after, until), began): (Span, i64),
) -> anyhow::Result<usize> {
    let started = schedule.last_started();
    let earlier = times(server, id, started, began).await?.len().min(schedule.info().buffer_size as usize);
    let left = schedule.remaining_actions().saturating_sub(earlier);
    if let Some(lost) = times(server, id, after, until).await?.get(left) {
        // Earlier times that were backfilled need no action.
        let may_be_more =
            earlier > 0 && Requests::read(server, id, 0).await?.is_none_or(|all| all.has_backfilled((started, began)));
        if started > until || may_be_more && schedule.remaining_actions() > 0 {
            let lost = rfc3339(*lost);
            uncertain::name(
                server,
                format!("the schedule {id:?} may use its last actions for later times instead of those from {lost} on"),
            )
            .await?;
        }
    }
    Ok(left)
}
