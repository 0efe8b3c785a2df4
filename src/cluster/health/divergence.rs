//! Compares this node's replicas with those of the others, and stops the node rather than let it give other answers.
//!
//! Replicas have diverged if the running hashes of what they have applied differ (`raft::applied_hash`), or if an operator
//! made some of them refuse a log entry that others had applied (docs/internals/adr/0011-quarantine.md).
//!
//! Each node's status has, per replica, the number of refused entries and the index of the last refusal. A replica that
//! has passed that index with fewer refusals must have applied a refused entry.

use std::collections::{BTreeMap, BTreeSet};

use everstep_base::quorum::has_quorum;
use everstep_base::simulation::{self, Safeguard};
use everstep_raft::applied_hash;
use futures::future::join_all;
use proto::everstep::admin::v1::{GreetRequest, NodeStatus, ReplicaStatus};

use super::problems::shard_name;
use crate::membership::{greet_with, list};
use crate::{SYSTEM_SHARD, Server};

impl Server {
    /// Tells the nodes whose system shard differs that this one may have the only copy. If they have gone back to a time before it
    /// joined, they would not miss it.
    pub(super) async fn alarm_if_forgotten(&self, own: &NodeStatus, others: &[NodeStatus]) {
        let Some(system) = own.replicas.iter().find(|replica| replica.shard == SYSTEM_SHARD) else { return };
        let differing = differing_from(system, &replicas_of(SYSTEM_SHARD, others.iter()));
        let alarm = || GreetRequest { removed_with_writes: own.node_id, ..Default::default() };
        let nodes = differing.into_iter().filter_map(|node| self.directory.peers.node(node));
        join_all(nodes.map(async |node| greet_with(&node.peer_address, self, alarm()).await)).await;
    }

    /// Returns a difference that no majority decides. A voter that lags or has missed this round may still do so.
    pub(super) fn end_if_diverged(&self, own: &NodeStatus, others: &[NodeStatus]) -> Option<String> {
        let mut undecided = None;
        for replica in &own.replicas {
            let (name, voters) = (shard_name(replica.shard), replica.voters.iter().copied().collect());
            let mut all = replicas_of(replica.shard, others.iter().chain([own]));
            let refusals = all.iter().map(|(node, replica)| (*node, Refusals::of(replica))).collect();
            if let Some(what) = diverged(Refusals::of(replica), &refusals, &voters) {
                self.tasks.fail(format!("the replica of {name} has {what}"));
            }
            all.retain(|_, other| other.refused_entries == replica.refused_entries);
            let differing = differing_from(replica, &all);
            if differing.is_disjoint(&voters) || has_quorum(&voters, &agreeing_with(replica, &all)) {
                continue;
            }
            let what = format!("the replica of {name} differs from that of the nodes {}", list(&differing));
            if differing.iter().any(|node| has_quorum(&voters, &(&agreeing_with(all[node], &all) & &differing))) {
                self.groups.stop_diverged(&what);
            }
            undecided = Some(format!(
                "{what}, and no majority agrees. Each may have the only copy of some writes: keep all data directories, and see \
                 docs/repair.md#a-node-has-diverged"
            ));
        }
        undecided
    }
}

/// The replicas of one shard, by node.
type Replicas<'r> = BTreeMap<u64, &'r ReplicaStatus>;

fn replicas_of<'r>(shard: u32, nodes: impl Iterator<Item = &'r NodeStatus>) -> Replicas<'r> {
    nodes
        .filter_map(|node| Some((node.node_id, node.replicas.iter().find(|replica| replica.shard == shard)?)))
        .collect()
}

fn differing_from(own: &ReplicaStatus, all: &Replicas<'_>) -> BTreeSet<u64> {
    let differs = |other: &ReplicaStatus| {
        applied_hash::difference(&own.hashes, &other.hashes).is_some()
            && !simulation::omits(Safeguard::DivergenceChecks)
    };
    all.iter().filter(|(_, other)| differs(other)).map(|(node, _)| *node).collect()
}

/// Returns the replicas that take the side of `own` against another one. A replica that lags takes no side.
fn agreeing_with(own: &ReplicaStatus, all: &Replicas<'_>) -> BTreeSet<u64> {
    let opponents = differing_from(own, all);
    let against_them: BTreeSet<u64> = opponents.iter().flat_map(|node| differing_from(all[node], all)).collect();
    &against_them - &opponents
}

/// Describes a difference between a shard's replicas, for the time until their nodes stop.
pub(super) fn problem(shard: u32, nodes: &[NodeStatus]) -> Option<String> {
    let all = replicas_of(shard, nodes.iter());
    let differences = all.iter().map(|(node, replica)| (node, differing_from(replica, &all)));
    let (node, others) = differences.filter(|(_, others)| !others.is_empty()).max_by_key(|(_, others)| others.len())?;
    Some(format!("{} on node {node} differs from that on the nodes {}", shard_name(shard), list(&others)))
}

/// A replica's applied index, the number of entries that it has refused, and the index of its last refusal.
#[derive(Clone, Copy)]
struct Refusals {
    applied: u64,
    count: u64,
    last: u64,
}

impl Refusals {
    fn of(replica: &ReplicaStatus) -> Self {
        Self { applied: replica.applied, count: replica.refused_entries, last: replica.last_refused }
    }
}

/// Returns how the local replica has diverged, if its node must stop. A refusal prevails unless a majority has applied
/// the entry.
fn diverged(own: Refusals, all: &BTreeMap<u64, Refusals>, voters: &BTreeSet<u64>) -> Option<&'static str> {
    let has_applied = |one: &Refusals, refuser: &Refusals| one.applied >= refuser.last && one.count < refuser.count;
    let most = |holds: &dyn Fn(&Refusals) -> bool| {
        has_quorum(voters, &all.iter().filter(|(_, one)| holds(one)).map(|(node, _)| *node).collect())
    };
    let is_overruled = |refuser: &Refusals| most(&|one| has_applied(one, refuser));
    if is_overruled(&own) {
        Some("refused an entry that most others have applied; replace this node")
    } else if most(&|other| has_applied(&own, other)) {
        Some("applied an entry that the others have refused; keep its data directory, and replace this node")
    } else {
        // Neither side has a majority yet. Stop anyway: continuing would acknowledge changes that may be lost.
        all.values().any(|other| has_applied(&own, other) && !is_overruled(other)).then_some(
            "applied an entry that another node has refused, and too few voters answer to tell which is right; keep its data \
             directory, and start all voters at the same time",
        )
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::AppliedHash;

    use super::*;

    #[test]
    fn a_replica_takes_a_side_only_once_it_has_applied_the_entry() {
        let replica = |index, hash| ReplicaStatus {
            hashes: vec![AppliedHash { index, hash: Some(hash), ..Default::default() }],
            ..Default::default()
        };
        let (right, wrong, behind) = (replica(8, 1), replica(8, 2), replica(7, 0));
        let sides = |third| {
            [&right, &wrong].map(|own| agreeing_with(own, &[(1, &right), (2, &wrong), (3, third)].into()).len())
        };
        assert_eq!((sides(&behind), sides(&right)), ([1, 1], [2, 1]));
    }

    #[test]
    fn a_refusal_stands_unless_a_majority_has_applied_the_entry() {
        let (refused, applied) =
            (Refusals { applied: 9, count: 1, last: 6 }, Refusals { applied: 9, count: 0, last: 0 });
        let behind = Refusals { applied: 5, ..applied };
        let ending = |nodes: [Refusals; 3]| {
            let all: BTreeMap<u64, Refusals> = (1..).zip(nodes).collect();
            nodes.map(|own| diverged(own, &all, &[1, 2, 3].into()).is_some())
        };
        assert_eq!(ending([refused, refused, applied]), [false, false, true]);
        assert_eq!(ending([refused, behind, applied]), [false, false, true]);
        assert_eq!(ending([refused, applied, applied]), [true, false, false]);
        assert_eq!(ending([refused, behind, behind]), [false; 3]);
        let advice = |second| diverged(applied, &(1..).zip([refused, second, applied]).collect(), &[1, 2, 3].into());
        assert!(advice(refused).is_some_and(|text| text.ends_with("replace this node")));
        assert!(advice(behind).is_some_and(|text| text.contains("keep its data")));
    }
}
