//! Recovers a cluster from its surviving nodes. A single survivor changes its data while it is stopped. Several only store
//! the plan, and carry it out at their start, once they have found that all have the same one.
//!
//! The node with a shard's newest replica becomes its only voter, and a new system shard entry removes the lost nodes from
//! the cluster's rows. Each data shard may have lost its last entries, so it gets a `Resync` entry, which makes its
//! workflows request again what they are waiting for (`statemachine::resync`). The cluster gets a new UUID, so that
//! lost nodes that come back cannot talk to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use everstep_base::blocking;
use everstep_raft::{Command, LOG_READ_BYTES, Origin, Replica, StoppedNode, applied_hash};
use everstep_storage::{LogId, LogStore, ReplicaDirectory, StorageConfig, StoreError, identity, record_cluster};
use futures::future::join_all;
use proto::Message;
use proto::everstep::admin::v1::{GreetResponse, Survey, SurveyedReplica};
use statemachine::settings::Policy;
use statemachine::standby::Stage;
use statemachine::state::MemberState;
use statemachine::{Format, op, tables};
use tokio::time::sleep;

use super::bootstrap::BootstrapError;
use super::lifecycle::Neighbours;
use super::survey::RecoveryPlan;
use super::{Past, admission, alone, handshake, member_file, origin, rival_recovery, superseded};
use crate::health::{removed, rollback};
use crate::{SYSTEM_SHARD, Server};

const RETRY_DELAY: Duration = Duration::from_millis(500);
const ROUNDS_PER_WARNING: u64 = 20;
const NO_CLUSTER: &str = "the node's data does not contain the cluster: it had not finished joining";
const HALF_RECOVERED: &str = "the node has begun a recovery: start all survivors with that plan, or put back the copies of \
                              all their data directories";

/// A stopped node whose cluster can be recovered.
pub struct Recovery {
    data_dir: PathBuf,
    survey: Survey,
    /// The replicas that the survey leaves out, so that those of other survivors are kept.
    damaged: Vec<(SurveyedReplica, StoreError)>,
    replicas: BTreeMap<u32, Replica>,
    // Declared last so that it is dropped after the replicas, which use it.
    stopped: StoppedNode,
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
        rollback::check_log(data_dir, stopped.log_store())?;
        // After a crash, the latest rows exist only in the log.
        for shard in stopped.shards().into_iter().filter(|shard| stopped.directory(*shard).path().exists()) {
            if let Err(error) = stopped.rebuild(shard)?.replay_own_log() {
                tracing::warn!(shard, %error, "cannot apply the end of the shard's log");
            }
        }
        let was_recovered = identity::Note::Recovery.read(data_dir)?.is_some();
        let no_cluster = || refused(if was_recovered { HALF_RECOVERED } else { NO_CLUSTER }.into());
        let system = stopped.replica(SYSTEM_SHARD)?.ok_or_else(no_cluster)?;
        let mut survey = Survey { node_id, ..describe(&stopped, &system, cluster_id)?.ok_or_else(no_cluster)? };
        superseded::refuse_if_given_up(data_dir, Some(&survey.uuid))?;
        if is_removed(&system, node_id)? {
            return Err(refused(
                "it was removed from its cluster: recover from the members, or restore the backup".into(),
            ));
        }
        let mut replicas = BTreeMap::from([(SYSTEM_SHARD, system)]);
        for shard in stopped.shards().into_iter().filter(|shard| *shard != SYSTEM_SHARD) {
            replicas.extend(stopped.replica(shard)?.map(|replica| (shard, replica)));
        }
        let mut damaged = Vec::new();
        for (&shard, replica) in &replicas {
            let last = replica.last().map(applied_hash::without_hash);
            let ancestors =
                tables::lineage(&replica.rows())?.into_iter().filter(|split| split.parent != shard).collect();
            let surveyed = SurveyedReplica { shard, last, time: tables::shard_time(&replica.rows())?, ancestors };
            match verify(replica, stopped.log_store(), shard) {
                Err(damage @ StoreError::Corrupt { .. }) => damaged.push((surveyed, damage)),
                verified => verified.map(|()| survey.replicas.push(surveyed))?,
            }
        }
        Ok(Self { data_dir: data_dir.to_path_buf(), survey, damaged, replicas, stopped })
    }

    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// Returns the cluster's policy, unless the data is older than format 5.
    pub fn policy(&self) -> Result<Option<Policy>, BootstrapError> {
        Ok(tables::cluster(&self.replicas[&SYSTEM_SHARD].rows())?.and_then(|cluster| cluster.policy))
    }

    /// Makes the recovered cluster one without the original's backup and archive.
    pub fn mark_as_drill(&mut self) {
        self.survey.is_drill = true;
    }

    /// Returns the shards whose replicas are damaged. Only a single survivor keeps them.
    pub fn damaged(&self) -> impl Iterator<Item = (u32, &StoreError)> {
        self.damaged.iter().map(|(replica, damage)| (replica.shard, damage))
    }

    /// Fails if a node that the plan takes for lost still runs in this cluster, because both sides could then accept writes.
    /// Returns the lost nodes that may only be cut off, which the operator must fence.
    pub async fn require_lost(&self, plan: &RecoveryPlan, neighbours: &Neighbours) -> Result<Vec<u64>, BootstrapError> {
        let refuse = |why: String| Err(BootstrapError::Refused(why));
        let nodes = self.lost_nodes(plan)?;
        let asked = nodes.iter().map(|(&node, address)| async move {
            (node, tokio::join!(neighbours.greet(address, self.survey.node_id), neighbours.is_stopped(address)))
        });
        let mut silent = plan.lost.clone();
        for (node, (answer, is_stopped)) in join_all(asked).await {
            if answer.as_ref().is_some_and(|its| Origin::parse(&its.origin).uuid.as_ref() == Some(&self.survey.uuid)) {
                return refuse(format!(
                    "node {node} is not lost, but running: stop it, and add its survey if it shall stay"
                ));
            }
            if let Some(why) = answer.as_ref().and_then(admission::is_recovered_without) {
                return refuse(why);
            }
            silent.retain(|other| *other != node || !is_stopped);
        }
        // The configuration may name members that have joined since this node has last run.
        let is_stranger =
            |its: &GreetResponse| its.cluster_id == neighbours.cluster_id && !plan.survivors.contains(&its.node_id);
        let mut named = neighbours.greet_all(self.survey.node_id).await.into_iter();
        if let Some((address, its)) = named.find(|(_, its)| is_stranger(its)) {
            return refuse(format!(
                "node {} runs at {address}, which `peers` or `join` names, in a cluster with this name: if that cluster has no \
                 quorum, stop all its nodes, and recover from them",
                its.node_id
            ));
        }
        Ok(silent)
    }

    /// Returns the latest known peer address of each lost node.
    fn lost_nodes(&self, plan: &RecoveryPlan) -> Result<BTreeMap<u64, String>, BootstrapError> {
        let stored = tables::nodes(&self.replicas[&SYSTEM_SHARD].rows())?;
        let all = stored.into_iter().map(|node| (node.node_id, node.peer_address)).chain(plan.later_addresses.clone());
        Ok(all.filter(|(node, _)| plan.lost.contains(node)).collect())
    }

    /// Fails if the node's member file would refuse the recovered directory.
    pub fn require_newest_image(&self, member_file: &Path) -> Result<(), BootstrapError> {
        member_file::check_for_recovery(&self.data_dir, member_file, &self.survey)
    }

    /// Plans the recovery from the surveys of all surviving nodes, or from this node alone if there are none.
    pub fn plan(&self, mut surveys: Vec<Survey>) -> Result<RecoveryPlan, BootstrapError> {
        let (refuse, node) = (|why: String| Err(BootstrapError::Refused(why)), self.survey.node_id);
        let recorded = identity::recorded_cluster(&self.data_dir)?.and_then(|text| Origin::parse(&text).uuid);
        let Survey { nonce, time, .. } = self.survey;
        let is_own = |survey: &Survey| Survey { nonce, time, ..survey.clone() } == self.survey;
        if surveys.is_empty() {
            let mut own = self.survey.clone();
            own.replicas.extend(self.damaged.iter().map(|(replica, _)| replica.clone()));
            surveys.push(own);
        } else if recorded.is_some_and(|uuid| uuid != self.survey.uuid) {
            return refuse(format!(
                "node {node} was recovered already: start it, or put back the copy of its data directory, and \
                 make all surveys again"
            ));
        } else if surveys.iter().all(|survey| survey.uuid != self.survey.uuid) {
            return refuse(format!("node {node} was recovered since these surveys, or they are of another cluster"));
        } else if !surveys.iter().any(is_own) {
            return refuse(format!(
                "the survey of node {node} is missing, or the node has run since: make it again, and repeat this \
                 command on every node"
            ));
        } else if surveys.iter().all(|survey| survey.node_id == node) {
            return refuse(format!(
                "there is only the survey of node {node}: add the others, or leave out --with to recover this node alone"
            ));
        }
        RecoveryPlan::new(surveys).map_err(BootstrapError::Refused)
    }

    /// Returns whether the plan keeps this node's system shard, and that is of a standby which is not promoted.
    pub fn leaves_standby(&self, plan: &RecoveryPlan) -> Result<bool, BootstrapError> {
        let row = tables::standby(&self.replicas[&SYSTEM_SHARD].rows())?;
        let is_kept = plan.kept[&SYSTEM_SHARD].node == self.survey.node_id;
        Ok(is_kept && row.is_some_and(|row| row.stage() == Stage::Following))
    }

    pub fn has_standby(&self) -> Result<bool, BootstrapError> {
        Ok(crate::failover::remembers_standby(&self.data_dir)?)
    }

    /// Recovers a single survivor, or stores the plan for the next start. Can be repeated after a crash.
    pub fn run(mut self, plan: RecoveryPlan) -> Result<(), BootstrapError> {
        let addresses = self.lost_nodes(&plan)?.into_values().collect();
        Past { clusters: vec![self.survey.uuid.clone()], addresses }.add_to(&self.data_dir)?;
        if plan.survivors.len() > 1 {
            identity::Note::Recovery.write(&self.data_dir, &plan.encode())?;
            // The plan keeps no damaged replica, and the other survivors wait for this node.
            identity::Note::Damaged.remove(&self.data_dir)?;
        } else {
            identity::Note::Recovery.write(&self.data_dir, "")?;
            // Store the new UUID first, so that the lost nodes are ignored even if a later step crashes.
            record_cluster(&self.data_dir, &origin_of(&plan).to_string())?;
            forget_old_cluster(&self.data_dir)?;
            removed::note_recovery(&self.data_dir, &plan)?;
            self.replicas.retain(|shard, _| plan.kept.contains_key(shard));
            forget_lost_children(&plan, &self.data_dir, self.stopped.log_store())?;
            for &shard in plan.kept.keys() {
                self.replicas[&shard].make_only_voter(Some(first_command(&plan, shard)))?;
            }
        }
        Ok(self.stopped.forget_divergence()?)
    }
}

/// Reads a replica's whole log and all its rows. An entry that cannot be read counts as damage, whatever the reason.
fn verify(replica: &Replica, logs: &LogStore, shard: u32) -> Result<(), StoreError> {
    let (log, mut next) = (logs.shard(shard)?, 0);
    let damaged = |error| StoreError::corrupt("log", error);
    while let Some(last) = log.read(next, u64::MAX, LOG_READ_BYTES).map_err(damaged)?.last() {
        next = last.id.index + 1;
    }
    replica.store().verify_files(&Default::default())
}

/// Returns whether the system shard has removed the node, or will once its log is applied.
fn is_removed(system: &Replica, node: u64) -> Result<bool, BootstrapError> {
    let mut is_removed = tables::member(&system.rows(), node)?.is_some_and(|it| it.state() == MemberState::Removed);
    system.visit_unapplied(|proposal| {
        let kind = op::Proposal::decode(proposal).ok().and_then(|proposal| proposal.op?.kind);
        is_removed |= matches!(kind, Some(op::op::Kind::FinishNode(finish)) if finish.node_id == node);
    })?;
    Ok(is_removed)
}

pub(super) fn stored_plan(data_dir: &Path) -> Result<Option<String>, StoreError> {
    Ok(identity::Note::Recovery.read(data_dir)?.filter(|text| !text.is_empty()))
}

/// Carries out a stored plan, if there is one. Until all survivors at `addresses` have the same plan, it changes nothing,
/// because nodes with different plans could delete all replicas of a shard between them.
pub(super) async fn finish(server: &Server, peers: &BTreeSet<u64>, addresses: &[String]) -> Result<(), BootstrapError> {
    let Some(text) = stored_plan(server.data_dir())? else { return Ok(()) };
    let (plan, this_node) =
        (RecoveryPlan::decode(&text).map_err(BootstrapError::Refused)?, server.directory.this_node());
    origin::refuse_lost_peers(this_node, peers)?;
    // Once this node has agreed, the others delete their replicas of these shards.
    for (&shard, kept) in plan.kept.iter().filter(|(_, kept)| kept.node == this_node) {
        require_as_surveyed(server, shard, kept.last).await.map_err(|why| {
            BootstrapError::Refused(format!(
                "node {this_node} cannot keep its replica of shard {shard}, as the recovery has planned: {why:#}. See \
                 docs/disaster-recovery.md#if-a-survivor-fails"
            ))
        })?;
    }
    sleep(alone::LISTEN_FOR).await;
    alone::refuse_forgotten_cluster(server).await?;
    rival_recovery::ask_lost_nodes(server).await?;
    server.directory.peers.identity().set_origin(origin_of(&plan));
    wait_for_agreement(server, &plan, addresses).await?;
    tracing::warn!(uuid = plan.uuid, "all survivors agree: the recovery begins, and can no longer be canceled");
    blocking::in_place(|| record_cluster(server.data_dir(), &origin_of(&plan).to_string()))?;
    blocking::in_place(|| forget_old_cluster(server.data_dir()))?;
    server.note_recovery(&plan).await?;
    blocking::in_place(|| forget_lost_children(&plan, server.data_dir(), server.groups.log_store()))?;
    for (&shard, kept) in &plan.kept {
        if kept.node == this_node {
            server.groups.make_only_voter(shard, first_command(&plan, shard)).await?;
        } else {
            // The other replicas could form a majority of the old voters, until they have the entry that replaces those.
            server.groups.drop_shard(shard, LogId { index: kept.last.index + 1, ..kept.last }).await?;
        }
    }
    // With a store of the system shard, even an empty one, the node knows that it is a member.
    blocking::in_place(|| server.groups.directory(SYSTEM_SHARD).create())?;
    Ok(server.write_note(identity::Note::Recovery, String::new()).await?)
}

/// Returns once all other survivors have the same plan. Fails if one has seen this node carry it out, because this disk is then an
/// older image, and the node would lead its shards alone for a second time.
async fn wait_for_agreement(server: &Server, plan: &RecoveryPlan, addresses: &[String]) -> Result<(), BootstrapError> {
    let this_node = server.directory.this_node();
    let remembered = plan.time_of_survey(this_node).max(server.uptimes.own().written);
    for round in 0_u64.. {
        let answers =
            join_all(addresses.iter().map(|address| handshake::ask(address, server))).await.into_iter().flatten();
        let agreed = Vec::from_iter(answers.filter(|its| Origin::parse(&its.origin).uuid.as_ref() == Some(&plan.uuid)));
        let seen = |its: &GreetResponse| its.uptime.as_ref()?.seen.get(&this_node).copied();
        if let Some(witness) = agreed.iter().find(|its| seen(its) > Some(remembered)) {
            return Err(BootstrapError::Refused(format!(
                "node {} has seen this node run since its survey, so this data directory is an older image: put back the \
                 newest one. See docs/disaster-recovery.md#if-a-survivor-fails",
                witness.node_id
            )));
        }
        let is_missing = |node: &&u64| **node != this_node && agreed.iter().all(|its| its.node_id != **node);
        let missing = Vec::from_iter(plan.survivors.iter().filter(is_missing));
        if missing.is_empty() {
            break;
        }
        if round.is_multiple_of(ROUNDS_PER_WARNING) {
            tracing::warn!(
                ?missing,
                uuid = plan.uuid,
                "the recovery waits for other survivors; each must run, be named in `join`, and have been given \
                 the same surveys"
            );
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Fails unless this node's replica of a shard is whole, and has the entry `last`.
async fn require_as_surveyed(server: &Server, shard: u32, last: LogId) -> anyhow::Result<()> {
    let replica = server.groups.open_replica(shard).await?.context("it is gone")?;
    ensure!(replica.last() >= Some(last), "it no longer has entry {}", last.index);
    Ok(blocking::in_place(|| verify(&replica, server.groups.log_store(), shard))?)
}

/// Keeps the recovered node from waiting for the old cluster's standbys and lost nodes.
fn forget_old_cluster(data_dir: &Path) -> Result<(), StoreError> {
    [identity::Note::Standby, identity::Note::Lease, identity::Note::Join]
        .iter()
        .try_for_each(|note| note.remove(data_dir))
}

/// Deletes the tombstones and empty replicas of shards that the recovered cluster lacks, because it has kept their parent. A later
/// split uses their numbers again, and clones only onto a node that has never had them.
fn forget_lost_children(plan: &RecoveryPlan, data_dir: &Path, log: &LogStore) -> Result<(), StoreError> {
    let state = data_dir.join("state");
    for shard in &ReplicaDirectory::list(&state) | &log.stored_shards()? {
        if !plan.kept.contains_key(&shard) && plan.splits.iter().all(|split| split.parent != shard) {
            let directory = ReplicaDirectory::new(&state, shard);
            directory.begin_drop()?;
            directory.finish_drop()?;
            log.shard(shard)?.forget()?;
        }
    }
    Ok(())
}

fn origin_of(plan: &RecoveryPlan) -> Origin {
    Origin { uuid: Some(plan.uuid.clone()), ..Origin::default() }
}

/// Returns the entry with which a recovered shard goes on.
fn first_command(plan: &RecoveryPlan, shard: u32) -> Command {
    if shard != SYSTEM_SHARD {
        return command(op::op::Kind::Resync(op::Resync::default()));
    }
    let holders = plan.kept.iter().map(|(shard, kept)| (*shard, kept.node)).collect();
    let layout =
        Some(op::Layout { splits: plan.splits.clone(), holders, survivors: plan.survivors.clone(), backup: None });
    command(op::op::Kind::RecoverCluster(op::RecoverCluster {
        node_id: plan.kept[&shard].node,
        uuid: plan.uuid.clone(),
        layout,
        is_drill: plan.is_drill(),
    }))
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
        uuid: origin::uuid_of(&cluster),
        members: tables::nodes(&rows)?.into_iter().map(|node| node.node_id).collect(),
        first_shards: cluster.data_shards,
        seal_number: tables::shard_row(&rows)?.access.seal_number,
        nonce: rand::random(),
        time: crate::now(),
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
