//! Balances the leaderships of data shards.
//!
//! If most of a shard's requests arrive through one node (see `callers`), that node should lead the shard. The
//! remaining leaderships are spread evenly over the nodes. There is no coordinator: each node gives away only its own
//! leaderships, one per round, and never to a lagging replica. If leaders prefer some regions, they stay among
//! equally preferred nodes; `membership::driver` moves them there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::{boxed, periodic};
use everstep_raft::{FollowerStatus, GroupStatus};
use tokio::time::{sleep_until, Instant};

use crate::routing::callers::MainCaller;
use crate::{Server, SYSTEM_SHARD};

const BALANCE_INTERVAL: Duration = Duration::from_secs(2);
const LAG_MAX: u64 = 100;
/// Entries that may be on their way to a follower for each millisecond of `raft.round_trip`.
const ENTRIES_PER_MILLISECOND: u64 = 10;
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// A follower of a shard, as seen by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Follower {
    node: u64,
    lag: u64,
    silent_millis: Option<u64>,
    is_slow: bool,
}

impl Follower {
    /// Leaves out the lag and the silence that the distance between the nodes explains.
    fn new(server: &Server, status: &FollowerStatus) -> Self {
        let round_trip = u64::try_from(server.groups.config().round_trip.as_millis()).unwrap_or_default();
        let lag = status.lag.saturating_sub(round_trip * ENTRIES_PER_MILLISECOND);
        Self {
            node: status.node,
            lag,
            silent_millis: status.silent_millis.map(|time| time.saturating_sub(round_trip * 2)),
            is_slow: status.is_slow,
        }
    }
}

/// Returns the followers that could take over the leadership at once.
pub(crate) fn caught_up_followers<'a>(server: &'a Server, status: &'a GroupStatus) -> impl Iterator<Item = u64> + 'a {
    status
        .followers
        .iter()
        .map(|follower| Follower::new(server, follower))
        .filter(caught_up)
        .map(|follower| follower.node)
}

fn caught_up(follower: &Follower) -> bool {
    let silent = follower.silent_millis.map_or(Duration::MAX, Duration::from_millis);
    follower.lag < LAG_MAX && silent < SILENCE_MAX && !follower.is_slow
}

/// A data shard, as seen by the deciding node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Shard {
    shard: u32,
    term: u64,
    leader: Option<u64>,
    /// The other voters. Known only for shards that this node leads.
    followers: Vec<Follower>,
    /// The node that receives most of the shard's client requests, if there is such a node.
    wanted: Option<u64>,
}

/// Picks a leadership for this node to give away, and returns the shard and its new leader. The new leader is the node
/// that receives most of the shard's requests, or else a voter that leads at least two shards fewer than this node.
fn choose(this_node: u64, shards: &[Shard]) -> Option<(u32, u64)> {
    let mut led: BTreeMap<u64, usize> = BTreeMap::new();
    for shard in shards {
        *led.entry(shard.leader?).or_default() += 1;
    }
    let count = |node: u64| led.get(&node).copied().unwrap_or_default();
    let own = shards.iter().filter(|shard| shard.leader == Some(this_node));
    let can_follow = |shard: &Shard| {
        let to = shard.followers.iter().find(|follower| Some(follower.node) == shard.wanted && caught_up(follower))?;
        Some((shard.shard, to.node))
    };
    if let Some(found) = own.clone().find_map(can_follow) {
        return Some(found);
    }
    let moves = own.filter(|shard| shard.wanted != Some(this_node)).flat_map(|shard| {
        shard.followers.iter().filter(|follower| caught_up(follower)).map(|follower| (shard.shard, follower.node))
    });
    let (shard, to) = moves.min_by_key(|&(shard, to)| (count(to), shard, to))?;
    (count(this_node) >= count(to) + 2).then_some((shard, to))
}

/// Runs the leadership balancer until dropped. Skips a round if any leadership has changed since the previous round.
#[boxed]
pub async fn balance(server: Arc<Server>) {
    let mut next_round = Instant::now();
    let mut before: Option<Vec<(u32, u64, Option<u64>)>> = None;
    let (this_node, mut callers) = (server.directory.this_node(), BTreeMap::<u32, MainCaller>::new());
    loop {
        sleep_until(next_round).await;
        next_round = periodic::next(BALANCE_INTERVAL);
        let mut calls = server.router.proposer.calls.take();
        let end_round = match server.directory.rows().survival.leader_regions.is_empty() {
            true => MainCaller::end_round,
            false => MainCaller::end_round_over_regions,
        };
        for shard in server.directory.data_shards() {
            end_round(callers.entry(shard).or_default(), this_node, &calls.remove(&shard).unwrap_or_default());
        }
        if server.draining.is_set() {
            continue;
        }
        if server.directory.rows().avoided().contains(&this_node) {
            continue;
        }
        let shards = read_shards(&server, &callers);
        let now: Vec<_> = shards.iter().map(|shard| (shard.shard, shard.term, shard.leader)).collect();
        let stable = before.as_ref() == Some(&now);
        before = Some(now);
        if !stable {
            continue;
        }
        let Some((shard, to)) = choose(this_node, &shards) else { continue };
        let Some(group) = server.groups.group(shard) else { continue };
        match tokio::time::timeout(BALANCE_INTERVAL, group.transfer_leader(to)).await {
            Ok(Ok(())) => tracing::info!(shard, to, "leadership transferred to balance the nodes"),
            Ok(Err(error)) => tracing::debug!(shard, to, %error, "leadership transfer failed"),
            Err(_) => tracing::debug!(shard, to, "leadership transfer timed out"),
        }
    }
}

fn read_shards(server: &Server, callers: &BTreeMap<u32, MainCaller>) -> Vec<Shard> {
    let rows = server.directory.rows();
    let avoided = rows.avoided();
    let data = server.groups.groups().into_iter().filter(|group| group.shard() != SYSTEM_SHARD);
    data.map(|group| {
        let status = group.status();
        let welcome = |node: u64| status.voters.contains(&node) && !avoided.contains(&node) && !server.is_far(node);
        let has_same_rank = |node: u64| rows.leader_rank(node) == rows.leader_rank(server.directory.this_node());
        let followers =
            status.followers.iter().filter(|follower| welcome(follower.node) && has_same_rank(follower.node));
        // Offer no successors if an operator has made this node the shard's preferred leader.
        let is_preferred = rows
            .placements
            .get(&status.shard)
            .is_some_and(|place| place.preferred_leader == server.directory.this_node());
        Shard {
            shard: status.shard,
            term: status.term,
            leader: status.leader,
            followers: followers.filter(|_| !is_preferred).map(|follower| Follower::new(server, follower)).collect(),
            wanted: callers.get(&status.shard).and_then(|caller| caller.wanted(server.directory.this_node())),
        }
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: Follower = Follower { node: 0, lag: 3, silent_millis: Some(50), is_slow: false };

    /// Returns shards with three voters each, as seen by node 1.
    fn shards(leaders: &[u64], follower: impl Fn(u64) -> Follower) -> Vec<Shard> {
        let shard = |(at, &leader): (usize, &u64)| Shard {
            shard: at as u32 + 1,
            term: 2,
            leader: Some(leader),
            followers: if leader == 1 { vec![follower(2), follower(3)] } else { Vec::new() },
            wanted: None,
        };
        leaders.iter().enumerate().map(shard).collect()
    }

    fn near(node: u64) -> Follower {
        Follower { node, ..NEAR }
    }

    #[test]
    fn a_node_with_two_more_leaderships_gives_one_to_the_least_loaded() {
        assert_eq!(choose(1, &shards(&[1, 1, 1], near)), Some((1, 2)));
        assert_eq!(choose(1, &shards(&[2, 1, 1], near)), Some((2, 3)));
        assert_eq!(choose(1, &shards(&[2, 1, 3], near)), None);
        assert_eq!(choose(1, &shards(&[2, 2, 3], near)), None);
        assert_eq!(choose(1, &shards(&[1, 1, 2, 3], near)), None);
    }

    #[test]
    fn a_lagging_silent_or_slow_replica_gets_no_leadership() {
        let three_lags = |node| Follower { node, lag: if node == 3 { LAG_MAX } else { 0 }, ..NEAR };
        assert_eq!(choose(1, &shards(&[1, 1, 2], three_lags)), None);
        assert_eq!(choose(1, &shards(&[1, 1, 1], three_lags)), Some((1, 2)));
        let silent = |node| Follower { node, silent_millis: None, ..NEAR };
        assert_eq!(choose(1, &shards(&[1, 1, 1], silent)), None);
        let two_is_slow = |node| Follower { node, is_slow: node == 2, ..NEAR };
        assert_eq!(choose(1, &shards(&[1, 1, 1], two_is_slow)), Some((1, 3)));
    }

    #[test]
    fn a_shard_goes_to_the_node_that_its_clients_call_and_stays_there() {
        let wanted_at = |node, leaders: &[u64]| {
            let mut shards = shards(leaders, near);
            shards.iter_mut().for_each(|shard| shard.wanted = Some(node));
            choose(1, &shards)
        };
        assert_eq!(wanted_at(3, &[2, 1, 3]), Some((2, 3)));
        assert_eq!(wanted_at(1, &[1, 1, 1]), None);
        assert_eq!(wanted_at(4, &[1, 1, 1]), Some((1, 2)), "that node is no voter");
    }

    #[test]
    fn nothing_moves_while_a_shard_has_no_leader() {
        let mut unled = shards(&[1, 1, 1], near);
        unled[2].leader = None;
        assert_eq!(choose(1, &unled), None);
    }
}
