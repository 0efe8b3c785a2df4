//! Decides from the other nodes' greeting responses whether this node may take part in the cluster. The decision is a
//! pure function; `greet` sends the RPCs.
//!
//! A node is refused if it is already running elsewhere, if it was removed, or if the cluster knows it with another
//! data directory (its incarnation), since the new directory has no record of the node's Raft votes. Clusters with the
//! same name are told apart by their origin.

use std::collections::BTreeSet;

use everstep_base::quorum::is_majority;
use everstep_raft::Origin;
use proto::everstep::admin::v1::GreetResponse;
use statemachine::state::MemberState;

use crate::member_state;

/// Result of greeting the other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Admission {
    /// No node that responded knows of a cluster.
    NoCluster,
    /// Undecided: another node is still opening its stored data, and may know of a cluster or of this node's past.
    Opening,
    /// The node is a member of this cluster. It must not initialize Raft groups.
    Member(Origin),
    /// A cluster exists, and this node is not a member.
    NotAMember,
    /// The node was removed from the cluster.
    Removed,
    /// The node must not take part, for this reason.
    Refused(String),
}

/// Identity of this node.
#[derive(Debug, Clone, Copy)]
pub(super) struct ThisNode<'o> {
    pub(super) node_id: u64,
    pub(super) cluster_id: &'o str,
    pub(super) incarnation: &'o [u8],
    pub(super) started: i64,
    pub(super) origin: &'o Origin,
    /// Number of nodes in the cluster, including this one.
    pub(super) nodes: usize,
}

pub(super) fn decide(own: &ThisNode<'_>, answers: &[GreetResponse]) -> Admission {
    let ThisNode { node_id, cluster_id, .. } = own;
    if answers.iter().any(|answer| answer.node_id == *node_id && answer.started != own.started) {
        return Admission::Refused(format!(
            "node {node_id} runs already, with this data directory or a copy of it: stop one of the two; a new node \
             needs its own node_id and a new data_dir"
        ));
    }
    let answers = answers.iter().filter(|answer| !is_about_to_join(own, answer) && !has_founded_again(own, answer));
    let (ours, others): (Vec<_>, Vec<_>) = answers.partition(|answer| may_be_ours(own, answer));
    if let Some(refused) = refuse_other_clusters(own, &others) {
        return refused;
    }
    let mut of_cluster = ours.iter().filter(|answer| !answer.cluster_id.is_empty()).peekable();
    let opening = ours.iter().any(|answer| answer.opening);
    if of_cluster.peek().is_none() {
        return if opening { Admission::Opening } else { Admission::NoCluster };
    }
    let mut membership: Option<Origin> = None;
    for answer in of_cluster {
        if answer.cluster_id != *cluster_id {
            let other = &answer.cluster_id;
            return Admission::Refused(format!(
                "the nodes in `peers` or `join` belong to the cluster `{other}`, not to `{cluster_id}`"
            ));
        }
        if member_state(&answer.state) == MemberState::Removed {
            return Admission::Removed;
        }
        if answer.known && is_other_directory(&answer.incarnation, own.incarnation) {
            return Admission::Refused(other_directory(*node_id));
        }
        let origin = Origin::parse(&answer.origin);
        match &membership {
            Some(known) if !known.agrees(&origin) && known.is_known() && origin.is_known() => {
                return Admission::Refused(format!(
                    "the nodes in `peers` or `join` belong to two different clusters named `{cluster_id}`: list the \
                     nodes of only one of them"
                ));
            }
            // Nodes of version 0.1.0 know the cluster, but not its origin.
            Some(known) if known.is_known() => {}
            _ if answer.known => membership = Some(origin),
            _ => {}
        }
    }
    // Wait for the node that is still opening: the nodes that responded may lag, and not know that this node had an
    // earlier data directory.
    if opening && own.origin.uuid.is_none() && ours.iter().all(|answer| answer.incarnation.is_empty()) {
        return Admission::Opening;
    }
    membership.map_or(Admission::NotAMember, Admission::Member)
}

/// Returns true if this node was restored, so that its cluster has no founders, and the responding node has no cluster
/// yet. Such a node joins this one. If it founds a cluster after all, [`outnumbered`] notices.
fn is_about_to_join(own: &ThisNode<'_>, answer: &GreetResponse) -> bool {
    let other = Origin::parse(&answer.origin);
    own.origin.uuid.is_some() && own.origin.founders.is_empty() && other.uuid.is_none() && !other.founders.is_empty()
}

/// Returns true for the node from which this cluster has grown, if it has lost its disk and runs alone. It is no rival,
/// because it stops as soon as a member calls it.
fn has_founded_again(own: &ThisNode<'_>, answer: &GreetResponse) -> bool {
    let is_founder = |origin: &Origin| origin.founders.iter().eq([&answer.node_id]);
    answer.is_alone && is_founder(own.origin) && is_founder(&Origin::parse(&answer.origin)) && !may_be_ours(own, answer)
}

/// Returns whether the responding node may belong to this node's cluster. A node without a cluster may join any
/// cluster, but founds a new one only with nodes that have the same `peers` list.
fn may_be_ours(own: &ThisNode<'_>, answer: &GreetResponse) -> bool {
    let other = Origin::parse(&answer.origin);
    if !own.origin.is_known() || !other.is_known() || own.origin.agrees(&other) {
        return true;
    }
    own.origin.uuid.is_none() && other.uuid.is_some()
}

/// Returns whether an answer matters even if it comes from an address that no member has.
pub(super) fn counts_anywhere(own: &ThisNode<'_>, answer: &GreetResponse) -> bool {
    may_be_ours(own, answer) || member_state(&answer.state) == MemberState::Removed
}

/// Returns a refusal if this node cannot start because the given nodes belong to another cluster.
fn refuse_other_clusters(own: &ThisNode<'_>, others: &[&GreetResponse]) -> Option<Admission> {
    let first = others.first()?;
    let nodes: BTreeSet<u64> = others.iter().map(|answer| answer.node_id).collect();
    if own.origin.uuid.is_none() {
        return Some(Admission::Refused(format!(
            "node {} was started with the nodes {} in its `peers` and this one with {}: nodes that create a cluster \
             need the same list",
            first.node_id,
            list(&Origin::parse(&first.origin).founders),
            list(&own.origin.founders),
        )));
    }
    let refusal =
        outnumbered(own, &Vec::from_iter(others.iter().copied().cloned())).or_else(|| lacks_majority(own, &nodes));
    if refusal.is_none() {
        tracing::error!(nodes = list(&nodes), "ignoring nodes of another cluster with the same name; check `peers`");
    }
    refusal.map(Admission::Refused)
}

/// Returns why a running node must stop in favor of another cluster, if it must. Only existing clusters with the same
/// name count as rivals.
pub(super) fn outnumbered(own: &ThisNode<'_>, answers: &[GreetResponse]) -> Option<String> {
    given_up(own, answers)
        .or_else(|| lacks_majority(own, &rivals(own, answers).map(|answer| answer.node_id).collect()))
        .or_else(|| rivals(own, answers).find_map(|answer| is_replaced(own, answer)))
        .or_else(|| is_restored_over(rivals(own, answers)))
}

fn rivals<'a>(own: &'a ThisNode<'a>, answers: &'a [GreetResponse]) -> impl Iterator<Item = &'a GreetResponse> {
    let is_rival = |answer: &&GreetResponse| answer.cluster_id == own.cluster_id && !may_be_ours(own, answer);
    answers.iter().filter(is_rival).filter(|answer| !has_founded_again(own, answer))
}

/// Returns a refusal if any of the answers shows that a recovery has given up this node.
pub(super) fn given_up(own: &ThisNode<'_>, answers: &[GreetResponse]) -> Option<String> {
    rivals(own, answers).find_map(is_recovered_without)
}

/// Returns a node that is starting as a recovered or restored cluster, and so cannot say yet whether it has given up this one.
pub(super) fn starting_rival(own: &ThisNode<'_>, answers: &[GreetResponse]) -> Option<u64> {
    let mut starting = answers.iter().filter(|its| its.lacks_leader && !may_be_ours(own, its));
    starting.find(|its| Origin::parse(&its.origin).founders.is_empty()).map(|its| its.node_id)
}

/// Returns a refusal if a former member goes on as a recovered cluster, which has no founders, and has given up this node.
pub(super) fn is_recovered_without(rival: &GreetResponse) -> Option<String> {
    let is_recovered = Origin::parse(&rival.origin).founders.is_empty() && !rival.lacks_leader;
    (is_recovered && member_state(&rival.state) == MemberState::Removed).then(|| {
        format!(
            "node {} goes on as a recovered cluster, without this node. This node may have later writes: keep its data \
             directory, and stop one of the two clusters",
            rival.node_id
        )
    })
}

/// Returns a refusal if a restored cluster runs at the addresses of several members. It accepts writes with a majority
/// of its `peers`, which need not be a majority of this cluster.
fn is_restored_over<'a>(rivals: impl Iterator<Item = &'a GreetResponse>) -> Option<String> {
    let restored = rivals.filter(|rival| !rival.lacks_leader && Origin::parse(&rival.origin).founders.is_empty());
    let nodes: BTreeSet<u64> = restored.map(|rival| rival.node_id).collect();
    (nodes.len() > 1).then(|| {
        format!(
"the nodes {} now belong to a cluster with the same name that was restored or recovered. This node may have later \
             writes: keep its data directory, and stop one of the two clusters", list(&nodes))
    })
}

/// Returns a refusal if a rival cluster has the same founders as this node's cluster and has removed this node. This
/// happens when the machines of removed nodes come back with empty data directories, and found a second cluster next to
/// the original.
fn is_replaced(own: &ThisNode<'_>, rival: &GreetResponse) -> Option<String> {
    let founders = &own.origin.founders;
    let has_same_founders = !founders.is_empty() && Origin::parse(&rival.origin).founders == *founders;
    (has_same_founders && rival.cluster_id == own.cluster_id && member_state(&rival.state) == MemberState::Removed).then(|| {
        format!(
            "node {} belongs to another cluster with the same name and the same first `peers`, which has removed node {}: to join \
             it, use another node_id, a new data_dir and `join`; to keep this node's cluster, stop the other one",
            rival.node_id, own.node_id
        )
    })
}

/// Returns a refusal if the nodes that remain without `others`, which belong to another cluster, are not a majority.
fn lacks_majority(own: &ThisNode<'_>, others: &BTreeSet<u64>) -> Option<String> {
    if is_majority(own.nodes.saturating_sub(others.len()), own.nodes) {
        return None;
    }
    Some(format!(
        "the data directory belongs to another cluster than that of the nodes {}: to keep its data, remove them from this node's \
         `peers` or `join`; to join their cluster, move its data_dir aside. Only if this node was restored from a backup to take \
         their place, stop them and move their data_dir aside",
        list(others)
    ))
}

/// Formats node ids for a message.
pub(crate) fn list(nodes: &BTreeSet<u64>) -> String {
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns true if the cluster has a data directory on record for a node, and not the one with the incarnation `own`.
pub(crate) fn is_other_directory(recorded: &[u8], own: &[u8]) -> bool {
    !recorded.is_empty() && recorded != own
}

/// Returns the error message for a node whose data directory differs from the directory that the cluster has on record.
pub(crate) fn other_directory(node_id: u64) -> String {
    format!(
        "node {node_id} is a member with another data directory, and this one knows none of its votes. At that node's address, \
         start again with an empty data_dir, which takes its place. Elsewhere, use a new node_id and `join`, and then `everstep \
         cluster replace {node_id} NEW`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(cluster_id: &str, known: bool, state: &str, incarnation: &'static str) -> GreetResponse {
        let incarnation = bytes::Bytes::from_static(incarnation.as_bytes());
        GreetResponse { cluster_id: cluster_id.into(), known, state: state.into(), incarnation, ..Default::default() }
    }

    /// Decides for node 3 of three, which started at time 5.
    fn decided(origin: &str, answers: &[GreetResponse]) -> Admission {
        let origin = Origin::parse(origin);
        let own = ThisNode { node_id: 3, cluster_id: "c", incarnation: b"mine", started: 5, origin: &origin, nodes: 3 };
        decide(&own, answers)
    }

    #[test]
    fn a_restored_node_starts_beside_peers_that_have_no_cluster_yet() {
        let peers =
            |origin: &str| [1, 2].map(|node_id| GreetResponse { node_id, origin: origin.into(), ..Default::default() });
        assert_eq!(decided("restored/", &peers("/1,2,3")), Admission::NoCluster);
        assert!(refusal("restored/", &peers("other/1,2,3")).contains("another cluster"));
    }

    #[test]
    fn a_lost_node_does_not_start_beside_a_recovered_minority() {
        let origin = Origin::parse("first/1,2,3,4,5");
        let own = ThisNode { node_id: 3, cluster_id: "c", incarnation: b"mine", started: 5, origin: &origin, nodes: 5 };
        let survivors = [1, 2].map(|node_id| GreetResponse {
            node_id,
            origin: "recovered/".into(),
            ..answer("c", false, "removed", "")
        });
        assert!(matches!(decide(&own, &survivors), Admission::Refused(why) if why.contains("as a recovered cluster")));
        let restored = survivors.map(|answer| GreetResponse { state: "active".into(), ..answer });
        assert!(matches!(decide(&own, &restored), Admission::Refused(why) if why.contains("restored or recovered")));
    }

    fn refusal(origin: &str, answers: &[GreetResponse]) -> String {
        match decided(origin, answers) {
            Admission::Refused(why) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn one_response_is_enough_to_admit_or_refuse_a_node() {
        let nobody = answer("", false, "active", "");
        let known = answer("c", true, "active", "mine");
        let unknown = answer("c", false, "active", "");
        let membership = Admission::Member(Origin::default());
        let decide = |answers: &[GreetResponse]| decided("", answers);
        assert_eq!(decide(&[]), Admission::NoCluster);
        assert_eq!(decide(std::slice::from_ref(&nobody)), Admission::NoCluster);
        let opening = GreetResponse { opening: true, ..nobody.clone() };
        assert_eq!(decide(&[nobody.clone(), opening.clone()]), Admission::Opening);
        assert_eq!(decide(&[opening, known.clone()]), membership);
        assert_eq!(decide(&[nobody.clone(), known.clone()]), membership);
        assert_eq!(decide(&[unknown.clone(), known.clone()]), membership);
        assert_eq!(decide(std::slice::from_ref(&unknown)), Admission::NotAMember);
        assert_eq!(decide(&[answer("c", true, "active", "")]), membership);
        assert_eq!(decide(&[known.clone(), answer("c", false, "removed", "")]), Admission::Removed);
        for refused in [answer("other", false, "active", ""), answer("c", true, "active", "another")] {
            assert!(matches!(decide(&[known.clone(), refused]), Admission::Refused(_)));
        }
    }

    fn from(node_id: u64, origin: &str) -> GreetResponse {
        let known = answer(if origin.starts_with('/') { "" } else { "c" }, true, "active", "");
        GreetResponse { node_id, origin: origin.into(), ..known }
    }

    #[test]
    fn a_node_is_refused_if_most_peers_belong_to_another_cluster() {
        let why = refusal("a/3", &[from(1, "b/1,2,3"), from(2, "b/1,2,3")]);
        assert!(why.contains("another cluster than that of the nodes 1, 2"), "{why}");
        // With node 2, this node is in the majority.
        let a = Admission::Member(Origin::parse("a/1,2,3"));
        assert_eq!(decided("a/1,2,3", &[from(1, "b/1"), from(2, "a/1,2,3")]), a);
        assert_eq!(decided("a/1,2,3", &[from(1, "b/1")]), Admission::NoCluster);
    }

    #[test]
    fn removed_nodes_that_found_a_cluster_again_give_way_to_the_one_that_replaced_them() {
        let has_removed = |origin| GreetResponse { state: "removed".into(), ..from(1, origin) };
        let why = refusal("new/1,2,3", &[has_removed("old/1,2,3"), from(2, "new/1,2,3")]);
        assert!(why.contains("which has removed node 3"), "{why}");
        let why = refusal("old/1,2,3", &[has_removed("recovered/"), from(2, "old/1,2,3")]);
        assert!(why.contains("node 1 goes on as a recovered cluster"), "{why}");
    }

    #[test]
    fn a_new_node_takes_the_origin_of_the_cluster_that_knows_it() {
        assert_eq!(decided("/1,2,3", &[from(1, "a/1,2")]), Admission::Member(Origin::parse("a/1,2")));
        assert_eq!(decided("/1,2,3", &[from(1, "/1,2,3")]), Admission::NoCluster);
        let why = refusal("/1,2,3", &[from(1, "/1")]);
        assert!(
            why.starts_with("node 1 was started with the nodes 1 in its `peers` and this one with 1, 2, 3"),
            "{why}"
        );
    }

    #[test]
    fn a_node_does_not_run_twice() {
        let here = GreetResponse { started: 5, ..from(3, "a/") };
        assert_eq!(decided("a/", std::slice::from_ref(&here)), Admission::Member(Origin::parse("a/")));
        let why = refusal("a/", &[GreetResponse { started: 4, ..here }]);
        assert!(why.starts_with("node 3 runs already"), "{why}");
    }
}
