//! Keeps a node from running alone beside the cluster that has grown from it, or from another recovery of it.
//!
//! Its `member_file` does that, unless it is a pod, or its whole machine was set up anew or set back. So the node also listens for a
//! call from a member, and asks the nodes in `join`.

use std::collections::BTreeSet;
use std::time::Duration;

use everstep_base::config::address::is_loopback;
use everstep_base::telemetry::throttle::Throttle;
use everstep_raft::Origin;
use everstep_storage::StoreError;
use everstep_storage::identity::Note;
use futures::future::join_all;
use proto::everstep::admin::v1::{GreetRequest, GreetResponse};
use tokio::time::sleep;

use super::bootstrap::{Bootstrap, BootstrapError};
use super::handshake::{Answer, greet_with};
use super::only_voter::StoredMembers;
use crate::{SYSTEM_SHARD, Server};

/// Longer than the interval at which members try a node that is down.
pub(super) const LISTEN_FOR: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Fails if an earlier start has found a member that this node has forgotten.
pub(super) fn refuse_if_called(server: &Server) -> Result<(), BootstrapError> {
    Note::Called.read(server.data_dir())?.map_or(Ok(()), |why| Err(refusal(server, &why)))
}

/// Returns whether a lone node listens for a call. On a loopback address only a recovered one does, so that development servers
/// start at once.
fn may_be_called(server: &Server) -> bool {
    !is_loopback(&server.metadata.node.peer_address) || server.is_recovered()
}

/// Must run before any shard starts.
pub(super) async fn look_for_members(
    server: &Server,
    plan: &Bootstrap,
    stored: &StoredMembers,
) -> Result<(), BootstrapError> {
    if stored.is_only_voter && plan.voters.len() <= 1 && may_be_called(server) {
        sleep(LISTEN_FOR).await;
    }
    refuse_forgotten_cluster(server).await?;
    // Nobody can join without the system shard's only voter, so it knows all present and former members.
    if stored.is_only_voter {
        let others = stored.nodes.iter().map(|node| node.node_id).chain(stored.former.iter().copied());
        let known = others.chain([server.directory.this_node()]).collect();
        if let Some(node) = unknown_member(server, plan, &known).await? {
            let why = format!(
                "node {node} is a member of this cluster, but the data directory is an image from before it joined"
            );
            return Err(refuse(server, why).await);
        }
    }
    // A full disk must not keep the node from starting.
    server.write_note(Note::Join, plan.join.join(" ")).await.ok();
    Ok(())
}

/// Returns the addresses in the configuration's `join`.
fn listed(plan: &Bootstrap) -> &[String] {
    if plan.pods.is_empty() { &plan.join } else { &plan.pods }
}

/// Returns the addresses whose answers a lone node waits for. For a pod, these are all pods. Elsewhere `join`
/// may name nodes that are gone, so they are those that were added since the last start.
fn awaited(server: &Server, plan: &Bootstrap) -> Result<Vec<String>, StoreError> {
    let peers = &server.directory.peers;
    let mut addresses = listed(plan).to_vec();
    addresses.retain(|address| *address != server.metadata.node.peer_address);
    if plan.pods.is_empty() {
        let (before, of_members) = (Note::Join.read(&plan.data_dir)?, peers.addresses().all());
        let is_new = |address: &String| before.as_ref().is_some_and(|all| all.split(' ').all(|old| old != address));
        addresses.retain(|address| is_new(address) && !of_members.contains(address));
    }
    Ok(addresses)
}

/// Returns a member that this node has forgotten, or that has applied entries which this only voter lacks.
async fn unknown_member(server: &Server, plan: &Bootstrap, known: &BTreeSet<u64>) -> Result<Option<u64>, StoreError> {
    let (warnings, awaited) = (Throttle::new(WARNING_INTERVAL), awaited(server, plan)?);
    let is_ours =
        |its: &GreetResponse| Origin::parse(&its.origin).uuid.is_some_and(|uuid| Some(uuid) == server.directory.uuid());
    let last = server.groups.log_store().shard(SYSTEM_SHARD)?.bounds().1.map_or(u64::MAX, |last| last.index);
    let is_ahead = |its: &GreetResponse| {
        its.hashes.get(&SYSTEM_SHARD).is_some_and(|applied| applied.entries.iter().any(|entry| entry.index > last))
    };
    let member_in = |answer: &Answer| match answer {
        Answer::Greeting(its) => {
            Some(its.node_id).filter(|node| is_ours(its) && (!known.contains(node) || is_ahead(its)))
        }
        Answer::Unimplemented | Answer::Nobody | Answer::Silence => None,
    };
    let is_missing = |answer: &Answer| match answer {
        Answer::Greeting(its) => {
            let may_be_ours = is_ours(its) || Origin::parse(&its.origin).uuid.is_none();
            its.opening && may_be_ours && its.node_id != server.directory.this_node()
        }
        Answer::Unimplemented => plan.pods.is_empty(),
        Answer::Nobody | Answer::Silence => true,
    };
    loop {
        let request = || GreetRequest { hashes_of: vec![SYSTEM_SHARD], ..Default::default() };
        let answers = join_all(listed(plan).iter().map(|address| greet_with(address, server, request()))).await;
        let caller = server.directory.peers.identity().early_caller().filter(|node| !known.contains(node));
        let member = answers.iter().find_map(member_in).or(caller);
        let silent =
            listed(plan).iter().zip(&answers).find(|(address, answer)| awaited.contains(address) && is_missing(answer));
        let (None, Some((address, _))) = (member, silent) else { return Ok(member) };
        if warnings.admit("silent").is_some() {
            tracing::warn!(
                address,
                "this node would run alone, but `join` names another, so the data directory may be an older image; waiting for \
                 its answer. If that node is no member, remove it from `join` (name a pod in EVERSTEP_FENCED_PODS), and restart this one"
            );
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Fails if this node is alone, and a cluster that it has forgotten still counts it as a member.
pub(super) async fn refuse_forgotten_cluster(server: &Server) -> Result<(), BootstrapError> {
    let peers = &server.directory.peers;
    // A recovered node serves without the nodes that its configuration names.
    let is_alone = peers.nodes().len() <= 1 && (peers.addresses().count() == 0 || server.is_recovered());
    match peers.identity().earlier_member().filter(|_| is_alone) {
        Some(caller) => Err(refuse_caller(server, caller).await),
        None => Ok(()),
    }
}

async fn refuse_caller(server: &Server, caller: u64) -> BootstrapError {
    let why = format!(
        "node {caller} calls this node as a member of an existing cluster, which this data directory does not know"
    );
    refuse(server, why).await
}

/// Also refuses the later starts, at which no member may be in reach.
pub(super) async fn refuse(server: &Server, why: String) -> BootstrapError {
    server.write_note(Note::Called, why.clone()).await.map_or_else(Into::into, |()| refusal(server, &why))
}

fn refusal(server: &Server, why: &str) -> BootstrapError {
    BootstrapError::Refused(format!(
        "{why}. Only this side has what was written here since: move this directory aside, and start with another node_id and `join`. \
         To go on without that cluster, stop it or remove this node from it, and delete {}",
        server.data_dir().join(Note::Called.file()).display()
    ))
}
