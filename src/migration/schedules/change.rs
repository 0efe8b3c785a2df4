//! Changes the state of a schedule on Temporal at most once, and without reverting a user's pause.
//!
//! A patch has no conflict token, but Temporal ignores one whose request id it has seen. So the id stands for the state that the
//! patch replaces, and of all commands that have read this state, only one changes it. A user's pause can still arrive just
//! before a patch. The scheduler's history shows that, and the pause is then repeated, as is a trigger or a backfill that Temporal
//! has dropped for the patch. That can cross a user's next request in turn, so it is named as uncertain.

use std::fmt::Display;
use std::time::Duration;

use anyhow::{bail, ensure};
use everstep_base::client::MIGRATION_CLIENT;
use proto::temporal::api::schedule::v1::{Schedule as Definition, SchedulePatch, ScheduleState};
use proto::temporal::api::workflowservice::v1::{PatchScheduleRequest, UpdateScheduleRequest};
use tokio::time::{Instant, sleep};

use super::requests::{Request, Requests};
use super::{Schedule, describe, failed_since, missed, outdated_note, scheduler};
use crate::condition::Condition;
use crate::server::{Failed, Server};
use crate::{time_of, uncertain};

/// Temporal keeps only the last of the patches that reach a schedule at once.
const ATTEMPTS_MAX: u32 = 5;
/// How long a busy schedule may take to handle a request, and how often it is asked.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const HAS_CHANGED: &str = "the schedule has changed meanwhile";

/// Pauses or unpauses a schedule that the caller has just read, and returns it as it is then.
pub async fn patch(
    server: &Server,
    id: &str,
    read: &Schedule,
    patch: SchedulePatch,
) -> anyhow::Result<Option<Schedule>> {
    let Some(changed) = send(server, id, read, patch).await? else { return Ok(None) };
    if changed.info().create_time != read.info().create_time {
        let finding = format!(
            "the schedule {id:?} was created anew just before this command's request, and may take times of the earlier one: pause \
             it again if it was meant to be paused"
        );
        uncertain::name(server, finding).await?;
    }
    let since = if changed.follows_failures() { 0 } else { read.read_at };
    let Some(requests) = Requests::read(server, id, since).await? else {
        ensure!(
            changed.is_paused_by_user() || changed.revision() == read.revision().map(|revision| revision + 1),
            "somebody has changed the schedule {id:?} at the same moment as this command: if they have paused it, pause it again"
        );
        return Ok(Some(changed));
    };
    repeat_lost(server, id, changed, &requests).await
}

/// Repeats the requests of users that were lost to the patch of an interrupted command.
pub async fn restore(server: &Server, id: &str, read: Schedule) -> anyhow::Result<Option<Schedule>> {
    if read.is_paused_by_user() {
        return Ok(Some(read));
    }
    let requests = Requests::read(server, id, 0).await?.unwrap_or_default();
    repeat_lost(server, id, read, &requests).await
}

async fn repeat_lost(
    server: &Server,
    id: &str,
    mut read: Schedule,
    requests: &Requests,
) -> anyhow::Result<Option<Schedule>> {
    if requests.may_hide_crossing() {
        uncertain::name_lasting(server, missed::unreadable(server, id)).await?;
    }
    if read.has_note() {
        name_if_out_of_reach(server, id, requests).await?;
        outdated_note::name_overwritten(server, id, requests).await?;
    }
    if let Some(repeated) = repeat_dropped(server, id, requests).await? {
        read = repeated;
    }
    if read.is_paused_by_user() {
        return Ok(Some(read));
    }
    let mut note =
        requests.overwritten_pause().map(|note| if note.is_empty() { "Paused by a user" } else { note }.into());
    if note.is_some() {
        name_repetition(server, id, "a user's pause").await?;
    }
    // A failure may have paused the schedule between two patches that unpause it.
    if let Some(since) = requests.own_since().filter(|_| note.is_none() && read.follows_failures() && !read.is_paused())
    {
        note = failed_since(server, &read, since).await?;
    }
    let Some(pause) = note else { return Ok(Some(read)) };
    send(server, id, &read, SchedulePatch { pause, ..Default::default() }).await
}

/// Names a schedule if its scheduler's history no longer has the request that has left the note, and thus those that have crossed it.
async fn name_if_out_of_reach(server: &Server, id: &str, recent: &Requests) -> anyhow::Result<()> {
    if server.is_everstep() || recent.last(Request::is_own).is_some() || scheduler::is_chasm(server, id).await? {
        return Ok(());
    }
    match Requests::until(server, id, Request::is_own, 0).await? {
        Some(_) => Ok(()),
        None => missed::name_unreadable(server, id).await,
    }
}

/// Repeats a user's patch that Temporal has dropped for the migration's latest, and returns the schedule as it is then. The migration's
/// next patch would hide that one.
pub async fn repeat_dropped(server: &Server, id: &str, requests: &Requests) -> anyhow::Result<Option<Schedule>> {
    let Some((dropped, mut lost)) = requests.lost_patch() else { return Ok(None) };
    if dropped.may_have_run && scheduler::adds_actions(&lost) {
        let finding = format!(
            "{server} may have dropped a user's trigger or backfill of the schedule {id:?} for this command's request: repeat it \
             if it has no workflow"
        );
        uncertain::name(server, finding).await?;
        lost = SchedulePatch { unpause: lost.unpause, ..Default::default() };
    } else {
        name_repetition(server, id, dropped).await?;
    }
    request(server, id, lost, &dropped.repeated_identity(), &dropped.time.to_string()).await?;
    let repeated = describe(server, id).await?;
    let Some(since) = Requests::read(server, id, dropped.time).await? else {
        return missed::name_unreadable(server, id).await.map(|()| repeated);
    };
    for other in since.dropped_with(dropped) {
        let finding = format!(
            "{server} has also dropped {other} of the schedule {id:?}, which this command does not repeat: do that yourself, if it \
             is still wanted"
        );
        uncertain::name(server, finding).await?;
    }
    Ok(repeated)
}

async fn name_repetition(server: &Server, id: &str, request: impl Display) -> anyhow::Result<()> {
    let finding = format!(
        "{request} of the schedule {id:?} has crossed this command's request. The command repeats it, and may cross a further one: do not repeat it \
         yourself, but see that the schedule is paused or not as its users want"
    );
    uncertain::name(server, finding).await
}

/// Leaves a request without effect in the scheduler's history, which tells later commands that they have nothing to do.
pub async fn conclude(server: &Server, id: &str, read: &Schedule) -> anyhow::Result<()> {
    request(server, id, SchedulePatch::default(), MIGRATION_CLIENT, &read.read_at.to_string()).await?;
    if let Some(read) = describe(server, id).await? {
        restore(server, id, read).await?;
    }
    Ok(())
}

/// Of all patches with the same `key`, only the first takes effect.
async fn request(server: &Server, id: &str, patch: SchedulePatch, identity: &str, key: &str) -> Result<(), Failed> {
    let request = PatchScheduleRequest {
        namespace: server.namespace.clone(),
        schedule_id: id.into(),
        patch: Some(patch),
        identity: identity.into(),
        request_id: blake3::hash(key.as_bytes()).to_hex()[..32].into(),
    };
    server.find(request).await.map(drop)
}

async fn send(server: &Server, id: &str, read: &Schedule, patch: SchedulePatch) -> anyhow::Result<Option<Schedule>> {
    let guarded = while_unchanged(server, id, read);
    // A migration's note is unique, but a schedule returns to its own. An update of its limit can bring a revision back.
    let revision = (!read.has_note()).then(|| (read.revision(), time_of(read.info().update_time)));
    for attempt in 0..ATTEMPTS_MAX {
        let key = format!("{attempt} {revision:?} {}", read.stored.notes);
        match request(&guarded, id, patch.clone(), MIGRATION_CLIENT, &key).await {
            Err(failed) if failed.status.message().ends_with(HAS_CHANGED) => return Ok(describe(server, id).await?),
            sent => sent?,
        }
        let (until, mut requests) = (Instant::now() + PATIENCE, Requests::default());
        loop {
            let now = match describe(server, id).await? {
                Some(now) if is_same(&now.stored, &read.stored) => now,
                changed => return Ok(changed),
            };
            if requests.last_own_patch().is_some_and(|sent| sent.time <= time_of(now.info().update_time)) {
                // An update has brought the state back.
                return Ok(Some(now));
            }
            if requests.has_later_patch() {
                break;
            }
            pause_until(until, id).await?;
            requests = Requests::read(server, id, 0).await?.unwrap_or_default();
        }
    }
    bail!("other requests to the schedule {id:?} keep overtaking this command's: run it again")
}

/// Returns the schedule once it has a migration's note, unless that takes too long.
pub async fn await_note(server: &Server, id: &str) -> Result<Option<Schedule>, Failed> {
    let until = Instant::now() + PATIENCE;
    loop {
        match describe(server, id).await? {
            Some(now) if !now.has_note() && Instant::now() < until => sleep(POLL_INTERVAL).await,
            now => return Ok(now.filter(Schedule::has_note)),
        }
    }
}

async fn pause_until(until: Instant, id: &str) -> anyhow::Result<()> {
    ensure!(Instant::now() < until, "the schedule {id:?} has not handled a request: run the command again");
    sleep(POLL_INTERVAL).await;
    Ok(())
}

/// Returns the server for a patch to a schedule that the caller has just read. A repeated one must not replace a user's pause, nor
/// rely on its request id, which a scheduler forgets when it continues as new.
fn while_unchanged(server: &Server, id: &str, read: &Schedule) -> Server {
    let (id, state) = (id.to_owned(), read.stored.clone());
    server.only_while(Condition::seen(server, move |server| {
        let (id, state) = (id.clone(), state.clone());
        async move {
            ensure!(describe(&server, &id).await?.is_some_and(|now| is_same(&now.stored, &state)), HAS_CHANGED);
            Ok(true)
        }
    }))
}

fn is_same(one: &ScheduleState, other: &ScheduleState) -> bool {
    one.paused == other.paused && one.notes == other.notes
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
