//! Keeps an older image of a disk from leading a shard alone.
//!
//! A shard has a single voter for a while after a recovery, a restore, or the first join. An image from that time needs no other
//! node to accept writes, although the shard may have gained voters since. So an only voter asks all other members before it starts
//! any shard, and the later ones that greet it. It writes nothing meanwhile, so that the newest image can still be put back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use everstep_base::blocking;
use everstep_base::simulation::{self, Safeguard};
use everstep_base::telemetry::throttle::Throttle;
use everstep_raft::{Origin, applied_hash};
use everstep_storage::{LogId, StoreError};
use futures::future::join_all;
use proto::Message;
use proto::everstep::admin::v1::{AppliedHash, GreetRequest, GreetResponse};
use statemachine::op::Proposal;
use statemachine::op::op::Kind;
use statemachine::state::{MemberState, Node};
use statemachine::tables;
use tokio::time::{Instant, sleep};

use super::alone::LISTEN_FOR;
use super::bootstrap::{Bootstrap, BootstrapError, check_admission_again, other_addresses};
use super::handshake::{Answer, greet_with};
use super::{list, recover};
use crate::health::removed::has_left;
use crate::{SYSTEM_SHARD, Server};

const RETRY_DELAY: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// What the rows and the log of the system shard say before it has started.
#[derive(Default)]
pub(super) struct StoredMembers {
    pub nodes: Vec<Node>,
    /// The nodes that are leaving or removed.
    pub former: BTreeSet<u64>,
    pub is_only_voter: bool,
}

impl StoredMembers {
    pub async fn read(server: &Server) -> Result<Self, BootstrapError> {
        let Some(rows) = server.groups.stored_rows(SYSTEM_SHARD).await? else { return Ok(Self::default()) };
        let (mut nodes, mut members) = (tables::nodes(&rows)?, tables::members(&rows)?);
        members.retain(|member| matches!(member.state(), MemberState::Leaving | MemberState::Removed));
        let mut former = BTreeSet::from_iter(members.iter().map(|member| member.node_id));
        let visit = |proposal: Bytes| match Proposal::decode(proposal).ok().and_then(|proposal| proposal.op?.kind) {
            Some(Kind::InitCluster(init)) => nodes.extend(init.nodes),
            Some(Kind::RestoreCluster(restore)) => nodes.extend(restore.nodes),
            Some(Kind::JoinNode(join)) => nodes.extend(join.node),
            Some(Kind::RemoveNode(remove)) => former.extend([remove.node_id]),
            _ => {}
        };
        let is_only_voter = blocking::in_place(|| server.groups.is_only_voter(SYSTEM_SHARD, visit))?;
        Ok(Self { nodes, former, is_only_voter })
    }
}

/// Returns at once unless this node is some shard's only voter, and has met other members. Fails if one of them knows a later state.
pub(super) async fn ask_members(
    server: &Server,
    plan: &Bootstrap,
    stored: &StoredMembers,
) -> Result<(), BootstrapError> {
    let own = server.uptimes.own();
    let mut awaited = BTreeSet::from_iter(own.seen.keys().copied());
    awaited.retain(|node| !stored.former.contains(node) && !has_left(&own, *node));
    if awaited.is_empty() || simulation::omits(Safeguard::OnlyVoterAsks) {
        return Ok(());
    }
    let ends = ends_as_only_voter(server).await?;
    if ends.is_empty() {
        return Ok(());
    }
    let stored_addresses = stored.nodes.iter().filter(|node| awaited.contains(&node.node_id));
    let mut addresses = BTreeSet::from_iter(stored_addresses.map(|node| node.peer_address.clone()));
    addresses.extend(other_addresses(server, plan).into_iter().chain(plan.pods.clone()));
    let (request, warnings) = (
        GreetRequest { committed_of: ends.keys().copied().collect(), ..Default::default() },
        Throttle::new(WARNING_INTERVAL),
    );
    let began = Instant::now();
    loop {
        let has_listened = began.elapsed() >= LISTEN_FOR;
        let asked = &addresses | &BTreeSet::from_iter(server.directory.peers.addresses().claimed());
        let answers = join_all(asked.iter().map(|address| greet_with(address, server, request.clone()))).await;
        for (address, answer) in asked.iter().zip(answers) {
            match answer {
                Answer::Greeting(its) if Origin::parse(&its.origin).uuid == server.directory.uuid() => {
                    refuse_if_older(server.directory.this_node(), own.written, &ends, &its)?;
                    let its_uptime = its.uptime.unwrap_or_default();
                    awaited.retain(|node| *node != its.node_id && !has_left(&its_uptime, *node));
                    addresses.extend(its.peer_addresses);
                }
                // A member without data needs this node to join, and has nothing to tell.
                Answer::Greeting(its) if Origin::parse(&its.origin).uuid.is_none() && !its.opening => {
                    awaited.remove(&its.node_id);
                }
                Answer::Unimplemented if !plan.pods.is_empty() => {
                    awaited
                        .retain(|id| !stored.nodes.iter().any(|it| it.node_id == *id && it.peer_address == *address));
                }
                Answer::Greeting(_) | Answer::Unimplemented | Answer::Nobody | Answer::Silence => {}
            }
        }
        if awaited.is_empty() && has_listened {
            return Ok(());
        }
        check_admission_again(server, plan).await?;
        if !awaited.is_empty() && warnings.admit("silent").is_some() {
            tracing::warn!(
                nodes = list(&awaited),
                "this node is a shard's only voter, and waits for other members to rule out that its data directory is an older \
                 image: see docs/disaster-recovery.md#a-shards-only-voter"
            );
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the last entry of each shard that this node could lead alone.
async fn ends_as_only_voter(server: &Server) -> Result<BTreeMap<u32, Option<LogId>>, BootstrapError> {
    let (groups, mut ends) = (&server.groups, BTreeMap::new());
    let stored = groups.stored_shards();
    groups.set_shard_count(stored.len() as u32);
    for shard in stored.into_iter().filter(|shard| !groups.directory(*shard).is_being_dropped()) {
        let Some(rows) = groups.stored_rows(shard).await? else { continue };
        if blocking::in_place(|| groups.is_only_voter(shard, drop))? {
            ends.insert(shard, groups.log_store().shard(shard)?.bounds().1.max(rows.applied()?));
        }
    }
    Ok(ends)
}

/// An only voter syncs an entry before it is committed, and a timestamp before it is told, so no member can know a later one.
fn refuse_if_older(
    this_node: u64,
    written: i64,
    ends: &BTreeMap<u32, Option<LogId>>,
    its: &GreetResponse,
) -> Result<(), BootstrapError> {
    let ahead = ends.iter().find(|(shard, end)| its.committed.get(shard).map(applied_hash::id) > **end);
    let seen = its.uptime.as_ref().and_then(|uptime| uptime.seen.get(&this_node));
    let why = match ahead {
        Some((shard, _)) => format!("has later entries of shard {shard}, which this node would lead alone"),
        None if seen > Some(&written) => "has seen this node run later, and it would lead a shard alone".into(),
        None => return Ok(()),
    };
    Err(BootstrapError::Refused(format!(
        "this data directory is an older image: node {} {why}. Put back the newest one, or see \
         docs/disaster-recovery.md#a-shards-only-voter",
        its.node_id
    )))
}

/// Returns `GreetResponse.committed`. Replicas that a recovery is about to delete do not count.
pub(crate) fn committed(server: &Server, shards: &[u32]) -> Result<BTreeMap<u32, AppliedHash>, StoreError> {
    let mut all = BTreeMap::new();
    if shards.is_empty() || recover::stored_plan(server.data_dir())?.is_some() {
        return Ok(all);
    }
    for shard in server.groups.stored_shards().into_iter().filter(|shard| shards.contains(shard)) {
        let log = server.groups.log_store().shard(shard)?;
        all.extend(log.committed().max(log.bounds().0).map(|id| (shard, applied_hash::without_hash(id))));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::Uptime;

    use super::*;

    #[test]
    fn a_later_entry_or_timestamp_shows_an_older_image() {
        let entry = |term, index| LogId { term, leader: 1, index };
        let is_refused = |shard, committed, seen| {
            let its = GreetResponse {
                committed: [(shard, applied_hash::without_hash(committed))].into(),
                uptime: Some(Uptime { seen: [(1, seen), (3, 900)].into(), ..Default::default() }),
                ..Default::default()
            };
            refuse_if_older(1, 100, &[(4, Some(entry(2, 10)))].into(), &its).is_err()
        };
        assert!(!is_refused(4, entry(2, 10), 100) && !is_refused(5, entry(2, 11), 100));
        assert!(
            is_refused(4, entry(2, 11), 100) && is_refused(4, entry(3, 9), 100) && is_refused(4, entry(2, 10), 101)
        );
    }
}
