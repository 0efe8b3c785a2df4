//! Recovers a cluster from its surviving nodes, by changing their data while they are stopped.
//!
//! The node with a shard's newest replica becomes its only voter, and a new system shard entry removes the lost nodes from
//! the cluster's rows. Each data shard may have lost its last entries, so it gets a `Resync` entry, which makes its
//! workflows request again what they are waiting for (`statemachine::resync`). The cluster gets a new UUID, so that
//! lost nodes that come back cannot talk to it.

use std::path::{Path, PathBuf};

use super::survey::{self, Kept};
use bytes::Bytes;
use everstep_raft::{Command, Origin, Replica, StoppedNode};
use everstep_storage::LogId;
use everstep_storage::{identity, record_cluster, StorageConfig};
use proto::everstep::admin::v1::{AppliedHash, Survey, SurveyedReplica};
use proto::Message;
use sha2::{Digest, Sha256};
use statemachine::{op, tables, Format};
use std::collections::BTreeMap;

use super::bootstrap::BootstrapError;
use crate::SYSTEM_SHARD;

const NO_CLUSTER: &str = "the node's data does not contain the cluster: it had not finished joining";

/// A stopped node whose cluster can be recovered.
pub struct Recovery {
    data_dir: PathBuf,
    survey: Survey,
    replicas: BTreeMap<u32, Replica>,
    // Declared last so that it is dropped after the replicas, which use it.
    stopped: StoppedNode,
}

/// What a recovery keeps, and what it gives up.
pub struct RecoveryPlan {
    pub kept: BTreeMap<u32, Kept>,
    pub survivors: Vec<u64>,
    pub lost: Vec<u64>,
    pub seal_number: u32,
    /// The recovered cluster's UUID. Nodes that were given different surveys get different ones, and so stay apart.
    pub uuid: String,
    splits: Vec<statemachine::state::Split>,
}

impl Recovery {
    /// Opens the data directory and checks that a recovery is possible. Only does what the node's next start would do.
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
        let system = stopped.replica(SYSTEM_SHARD)?;
        let mut survey =
            match system.as_ref().map(|system| describe(&stopped, system, cluster_id)).transpose()?.flatten() {
                Some(survey) => Survey { node_id, ..survey },
                None => {
                    let noted = identity::Note::Survey.read(data_dir)?.and_then(|text| hex::decode(text).ok());
                    noted
                        .and_then(|bytes| Survey::decode(bytes.as_slice()).ok())
                        .ok_or_else(|| refused(NO_CLUSTER.into()))?
                }
            };
        let mut replicas = BTreeMap::from_iter(system.map(|system| (SYSTEM_SHARD, system)));
        for shard in stopped.shards().into_iter().filter(|shard| *shard != SYSTEM_SHARD) {
            replicas.extend(stopped.replica(shard)?.map(|replica| (shard, replica)));
        }
        for (&shard, replica) in &replicas {
            let last =
                replica.last().map(|LogId { term, leader, index }| AppliedHash { term, leader, index, hash: None });
            let ancestors =
                tables::lineage(&replica.rows())?.into_iter().filter(|split| split.parent != shard).collect();
            survey.replicas.push(SurveyedReplica {
                shard,
                last,
                time: tables::shard_time(&replica.rows())?,
                ancestors,
            });
        }
        Ok(Self { data_dir: data_dir.to_path_buf(), survey, replicas, stopped })
    }

    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// Plans the recovery from the surveys of all surviving nodes, or from this node alone if there are none.
    pub fn plan(&self, mut surveys: Vec<Survey>) -> Result<RecoveryPlan, BootstrapError> {
        let (refuse, own) = (|why: String| Err(BootstrapError::Refused(why)), &self.survey);
        if surveys.is_empty() {
            surveys.push(own.clone());
        }
        surveys.sort_by_key(|survey| survey.node_id);
        surveys.dedup();
        let survivors = Vec::from_iter(surveys.iter().map(|survey| survey.node_id));
        if let Some(other) = surveys.iter().find(|survey| survey.uuid != own.uuid) {
            return refuse(format!("the survey of node {} is of another cluster", other.node_id));
        }
        if let Some(pair) = survivors.windows(2).find(|pair| pair[0] == pair[1]) {
            return refuse(format!("there are two different surveys of node {}", pair[0]));
        }
        let digest =
            surveys.iter().fold(Sha256::new(), |hash, survey| hash.chain_update(survey.encode_to_vec())).finalize();
        let bytes = digest.first_chunk().copied().filter(|_| surveys.len() > 1).unwrap_or_else(rand::random);
        let uuid = uuid::Builder::from_random_bytes(bytes).into_uuid().to_string();
        let is_repeated = identity::recorded_cluster(&self.data_dir)?
            .is_some_and(|text| Origin::parse(&text).uuid.as_ref() == Some(&uuid));
        if !surveys.contains(own) && !is_repeated {
            return refuse(format!(
                "the survey of node {} is missing, or the node has run since: make all surveys again, and repeat the recovery on every node",
                own.node_id
            ));
        }
        let (splits, kept) = survey::choose(&surveys).map_err(BootstrapError::Refused)?;
        let newest = surveys.iter().find(|survey| survey.node_id == kept[&SYSTEM_SHARD].node).unwrap_or(own);
        if let Some(removed) = survivors.iter().find(|node| surveys.len() > 1 && !newest.members.contains(node)) {
            return refuse(format!("node {removed} is no member: leave its survey out"));
        }
        let lost = newest.members.iter().copied().filter(|node| !survivors.contains(node)).collect();
        Ok(RecoveryPlan { kept, survivors, lost, seal_number: newest.seal_number, uuid, splits })
    }

    pub fn has_standby(&self) -> Result<bool, BootstrapError> {
        Ok(crate::failover::remembers_standby(&self.data_dir)?)
    }

    /// Does this node's part of the plan. Can be repeated after a crash.
    pub fn run(mut self, plan: RecoveryPlan) -> Result<(), BootstrapError> {
        let origin = Origin { uuid: Some(plan.uuid.clone()), ..Origin::default() };
        let before = Survey { replicas: Vec::new(), ..self.survey.clone() };
        identity::Note::Survey.write(&self.data_dir, &hex::encode(before.encode_to_vec()))?;
        // Store the new UUID first, so that the lost nodes are ignored even if a later step crashes.
        record_cluster(&self.data_dir, &origin.to_string())?;
        identity::Note::Standby.write(&self.data_dir, "false")?;
        let holders = plan.kept.iter().map(|(shard, kept)| (*shard, kept.node)).collect();
        let layout = Some(op::Layout { splits: plan.splits, holders, survivors: plan.survivors, backup: None });
        let recover = command(op::op::Kind::RecoverCluster(op::RecoverCluster {
            node_id: self.survey.node_id,
            uuid: plan.uuid,
            layout,
        }));

        for (&shard, kept) in &plan.kept {
            let then =
                if shard == SYSTEM_SHARD { recover.clone() } else { command(op::op::Kind::Resync(op::Resync {})) };
            if let Some(replica) = self.replicas.remove(&shard).filter(|_| kept.node == self.survey.node_id) {
                replica.make_only_voter(Some(then))?;
                continue;
            }
            // The other replicas could still form a majority of the old voters, until they have the entry that replaces those.
            self.stopped.drop_replica(shard, LogId { index: kept.last.index + 1, ..kept.last })?;
        }
        // With a store of the system shard, even an empty one, the node knows that it is a member.
        self.stopped.rebuild(SYSTEM_SHARD)?;
        Ok(self.stopped.forget_divergence()?)
    }
}

/// Returns what the system shard says of the cluster, if it has one. Also clones the children of an interrupted split.
fn describe(stopped: &StoppedNode, system: &Replica, cluster_id: &str) -> Result<Option<Survey>, BootstrapError> {
    let rows = system.rows();
    let Some(cluster) = tables::cluster(&rows)? else { return Ok(None) };
    if cluster.cluster_id != cluster_id {
        return Err(BootstrapError::OtherCluster { found: cluster.cluster_id, configured: cluster_id.into() });
    }
    for split in &cluster.splits {
        let Some(parent) = stopped.replica(split.parent)? else { continue };
        for child in statemachine::split::retirement(&parent.rows())?.unwrap_or_default().children {
            let founders = tables::placement(&rows, child.shard)?.unwrap_or_default().founders;
            if !founders.is_empty() && stopped.is_new(child.shard)? {
                parent.store().build_child(
                    &stopped.directory(child.shard),
                    child.shard,
                    everstep_raft::first_membership(&founders)?,
                )?;
            }
        }
    }
    Ok(Some(Survey {
        uuid: crate::membership::origin::uuid_of(&cluster),
        members: tables::nodes(&rows)?.into_iter().map(|node| node.node_id).collect(),
        first_shards: cluster.data_shards,
        seal_number: tables::shard_row(&rows)?.access.seal_number,
        ..Survey::default()
    }))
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
