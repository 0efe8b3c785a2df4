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
use everstep_storage::StoreError;
use everstep_storage::identity::{self, Note};
use futures::future::join_all;
use proto::everstep::admin::v1::{GreetResponse, JoinNodeResponse};
use statemachine::state::MemberState;
use tonic::codegen::http::uri::Authority;

use super::bootstrap::BootstrapError;
use super::survey::RecoveryPlan;
use super::{alone, handshake, recover};
use crate::{SYSTEM_SHARD, Server, member_state};

const UUIDS_MAX: usize = 16;
const ADDRESSES_MAX: usize = 128;
const ADDRESS_BYTES_MAX: usize = 300;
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
    pub fn is_recovered(&self) -> bool {
        !self.past.lock().clusters.is_empty()
    }

    /// Returns whether some shard of this node has a working leader and takes writes. A leader that the node only remembers does not
    /// count. Data shards go on without the system shard, but only on nodes that serve already.
    pub(crate) fn accepts_writes(&self) -> bool {
        let serves = self.starting_since.lock().is_none() && !self.directory.is_unchecked();
        let mut groups = self.groups.groups().into_iter().filter(|group| serves || group.shard() == SYSTEM_SHARD);
        self.directory.read_only().is_none() && groups.any(|group| group.has_leader())
    }

    /// Returns the UUIDs of the clusters that this node has given up. A plan does not count, because it can still be changed.
    pub(crate) fn former_clusters(&self) -> Result<Vec<String>, StoreError> {
        let is_settled =
            self.is_recovered() && self.directory.uuid().is_some() && recover::stored_plan(self.data_dir())?.is_none();
        Ok(if is_settled { self.past.lock().clusters.clone() } else { Vec::new() })
    }

    /// Adds a caller from a former cluster to the nodes that are asked. It may have joined after this node's time.
    pub(crate) fn note_lost_caller(&self, address: &str) {
        let addresses = &mut self.past.lock().addresses;
        let is_valid = address.len() <= ADDRESS_BYTES_MAX && address.parse::<Authority>().is_ok();
        if is_valid && addresses.len() < ADDRESSES_MAX && addresses.iter().all(|it| it != address) {
            addresses.push(address.into());
        }
    }
}

/// Stores the past of the cluster that a new node has joined.
pub(super) fn inherit(server: &Server, joined: &JoinNodeResponse) -> Result<(), StoreError> {
    let past = Past { clusters: joined.recovered_from.clone(), addresses: joined.lost_addresses.clone() };
    if past.clusters.is_empty() {
        return Ok(());
    }
    let lineage = past.clusters.iter().cloned().chain(Origin::parse(&joined.origin).uuid).collect();
    server.directory.peers.identity().set_lineage(lineage);
    *server.past.lock() = past.clone();
    blocking::in_place(|| past.add_to(server.data_dir()))
}

/// Gives a recovered node's identity the UUIDs of its former clusters, and of the present or planned one.
pub(super) fn load_lineage(server: &Server) -> Result<(), BootstrapError> {
    if !server.is_recovered() {
        return Ok(());
    }
    let planned = recover::stored_plan(server.data_dir())?.map(|text| RecoveryPlan::decode(&text)).transpose();
    let planned = planned.map_err(BootstrapError::Refused)?.map(|plan| plan.uuid);
    let recorded = identity::recorded_cluster(server.data_dir())?.and_then(|text| Origin::parse(&text).uuid);
    let lineage = server.past.lock().clusters.iter().cloned().chain(planned).chain(recorded).collect();
    server.directory.peers.identity().set_lineage(lineage);
    Ok(())
}

/// Fails if a rival runs that will not stop by itself. A node tells of its recovery before it asks, so that of two that start
/// together, at least one finds the other.
pub(super) async fn ask_lost_nodes(server: &Server) -> Result<(), BootstrapError> {
    let rival = ask_others(server).await.iter().find_map(|its| lasting_rival(server, its));
    let Some(why) = rival else { return Ok(()) };
    Err(alone::refuse(server, why).await)
}

/// Stops this node if a rival accepts writes. One that is only starting will find this node. Runs until dropped.
pub(super) async fn watch_lost_nodes(server: Arc<Server>) {
    let mut rounds = 0;
    let why = loop {
        periodic::wait(ASK_INTERVAL).await;
        let mut writers = ask_others(&server).await;
        writers.retain(|its| its.accepts_writes);
        if let Some(why) = writers.iter().find_map(|its| lasting_rival(&server, its)) {
            break why;
        }
        match writers.iter().find(|its| is_related(&server, its)) {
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

fn lasting_rival(server: &Server, its: &GreetResponse) -> Option<String> {
    let (node, identity) = (its.node_id, server.directory.peers.identity());
    if is_related(server, its) {
        return (its.accepts_writes && member_state(&its.state) == MemberState::Removed).then(|| {
            format!("node {node} accepts writes in the cluster that this one was recovered from, which has removed this node")
        });
    }
    (its.recovered_from.iter().any(|uuid| identity.is_in_lineage(uuid)))
        .then(|| format!("node {node} runs as another recovery of this cluster, and both would accept writes"))
}

fn is_related(server: &Server, its: &GreetResponse) -> bool {
    Origin::parse(&its.origin).uuid.is_some_and(|uuid| server.directory.peers.identity().is_in_lineage(&uuid))
}

/// Returns the answers from the lost nodes' addresses, except those of this cluster and of nodes without one.
async fn ask_others(server: &Server) -> Vec<GreetResponse> {
    let addresses = server.past.lock().addresses.clone();
    let answers = join_all(addresses.iter().map(|address| handshake::ask_again(address, server))).await;
    let is_other =
        |its: &GreetResponse| Origin::parse(&its.origin).uuid.is_some_and(|uuid| Some(uuid) != server.directory.uuid());
    answers.into_iter().flatten().filter(is_other).collect()
}
