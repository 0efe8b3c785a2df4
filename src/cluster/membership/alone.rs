//! Keeps a node from running alone beside the cluster that has grown from it.
//!
//! Its `member_file` does that, unless its whole machine was set up anew or set back. So the node also listens for a call from a
//! member, and asks the nodes in `join`.

use std::collections::BTreeSet;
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
use super::{handshake, origin};
use crate::{Server, SYSTEM_SHARD};

/// Longer than the interval at which members try a node that is down.
const LISTEN_FOR: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 4 << 20;

/// Must run before any shard starts. A node on a loopback address does not listen, so that development servers start at once.
pub(super) async fn look_for_members(server: &Server, plan: &Bootstrap) -> Result<(), BootstrapError> {
    if let Some(why) = Note::Called.read(&plan.data_dir)? {
        return Err(refusal(server, &why));
    }
    if server.directory.peers.addresses().count() > 0 {
        return Ok(());
    }
    if plan.join.is_empty() && !is_loopback(&server.metadata.node.peer_address) {
        sleep(LISTEN_FOR).await;
    }
    refuse_forgotten_cluster(server).await?;
    let caller = server.directory.peers.identity().early_caller();
    if caller.is_none() && plan.join.is_empty() {
        return Ok(());
    }
    let Some(former) = former_members(server).await? else { return Ok(()) };
    let unknown = match caller.filter(|caller| !former.contains(caller)) {
        None => unknown_member(server, &plan.join, &former).await,
        caller => caller,
    };
    let Some(node) = unknown else { return Ok(()) };
    refuse(
        server,
        format!("node {node} is a member of this cluster, but the data directory is an image from before it joined"),
    )
    .await
}

/// Returns the nodes that have left, if the data says that this node is its cluster's only member.
async fn former_members(server: &Server) -> Result<Option<BTreeSet<u64>>, BootstrapError> {
    let Some(rows) = server.groups.stored_rows(SYSTEM_SHARD).await? else { return Ok(None) };
    let (node, uuid) = (server.directory.this_node(), server.directory.uuid());
    // After a crash, the founding or a join may be only in the log.
    let is_alone = match tables::cluster(&rows)? {
        Some(cluster) => {
            Some(origin::uuid_of(&cluster)) == uuid && tables::nodes(&rows)?.iter().map(|it| it.node_id).eq([node])
        }
        None => uuid.is_some() && is_founder(server),
    };
    let former: BTreeSet<_> = tables::members(&rows)?.iter().map(|it| it.node_id).filter(|id| *id != node).collect();
    let log = server.groups.log_store().shard(SYSTEM_SHARD)?;
    Ok((is_alone && blocking::in_place(|| joined(&log))?.iter().all(|id| *id == node || former.contains(id)))
        .then_some(former))
}

fn is_founder(server: &Server) -> bool {
    server.directory.peers.identity().origin().founders.iter().eq([&server.directory.this_node()])
}

/// Returns the nodes that have asked to join.
fn joined(log: &ShardLog) -> Result<BTreeSet<u64>, StoreError> {
    let node = |entry: &LogEntry| match op::Proposal::decode(entry.payload.clone()).ok()?.op?.kind? {
        op::op::Kind::JoinNode(join) => Some(join.node?.node_id),
        _ => None,
    };
    let (mut nodes, mut next) = (BTreeSet::new(), 0);
    loop {
        let entries = log.read(next, u64::MAX, READ_BYTES)?;
        let Some(last) = entries.last() else { return Ok(nodes) };
        nodes.extend(entries.iter().filter(|entry| entry.is_proposal()).filter_map(node));
        next = last.id.index + 1;
    }
}

/// Returns a later member of this cluster that runs at one of the addresses. A node that has always been alone waits for all
/// answers. In any other, `join` may name nodes that are gone.
async fn unknown_member(server: &Server, addresses: &[String], former: &BTreeSet<u64>) -> Option<u64> {
    let (warnings, must_wait) = (Throttle::new(WARNING_INTERVAL), former.is_empty() && is_founder(server));
    let is_unknown = |node| node != server.directory.this_node() && !former.contains(&node);
    loop {
        let answers = join_all(addresses.iter().map(|address| handshake::ask(address, server))).await;
        let others = || answers.iter().flatten().filter(|its| is_unknown(its.node_id));
        let member = others().find(|its| Origin::parse(&its.origin).uuid == server.directory.uuid());
        if member.is_some() || !must_wait || (answers.iter().all(Option::is_some) && others().all(|its| !its.opening)) {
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
    refuse(
        server,
        format!(
            "node {caller} calls this node as a member of an existing cluster, which this data directory does not know"
        ),
    )
    .await
}

/// Also refuses the later starts, at which no member may be in reach.
async fn refuse(server: &Server, why: String) -> Result<(), BootstrapError> {
    server.write_note(Note::Called, why.clone()).await?;
    Err(refusal(server, &why))
}

fn refusal(server: &Server, why: &str) -> BootstrapError {
    BootstrapError::Refused(format!(
        "{why}. Only this directory has what was written here since: move it aside, and start with another node_id and `join`. \
         To run alone, stop that cluster or remove this node from it, and delete {}",
        server.data_dir().join(Note::Called.file()).display()
    ))
}
