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
use everstep_raft::Leadership;
use tokio::time::{Instant, sleep_until};

use super::Rows;
use crate::Server;
use crate::health::liveness::votes_in_time;
use crate::routing::callers::MainCaller;

const BALANCE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a shard stays where it is after its callbacks or Nexus requests have not ended in time.
const BUSY_TIME: Duration = Duration::from_secs(60);

/// A data shard, as seen by the deciding node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Shard {
    shard: u32,
    term: u64,
    leader: Option<u64>,
    /// The voters that could take over. Known only for shards that this node leads.
    followers: Vec<u64>,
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
    let can_follow = |shard: &Shard| Some((shard.shard, shard.wanted.filter(|node| shard.followers.contains(node))?));
    if let Some(found) = own.clone().find_map(can_follow) {
        return Some(found);
    }
    let moves = own
        .filter(|shard| shard.wanted != Some(this_node))
        .flat_map(|shard| shard.followers.iter().map(|&follower| (shard.shard, follower)));
    let (shard, to) = moves.min_by_key(|&(shard, to)| (count(to), shard, to))?;
    (count(this_node) >= count(to) + 2).then_some((shard, to))
}

/// Runs the leadership balancer until dropped. Skips a round if any leadership has changed since the previous round.
#[boxed]
pub async fn balance(server: Arc<Server>) {
    let (mut next_round, mut busy_until) = (Instant::now(), BTreeMap::new());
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
        if server.draining.is_set() || !server.latest_statuses().iter().all(|node| votes_in_time(node)) {
            continue;
        }
        if server.directory.rows().avoided().contains(&this_node) {
            continue;
        }
        let mut shards = read_shards(&server, &callers);
        limit_following(&mut shards, &server.directory.rows());
        busy_until.retain(|_, until| Instant::now() < *until);
        shards
            .iter_mut()
            .filter(|shard| busy_until.contains_key(&shard.shard))
            .for_each(|shard| shard.followers.clear());
        let now: Vec<_> = shards.iter().map(|shard| (shard.shard, shard.term, shard.leader)).collect();
        let stable = before.as_ref() == Some(&now);
        before = Some(now);
        if !stable {
            continue;
        }
        let Some((shard, to)) = choose(this_node, &shards) else { continue };
        let Some(group) = server.groups.group(shard) else { continue };
        let _paused = group.outbound.pause().await;
        if group.outbound.are_slow() {
            busy_until.insert(shard, Instant::now() + BUSY_TIME);
            continue;
        }
        match tokio::time::timeout(BALANCE_INTERVAL, group.transfer_leader(to)).await {
            Ok(Ok(())) => tracing::info!(shard, to, "leadership transferred to balance the nodes"),
            Ok(Err(error)) => tracing::debug!(shard, to, %error, "leadership transfer failed"),
            Err(_) => tracing::debug!(shard, to, "leadership transfer timed out"),
        }
    }
}

/// Lets leaderships follow clients only up to one and a half times a node's share, unless every node has all shards anyway.
fn limit_following(shards: &mut [Shard], rows: &Rows) {
    if shards.iter().all(|shard| rows.nodes.iter().all(|&node| rows.needs_replica(node, shard.shard))) {
        return;
    }
    let (most, leaders) =
        ((shards.len() * 3 / 2).div_ceil(rows.nodes.len()), Vec::from_iter(shards.iter().map(|shard| shard.leader)));
    for Shard { leader, wanted, .. } in shards {
        let led = leaders.iter().filter(|other| *other == wanted).count() + usize::from(leader != wanted);
        wanted.take_if(|_| led > most);
    }
}

fn read_shards(server: &Server, callers: &BTreeMap<u32, MainCaller>) -> Vec<Shard> {
    let rows = server.directory.rows();
    let eligible = &server.up_nodes() - &rows.avoided();
    let data = server.directory.data_shards().into_iter();
    data.map(|shard| {
        let Some(group) = server.directory.replica(shard) else {
            let Leadership { term, leader } = *server.directory.leadership(shard).borrow();
            return Shard { shard, term, leader, followers: Vec::new(), wanted: None };
        };
        let status = group.status();
        let welcome = |node: u64| status.voters.contains(&node) && eligible.contains(&node) && !server.is_far(node);
        let has_same_rank = |node: u64| rows.leader_rank(node) == rows.leader_rank(server.directory.this_node());
        let followers =
            server.up_to_date_followers(&status).into_iter().filter(|&node| welcome(node) && has_same_rank(node));
        // Offer no successors if an operator has made this node the shard's preferred leader.
        let is_preferred = rows
            .placements
            .get(&status.shard)
            .is_some_and(|place| place.preferred_leader == server.directory.this_node());
        Shard {
            shard: status.shard,
            term: status.term,
            leader: status.leader,
            followers: followers.filter(|_| !is_preferred && !group.outbound.are_slow()).collect(),
            wanted: callers.get(&status.shard).and_then(|caller| caller.wanted(server.directory.this_node())),
        }
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: &[u64] = &[2, 3];

    /// Returns shards with three voters each, as seen by node 1.
    fn shards(leaders: &[u64], followers: &[u64]) -> Vec<Shard> {
        let shard = |(at, &leader): (usize, &u64)| Shard {
            shard: at as u32 + 1,
            term: 2,
            leader: Some(leader),
            followers: if leader == 1 { followers.to_vec() } else { Vec::new() },
            wanted: None,
        };
        leaders.iter().enumerate().map(shard).collect()
    }

    #[test]
    fn a_node_with_two_more_leaderships_gives_one_to_the_least_loaded() {
        assert_eq!(choose(1, &shards(&[1, 1, 1], NEAR)), Some((1, 2)));
        assert_eq!(choose(1, &shards(&[2, 1, 1], NEAR)), Some((2, 3)));
        assert_eq!(choose(1, &shards(&[2, 1, 3], NEAR)), None);
        assert_eq!(choose(1, &shards(&[2, 2, 3], NEAR)), None);
        assert_eq!(choose(1, &shards(&[1, 1, 2, 3], NEAR)), None);
    }

    #[test]
    fn only_a_follower_that_could_take_over_gets_a_leadership() {
        assert_eq!(choose(1, &shards(&[1, 1, 2], &[2])), None);
        assert_eq!(choose(1, &shards(&[1, 1, 1], &[2])), Some((1, 2)));
        assert_eq!(choose(1, &shards(&[1, 1, 1], &[])), None);
        assert_eq!(choose(1, &shards(&[1, 1, 1], &[3])), Some((1, 3)));
    }

    #[test]
    fn a_shard_goes_to_the_node_that_its_clients_call_and_stays_there() {
        let wanted_at = |node, leaders: &[u64]| {
            let mut shards = shards(leaders, NEAR);
            shards.iter_mut().for_each(|shard| shard.wanted = Some(node));
            choose(1, &shards)
        };
        assert_eq!(wanted_at(3, &[2, 1, 3]), Some((2, 3)));
        assert_eq!(wanted_at(1, &[1, 1, 1]), None);
        assert_eq!(wanted_at(4, &[1, 1, 1]), Some((1, 2)), "that node is no voter");
    }

    #[test]
    fn nothing_moves_while_a_shard_has_no_leader() {
        let mut unled = shards(&[1, 1, 1], NEAR);
        unled[2].leader = None;
        assert_eq!(choose(1, &unled), None);
    }
}
