//! Restores a cluster to a moment, into the data directory of one node. It becomes a new cluster, which others cannot mistake for the
//! original one; its other nodes get their replicas from this one.

use std::path::Path;

use anyhow::{bail, ensure, Context};
use bytes::Bytes;
use futures::TryStreamExt;
use prost::Message;
use proto::everstep::peer::v1::SnapshotManifest;
use statemachine::{op, state, Format};

use super::objects::{file, stored_clusters, StoredCluster};
use super::{log_piece, Storage};
use crate::config::Config;
use crate::raft::{Command, Rebuild, StoppedNode};
use crate::storage::{blocking, RestoringDirectory, StorageConfig};

/// Result of a restore.
pub struct Restored {
    /// The moment to which the cluster was restored, in nanoseconds since the epoch.
    pub moment: i64,
    /// Name of the original cluster.
    pub cluster_id: String,
}

/// Restores the cluster `uuid`, or the only one that has the moment. Without a moment, the latest one is used. `config` describes the node
/// that will run with the data, and the other members.
pub async fn restore(
    storage: &Storage,
    uuid: Option<&str>,
    moment: Option<i64>,
    config: &Config,
) -> anyhow::Result<Restored> {
    let (cluster, moment) = choose(stored_clusters(storage).await?, uuid, moment)?;
    let directory = blocking::in_place(|| RestoringDirectory::create(&config.data_dir))?;
    let node = open(&directory.path(), config)?;
    for shard in 0..cluster.shards.len() {
        let mut replica = blocking::in_place(|| node.rebuild(u32::try_from(shard)?).map_err(anyhow::Error::from))?;
        let rebuilt = rebuild(storage, &cluster, shard, moment, &mut replica);
        rebuilt.await.with_context(|| format!("shard {shard}"))?;
        if shard == 0 {
            blocking::in_place(|| replica.apply_last(new_cluster(config, moment)))?;
        }
        blocking::in_place(|| replica.finish())?;
    }
    blocking::in_place(|| {
        node.close();
        directory.finish()
    })?;
    Ok(Restored { moment, cluster_id: cluster.cluster_id })
}

fn open(directory: &Path, config: &Config) -> anyhow::Result<StoppedNode> {
    Ok(blocking::in_place(|| StoppedNode::open(directory, config.node_id, StorageConfig::default()))?)
}

/// Chooses the cluster that has the moment. If several have it, the caller must name one.
fn choose(
    clusters: Vec<StoredCluster>,
    uuid: Option<&str>,
    moment: Option<i64>,
) -> anyhow::Result<(StoredCluster, i64)> {
    let latest = |cluster: &StoredCluster| cluster.ranges().last().map(|range| range.until);
    let has = |cluster: &StoredCluster, time: i64| {
        cluster.ranges().iter().any(|range| (range.from..=range.until).contains(&time))
    };
    let named = clusters.into_iter().filter(|cluster| uuid.is_none_or(|uuid| uuid == cluster.uuid));
    let is_restorable =
        |cluster: &StoredCluster| moment.map_or(latest(cluster).is_some(), |moment| has(cluster, moment));
    let mut found: Vec<StoredCluster> = named.filter(is_restorable).collect();
    if found.len() > 1 {
        let names: Vec<_> = found.iter().map(|cluster| format!("{} ({})", cluster.uuid, cluster.cluster_id)).collect();
        bail!("several clusters can be restored, choose one with --cluster: {}", names.join(", "));
    }
    let cluster = found.pop().context("there is no backup of this moment: see `everstep backup list`")?;
    let moment = moment.or(latest(&cluster)).context("no backup is complete")?;
    Ok((cluster, moment))
}

/// Installs a snapshot and applies the log up to the moment.
async fn rebuild(
    storage: &Storage,
    cluster: &StoredCluster,
    shard: usize,
    moment: i64,
    replica: &mut Rebuild,
) -> anyhow::Result<()> {
    let (folder, objects) = (cluster.folder(shard), &cluster.shards[shard]);
    let snapshot = objects.snapshot_for(moment).context("no snapshot")?;
    let manifest = storage.read(&format!("{folder}/{}", snapshot.path())).await?;
    let manifest = SnapshotManifest::decode(manifest).context("damaged snapshot")?;
    let mut receiver = blocking::in_place(|| replica.receive(manifest.clone()))?;
    for found in &manifest.files {
        let path = format!("{folder}/{}", file(&found.hash));
        let mut parts = std::pin::pin!(storage.read_parts(&path, found.size));
        while let Some(data) = parts.try_next().await? {
            blocking::in_place(|| receiver.write(&data))?;
        }
    }
    blocking::in_place(|| replica.install(&receiver.finish()?))?;
    for piece in objects.log_after(snapshot.index) {
        let data = storage.read(&format!("{folder}/{}", piece.path())).await?;
        let entries = blocking::in_place(|| log_piece::read(&data)).with_context(|| piece.path())?;
        if !blocking::in_place(|| replica.apply(entries, moment))? {
            break;
        }
    }
    ensure!(replica.last() >= snapshot.index, "the snapshot is incomplete");
    Ok(())
}

/// Returns the command that makes the restored rows a new cluster with the configured nodes.
fn new_cluster(config: &Config, moment: i64) -> Command {
    let others = config.peers.iter().filter(|peer| peer.id != config.node_id);
    let own = state::Node {
        node_id: config.node_id,
        peer_address: config.advertised_peer_address(),
        ..state::Node::default()
    };
    let others = others.map(|peer| state::Node {
        node_id: peer.id,
        peer_address: peer.address.clone(),
        ..state::Node::default()
    });
    let restore = op::RestoreCluster {
        cluster_id: config.cluster_id.clone(),
        uuid: uuid::Uuid::new_v4().to_string(),
        node_id: config.node_id,
        nodes: std::iter::once(own).chain(others).collect(),
    };
    let proposal = op::Proposal {
        stamp: Some(op::Stamp { now: moment, seed: Bytes::copy_from_slice(&rand::random::<[u8; 16]>()) }),
        op: Some(op::Op { kind: Some(op::op::Kind::RestoreCluster(restore)) }),
        op_id: Bytes::copy_from_slice(&rand::random::<[u8; 8]>()),
        format: Format::NEWEST.number(),
        ..op::Proposal::default()
    };
    Command::new(proposal.encode_to_vec().into(), Format::NEWEST)
}
