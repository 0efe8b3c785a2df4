//! Changes the state of a schedule on Temporal at most once, and without reverting a user's pause.
//!
//! A patch has no conflict token, but Temporal ignores one whose request id it has seen. So the id stands for the state that the
//! patch replaces, and of all commands that have read this state, only one changes it. A user's pause can still arrive just
//! before a patch. The scheduler's history shows that, and the pause is then repeated.

use std::time::Duration;

use anyhow::{bail, ensure};
use everstep_base::client::MIGRATION_CLIENT;
use proto::temporal::api::schedule::v1::{Schedule as Definition, SchedulePatch, ScheduleState};
use proto::temporal::api::workflowservice::v1::{PatchScheduleRequest, UpdateScheduleRequest};
use tokio::time::{sleep, Instant};

use super::{describe, scheduler, Schedule};
use crate::condition::Condition;
use crate::server::Server;

/// Temporal keeps only the last of the patches that reach a schedule at once.
const ATTEMPTS_MAX: u32 = 5;
/// How long a busy schedule may take to handle a request, and how often it is asked.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Pauses or unpauses a schedule that the caller has just read, and returns it as it is then.
pub async fn patch(
    server: &Server,
    id: &str,
    read: &Schedule,
    patch: SchedulePatch,
) -> anyhow::Result<Option<Schedule>> {
    let Some(changed) = send(server, id, read, patch).await? else { return Ok(None) };
    if changed.is_paused_by_user() || changed.revision() == read.revision().map(|revision| revision + 1) {
        return Ok(Some(changed));
    }
    let Some(last) = scheduler::last_change_of_user(server, id).await? else {
        bail!("somebody has changed the schedule {id:?} at the same moment as this command: if they have paused it, pause it again");
    };
    repeat_pause(server, id, changed, last).await
}

/// Repeats a user's pause that the patch of an interrupted command has overwritten.
pub async fn restore_pause(server: &Server, id: &str, read: Schedule) -> anyhow::Result<Option<Schedule>> {
    if read.is_paused_by_user() {
        return Ok(Some(read));
    }
    let last = scheduler::last_change_of_user(server, id).await?;
    repeat_pause(server, id, read, last.unwrap_or_default()).await
}

async fn repeat_pause(
    server: &Server,
    id: &str,
    read: Schedule,
    of_user: ScheduleState,
) -> anyhow::Result<Option<Schedule>> {
    if !of_user.paused {
        return Ok(Some(read));
    }
    let pause = if of_user.notes.is_empty() { "Paused by a user".into() } else { of_user.notes };
    send(server, id, &read, SchedulePatch { pause, ..Default::default() }).await
}

async fn send(server: &Server, id: &str, read: &Schedule, patch: SchedulePatch) -> anyhow::Result<Option<Schedule>> {
    let guarded = unless_paused_by_user(server, id);
    // A migration's note is unique, but a schedule returns to its own.
    let revision = read.revision().filter(|_| read.pause.is_none() && !read.is_resuming());
    for attempt in 0..ATTEMPTS_MAX {
        let hash = blake3::hash(format!("{attempt} {revision:?} {}", read.stored.notes).as_bytes());
        let request = PatchScheduleRequest {
            namespace: server.namespace.clone(),
            schedule_id: id.into(),
            patch: Some(patch.clone()),
            identity: MIGRATION_CLIENT.into(),
            request_id: uuid::Uuid::from_slice(&hash.as_bytes()[..16])?.to_string(),
        };
        guarded.find(request).await?;
        let (until, mut is_dropped) = (Instant::now() + PATIENCE, false);
        loop {
            match describe(server, id).await? {
                Some(now) if (now.stored.paused, &now.stored.notes) == (read.stored.paused, &read.stored.notes) => {}
                changed => return Ok(changed),
            }
            if is_dropped {
                break;
            }
            pause_until(until, id).await?;
            is_dropped = scheduler::has_later_patch(server, id).await?;
        }
    }
    bail!("other requests to the schedule {id:?} keep overtaking this command's: run it again")
}

async fn pause_until(until: Instant, id: &str) -> anyhow::Result<()> {
    ensure!(Instant::now() < until, "the schedule {id:?} has not handled a request: run the command again");
    sleep(POLL_INTERVAL).await;
    Ok(())
}

/// Returns the server for changes to a schedule that the caller has just read. A repeated one must not replace a user's pause.
fn unless_paused_by_user(server: &Server, id: &str) -> Server {
    let id = id.to_owned();
    server.only_while(Condition::seen(server, move |server| {
        let id = id.clone();
        async move {
            let is_paused = describe(&server, &id).await?.is_some_and(|it| it.is_paused_by_user());
            ensure!(!is_paused, "a user has paused the schedule {id:?} meanwhile: run the command again");
            Ok(true)
        }
    }))
}

/// Replaces the state of a schedule, unless that has changed since it was read. Returns it as it is then.
pub async fn update(
    server: &Server,
    id: &str,
    read: &Schedule,
    state: ScheduleState,
) -> anyhow::Result<Option<Schedule>> {
    let request = UpdateScheduleRequest {
        namespace: server.namespace.clone(),
        schedule_id: id.into(),
        schedule: Some(Definition { state: Some(state), ..read.described.schedule.clone().unwrap_or_default() }),
        conflict_token: read.described.conflict_token.clone(),
        identity: MIGRATION_CLIENT.into(),
        request_id: uuid::Uuid::new_v4().to_string(),
        ..Default::default()
    };
    match server.find(request).await {
        Err(failed) if failed.status.message().contains("conflict token") => {}
        answer => drop(answer?),
    }
    let until = Instant::now() + PATIENCE;
    loop {
        match describe(server, id).await? {
            Some(now) if now.described.conflict_token == read.described.conflict_token => {
                pause_until(until, id).await?
            }
            changed => return Ok(changed),
        }
    }
}
