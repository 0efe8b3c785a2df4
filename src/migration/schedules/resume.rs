//! Ends a migration's pause of a schedule, and makes up for the times that have passed during it.
//!
//! Everstep does both with one op. Temporal skips a paused schedule's times until it gets round to the request that ends the
//! pause, so that takes two patches. The first unpauses, and backfills the times until now. The second backfills those that
//! were skipped after all, and gives the schedule its note back. A backfill ignores a limit of actions, so before each patch,
//! an update deducts its times.

use std::time::Duration;

use anyhow::{bail, ensure};
use proto::everstep::migration_service::v1::ResumeScheduleRequest;
use proto::temporal::api::schedule::v1::{BackfillRequest, SchedulePatch, ScheduleState};
use statemachine::Rule;
use statemachine::time::{MILLISECOND, SECOND, timestamp};
use tokio::time::sleep;

use super::jitter::Delayed;
use super::note::Steps;
use super::requests::Requests;
use super::{
    LAG_MAX, Obstacle, Pause, STEPS_MAX, Schedule, Span, Timing, all_times, change, describe, jitter, missed,
    outdated_note, overlap, scheduler, taken_over, times,
};
use crate::server::{Failed, Server};
use crate::version::Version;
use crate::{now, rfc3339, uncertain};

/// Maximum attempts to lower the limit of a running schedule. None succeeds if a request takes longer than its interval.
const DEDUCTIONS_MAX: usize = 8;

/// Returns whether a migration had paused the schedule, or begun to resume it. Stops with [`super::Refused`] as soon as its scheduler's
/// history cannot be read, unless the operator accepts the risk. That loses nothing, because the next command goes on from there.
pub(super) async fn resume(server: &Server, id: &str) -> anyhow::Result<bool> {
    let obstacle = Obstacle::of(server, id).await?;
    if server.has(Rule::SuspendedSchedules) {
        // A pause that the command of 0.3.0 has left is no suspension, and goes on below.
        server.find(ResumeScheduleRequest { namespace: server.namespace.clone(), schedule_id: id.into() }).await?;
    } else {
        between_times().await;
    }
    let Some(found) = describe(server, id).await? else { return Ok(false) };
    let is_chasm = obstacle == Some(Obstacle::Chasm);
    if !found.has_note() || is_chasm || server.acknowledges_uncertain {
        return take_steps(server, id, found, is_chasm).await;
    }
    ensure!(obstacle.is_none(), missed::not_resumed(server, id));
    match take_steps(&server.requiring_histories(), id, found, is_chasm).await {
        Err(error) if error.downcast_ref().is_some_and(Failed::is_unreadable_history) => {
            Err(missed::not_resumed(server, id).into())
        }
        resumed => resumed,
    }
}

async fn take_steps(server: &Server, id: &str, found: Schedule, is_chasm: bool) -> anyhow::Result<bool> {
    let Some(mut found) = outdated_note::remove(server, id, Some(found)).await? else { return Ok(false) };
    match jitter::await_gap(server, id, &found).await {
        Err(delayed) if delayed.is::<Delayed>() => return catch_up(server, id, found).await.and(Err(delayed)),
        Ok(true) => found = describe(server, id).await?.unwrap_or(found),
        other => drop(other?),
    }
    if let Some(after) = found.resumed_after {
        // The command that has ended the pause may not have got to this.
        let spans = scheduler::resumption(server, id, after).await?.map(|(_, spans)| spans).unwrap_or_default();
        let since = spans.iter().map(|(after, _)| *after).min().unwrap_or(after);
        overlap::name_crossed(server, id, &found, &spans, since).await?;
        let requests = Requests::until(server, id, |_| false, after - LAG_MAX).await?.unwrap_or_default();
        name_crossed_update(server, id, &found, requests.has_users_update(after - LAG_MAX)).await?;
    }
    let had_note = found.has_note();
    let mut latest = change::restore(server, id, found).await?;
    let is_chasm = had_note && is_chasm && describe(server, id).await?.is_some();
    if is_chasm {
        uncertain::name(server, format!(
            "the schedule {id:?} runs on Temporal's CHASM scheduler, which may skip or repeat times as it is resumed: compare \
             its workflows with its times"
        )).await?;
    }
    // In Temporal 1.31, that scheduler takes no time after an unpause until it is updated.
    let (mut updated, mut needs_update, mut deductions) = (None, is_chasm, 0);
    for _ in 0..STEPS_MAX {
        let Some(schedule) = outdated_note::remove(server, id, latest).await? else { return Ok(had_note) };
        // The CHASM scheduler takes every patch for an update.
        let earlier = updated.replace(schedule.info().update_time);
        name_crossed_update(server, id, &schedule, earlier.is_some() && earlier != updated && !is_chasm).await?;
        latest = match (schedule.pause, schedule.resumed_after) {
            (None, None) => taken_over::name(server, id, &schedule, had_note).await?,
            (Some(_), _) if schedule.state().paused => {
                let of_failure = SchedulePatch { pause: schedule.state().notes, ..Default::default() };
                change::patch(server, id, &schedule, of_failure).await?
            }
            (Some(pause), _) => {
                let spans = missed::in_pause(server, id, &schedule, pause).await?;
                make_up(server, id, &schedule, spans, schedule.actions_left(), None).await?
            }
            (None, Some(_)) if std::mem::take(&mut needs_update) => {
                change::update(server, id, &schedule, schedule.stored.clone()).await?
            }
            (None, Some(after)) => {
                let (mut span, left) = missed::since(server, id, &schedule, after).await?.unzip();
                deductions += usize::from(schedule.stored.limited_actions && schedule.counted_until.is_none());
                if let Some(span) = span.take_if(|_| deductions > DEDUCTIONS_MAX && schedule.counted_until.is_none()) {
                    name_overtaken_deduction(server, id, span).await?;
                }
                make_up(server, id, &schedule, Vec::from_iter(span), left.unwrap_or_default(), None).await?
            }
        };
    }
    bail!("the schedule {id:?} keeps changing, and is not resumed: run the command again")
}

/// Names a user's update that has crossed the previous step. `has_updated` tells whether anybody has made one since that step.
async fn name_crossed_update(server: &Server, id: &str, schedule: &Schedule, has_updated: bool) -> anyhow::Result<()> {
    // This command's own updates leave a count in the note.
    let is_counted = schedule.counted_until.is_some();
    let finding = if !is_counted && has_updated && schedule.pause.is_none() {
        format!(
            "a user has changed the schedule {id:?} as it was resumed, so its missed times may ignore that change: see that its \
             pause and its limit are as its users want"
        )
    } else if is_counted && Requests::read(server, id, 0).await?.is_some_and(|all| all.has_dropped_update()) {
        format!("{server} has dropped a user's update of the schedule {id:?} for this command's: repeat that update")
    } else {
        return Ok(());
    };
    uncertain::name(server, finding).await
}

async fn name_overtaken_deduction(server: &Server, id: &str, (after, until): Span) -> anyhow::Result<()> {
    let finding = format!(
        "the schedule {id:?} skips the times from {} to {}, because it takes actions faster than {server} lets its limit be lowered \
         for them: {}",
        rfc3339(after),
        rfc3339(until),
        missed::BACKFILL
    );
    uncertain::name(server, finding).await
}

/// Backfills what is due while the schedule stays paused, if its overlap policy could drop that together with the delayed time.
async fn catch_up(server: &Server, id: &str, found: Schedule) -> anyhow::Result<()> {
    // The note must go on covering waiting actions, which the pause may drop.
    let may_drop = |it: &Schedule| {
        (it.waiting_times_max() < usize::MAX || overlap::must_start_at_once(it))
            && it.info().buffer_size == 0
            && !it.hides_buffer(server)
            && !it.state().paused
    };
    let mut latest = change::restore(server, id, found).await?;
    for _ in 0..STEPS_MAX {
        let Some(schedule) = latest.filter(may_drop) else { break };
        let Some(pause) = schedule.pause else { break };
        let spans = missed::in_pause(server, id, &schedule, pause).await?;
        let [(after, until)] = spans[..] else { break };
        let until = jitter::dealt_with(server, id, &schedule, until).await?;
        if times(server, id, after, until).await?.is_empty() {
            break;
        }
        latest = make_up(server, id, &schedule, vec![(after, until)], schedule.actions_left(), Some(pause)).await?;
    }
    Ok(())
}

/// Waits for a moment early in a second. Times without jitter are whole seconds, so none is due during the next requests.
async fn between_times() {
    sleep(Duration::from_nanos((SECOND + SECOND / 20 - now() % SECOND).unsigned_abs())).await;
}

/// Takes the next step towards backfilling some spans, which are in order, and returns the schedule as it is then. Its limit
/// has `left` actions for them. The backfill ends its pause, unless that `goes_on`.
async fn make_up(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    mut spans: Vec<Span>,
    left: usize,
    goes_on: Option<Pause>,
) -> anyhow::Result<Option<Schedule>> {
    let (state, until) = (schedule.state(), schedule.counted_until.or(spans.last().map(|(_, until)| *until)));
    if state.limited_actions && schedule.counted_until.is_none() {
        if let Some((count, counted_until)) = count(server, id, &spans, left).await? {
            return deduct(server, id, schedule, count, counted_until, left).await;
        }
        spans.retain(|_| left > 0);
    }
    let refill = (schedule.pause.is_some() && schedule.jitter() > 0 && !server.is_everstep()).then_some(jitter::REFILL);
    let spans = Vec::from_iter(spans.into_iter().map(|(after, end)| (after, end.min(until.unwrap_or(end)))));
    let backfills = refill.iter().chain(&spans).map(|&(after, end)| (start_after(server, after), end));
    let backfills = backfills.filter(|(start, end)| start <= end).map(|(start, end)| BackfillRequest {
        start_time: Some(timestamp(start)),
        end_time: Some(timestamp(end)),
        overlap_policy: 0,
    });
    let mut patch = SchedulePatch { backfill_request: backfills.collect(), ..Default::default() };
    if let Some((pause, taken_until)) = goes_on.zip(until) {
        let pause = Some(Pause { taken_until, ..pause });
        patch.pause = Steps { pause, timing: Some(schedule.timing()), ..Default::default() }.note(&state.notes);
    } else {
        let resumed_after = schedule.pause.and(until);
        let timing = resumed_after.map(|_| schedule.timing());
        let note = Steps { resumed_after, timing, ..Default::default() }.note(&state.notes);
        patch.unpause = if note.is_empty() { "Resumed by everstep".into() } else { note };
    }
    let patched = change::patch(server, id, schedule, patch).await?;
    overlap::name_crossed(server, id, schedule, &spans, schedule.read_at - LAG_MAX).await?;
    Ok(patched)
}

/// Returns the start of a backfill that takes the times after one. Where it would exclude its start, that must be no whole second.
fn start_after(server: &Server, time: i64) -> i64 {
    match server.version.is_before(Version::INCLUSIVE_BACKFILLS) {
        true => (time + MILLISECOND).min(time - time % SECOND + SECOND - 1),
        false => time + MILLISECOND,
    }
}

/// Lowers the limit by `count` of the actions that were `left`. Each action changes the conflict token, so on a slow server a schedule
/// with a short interval would overtake every update that has the token from before the counting.
async fn deduct(
    server: &Server,
    id: &str,
    counted: &Schedule,
    count: usize,
    counted_until: i64,
    left: usize,
) -> anyhow::Result<Option<Schedule>> {
    let Some(latest) = describe(server, id).await? else { return Ok(None) };
    let used = counted.remaining_actions().saturating_sub(latest.remaining_actions());
    if latest.version() != counted.version() || count + used > left {
        return Ok(Some(latest));
    }
    let remaining_actions = latest.stored.remaining_actions - count as i64;
    let timing = Some(Timing { limit: Some(remaining_actions), ..latest.timing() });
    let notes = Steps { counted_until: Some(counted_until), timing, ..latest.steps() }.note(&latest.state().notes);
    change::update(server, id, &latest, ScheduleState { notes, remaining_actions, ..latest.stored.clone() }).await
}

/// Returns how many workflows a backfill of some spans may start with the actions that are `left`, if any, and where it must end.
async fn count(server: &Server, id: &str, spans: &[Span], left: usize) -> Result<Option<(usize, i64)>, Failed> {
    let mut missed = Vec::new();
    for (after, until) in spans {
        missed.extend(all_times(server, id, *after, *until).await?);
    }
    let until = if missed.len() > left { missed[..left].last() } else { spans.last().map(|(_, until)| until) };
    Ok(until.filter(|_| !missed.is_empty()).map(|until| (missed.len().min(left), *until)))
}
