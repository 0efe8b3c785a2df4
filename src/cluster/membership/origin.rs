//! The cluster's origin: its UUID and its founding nodes, which distinguish it from other clusters with the same name.
//!
//! A node stores the origin in its data directory before it first votes. While the cluster is being created, the origin
//! has only the founders; the UUID is added when the node learns that the cluster exists.

use std::collections::BTreeSet;

use everstep_base::blocking;
use everstep_raft::Origin;
use everstep_storage::{StoreError, record_cluster, recorded_cluster};
use sha2::{Digest, Sha256};
use statemachine::{state, tables};

use super::bootstrap::{Bootstrap, BootstrapError};
use super::list;
use crate::{SYSTEM_SHARD, Server};

/// Returns the cluster's UUID. If the cluster record has none, as in clusters created by version 0.1.0, the UUID is
/// derived from the token key, which is random and known only to members.
pub fn uuid_of(cluster: &state::Cluster) -> String {
    if !cluster.uuid.is_empty() {
        return cluster.uuid.clone();
    }
    let digest = Sha256::new().chain_update("the UUID of a cluster").chain_update(&cluster.token_key).finalize();
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&digest[..16]);
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}

/// Returns false until this node has the cluster's rows. Those from before a recovery name the lost nodes, and do not count.
pub(super) fn has_current_rows(server: &Server) -> bool {
    server.directory.cluster().is_some_and(|cluster| Some(uuid_of(&cluster)) == server.directory.uuid())
}

/// Loads the origin and the other nodes' addresses from the data directory. Returns the address at which this node
/// listened when it last ran.
pub(crate) async fn load(server: &Server, plan: &Bootstrap) -> Result<Option<String>, BootstrapError> {
    let identity = server.directory.peers.identity();
    let founders = plan.voters.clone();
    let Some(rows) = server.groups.stored_rows(SYSTEM_SHARD).await? else {
        identity.set_origin(Origin { uuid: None, founders });
        return Ok(None);
    };
    let mut origin = recorded_cluster(&plan.data_dir)?.map(|text| Origin::parse(&text)).unwrap_or_default();
    let uuid = tables::cluster(&rows)?.as_ref().map(uuid_of);
    if origin.uuid.is_none() {
        origin.uuid.clone_from(&uuid);
    }
    if !origin.is_known() {
        origin.founders = founders;
    } else if origin.uuid.is_none() && plan.join.is_empty() && origin.founders != founders {
        let (begun, now) = (list(&origin.founders), list(&founders));
        return Err(BootstrapError::Refused(format!(
            "this node began to create a cluster with the nodes {begun}, but its `peers` are now {now}: restore \
             `peers`, or use a new data_dir"
        )));
    }
    // If the rows have a different UUID, they predate a recovery of the cluster and still list the lost nodes.
    if uuid == origin.uuid {
        server.directory.peers.update(tables::nodes(&rows)?);
    } else if uuid.is_some() {
        refuse_lost_peers(server.directory.this_node(), &plan.voters)?;
    }
    identity.set_origin(origin);
    Ok(tables::node(&rows, server.directory.this_node())?.map(|node| node.peer_address))
}

/// Refuses the first start after a recovery if `peers` still lists lost nodes. Those nodes may come back or be
/// recovered as well, and two clusters must not serve under the same `peers` list.
pub(super) fn refuse_lost_peers(node: u64, peers: &BTreeSet<u64>) -> Result<(), BootstrapError> {
    let lost: BTreeSet<u64> = peers.iter().copied().filter(|peer| *peer != node).collect();
    if lost.is_empty() {
        return Ok(());
    }
    Err(BootstrapError::Refused(format!(
        "node {node} was recovered: remove the nodes {} from its `peers`. Name other survivors in `join`, and keep clients and \
         workers away from the lost nodes",
        list(&lost)
    )))
}

/// Returns true if the data directory already belongs to a cluster, even if a crash left the cluster record only in the
/// log. Such a node must not ask to join again: the response needs a leader, and the election may need this node's
/// vote.
pub(crate) async fn has_joined(server: &Server) -> Result<bool, BootstrapError> {
    if server.groups.has_data(SYSTEM_SHARD) && server.directory.peers.identity().origin().uuid.is_some() {
        return Ok(true);
    }
    let rows = server.groups.stored_rows(SYSTEM_SHARD).await?;
    Ok(rows.map(|rows| tables::cluster(&rows)).transpose()?.flatten().is_some())
}

/// Stores the origin in the data directory, and attaches it to all later peer RPCs.
pub(crate) async fn store(server: &Server, plan: &Bootstrap, origin: Origin) -> Result<(), BootstrapError> {
    let (directory, text) = (plan.data_dir.clone(), origin.to_string());
    let noted = blocking::spawn(move || record_cluster(&directory, &text)).await;
    noted.map_err(|error| StoreError::io("data directory", error))??;
    server.directory.peers.identity().set_origin(origin);
    Ok(())
}

/// Adds the cluster's UUID to the origin, once the node has the cluster record.
pub(crate) async fn learn_uuid(
    server: &Server,
    plan: &Bootstrap,
    cluster: &state::Cluster,
) -> Result<(), BootstrapError> {
    let known = server.directory.peers.identity().origin();
    // The data directory's UUID takes precedence over the cluster record, which may predate a recovery.
    if known.uuid.is_some() {
        return Ok(());
    }
    store(server, plan, Origin { uuid: Some(uuid_of(cluster)), ..Origin::clone(&known) }).await
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn different_token_keys_give_different_uuids() {
        let of = |token_key: &'static [u8]| {
            uuid_of(&state::Cluster { token_key: Bytes::from_static(token_key), ..Default::default() })
        };
        assert_eq!(of(b"first"), of(b"first"));
        assert_ne!(of(b"first"), of(b"second"));
        assert_eq!(uuid_of(&state::Cluster { uuid: "recovered".into(), ..Default::default() }), "recovered");
    }
}
