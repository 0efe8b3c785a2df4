//! Graceful shutdown: hands leaderships over before the node stops, so that shards stay available.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_raft::Group;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::Server;

/// Time for one transfer, on top of its round trips and the wait for the voter to catch up.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// Flag that is set when this node starts to shut down.
#[derive(Clone)]
pub struct Draining(Arc<watch::Sender<bool>>);

impl Default for Draining {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(false)))
    }
}

impl Draining {
    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until this node starts to shut down.
    pub async fn wait(&self) {
        // Cannot fail: the watch channel's sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|draining| *draining).await;
    }
}

impl Server {
    pub fn draining(&self) -> Draining {
        self.draining.clone()
    }
}

/// Transfers all of this node's leaderships concurrently to voters that have caught up. Returns when all are
/// transferred, when no voter can take the rest, or `time_limit` after the wait for outbound requests.
#[boxed]
pub async fn drain(server: &Arc<Server>, time_limit: Duration) {
    server.draining.0.send_replace(true);
    let led = || server.groups.groups().into_iter().filter(|group| group.is_leader()).collect::<Vec<_>>();
    if led().iter().all(|group| group.status().voters.len() < 2) {
        return;
    }
    let _paused = join_all(server.groups.groups().iter().map(|group| group.outbound.pause())).await;
    let deadline = Instant::now() + time_limit;
    let possible_leaders = possible_leaders(server).await;
    let mut refused: BTreeMap<u32, BTreeSet<u64>> = BTreeMap::new();
    while Instant::now() < deadline {
        let plan = plan(server, &led(), &possible_leaders, &refused);
        if plan.is_empty() {
            return;
        }
        let transfers = plan.into_iter().map(|(group, to)| async move {
            let raft = server.groups.config();
            let limit = TRANSFER_TIMEOUT + raft.election_min + raft.round_trip * 3;
            let moved = timeout(limit, group.transfer_leader(to)).await;
            (group.shard(), to, matches!(moved, Ok(Ok(()))))
        });
        let remaining = deadline.saturating_duration_since(Instant::now());
        let Ok(outcomes) = timeout(remaining, join_all(transfers)).await else { break };
        for (shard, to, moved) in outcomes {
            if moved {
                tracing::info!(shard, to, "leadership transferred before shutdown");
            } else {
                tracing::info!(shard, to, "leadership transfer failed; trying another node");
                refused.entry(shard).or_default().insert(to);
            }
        }
    }
}

/// Returns the other nodes that are up and may lead.
async fn possible_leaders(server: &Arc<Server>) -> BTreeSet<u64> {
    let nodes = server.status().await.nodes;
    let avoided = server.directory.rows().avoided();
    let others = nodes.iter().filter(|node| node.up && !node.draining && node.node_id != server.directory.this_node());
    let others = others.filter(|node| !avoided.contains(&node.node_id));
    others.map(|node| node.node_id).collect()
}

/// Chooses a new leader for each group, in the best region and spread evenly. Leaves out groups that no voter can take over.
fn plan(
    server: &Server,
    led: &[Arc<Group>],
    possible_leaders: &BTreeSet<u64>,
    refused: &BTreeMap<u32, BTreeSet<u64>>,
) -> Vec<(Arc<Group>, u64)> {
    let mut assigned: BTreeMap<u64, usize> = BTreeMap::new();
    let (rows, up, mut plan) = (server.directory.rows(), server.up_nodes(), Vec::new());
    for group in led {
        let status = group.status();
        let excluded = refused.get(&status.shard);
        let open = server.up_to_date_followers(&status).into_iter();
        let open = open.filter(|node| status.voters.contains(node) && possible_leaders.contains(node));
        let open = open.filter(|node| !excluded.is_some_and(|excluded| excluded.contains(node)));
        if let Some(to) =
            open.min_by_key(|node| (!up.contains(node), rows.leader_rank(*node), assigned.get(node).copied()))
        {
            *assigned.entry(to).or_default() += 1;
            plan.push((group.clone(), to));
        }
    }
    plan
}
