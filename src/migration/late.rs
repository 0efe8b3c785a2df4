//! Refuses to go on while a request to Temporal may still arrive.
//!
//! A deadline travels as a duration, so Temporal carries out a request that a proxy or the network has held back for any time.
//! A late one could pause a schedule, repeat its times, or close or reopen a task queue. So the namespace's data has a mark
//! until all such requests are answered. After one that was not, only the operator can vouch for its deadline.

use std::future::Future;

use anyhow::ensure;

use crate::records::Records;
use crate::server::Server;
use crate::{owner, schedules, turn};

const MARKS: Records = Records("everstep-unanswered");

#[derive(Debug, thiserror::Error)]
#[error(
    "a request to change a schedule or a task queue may still be under way to {0}, which would carry it out however late it comes. \
     If no proxy holds requests back beyond their deadline, or you have restarted it since, run the command again with \
     --trust-deadlines"
)]
pub struct MayArrive(String);

/// Fails if an earlier command may have left a request unanswered.
pub async fn require_none(server: &Server) -> anyhow::Result<()> {
    if server.is_everstep() || server.trusts_deadlines {
        return Ok(());
    }
    let may_arrive = match can_record(server).await? {
        true => !MARKS.read(server).await?.is_empty(),
        false => schedules::any_has_note(server).await?,
    };
    ensure!(!may_arrive, MayArrive(server.to_string()));
    Ok(())
}

/// Like [`require_none`], for an `undo`. Where no command can record it, a request to pause a schedule may have left no trace yet.
pub async fn require_no_pause(server: &Server) -> anyhow::Result<()> {
    require_none(server).await?;
    if server.is_everstep() || server.trusts_deadlines || can_record(server).await? {
        return Ok(());
    }
    // This changes nothing.
    let is_unrecorded = match owner::put_all_data(server, Vec::<(String, _)>::new()).await {
        Err(failed) if failed.is_not_offered() => true,
        answer => answer.map(|()| server.follows_unrecorded())?,
    };
    ensure!(!is_unrecorded || schedules::ids(server).await?.is_empty(), MayArrive(server.to_string()));
    Ok(())
}

/// Runs changes of schedules or task queues. Fails if a request for them, or for earlier ones, may still arrive.
pub async fn watch<T>(server: &Server, changes: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    if server.is_everstep() {
        return changes.await;
    }
    let mut marks = Vec::from_iter(MARKS.read(server).await?.into_keys());
    let is_first = marks.is_empty();
    // A `finish` that has failed for a request of its own still reopens the source.
    ensure!(server.trusts_deadlines || marks.iter().all(|key| MARKS.is_own(key)), MayArrive(server.to_string()));
    if can_record(server).await? {
        marks.push(MARKS.put(server, "true".into()).await?);
    }
    let before = server.unanswered();
    let changed = changes.await;
    let settled = match server.trusts_deadlines || is_first && server.unanswered() == before {
        true => Records::clear(server, marks).await.map_err(Into::into),
        false => Err(MayArrive(server.to_string()).into()),
    };
    changed.and_then(|changed| settled.map(|()| changed))
}

/// Returns false where no command has written the namespace's data, or none may.
pub async fn can_record(server: &Server) -> anyhow::Result<bool> {
    Ok(owner::data(server, turn::KEY).await?.is_some())
}
