//! Ends the pauses of a migration, and makes up for the times that have passed during them.
//!
//! Everstep does both with one op. Temporal skips a paused schedule's times until it gets round to the request that ends the
//! pause, so that takes two patches. The first unpauses, and backfills the times until now. The second backfills those that
//! were skipped after all, and gives the schedule its note back. A backfill ignores a limit of actions, so before each patch,
//! an update deducts its times.

use std::time::Duration;

use anyhow::{bail, ensure};
use futures::{StreamExt, TryStreamExt};
use proto::everstep::migration_service::v1::ResumeScheduleRequest;
use proto::temporal::api::schedule::v1::{BackfillRequest, ScheduleInfo, SchedulePatch, ScheduleState};
use statemachine::time::{timestamp, MILLISECOND, SECOND};
use statemachine::Rule;
use tokio::time::sleep;

use super::jitter::{self, Fate};
use super::note::Steps;
use super::{
    all_times, before_delayed, buffer, change, describe, scheduler, times, Pause, Schedule, LAG_MAX, STEPS_MAX,
};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, runs};

/// The times after the first, until the second.
type Span = (i64, i64);

/// A schedule that needs the operator does not keep the others paused.
pub async fn resume_all(server: &Server, ids: Vec<String>) -> anyhow::Result<()> {
    let resume = |id: String| async move {
        match resume(server, &id).await {
            Err(error) if !error.is::<Failed>() => Ok(Some(error.to_string())),
            resumed => resumed.map(|()| None),
        }
    };
    let outcomes = futures::stream::iter(ids).map(resume).buffer_unordered(runs::CONCURRENCY);
    let errors: Vec<_> = outcomes.try_filter_map(|error| async { Ok(error) }).try_collect().await?;
    ensure!(errors.is_empty(), errors.join("\n"));
    Ok(())
}

pub(super) async fn resume(server: &Server, id: &str) -> anyhow::Result<()> {
    if server.has(Rule::SuspendedSchedules) {
        // A pause that the command of 0.3.0 has left is no suspension, and goes on below.
        server.find(ResumeScheduleRequest { namespace: server.namespace.clone(), schedule_id: id.into() }).await?;
    } else {
        between_times().await;
    }
    let Some(mut found) = describe(server, id).await? else { return Ok(()) };
    if jitter::await_gap(server, id, &found).await? {
        found = describe(server, id).await?.unwrap_or(found);
    }
    let mut latest = change::restore_pause(server, id, found).await?;
    for _ in 0..STEPS_MAX {
        let Some(schedule) = latest else { return Ok(()) };
        latest = match (schedule.pause, schedule.resumed_after) {
            (None, None) => return Ok(()),
            (Some(_), _) if schedule.state().paused => {
                let of_failure = SchedulePatch { pause: schedule.state().notes, ..Default::default() };
                change::patch(server, id, &schedule, of_failure).await?
            }
            (Some(pause), _) => {
                let spans = missed_in_pause(server, id, &schedule, pause).await?;
                make_up(server, id, &schedule, spans).await?
            }
            (None, Some(after)) => finish(server, id, &schedule, after).await?,
        };
    }
    bail!("the schedule {id:?} keeps changing, and is not resumed: run the command again")
}

/// Waits for a moment early in a second. Times without jitter are whole seconds, so none is due during the next requests.
async fn between_times() {
    sleep(Duration::from_nanos((SECOND + SECOND / 20 - now() % SECOND).unsigned_abs())).await;
}

async fn missed_in_pause(server: &Server, id: &str, schedule: &Schedule, pause: Pause) -> Result<Vec<Span>, Failed> {
    let taken_until = match schedule.info().buffer_size > 0 || schedule.hides_buffer(server) {
        true => scheduler::paused_at(server, id, pause.time).await?.unwrap_or(pause.time),
        false => pause.taken_until,
    };
    // The pause may be older than a schedule that an export has created.
    let info = ScheduleInfo { buffer_size: 0, create_time: None, ..schedule.info_as_paused() };
    let after = super::remains_after(server, id, schedule, info, taken_until).await?;
    let until = now().max(after);
    Ok(Vec::from_iter(buffer::passed_over(schedule).into_iter().chain([(after, until)])))
}

/// Makes up for the times that the server has skipped since `after`, before it has handled the end of the pause.
async fn finish(server: &Server, id: &str, schedule: &Schedule, after: i64) -> anyhow::Result<Option<Schedule>> {
    let from = before_delayed(server, id, schedule, after).await?;
    let latest = now().saturating_add(schedule.jitter()).saturating_add(LAG_MAX);
    let Some(&first) = times(server, id, from, latest).await?.first() else {
        return make_up(server, id, schedule, Vec::new()).await;
    };
    let (until, doubtful) = match scheduler::resumption(server, id, after).await? {
        Some((ended, backfilled)) => match jitter::fate(server, id, schedule, ended, backfilled).await? {
            Fate::Taken => (ended, None),
            Fate::Skipped(due) => (due, None),
            Fate::Unknown(due) => (ended, Some(format!("its time {}", rfc3339(due)))),
        },
        None => {
            let is_whole = schedule.has_started(first) || first > schedule.read_at || schedule.actions_left() == 0;
            (from, (!is_whole).then(|| format!("its times from {} on", rfc3339(first))))
        }
    };
    // The note is the only record of the doubt, and the command may be killed as soon as that is gone.
    doubtful.iter().for_each(|times| eprintln!("the schedule {id:?} may skip {times}"));
    let changed = make_up(server, id, schedule, Vec::from_iter((first <= until).then_some((from, until)))).await?;
    match doubtful.filter(|_| changed.as_ref().is_some_and(|changed| !changed.is_resuming())) {
        Some(times) => bail!(
            "the schedule {id:?} is resumed, but {server} does not show whether it skips {times}: backfill what gets no workflow, \
             and run the command again"
        ),
        None => Ok(changed),
    }
}

/// Takes the next step towards backfilling some spans, which are in order, and returns the schedule as it is then.
async fn make_up(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    mut spans: Vec<Span>,
) -> anyhow::Result<Option<Schedule>> {
    let (state, until) = (schedule.state(), schedule.counted_until.or(spans.last().map(|(_, until)| *until)));
    if state.limited_actions && schedule.counted_until.is_none() {
        if let Some((count, counted_until)) = count(server, id, schedule, &spans).await? {
            let steps = Steps {
                pause: schedule.pause,
                resumed_after: schedule.resumed_after,
                counted_until: Some(counted_until),
            };
            let (notes, remaining_actions) = (steps.note(&state.notes), state.remaining_actions - count);
            let state = ScheduleState { notes, remaining_actions, ..schedule.stored.clone() };
            return change::update(server, id, schedule, state).await;
        }
        spans.retain(|_| schedule.actions_left() > 0);
    }
    let spans = spans.into_iter().map(|(after, end)| (after + MILLISECOND, end.min(until.unwrap_or(end))));
    let backfills = spans.filter(|(start, end)| start <= end).map(|(start, end)| BackfillRequest {
        start_time: Some(timestamp(start)),
        end_time: Some(timestamp(end)),
        overlap_policy: 0,
    });
    let note = Steps { resumed_after: schedule.pause.and(until), ..Default::default() }.note(&state.notes);
    let unpause = if note.is_empty() { "Resumed by everstep".into() } else { note };
    let patch = SchedulePatch { unpause, backfill_request: backfills.collect(), ..Default::default() };
    change::patch(server, id, schedule, patch).await
}

/// Returns how many workflows a backfill of some spans may start within the schedule's limit, if any, and where it must end.
async fn count(server: &Server, id: &str, schedule: &Schedule, spans: &[Span]) -> Result<Option<(i64, i64)>, Failed> {
    let mut missed = Vec::new();
    for (after, until) in spans {
        missed.extend(all_times(server, id, *after, *until).await?);
    }
    let left = schedule.actions_left();
    let starts = missed.len().min(schedule.backfilled_times_max());
    let until = if starts > left { missed[..left].last() } else { spans.last().map(|(_, until)| until) };
    Ok(until.filter(|_| starts > 0).map(|until| (starts.min(left) as i64, *until)))
}
