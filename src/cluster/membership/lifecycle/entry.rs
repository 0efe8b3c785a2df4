//! Finds a node id with which a node that has an empty data directory can join an existing cluster.
//!
//! Only one node can run at an address. So if a member with this node's address is down, it is this pod's predecessor
//! and has lost its data. That member is removed first, and this node joins under a new id, because node ids are never
//! reused.

use std::time::Duration;

use everstep_base::boxed;
use everstep_raft::Origin;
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

/// Returns a node id with which this node can join, or the reason why it must wait. `first_id` is the configured
/// `node_id`.
#[boxed]
pub async fn find_place(neighbours: &Neighbours, first_id: u64) -> Result<u64, String> {
    let mut why =
        "no node of `join` has a cluster: start those that have data, or create one with `everstep init`".into();
    for (address, answer) in neighbours.greet_all(first_id).await {
        if answer.cluster_id != neighbours.cluster_id {
            let (other, own) = (answer.cluster_id, &neighbours.cluster_id);
            return Err(format!("{address} belongs to the cluster `{other}`, not to `{own}`"));
        }
        let attempt = async {
            vacate(neighbours, address).await?;
            unused_id(neighbours, address, first_id).await
        };
        why = match timeout(ATTEMPT_TIMEOUT, attempt).await {
            Ok(Ok(node_id)) => return Ok(node_id),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => format!("{address} does not answer"),
        };
    }
    Err(why)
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
    use bytes::Bytes;

    use super::*;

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
