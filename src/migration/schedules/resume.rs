//! Ends the pauses of a migration.

use std::time::Duration;

use everstep_base::client::MIGRATION_CLIENT;
use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::schedule::v1::{
    BackfillRequest, Schedule as Definition, ScheduleInfo, SchedulePatch, ScheduleState,
};
use proto::temporal::api::workflowservice::v1::UpdateScheduleRequest;
use statemachine::time::{timestamp, MILLISECOND, SECOND};

use super::{buffer, describe, patch, scheduler, times, triggers, Pause, Schedule, LAG_MAX};
use crate::server::{Failed, Server};
use crate::{now, runs, time_of};

/// How long a server takes to work off a short backfill.
const BACKFILL_TIME: Duration = Duration::from_millis(500);
/// How long Temporal may take to handle a request to a schedule.
const DELAY_MAX: i64 = 60 * SECOND;
/// How often the times are triggered that have passed while earlier ones were.
const TRIGGER_ROUNDS_MAX: usize = 10;
/// Attempts to update a schedule that users update too.
const UPDATES_MAX: usize = 10;

/// Waits for a moment early in a second. Times without jitter are whole seconds, so none is due during the next requests.
pub async fn between_times() {
    tokio::time::sleep(Duration::from_nanos((SECOND + SECOND / 20 - now() % SECOND).unsigned_abs())).await;
}

/// Ends the pause of a migration, and makes up for the times that have passed during it.
async fn resume(server: &Server, id: &str) -> anyhow::Result<()> {
    between_times().await;
    let Some(schedule) = describe(server, id).await? else { return Ok(()) };
    let Some(pause) = schedule.pause else { return Ok(()) };
    if schedule.state().paused {
        return Ok(patch(server, id, SchedulePatch { pause: schedule.state().notes, ..Default::default() }).await?);
    }
    let server = &super::unless_paused_by_user(server, id);
    let taken_until = match schedule.info().buffer_size > 0 || schedule.hides_buffer(server) {
        true if server.is_everstep() => triggers::kept_until(server, id, &schedule, pause.time).await?,
        true => scheduler::handled(server, id, pause.time - LAG_MAX, true).await?.unwrap_or(pause.time),
        false => pause.taken_until,
    };
    // The pause may be older than a schedule that an export has created.
    let info = ScheduleInfo { buffer_size: 0, create_time: None, ..schedule.info_as_paused() };
    let after = super::remains_after(server, id, &schedule, info, taken_until).await?;
    let (state, mut until) = (schedule.state(), now());
    if schedule.jitter() > 0 && time_of(schedule.info().create_time) > pause.time {
        // A new schedule does not take a nominal time from before its creation, even if jitter delays it until later.
        let latest = until.saturating_add(schedule.jitter());
        let (all, own) = (times(server, id, after, latest).await?, times(server, id, until, latest).await?);
        until = all.into_iter().find(|time| *time > until && !own.contains(time)).unwrap_or(until);
    }
    let mut spans = Vec::from_iter(buffer::passed_over(&schedule).into_iter().chain([(after, until)]));
    if state.limited_actions {
        return resume_with_limit(server, id, schedule, pause, spans).await;
    }
    let unpause = if state.notes.is_empty() { "Resumed by everstep".into() } else { state.notes };
    if resume_by_triggers(server, id, &schedule, &unpause, &mut spans).await? {
        return Ok(());
    }
    let may_lag = !server.is_everstep()
        && schedule.jitter() == 0
        && !times(server, id, until, until + DELAY_MAX).await?.is_empty();
    // After an update, nothing would tell the waiting times apart from triggered actions.
    let has_buffer = schedule.info().buffer_size > 0
        || matches!(schedule.policies().overlap_policy(), Policy::BufferAll | Policy::BufferOne);
    if may_lag && !has_buffer {
        return resume_before_next_time(server, id, schedule, (after, until)).await;
    }
    let backfill_request =
        spans.into_iter().flat_map(|(after, until)| backfill(after, until).backfill_request).collect();
    patch(server, id, SchedulePatch { unpause, backfill_request, ..Default::default() }).await?;
    // A description waits until the schedule has handled the request.
    if may_lag && describe(server, id).await?.is_some() {
        if let Some(resumed) =
            scheduler::handled(server, id, until - LAG_MAX, false).await?.filter(|time| *time > until + MILLISECOND)
        {
            patch(server, id, backfill(until, resumed)).await?;
        }
    }
    Ok(())
}

/// Triggers the times in `spans`, and resumes the schedule. Returns false if `spans` are left for a backfill.
async fn resume_by_triggers(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    unpause: &str,
    spans: &mut Vec<(i64, i64)>,
) -> Result<bool, Failed> {
    // The times that wait already are dropped if the running workflow closes, so the note goes on naming them.
    let waiting = schedule.pause.filter(|_| schedule.info().buffer_size > 0);
    for _ in 0..TRIGGER_ROUNDS_MAX {
        let Some(missed) = triggers::missed(server, id, schedule, spans).await? else { break };
        let mut time = spans.last().map_or(0, |(after, _)| *after);
        if missed.len() <= 1 {
            let last = match missed.first() {
                Some(due) => triggers::trigger(server, id, schedule, *due).await?,
                None => SchedulePatch::default(),
            };
            let (request, after) =
                (SchedulePatch { unpause: unpause.into(), ..last }, missed.into_iter().fold(time, i64::max));
            return triggers::unpause(server, id, request, after).await.map(|()| true);
        }
        for due in missed {
            // Each trigger moves the note on, so that a command which is killed and run again does not repeat it.
            time = time.max(due);
            let pause = Pause { taken_until: waiting.map_or(time, |pause| pause.taken_until), time };
            let trigger = triggers::trigger(server, id, schedule, due).await?;
            patch(server, id, SchedulePatch { pause: pause.note(&schedule.state().notes), ..trigger }).await?;
        }
        between_times().await;
        *spans = vec![(time, now())];
    }
    Ok(false)
}

/// Resumes a schedule with a limit of actions, which a backfill neither obeys nor counts against.
async fn resume_with_limit(
    server: &Server,
    id: &str,
    schedule: Schedule,
    pause: Pause,
    spans: Vec<(i64, i64)>,
) -> anyhow::Result<()> {
    let (mut state, info) = (schedule.state(), schedule.info());
    // An interrupted command may have made a backfill.
    let backfilled =
        info.recent_actions.iter().filter(|action| time_of(action.actual_time) > pause.time + LAG_MAX).count();
    state.remaining_actions = (state.remaining_actions - backfilled as i64).max(0);
    for (after, until) in spans {
        let mut missed = times(server, id, after, until).await?;
        missed.truncate(usize::try_from(state.remaining_actions - info.buffer_size).unwrap_or_default());
        let Some(last) = missed.last() else { continue };
        match triggers::missed(server, id, &schedule, &[(after, *last)]).await? {
            None => patch(server, id, backfill(after, *last)).await?,
            Some(all) => {
                for due in all {
                    patch(server, id, triggers::trigger(server, id, &schedule, due).await?).await?;
                }
            }
        }
        tokio::time::sleep(BACKFILL_TIME).await;
        // The overlap policy may have skipped some.
        let actions = |info: &ScheduleInfo| info.action_count + info.buffer_size;
        let counted = describe(server, id).await?.map_or(0, |later| actions(&later.info()) - actions(&info));
        let room = schedule.waiting_times_max().saturating_sub(info.buffer_size as usize);
        state.remaining_actions -= usize::try_from(counted).unwrap_or_default().max(room).min(missed.len()) as i64;
    }
    set_state(server, id, state).await
}

/// Resumes a schedule of Temporal that is soon due. Temporal skips the times until it gets round to the request, and tells
/// when that was only for an update.
async fn resume_before_next_time(
    server: &Server,
    id: &str,
    schedule: Schedule,
    (after, until): (i64, i64),
) -> anyhow::Result<()> {
    let state = schedule.state();
    let pause = Pause { taken_until: until, time: until }.note(&state.notes);
    patch(server, id, SchedulePatch { pause, ..backfill(after, until) }).await?;
    set_state(server, id, state).await?;
    let resumed = describe(server, id).await?.map_or(0, |schedule| time_of(schedule.info().update_time));
    if resumed > until + MILLISECOND {
        patch(server, id, backfill(until, resumed)).await?;
    }
    Ok(())
}

fn backfill(after: i64, until: i64) -> SchedulePatch {
    let (start_time, end_time) = (Some(timestamp(after + MILLISECOND)), Some(timestamp(until)));
    SchedulePatch {
        backfill_request: vec![BackfillRequest { start_time, end_time, overlap_policy: 0 }],
        ..Default::default()
    }
}

/// Replaces the migration's pause. An update has the whole definition, so its conflict token keeps it from reverting a user's.
async fn set_state(server: &Server, id: &str, state: ScheduleState) -> anyhow::Result<()> {
    for _ in 0..UPDATES_MAX {
        // Temporal ignores an update with an old token, and does not tell.
        let Some(schedule) = describe(server, id).await?.filter(|it| it.pause.is_some()) else { return Ok(()) };
        let definition = schedule.described.schedule.unwrap_or_default();
        let request = UpdateScheduleRequest {
            namespace: server.namespace.clone(),
            schedule_id: id.into(),
            schedule: Some(Definition { state: Some(state.clone()), ..definition }),
            conflict_token: schedule.described.conflict_token,
            identity: MIGRATION_CLIENT.into(),
            request_id: uuid::Uuid::new_v4().to_string(),
            ..Default::default()
        };
        match server.find(request).await {
            Err(failed) if failed.status.message().contains("conflict token") => {}
            answer => drop(answer?),
        }
    }
    anyhow::bail!("the schedule {id:?} keeps changing, and is still paused: run the command again")
}

pub async fn resume_all(server: &Server, ids: Vec<String>) -> anyhow::Result<()> {
    let ids = futures::stream::iter(ids).map(Ok);
    ids.try_for_each_concurrent(runs::CONCURRENCY, |id| async move { resume(server, &id).await }).await
}
