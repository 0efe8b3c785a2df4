//! Keeps a node from running alone beside the cluster that has grown from it.
//!
//! Its `member_file` does that, unless its whole machine was set up anew or set back. So the node also listens for a call from a
//! member, and asks the nodes in `join`.

use std::time::Duration;

use everstep_base::blocking;
use everstep_base::config::address::is_loopback;
use everstep_base::telemetry::throttle::Throttle;
use everstep_raft::Origin;
use everstep_storage::identity::Note;
use everstep_storage::{LogEntry, ShardLog, StoreError};
use futures::future::join_all;
use proto::Message;
use statemachine::{op, tables};
use tokio::time::sleep;

use super::bootstrap::{Bootstrap, BootstrapError};
use super::handshake;
use crate::{Server, SYSTEM_SHARD};

/// Longer than the interval at which members try a node that is down.
const LISTEN_FOR: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 4 << 20;

/// Must run before any shard starts. A node on a loopback address does not listen, so that development servers start at once.
pub(super) async fn look_for_members(server: &Server, plan: &Bootstrap) -> Result<(), BootstrapError> {
    if server.directory.peers.addresses().count() > 0 {
        return Ok(());
    }
    let must_listen = !is_loopback(&server.metadata.node.peer_address) || Note::Called.read(&plan.data_dir)?.is_some();
    if must_listen && plan.join.is_empty() {
        sleep(LISTEN_FOR).await;
    }
    refuse_forgotten_cluster(server).await?;
    let caller = server.directory.peers.identity().early_caller();
    if (caller.is_none() && plan.join.is_empty()) || !has_always_been_alone(server).await? {
        return Ok(());
    }
    let member = if caller.is_some() { caller } else { member_among(server, &plan.join).await };
    member.map_or(Ok(()), |member| {
        Err(BootstrapError::Refused(format!(
            "node {member} is a member of this cluster, but the data directory is an image from before it joined. Only this \
             directory has what was written here since: move it aside, and start with another node_id and `join`"
        )))
    })
}

/// Returns whether this node has founded its cluster, and its data knows of no node that has joined it.
async fn has_always_been_alone(server: &Server) -> Result<bool, BootstrapError> {
    let (node, origin) = (server.directory.this_node(), server.directory.peers.identity().origin());
    let Some(rows) = server.groups.stored_rows(SYSTEM_SHARD).await? else { return Ok(false) };
    let is_founder = origin.uuid.is_some() && origin.founders.iter().eq([&node]);
    if !is_founder || tables::members(&rows)?.iter().any(|member| member.node_id != node) {
        return Ok(false);
    }
    // After a crash, a join may be only in the log.
    let log = server.groups.log_store().shard(SYSTEM_SHARD)?;
    Ok(!blocking::in_place(|| has_join(&log))?)
}

fn has_join(log: &ShardLog) -> Result<bool, StoreError> {
    let kind = |entry: &LogEntry| op::Proposal::decode(entry.payload.clone()).ok()?.op?.kind;
    let mut next = 0;
    loop {
        let entries = log.read(next, u64::MAX, READ_BYTES)?;
        let Some(last) = entries.last() else { return Ok(false) };
        if entries.iter().any(|entry| entry.is_proposal() && matches!(kind(entry), Some(op::op::Kind::JoinNode(_)))) {
            return Ok(true);
        }
        next = last.id.index + 1;
    }
}

/// Returns another node of this cluster that runs at one of the addresses. Waits until one is found, or all have answered.
async fn member_among(server: &Server, addresses: &[String]) -> Option<u64> {
    let warnings = Throttle::new(WARNING_INTERVAL);
    loop {
        let answers = join_all(addresses.iter().map(|address| handshake::ask(address, server))).await;
        let others = || answers.iter().flatten().filter(|its| its.node_id != server.directory.this_node());
        let member = others().find(|its| Origin::parse(&its.origin).uuid == server.directory.uuid());
        if member.is_some() || (answers.iter().all(Option::is_some) && others().all(|its| !its.opening)) {
            return member.map(|its| its.node_id);
        }
        if warnings.admit("silent").is_some() {
            tracing::warn!(
                "`join` names nodes that the data directory does not know, so it may be an older image; waiting until all \
                 answer. If this node has never had other members, remove `join`"
            );
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Fails if this node is alone, and a cluster that it has forgotten still counts it as a member.
pub(super) async fn refuse_forgotten_cluster(server: &Server) -> Result<(), BootstrapError> {
    let peers = &server.directory.peers;
    let Some(caller) =
        peers.identity().earlier_member().filter(|_| peers.addresses().count() == 0 && peers.nodes().len() <= 1)
    else {
        return Ok(());
    };
    server.write_note(Note::Called, String::new()).await?;
    Err(BootstrapError::Refused(format!(
        "node {caller} calls this node as a member of an existing cluster, which this data directory does not know. Only this \
         directory has what was written here since: move it aside, and start with another node_id and `join`. To run alone, stop that cluster, or remove this node from it"
    )))
}
