//! Pauses the schedules of a source for the cut.

use std::time::Duration;

use anyhow::bail;
use proto::everstep::migration_service::v1::SuspendScheduleRequest;
use proto::temporal::api::schedule::v1::SchedulePatch;
use tokio::time::{Instant, sleep};

use super::note::Steps;
use super::{
    Obstacle, Pause, STEPS_MAX, Schedule, backfill, change, describe, jitter, overlap, remains_after, resume,
    taken_over,
};
use crate::server::{Failed, Server};
use crate::{now, uncertain};

/// How long a schedule may take to learn that its workflow has closed, and how often it is asked.
const REFRESH_MAX: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// The reason why a schedule cannot be moved or resumed at present.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(pub String);

/// Fails with [`Refused`] if the pause could skip or repeat a time.
pub async fn require_possible(server: &Server, id: &str, schedule: &Schedule) -> anyhow::Result<()> {
    if server.is_everstep() || schedule.pause.is_some() {
        return Ok(());
    }
    jitter::require_known(server, id, schedule).await?;
    overlap::require_no_skips(server, id, schedule).await
}

/// Pauses a schedule unless it is paused, and returns it as it is then.
pub async fn pause(server: &Server, id: &str, obstacle: Option<Obstacle>) -> anyhow::Result<Option<Schedule>> {
    let mut had_note = false;
    for _ in 0..STEPS_MAX {
        let Some(mut schedule) = describe_informed(server, id).await? else { return Ok(None) };
        if let Some(obstacle) = obstacle {
            obstacle.require_paused_by_user(&schedule)?;
        }
        if schedule.is_resuming() {
            resume::resume(server, id).await?;
            had_note = true;
            continue;
        }
        let may_be_taken_over = !schedule.has_note() && !schedule.is_as_created();
        if may_be_taken_over && taken_over::name(server, id, &schedule, had_note).await?.is_some() {
            continue;
        }
        if may_be_taken_over && (had_note || server.interrupted_since().is_some()) {
            backfill::check(server, id).await?;
            // The new pause would hide a user's that an earlier command's last request has ended.
            let Some(restored) = change::restore(server, id, schedule).await? else { return Ok(None) };
            schedule = restored;
        }
        uncertain::require_no_new(server).await?;
        require_possible(server, id, &schedule).await?;
        if schedule.is_paused() {
            return change::restore(server, id, schedule).await;
        }
        let before = match jitter::taken_early(server, id, &schedule).await? {
            Some(due) => due,
            None => jitter::dealt_with(server, id, &schedule, schedule.worked_until()).await?,
        };
        let taken_until = remains_after(server, id, &schedule, schedule.info(), before).await?;
        let paused = if server.is_everstep() {
            let (namespace, schedule_id) = (server.namespace.clone(), id.into());
            server.find(SuspendScheduleRequest { namespace, schedule_id, taken_until }).await?;
            describe(server, id).await?
        } else {
            let (pause, timing) = (Some(Pause { taken_until, time: now() }), Some(schedule.timing()));
            let pause = Steps { pause, timing, ..Default::default() }.note(&schedule.state().notes);
            change::patch(server, id, &schedule, SchedulePatch { pause, ..Default::default() }).await?
        };
        if paused.as_ref().is_none_or(Schedule::is_paused) {
            return Ok(paused);
        }
    }
    bail!("the schedule {id:?} keeps changing, and is not paused: run the command again")
}

/// Describes a schedule once it knows how its workflows have ended, if that can pause it. Temporal's schedules learn that
/// at their next time, or shortly after they were described.
async fn describe_informed(server: &Server, id: &str) -> Result<Option<Schedule>, Failed> {
    let until = Instant::now() + REFRESH_MAX;
    loop {
        let schedule = describe(server, id).await?;
        if Instant::now() >= until || !schedule.as_ref().is_some_and(Schedule::may_be_about_to_pause) {
            return Ok(schedule);
        }
        sleep(REFRESH_INTERVAL).await;
    }
}
