//! Keeps a recovered cluster from running beside another one that has the same past.
//!
//! Lost nodes stop when they reach a survivor. They do not try that if they were recovered too, or have removed the survivor, and they
//! fail if it has moved. So all nodes of a recovered cluster keep the lost nodes' addresses, ask there, and stop themselves. They never
//! tell the others to stop, because a copy that was recovered for a drill could then stop the real cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::{blocking, periodic};
use everstep_raft::Origin;
use everstep_storage::identity::{self, Note};
use everstep_storage::StoreError;
use futures::future::join_all;
use proto::everstep::admin::v1::GreetResponse;
use statemachine::state::MemberState;

use super::bootstrap::BootstrapError;
use super::survey::RecoveryPlan;
use super::{alone, handshake, recover};
use crate::{member_state, Server};

const UUIDS_MAX: usize = 16;
const ADDRESSES_MAX: usize = 128;
const ASK_INTERVAL: Duration = Duration::from_secs(3);
/// For how many rounds a former cluster may accept writes, because its nodes will stop by themselves.
const ROUNDS_OF_GRACE: u32 = 5;

/// What a node's recoveries have given up, the latest first. Both lists are empty if its cluster was never recovered.
#[derive(Debug, Clone, Default)]
pub(crate) struct Past {
    /// The UUIDs of the former clusters. All their nodes are given up, also those that this node has never heard of.
    pub clusters: Vec<String>,
    /// The peer addresses of the lost nodes.
    pub addresses: Vec<String>,
}

impl Past {
    pub(crate) fn load(data_dir: &Path) -> Result<Self, StoreError> {
        let words = |note: Note| -> Result<_, StoreError> {
            Ok(note.read(data_dir)?.unwrap_or_default().split_whitespace().map(String::from).collect())
        };
        Ok(Self { clusters: words(Note::RecoveredFrom)?, addresses: words(Note::Lost)? })
    }

    /// Stores this in front of what the directory has.
    pub(super) fn add_to(self, data_dir: &Path) -> Result<(), StoreError> {
        let earlier = Self::load(data_dir)?;
        let joined = |mut all: Vec<String>, earlier: Vec<String>, most| {
            all.extend(Vec::from_iter(earlier.into_iter().filter(|word| !all.contains(word))));
            all.truncate(most);
            all.join(" ")
        };
        Note::RecoveredFrom.write(data_dir, &joined(self.clusters, earlier.clusters, UUIDS_MAX))?;
        Note::Lost.write(data_dir, &joined(self.addresses, earlier.addresses, ADDRESSES_MAX))
    }
}

impl Server {
    pub(super) fn is_recovered(&self) -> bool {
        !self.past.lock().clusters.is_empty()
    }

    /// Returns what this node tells others. A plan does not count, because it can still be changed.
    pub(crate) fn settled_past(&self) -> Result<Past, StoreError> {
        let is_settled =
            self.is_recovered() && self.directory.uuid().is_some() && recover::stored_plan(self.data_dir())?.is_none();
        Ok(if is_settled { self.past.lock().clone() } else { Past::default() })
    }
}

/// Copies the past of a recovered cluster from the members that a new node has joined.
pub(super) async fn inherit(server: &Server, addresses: &[String]) -> Result<(), StoreError> {
    if !server.directory.peers.identity().origin().founders.is_empty() {
        return Ok(());
    }
    for its in ask(server, addresses).await {
        if uuid_of(&its) == server.directory.uuid() && !its.recovered_from.is_empty() {
            let past = Past { clusters: its.recovered_from, addresses: its.lost_addresses };
            blocking::in_place(|| past.add_to(server.data_dir()))?;
            *server.past.lock() = Past::load(server.data_dir())?;
        }
    }
    Ok(())
}

/// Returns the UUIDs of a recovered node's present and former clusters, and none for another node.
pub(super) fn lineage(server: &Server) -> Result<Vec<String>, BootstrapError> {
    if !server.is_recovered() {
        return Ok(Vec::new());
    }
    let planned = recover::stored_plan(server.data_dir())?.map(|text| RecoveryPlan::decode(&text)).transpose();
    let planned = planned.map_err(BootstrapError::Refused)?.map(|plan| plan.uuid);
    let recorded = identity::recorded_cluster(server.data_dir())?.and_then(|text| Origin::parse(&text).uuid);
    Ok(server.past.lock().clusters.iter().cloned().chain(planned).chain(recorded).collect())
}

/// Fails if a rival runs that will not stop by itself. A node tells of its recovery before it asks, so that of two that start
/// together, at least one finds the other.
pub(super) async fn ask_lost_nodes(server: &Server) -> Result<(), BootstrapError> {
    let lineage = lineage(server)?;
    let addresses = server.past.lock().addresses.clone();
    let rival = ask(server, &addresses).await.iter().find_map(|its| lasting_rival(server, &lineage, its));
    let Some(why) = rival else { return Ok(()) };
    Err(alone::refuse(server, why).await)
}

/// Stops this node if a rival accepts writes. One that is only starting will find this node. Runs until dropped.
pub(super) async fn watch_lost_nodes(server: Arc<Server>, lineage: Vec<String>) {
    let (addresses, mut rounds) = (server.past.lock().addresses.clone(), 0);
    let why = loop {
        periodic::wait(ASK_INTERVAL).await;
        let mut writers = ask(&server, &addresses).await;
        writers.retain(|its| its.accepts_writes);
        if let Some(why) = writers.iter().find_map(|its| lasting_rival(&server, &lineage, its)) {
            break why;
        }
        match writers.iter().find(|its| is_former(&server, &lineage, its)) {
            Some(its) if rounds >= ROUNDS_OF_GRACE => {
                break format!(
                    "node {} goes on accepting writes in the cluster that this one was recovered from",
                    its.node_id
                );
            }
            Some(_) => rounds += 1,
            None => rounds = 0,
        }
    };
    server.tasks.fail(alone::refuse(&server, why).await.to_string());
}

fn lasting_rival(server: &Server, lineage: &[String], its: &GreetResponse) -> Option<String> {
    let (node, is_unknown) = (its.node_id, !lineage.contains(&uuid_of(its)?));
    if is_unknown && its.recovered_from.iter().any(|uuid| lineage.contains(uuid)) {
        return Some(format!("node {node} runs as another recovery of this cluster, and both would accept writes"));
    }
    (its.accepts_writes && is_former(server, lineage, its) && member_state(&its.state) == MemberState::Removed)
        .then(|| format!("node {node} accepts writes in the cluster that this one was recovered from, which has removed this node"))
}

fn is_former(server: &Server, lineage: &[String], its: &GreetResponse) -> bool {
    uuid_of(its).is_some_and(|uuid| lineage.contains(&uuid) && Some(uuid) != server.directory.uuid())
}

fn uuid_of(its: &GreetResponse) -> Option<String> {
    Origin::parse(&its.origin).uuid
}

async fn ask(server: &Server, addresses: &[String]) -> Vec<GreetResponse> {
    join_all(addresses.iter().map(|address| handshake::ask_again(address, server)))
        .await
        .into_iter()
        .flatten()
        .collect()
}
