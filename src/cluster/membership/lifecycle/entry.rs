//! Decides how a node with an empty data directory enters a cluster.
//!
//! Only one node can run at an address. So if a member with this node's address is down and had another directory, it has lost its
//! data. That member is removed first, and this node joins under a new id, because node ids are never reused.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use everstep_base::boxed;
use everstep_raft::Origin;
use everstep_storage::identity;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, GreetResponse, RemoveNodeRequest};
use statemachine::state::MemberState;
use tokio::time::timeout;
use tonic::Status;

use super::Neighbours;
use crate::health::only_copy;
use crate::member_state;
use crate::membership::is_other_directory;

/// Step between the node ids that one address gets over time: 2, 102, 202. Ids never collide as long as the configured
/// ids are at most this step.
const ID_STEP: u64 = 100;
/// Maximum number of node ids that one address can use up.
const IDS_MAX: u64 = 10_000;
/// Timeout of one attempt to get a node id from a member. Long, because checking a removal may wait for an election.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// What a node without replicas knows of itself.
pub struct EmptyNode<'n> {
    pub neighbours: &'n Neighbours,
    pub node_id: u64,
    /// That of an earlier start, if it has ended before the node could vote.
    pub incarnation: Option<Bytes>,
    /// The ids in `peers`.
    pub founders: BTreeSet<u64>,
}

/// How an empty node goes on.
#[derive(Debug, Clone, PartialEq)]
pub enum Entry {
    /// No node that answers has a cluster.
    NoCluster,
    /// Only nodes of a cluster with this other name answer.
    OtherCluster(String),
    /// `everstep init` has asked another of its `peers`, which waits for this node.
    Found,
    /// The node asks the cluster to admit it under its id. The answer is a member's.
    Join(Box<GreetResponse>),
    /// Its id or its address was another directory's.
    Replace { through: String, answer: Box<GreetResponse> },
}

impl EmptyNode<'_> {
    /// Asks the other nodes.
    #[boxed]
    pub async fn look(&self) -> Entry {
        self.decide(self.neighbours.greet_any(self.node_id).await)
    }

    fn decide(&self, answers: Vec<(&str, GreetResponse)>) -> Entry {
        let is_other = |recorded: &Bytes| is_other_directory(recorded, self.incarnation.as_deref().unwrap_or_default());
        let had_directory =
            |its: &GreetResponse| is_other(&its.incarnation) || its.founders.get(&self.node_id).is_some_and(is_other);
        let is_used = answers.iter().any(|(_, its)| had_directory(its) && self.may_be_ours(its));
        let is_founding = |its: &GreetResponse| {
            !self.founders.is_empty()
                && Origin::parse(&its.origin) == Origin { uuid: None, founders: self.founders.clone() }
        };
        let Some((through, its)) = answers.iter().find(|(_, its)| its.cluster_id == self.neighbours.cluster_id) else {
            return match answers.iter().find(|(_, its)| !its.cluster_id.is_empty()) {
                Some((_, its)) => Entry::OtherCluster(its.cluster_id.clone()),
                None if !is_used && answers.iter().any(|(_, its)| is_founding(its)) => Entry::Found,
                None => Entry::NoCluster,
            };
        };
        let is_address_taken = its.peer_addresses.contains(&self.neighbours.own) && (is_used || !its.known);
        match is_address_taken || member_state(&its.state) == MemberState::Removed {
            true => Entry::Replace { through: (*through).into(), answer: its.clone().into() },
            false => Entry::Join(its.clone().into()),
        }
    }

    fn may_be_ours(&self, answer: &GreetResponse) -> bool {
        answer.cluster_id.is_empty() || answer.cluster_id == self.neighbours.cluster_id
    }
}

/// Returns whether a node with this id may have taken the place of the configured one.
pub fn is_successor(node_id: u64, configured: u64) -> bool {
    node_id.checked_sub(configured).is_some_and(|distance| distance.is_multiple_of(ID_STEP))
}

/// Has the member with this node's address removed, and returns an unused id from `first_id` on, or the reason why the node must
/// wait. `nonce` is that of this node's `Lifecycle` service.
#[boxed]
pub async fn take_new_id(neighbours: &Neighbours, through: &str, first_id: u64, nonce: u64) -> Result<u64, String> {
    let attempt = async {
        // A copy of another machine's file would otherwise remove that machine's node at its next restart.
        if !neighbours.describe(&neighbours.own).await.is_ok_and(|node| node.nonce == nonce) {
            return Err(Status::unavailable(format!(
                "its address {} does not lead to it: check node_id, `advertise` and `peers`. If they are right, run `everstep \
                 cluster remove` for the node that had this address, and give this one an unused node_id and `join`",
                neighbours.own
            )));
        }
        vacate(neighbours, through).await?;
        unused_id(neighbours, through, first_id).await
    };
    match timeout(ATTEMPT_TIMEOUT, attempt).await {
        Ok(taken) => taken.map_err(|status| status.message().to_owned()),
        Err(_) => Err(format!("{through} does not answer")),
    }
}

/// Returns true if the directory's node was removed, and a later member has its address. That happens when a volume is mounted only
/// after its node has started without it.
#[boxed]
pub async fn is_superseded(neighbours: &Neighbours, directory: &Path) -> anyhow::Result<bool> {
    let Some((node_id, _)) = identity::owner(directory)? else { return Ok(false) };
    let has_successor = |its: &GreetResponse| {
        member_state(&its.state) == MemberState::Removed && its.peer_addresses.contains(&neighbours.own)
    };
    Ok(neighbours.greet_all(node_id).await.iter().any(|(_, its)| has_successor(its)))
}

/// Succeeds if no member has this node's address. Otherwise requests the removal of that member.
async fn vacate(neighbours: &Neighbours, address: &str) -> Result<(), Status> {
    let mut admin = AdminClient::new(neighbours.connect(address).await?);
    let status = admin.cluster_status(ClusterStatusRequest {}).await?.into_inner();
    let Some(earlier) = status.nodes.iter().find(|node| node.peer_address == neighbours.own) else { return Ok(()) };
    let node_id = earlier.node_id;
    if earlier.up {
        return Err(Status::unavailable(format!("node {node_id} has the same address and still runs")));
    }
    let is_leaving = member_state(&earlier.member) == MemberState::Leaving;
    if !is_leaving || only_copy::wait_for_only_copy(&status).is_some() {
        let refused = |status: Status| {
            Status::unavailable(format!("node {node_id} had this address and cannot be removed: {}", status.message()))
        };
        let removed =
            admin.remove_node(RemoveNodeRequest { node_id, ignore_goal: true, force: true }).await.map_err(refused)?;
        tracing::warn!(
            node = node_id,
            note = removed.get_ref().note,
            "removing the node that had this address, because its data is lost"
        );
    }
    Err(Status::unavailable(format!("node {node_id} had this address and is leaving")))
}

async fn unused_id(neighbours: &Neighbours, address: &str, first_id: u64) -> Result<u64, Status> {
    for node_id in (0..IDS_MAX).map_while(|turn| first_id.checked_add(turn * ID_STEP)) {
        let answer = neighbours.greet(address, node_id).await;
        let answer = answer.ok_or_else(|| Status::unavailable(format!("{address} does not answer")))?;
        if !answer.known && member_state(&answer.state) != MemberState::Removed {
            return Ok(node_id);
        }
    }
    Err(Status::resource_exhausted(format!("all {IDS_MAX} ids of this node are used: change its node_id")))
}

/// Returns true if the data directory's own cluster reports that its node was removed or has another data directory.
#[boxed]
pub(super) async fn is_obsolete(neighbours: &Neighbours, node_id: u64, incarnation: &[u8], origin: &Origin) -> bool {
    neighbours.greet_all(node_id).await.iter().any(|(_, answer)| disowns(answer, incarnation, origin))
}

/// Returns true if a greeting response shows that this data directory is obsolete. Responses from another cluster do
/// not count: after a recovery or a restore, this directory may hold the only copy of some changes.
fn disowns(answer: &GreetResponse, incarnation: &[u8], origin: &Origin) -> bool {
    let has_other_directory = answer.known && is_other_directory(&answer.incarnation, incarnation);
    let is_ours = origin.is_known() && origin.agrees(&Origin::parse(&answer.origin));
    is_ours && (member_state(&answer.state) == MemberState::Removed || has_other_directory)
}

#[cfg(test)]
mod tests {
    use everstep_base::config::Config;

    use super::*;

    /// Decides for node 3 of three, and returns the name of the entry.
    fn entry(incarnation: Option<&'static str>, answers: &[GreetResponse]) -> String {
        let config = Config::parse("cluster_id = 'c'\nadvertise = 'own:1'").expect("valid");
        let neighbours = &Neighbours::new(&config, Default::default());
        let node =
            EmptyNode { neighbours, node_id: 3, incarnation: incarnation.map(Bytes::from), founders: [1, 2, 3].into() };
        let decided = node.decide(answers.iter().map(|answer| ("other:1", answer.clone())).collect());
        format!("{decided:?}").chars().take_while(char::is_ascii_alphabetic).collect()
    }

    #[test]
    fn an_empty_node_founds_only_beside_one_that_was_asked_to() {
        let founding = |origin: &str| GreetResponse { origin: origin.into(), ..Default::default() };
        assert_eq!(
            [entry(None, &[]), entry(None, &[founding("")]), entry(None, &[founding("/1,2")])],
            ["NoCluster"; 3]
        );
        assert_eq!(entry(None, &[founding("/1,2,3")]), "Found");
        let has_recorded = [GreetResponse { founders: [(3, "old".into())].into(), ..founding("/1,2,3") }];
        assert_eq!([entry(None, &has_recorded), entry(Some("old"), &has_recorded)], ["NoCluster", "Found"]);
    }

    #[test]
    fn only_a_lost_directory_at_the_own_address_is_replaced() {
        let member = |address: &str, known, incarnation: &'static str| GreetResponse {
            cluster_id: "c".into(),
            peer_addresses: vec![address.into()],
            known,
            incarnation: incarnation.into(),
            ..Default::default()
        };
        assert_eq!(entry(None, &[member("own:1", true, "")]), "Join", "a restored cluster waits for it");
        assert_eq!(entry(Some("old"), &[member("own:1", true, "old")]), "Join");
        assert_eq!(entry(None, &[member("elsewhere:1", true, "old")]), "Join", "which is then refused");
        assert_eq!(entry(None, &[member("own:1", true, ""), member("own:1", true, "old")]), "Replace");
        assert_eq!(entry(None, &[member("own:1", false, "")]), "Replace");
        let foreign = GreetResponse { cluster_id: "d".into(), ..member("own:1", true, "old") };
        assert_eq!(entry(None, &[foreign]), "OtherCluster");
    }

    #[test]
    fn only_its_own_cluster_makes_a_directory_obsolete() {
        let answer = |origin: &str, state: &str, incarnation: &'static str| GreetResponse {
            origin: origin.into(),
            known: member_state(state) != MemberState::Removed,
            state: state.into(),
            incarnation: Bytes::from_static(incarnation.as_bytes()),
            ..GreetResponse::default()
        };
        let cases = [
            ("a/1", answer("a/1", "removed", "mine"), true),
            ("a/1", answer("a/1", "active", "other"), true),
            ("/1,2,3", answer("a/1,2,3", "active", "other"), true),
            ("a/1", answer("a/1", "active", "mine"), false),
            ("a/1", answer("a/1", "leaving", "mine"), false),
            ("a/1", answer("a/1", "active", ""), false),
            ("a/1", answer("recovered/", "removed", "mine"), false),
            ("", answer("a/", "active", "other"), false),
        ];
        for (origin, answer, obsolete) in cases {
            assert_eq!(disowns(&answer, b"mine", &Origin::parse(origin)), obsolete, "{origin} {answer:?}");
        }
    }
}
