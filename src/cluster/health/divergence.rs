//! Detects replicas that have diverged because an operator made some of them refuse a log entry that others had applied
//! (docs/internals/adr/0011-quarantine.md).
//!
//! Each node's status has, per replica, the number of refused entries and the index of the last refusal. A replica that
//! has passed that index with fewer refusals must have applied a refused entry.

use std::collections::{BTreeMap, BTreeSet};

use proto::everstep::admin::v1::NodeStatus;
use statemachine::tables;

use super::problems::shard_name;
use crate::Server;

impl Server {
    /// Stops this node if one of its replicas applied an entry that others refused, or refused an entry that a majority
    /// applied.
    pub(crate) fn end_if_diverged(&self, others: &[NodeStatus]) {
        for group in self.groups.groups() {
            let (shard, rows) = (group.shard(), group.read_view());
            let (Ok(Some(applied)), Ok(own)) = (rows.applied(), tables::quarantine_totals(&rows)) else { continue };
            let own = Refusals { applied: applied.index, count: own.refused_entries, last: own.last_refused };
            let of_node = |node: &NodeStatus| {
                let replica = node.replicas.iter().find(|replica| replica.shard == shard)?;
                let (applied, count, last) = (replica.applied, replica.refused_entries, replica.last_refused);
                Some((node.node_id, Refusals { applied, count, last }))
            };
            let all = others.iter().filter_map(of_node).chain([(self.directory.this_node(), own)]).collect();
            if let Some(what) = diverged(own, &all, &group.status().voters) {
                self.tasks.fail(format!("the replica of {} has {what}", shard_name(shard)));
            }
        }
    }
}

/// A replica's applied index, the number of entries that it has refused, and the index of its last refusal.
#[derive(Clone, Copy)]
struct Refusals {
    applied: u64,
    count: u64,
    last: u64,
}

/// Returns how the local replica has diverged, if its node must stop. A refusal prevails unless a majority has applied
/// the entry.
fn diverged(own: Refusals, all: &BTreeMap<u64, Refusals>, voters: &BTreeSet<u64>) -> Option<&'static str> {
    let has_applied = |one: &Refusals, refuser: &Refusals| one.applied >= refuser.last && one.count < refuser.count;
    let most = |holds: &dyn Fn(&Refusals) -> bool| {
        voters.iter().filter_map(|node| all.get(node)).filter(|one| holds(one)).count() * 2 > voters.len()
    };
    let is_overruled = |refuser: &Refusals| most(&|one| has_applied(one, refuser));
    if is_overruled(&own) {
        Some("refused an entry that most others have applied; replace this node")
    } else if most(&|other| has_applied(&own, other)) {
        Some("applied an entry that the others have refused; replace this node")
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
    use super::*;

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
