//! Completes a restore that is spread over several nodes, because one could not hold all data. Each node rebuilds the shards of
//! which it is the first voter. They then get further voters like any other shard.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_base::{blocking, boxed, periodic};
use everstep_cluster::{Server, Target};
use everstep_raft::StoppedNode;
use statemachine::state::BackupMoment;
use statemachine::tables;
use tokio::time::Instant;

use super::restore::restore_shard;
use super::{Keys, StoredCluster, open_existing};

const RETRY_DELAY: Duration = Duration::from_secs(10);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns once this node has all the shards that it should rebuild. `keys` are those of the backup.
#[boxed]
pub async fn rebuild_own_shards(server: Arc<Server>, keys: Keys) {
    let mut changed = server.directory.row_versions.watch_cluster();
    while server.directory.cluster().is_none() && changed.changed().await.is_ok() {}
    let Some(source) = server.directory.cluster().and_then(|cluster| cluster.restored_from.clone()) else { return };
    let mut delay = RETRY_DELAY;
    while let Err(error) = everstep_objectstore::patiently(rebuild_missing(&server, &source, &keys)).await {
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot rebuild this node's shards from the backup yet; trying again"
        );
        periodic::wait(delay).await;
        delay = RETRY_DELAY_MAX.min(delay * 2);
    }
}

async fn rebuild_missing(server: &Arc<Server>, source: &BackupMoment, keys: &Keys) -> anyhow::Result<()> {
    let (groups, node_id) = (&server.groups, server.directory.this_node());
    let mut own = tables::placements(&server.router.read(Target::System, Instant::now() + READ_TIMEOUT).await?)?;
    own.retain(|place| place.from_backup && place.voters == [node_id] && !groups.has_data(place.shard));
    if own.is_empty() {
        return Ok(());
    }
    let storage = open_existing(&source.storage, keys.clone())?;
    let mut cluster = StoredCluster::read(&storage, &source.uuid).await?;
    for shard in own.into_iter().map(|place| place.shard) {
        ensure!((shard as usize) < cluster.shards.len(), "{storage} has no shard {shard} of {}", source.uuid);
        tracing::info!(shard, "rebuilding a shard from the backup");
        let directory = groups.directory(shard);
        let staging = blocking::in_place(|| directory.staging())?;
        let node = blocking::in_place(|| StoppedNode::open(&staging, node_id, groups.resources().config.clone()))?;
        let replica = restore_shard(
            &storage,
            &mut cluster,
            (shard as usize, source.moment),
            source.is_for_standby,
            &node,
            &mut Vec::new(),
        )
        .await?;
        let adopted = blocking::in_place(|| {
            let built = node.directory(shard);
            replica.finish()?;
            node.close();
            directory.adopt(built.path())
        });
        adopted.with_context(|| format!("shard {shard}"))?;
    }
    Ok(())
}
