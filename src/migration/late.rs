//! Refuses to go on while a request to Temporal may still arrive.
//!
//! A deadline travels as a duration, so Temporal carries out a request that a proxy or the network has held back for any time.
//! A late one could pause a schedule, repeat its times, or close or reopen a task queue. So the namespace's data names the command
//! that sends such requests until all are answered. After one that was not, only the operator can vouch for its deadline.

use std::future::Future;

use anyhow::ensure;

use crate::server::Server;
use crate::{owner, schedules, turn};

const KEY: &str = "everstep-unanswered";

/// Fails if an earlier command may have left a request unanswered.
pub async fn require_none(server: &Server) -> anyhow::Result<()> {
    if server.is_everstep() || server.trusts_deadlines {
        return Ok(());
    }
    let data = owner::all_data(server).await?;
    let may_arrive = match data.contains_key(turn::KEY) {
        true => data.get(KEY).is_some_and(|command| !command.is_empty()),
        // A command that may not write the data leaves only its notes.
        false => schedules::any_has_note(server).await?,
    };
    ensure!(!may_arrive, refusal(server));
    Ok(())
}

/// Runs changes of schedules or task queues. Fails if a request for them, or for earlier ones, may still arrive.
pub async fn watch<T>(server: &Server, changes: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    if server.is_everstep() {
        return changes.await;
    }
    let mut data = owner::all_data(server).await?;
    let (can_record, earlier) = (data.contains_key(turn::KEY), data.remove(KEY).filter(|it| !it.is_empty()));
    // A `finish` that has failed for a request of its own still reopens the source.
    ensure!(server.trusts_deadlines || earlier.as_ref().is_none_or(|it| *it == *turn::OWN), refusal(server));
    if can_record {
        owner::put_data(server, KEY, turn::OWN.clone()).await?;
    }
    let before = server.unanswered();
    let changed = changes.await;
    let settled = async {
        ensure!(server.trusts_deadlines || earlier.is_none() && server.unanswered() == before, refusal(server));
        if can_record {
            owner::put_data(server, KEY, String::new()).await?;
        }
        Ok(())
    };
    let settled = settled.await;
    changed.and_then(|changed| settled.map(|()| changed))
}

fn refusal(server: &Server) -> String {
    format!(
        "a request to change a schedule or a task queue may still be under way to {server}, which would carry it out however late \
         it comes. If no proxy holds requests back beyond their deadline, or you have restarted it since, run the command again with \
         --trust-deadlines"
    )
}
