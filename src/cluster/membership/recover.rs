//! Recovers a cluster from its only surviving node, by changing that node's data while it is stopped.
//!
//! The node becomes the only voter of each of its Raft groups, and a new system shard entry removes the lost nodes from
//! the cluster's rows. Each data shard may have lost its last entries, so it gets a `Resync` entry, which makes its
//! workflows request again what they are waiting for (`statemachine::resync`). The cluster gets a new UUID, so that
//! lost nodes that come back cannot talk to it.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use everstep_raft::{Command, Origin, Replica, StoppedNode};
use everstep_storage::{identity, record_cluster, StorageConfig};
use proto::Message;
use statemachine::{op, tables, Format};

use super::bootstrap::BootstrapError;
use crate::SYSTEM_SHARD;

const NO_CLUSTER: &str = "the node's data does not contain the cluster: it had not finished joining";

/// A stopped node whose cluster can be recovered.
pub struct Recovery {
    node_id: u64,
    data_dir: PathBuf,
    lost: Vec<u64>,
    /// The cluster's UUID and seal number before the recovery.
    earlier: (String, u32),
    /// All replicas by shard, the system shard first.
    replicas: Vec<Replica>,
    // Declared last so that it is dropped after the replicas, which use it.
    stopped: StoppedNode,
}

impl Recovery {
    /// Opens the data directory and checks that a recovery is possible. Only applies entries that are committed.
    pub fn open(data_dir: &Path, node_id: u64, cluster_id: &str) -> Result<Self, BootstrapError> {
        let refused = BootstrapError::Refused;
        if !data_dir.join("state").is_dir() {
            return Err(refused(format!("{} contains no data of a node", data_dir.display())));
        }
        if let Some((owner, _)) = identity::owner(data_dir)?.filter(|(owner, _)| *owner != node_id) {
            return Err(refused(format!("the data directory belongs to node {owner}: use `node_id = {owner}`")));
        }
        let stopped = StoppedNode::open(data_dir, node_id, StorageConfig::default())?;
        // After a crash, the latest rows exist only in the log.
        if data_dir.join("state").join(SYSTEM_SHARD.to_string()).is_dir() {
            if let Err(error) = stopped.rebuild(SYSTEM_SHARD)?.replay_own_log() {
                tracing::warn!(%error, "cannot apply the end of the system shard's log");
            }
        }
        let no_cluster = || refused(NO_CLUSTER.into());
        let system = stopped.replica(SYSTEM_SHARD)?.ok_or_else(no_cluster)?;
        let rows = system.rows();
        let cluster = tables::cluster(&rows)?.ok_or_else(no_cluster)?;
        if cluster.cluster_id != cluster_id {
            return Err(BootstrapError::OtherCluster { found: cluster.cluster_id, configured: cluster_id.into() });
        }
        let nodes = tables::nodes(&rows)?.into_iter().map(|node| node.node_id);
        let lost = nodes.filter(|node| *node != node_id).collect();
        let earlier = (crate::membership::origin::uuid_of(&cluster), tables::shard_row(&rows)?.access.seal_number);
        let mut replicas = vec![system];
        for shard in 1..=cluster.data_shards {
            let missing = || refused(format!("the node has no replica of shard {shard}: it had not finished joining"));
            replicas.push(stopped.replica(shard)?.ok_or_else(missing)?);
        }
        Ok(Self { node_id, data_dir: data_dir.to_path_buf(), lost, earlier, replicas, stopped })
    }

    /// Returns the ids of the cluster's other nodes, which the recovery gives up.
    pub fn lost(&self) -> &[u64] {
        &self.lost
    }

    /// Returns the UUID that the cluster gives up, and its seal number.
    pub fn earlier(&self) -> (&str, u32) {
        (&self.earlier.0, self.earlier.1)
    }

    pub fn has_standby(&self) -> Result<bool, BootstrapError> {
        Ok(crate::failover::remembers_standby(&self.data_dir)?)
    }

    /// Returns the index of the last log entry of each shard.
    pub fn ends(&self) -> Vec<u64> {
        self.replicas.iter().map(|replica| replica.last().unwrap_or_default()).collect()
    }

    /// Recovers the cluster. Can be repeated after a crash.
    pub fn run(self) -> Result<(), BootstrapError> {
        let origin = Origin { uuid: Some(uuid::Uuid::new_v4().to_string()), ..Origin::default() };
        // Store the new UUID first, so that the lost nodes are ignored even if a later step crashes.
        record_cluster(&self.data_dir, &origin.to_string())?;
        identity::Note::Standby.write(&self.data_dir, "false")?;
        for replica in &self.replicas[1..] {
            replica.make_only_voter(Some(command(op::op::Kind::Resync(op::Resync {}))))?;
        }
        let recover = op::RecoverCluster { node_id: self.node_id, uuid: origin.uuid.unwrap_or_default() };
        self.replicas[0].make_only_voter(Some(command(op::op::Kind::RecoverCluster(recover))))?;
        Ok(self.stopped.forget_divergence()?)
    }
}

/// Builds the log entry for an op. The entry uses the newest format, because no older node is left.
fn command(kind: op::op::Kind) -> Command {
    let proposal = op::Proposal {
        time_and_seed: Some(op::TimeAndSeed {
            now: crate::now(),
            seed: Bytes::copy_from_slice(&rand::random::<[u8; 16]>()),
        }),
        op: Some(op::Op { kind: Some(kind) }),
        op_id: Bytes::copy_from_slice(&rand::random::<[u8; 8]>()),
        format: Format::NEWEST.number(),
        ..Default::default()
    };
    Command::new(proposal.encode_to_vec().into(), Format::NEWEST)
}
