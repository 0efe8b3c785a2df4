//! Chooses the replicas from which a cluster is recovered. Every surviving node computes the same choice from the same surveys.

use std::collections::{BTreeMap, BTreeSet};

use everstep_raft::applied_hash;
use everstep_storage::LogId;
use proto::Message;
use proto::everstep::admin::v1::{Survey, SurveyedReplica};
use sha2::{Digest, Sha256};
use statemachine::split::layout;
use statemachine::state::Split;

use super::list;
use crate::SYSTEM_SHARD;

/// The newest surviving replica of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kept {
    pub node: u64,
    pub last: LogId,
    /// The time of its rows, in nanoseconds since the epoch.
    pub time: i64,
}

/// What a recovery keeps, and what it gives up.
pub struct RecoveryPlan {
    pub kept: BTreeMap<u32, Kept>,
    pub survivors: Vec<u64>,
    pub lost: Vec<u64>,
    pub seal_number: u32,
    /// The recovered cluster's UUID. Nodes that were given different surveys get different ones.
    pub uuid: String,
    pub(super) splits: Vec<Split>,
    /// The members' peer addresses, if the backup knows later ones than the survivors.
    pub(super) later_addresses: BTreeMap<u64, String>,
    surveys: Vec<Survey>,
}

impl RecoveryPlan {
    pub(super) fn new(mut surveys: Vec<Survey>) -> Result<Self, String> {
        surveys.sort_by_key(|survey| survey.node_id);
        surveys.dedup();
        for (one, next) in surveys.iter().zip(surveys.iter().skip(1)) {
            if one.uuid != next.uuid {
                return Err(format!(
                    "the surveys of the nodes {} and {} are of different clusters: leave out those from before an earlier recovery",
                    one.node_id, next.node_id
                ));
            }
            if one.node_id == next.node_id {
                return Err(format!("there are two different surveys of node {}", one.node_id));
            }
        }
        let survivors = Vec::from_iter(surveys.iter().map(|survey| survey.node_id));
        let end_of_system = |survey: &&Survey| {
            let system = survey.replicas.iter().find(|replica| replica.shard == SYSTEM_SHARD);
            system?.last.as_ref().map(applied_hash::id)
        };
        let newest = surveys.iter().max_by_key(end_of_system).ok_or("there is no survey")?;
        if let Some(removed) = survivors.iter().find(|node| surveys.len() > 1 && !newest.members.contains(node)) {
            return Err(format!("node {removed} is no member: leave its survey out"));
        }
        let (splits, kept) = choose(&surveys)?;
        let lost = newest.members.iter().copied().filter(|node| !survivors.contains(node)).collect();
        let digest =
            surveys.iter().fold(Sha256::new(), |hash, survey| hash.chain_update(survey.encode_to_vec())).finalize();
        let bytes = digest.first_chunk().copied().filter(|_| surveys.len() > 1).unwrap_or_else(rand::random);
        let uuid = uuid::Builder::from_random_bytes(bytes).into_uuid().to_string();
        Ok(Self {
            kept,
            survivors,
            lost,
            seal_number: newest.seal_number,
            uuid,
            splits,
            later_addresses: BTreeMap::new(),
            surveys,
        })
    }

    /// Takes the later members of the cluster for lost, and returns those that no survivor knows. Fails if a survivor is not among them.
    pub fn add_later_members(&mut self, later: BTreeMap<u64, String>) -> Result<Vec<u64>, String> {
        if let Some(removed) = self.survivors.iter().find(|node| !later.is_empty() && !later.contains_key(node)) {
            return Err(format!(
                "the backup shows that node {removed} was removed, and that the cluster has gone on with the nodes {}: recover \
                 from those if it has no quorum, or restore the backup",
                list(&later.into_keys().collect())
            ));
        }
        let is_unknown = |node: &u64| !self.survivors.contains(node) && !self.lost.contains(node);
        let unknown = Vec::from_iter(later.keys().copied().filter(is_unknown));
        self.lost.extend(&unknown);
        self.later_addresses = later;
        Ok(unknown)
    }

    pub fn has_split(&self, shard: u32) -> bool {
        self.splits.iter().any(|split| split.parent == shard)
    }

    pub(super) fn is_drill(&self) -> bool {
        self.surveys.iter().any(|survey| survey.is_drill)
    }

    pub(super) fn time_of_survey(&self, node: u64) -> i64 {
        self.surveys.iter().find(|survey| survey.node_id == node).map_or(0, |survey| survey.time)
    }

    pub(super) fn encode(&self) -> String {
        Vec::from_iter(self.surveys.iter().map(|survey| hex::encode(survey.encode_to_vec()))).join(" ")
    }

    pub(super) fn decode(text: &str) -> Result<Self, String> {
        let surveys = text.split(' ').map(|digits| Survey::decode(hex::decode(digits).ok()?.as_slice()).ok());
        Self::new(
            surveys
                .collect::<Option<_>>()
                .ok_or("the stored plan of the recovery is damaged: run `cluster recover` again")?,
        )
    }
}

/// Returns the splits that any surviving replica has come from, and the newest replica of each resulting shard.
fn choose(surveys: &[Survey]) -> Result<(Vec<Split>, BTreeMap<u32, Kept>), String> {
    let replicas = || surveys.iter().flat_map(|survey| survey.replicas.iter().map(|replica| (survey.node_id, replica)));
    // Children have higher numbers than their parents, so this order has every split after the one that made its parent.
    let splits = BTreeMap::from_iter(
        replicas().flat_map(|(_, replica)| &replica.ancestors).map(|split| (split.parent, split.clone())),
    );
    let ranges = layout::ranges(surveys.first().map_or(0, |survey| survey.first_shards), splits.values());
    let (mut kept, mut missing) = (BTreeMap::<u32, Kept>::new(), BTreeSet::new());
    for shard in [SYSTEM_SHARD].into_iter().chain(ranges.iter().map(|range| range.shard)) {
        let of = |(node, replica): (u64, &SurveyedReplica)| {
            Some(Kept { node, last: applied_hash::id(replica.last.as_ref()?), time: replica.time })
        };
        let load = |node| std::cmp::Reverse(kept.values().filter(|other| other.node == node).count());
        match replicas()
            .filter(|(_, replica)| replica.shard == shard)
            .filter_map(of)
            .max_by_key(|one| (one.last, load(one.node), one.node))
        {
            Some(newest) => drop(kept.insert(shard, newest)),
            None => drop(missing.insert(u64::from(shard))),
        }
    }
    if !missing.is_empty() {
        let lacks_child = |split: &&Split| split.children.iter().any(|child| missing.contains(&child.shard.into()));
        let older = splits.values().filter(lacks_child).find_map(|split| {
            let (node, _) = replicas().find(|(_, replica)| replica.shard == split.parent)?;
            let is_later = |replica: &SurveyedReplica| replica.ancestors.iter().any(|it| it.parent == split.parent);
            let later = replicas().filter(|(_, replica)| replica.shard != split.parent && is_later(replica));
            let later = Vec::from_iter(later.map(|(node, replica)| format!("state/{} on node {node}", replica.shard)));
            Some(format!(
                ". Node {node} has shard {} from before its split: to go on from there, move {} aside, and make new surveys. \
                 That loses all writes to the shards that were split from it",
                split.parent,
                later.join(", ")
            ))
        });
        return Err(format!(
            "there is no replica of the shards {}, nor of any split from them: add the surveys of other \
                 surviving nodes with --with, or restore the backup{}",
            list(&missing),
            older.unwrap_or_default()
        ));
    }
    Ok((splits.into_values().collect(), kept))
}
