//! Waits until a step of a migration outlasts a disaster of an Everstep cluster. A recovery can go on from any node, and a restore
//! from the continuous backup, so they must all have the step. Without its seal, a source would serve beside the target. Without
//! its import, a target would have nothing once the source is deleted.

use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, sleep};

use crate::server::Server;
use crate::to_everstep::SEALING_TIME;
use crate::{Concessions, messages};

/// How long a node or a backup may take to catch up, as after a restart.
const PATIENCE: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Waits until all nodes and the backup have the namespace as it is now. Returns the reason if they may not.
pub async fn obstacle(server: &Server) -> anyhow::Result<Option<String>> {
    obstacle_within(server, PATIENCE).await
}

/// Like [`obstacle`], but does not wait for a node or a backup that is failing.
pub async fn present_obstacle(server: &Server) -> anyhow::Result<Option<String>> {
    obstacle_within(server, Duration::ZERO).await
}

async fn obstacle_within(server: &Server, patience: Duration) -> anyhow::Result<Option<String>> {
    let (until, mut is_noted) = (Instant::now() + patience, false);
    while server.is_everstep() {
        let Some(lacking) = server.lacking().await? else {
            return Ok(Some(format!(
                "{server} runs version 0.3.0, which cannot tell what its nodes have (upgrade it)"
            )));
        };
        if lacking.is_empty() {
            break;
        }
        let names = lacking.join(" and ");
        if Instant::now() >= until {
            let advice = "mend what `everstep cluster status` reports, or complete an upgrade";
            return Ok(Some(format!("{server} cannot bring {names} up to date ({advice})")));
        }
        if !std::mem::replace(&mut is_noted, true) {
            eprintln!("waiting for {names} of {server}");
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(None)
}

/// Fails unless the source's seal is everywhere, or the operator does without that. Before the seal, this spares a pause in vain.
pub async fn require_for_seal(source: &Server, concessions: Concessions) -> anyhow::Result<()> {
    if concessions.allow_partial_seal {
        return Ok(());
    }
    let Some(obstacle) = obstacle(source).await? else { return Ok(()) };
    bail!(
        "{obstacle}, so a recovery or restore could lose the seal, and serve the namespace beside the target. Run `finish` \
         again after that, or add --allow-partial-seal"
    )
}

/// Waits until a seal is in force: the leaders know of it, and what was admitted or sent before it has arrived.
pub async fn await_seal(source: &Server, concessions: Concessions) -> anyhow::Result<()> {
    match concessions.allow_partial_seal {
        // This waits for the nodes that work.
        true => source.lacking().await.map(drop)?,
        false => require_for_seal(source, concessions).await?,
    }
    sleep(SEALING_TIME).await;
    messages::require_delivered(source).await
}
