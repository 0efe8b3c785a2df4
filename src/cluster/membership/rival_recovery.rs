//! Keeps two recoveries of one cluster from both running.
//!
//! Survivors that were recovered apart take each other for lost, and would never meet again. So a recovered node keeps the lost
//! nodes' addresses, and asks there at each start. It says what it was recovered from before it asks, so that of two nodes that
//! start together, at least one finds the other.

use std::path::Path;

use everstep_raft::Origin;
use everstep_storage::identity::{self, Note};
use everstep_storage::StoreError;
use futures::future::join_all;

use super::bootstrap::BootstrapError;
use super::survey::RecoveryPlan;
use super::{alone, handshake, recover};
use crate::Server;

const ADDRESSES_MAX: usize = 128;

pub(super) fn record_lost(data_dir: &Path, mut addresses: Vec<String>) -> Result<(), StoreError> {
    let earlier = Vec::from_iter(lost_addresses(data_dir)?.into_iter().filter(|it| !addresses.contains(it)));
    addresses.extend(earlier);
    addresses.truncate(ADDRESSES_MAX);
    Note::Lost.write(data_dir, &addresses.join(" "))
}

fn lost_addresses(data_dir: &Path) -> Result<Vec<String>, StoreError> {
    Ok(Note::Lost.read(data_dir)?.unwrap_or_default().split_whitespace().map(String::from).collect())
}

/// Returns the UUIDs of a recovered node's present and former clusters, and none for another node.
pub(super) fn lineage(server: &Server) -> Result<Vec<String>, BootstrapError> {
    if server.recovered_from.is_empty() {
        return Ok(Vec::new());
    }
    let planned = recover::stored_plan(server.data_dir())?.map(|text| RecoveryPlan::decode(&text)).transpose();
    let planned = planned.map_err(BootstrapError::Refused)?.map(|plan| plan.uuid);
    let recorded = identity::recorded_cluster(server.data_dir())?.and_then(|text| Origin::parse(&text).uuid);
    Ok(server.recovered_from.iter().cloned().chain(planned).chain(recorded).collect())
}

/// Returns `GreetResponse.recovered_from`. A plan does not count, because it can still be changed.
pub(crate) fn begun_recoveries(server: &Server) -> Result<Vec<String>, StoreError> {
    let has_begun = !server.recovered_from.is_empty() && recover::stored_plan(server.data_dir())?.is_none();
    Ok(if has_begun { server.recovered_from.clone() } else { Vec::new() })
}

/// Fails if a lost node runs as another recovery of one of this node's former clusters.
pub(super) async fn ask_lost_nodes(server: &Server) -> Result<(), BootstrapError> {
    let (addresses, lineage) = (lost_addresses(server.data_dir())?, lineage(server)?);
    let answers = join_all(addresses.iter().map(|address| handshake::ask_again(address, server))).await;
    let rival = answers.into_iter().flatten().find(|its| {
        its.recovered_from.iter().any(|uuid| lineage.contains(uuid))
            && Origin::parse(&its.origin).uuid.is_some_and(|uuid| !lineage.contains(&uuid))
    });
    let Some(rival) = rival else { return Ok(()) };
    let why = format!("node {} runs as another recovery of this cluster, and both would accept writes", rival.node_id);
    Err(alone::refuse(server, why).await)
}
