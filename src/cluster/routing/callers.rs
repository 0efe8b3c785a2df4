//! Counts which nodes receive the client requests for the shards that this node leads, as input for `balance`.
//!
//! A shard is cheapest to lead on the node that receives its requests: proposals need no forwarding, they can start
//! tasks for the polls that wait on that node, and only that node's replica has to apply each entry immediately.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Minimum number of proposals per shard and balancing round. With fewer, the leader's location does not matter.
const CALLS_MIN: u64 = 20;
/// Number of consecutive rounds in which a node must receive most of a shard's requests before it gets the leadership.
const ROUNDS_TO_MOVE: u32 = 2;
/// Number of quiet rounds after which a shard's leadership is no longer tied to the node that received its requests.
const QUIET_ROUNDS_MAX: u32 = 30;

/// Proposal counts in the current balancing round, by shard and by the node that received the client's request.
#[derive(Default)]
pub(crate) struct Calls(Mutex<BTreeMap<u32, BTreeMap<u64, u64>>>);

impl Calls {
    /// Counts a proposal for a client request that `node` received. `node` is 0 if no client caused the proposal.
    pub(crate) fn count(&self, shard: u32, node: u64) {
        if node != 0 {
            *self.0.lock().entry(shard).or_default().entry(node).or_default() += 1;
        }
    }

    pub(crate) fn take(&self) -> BTreeMap<u32, BTreeMap<u64, u64>> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Tracks which node, if any, receives most of a shard's client requests.
#[derive(Debug, Default)]
pub(crate) struct MainCaller {
    node: Option<u64>,
    rounds: u32,
    quiet_rounds: u32,
    /// The requests that `end_round_over_regions` has not judged yet.
    collected: BTreeMap<u64, u64>,
}

impl MainCaller {
    /// Ends a balancing round, given each node's request count. The leader needs 60% of the requests to keep the shard,
    /// while another node needs 80% to take it over, so that the leadership does not flap.
    pub(crate) fn end_round(&mut self, leader: u64, calls: &BTreeMap<u64, u64>) {
        let all: u64 = calls.values().sum();
        if all < CALLS_MIN {
            self.quiet_rounds = self.quiet_rounds.saturating_add(1);
            self.node = self.node.filter(|node| *node == leader && self.quiet_rounds < QUIET_ROUNDS_MAX);
            return;
        }
        let has_most = |(node, calls): &(&u64, &u64)| **calls * 10 >= all * if **node == leader { 6 } else { 8 };
        let node = calls.iter().find(has_most).map(|(node, _)| *node);
        let rounds = if node == self.node { self.rounds.saturating_add(1) } else { 1 };
        *self = Self { node, rounds, ..Self::default() };
    }

    /// Like `end_round`, but collects requests over as many rounds as it takes, and keeps the leader until then. Between
    /// regions, each log entry that a leader saves is a round trip, which matters at any rate.
    pub(crate) fn end_round_over_regions(&mut self, leader: u64, calls: &BTreeMap<u64, u64>) {
        calls.iter().for_each(|(node, calls)| *self.collected.entry(*node).or_default() += calls);
        if self.collected.values().sum::<u64>() >= CALLS_MIN {
            let collected = std::mem::take(&mut self.collected);
            self.end_round(leader, &collected);
        } else if self.rounds == 0 {
            self.node = Some(leader);
        }
    }

    /// Returns the node that should lead the shard.
    pub(crate) fn wanted(&self, leader: u64) -> Option<u64> {
        self.node.filter(|node| *node == leader || self.rounds >= ROUNDS_TO_MOVE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the wanted leader after each round, given that node 1 leads.
    fn wanted(rounds: &[[u64; 3]]) -> Vec<Option<u64>> {
        let mut main = MainCaller::default();
        let end_round = |calls: &[u64; 3]| {
            main.end_round(1, &(1..).zip(*calls).collect());
            main.wanted(1)
        };
        rounds.iter().map(end_round).collect()
    }

    #[test]
    fn another_node_needs_four_fifths_of_the_calls_twice_in_a_row() {
        assert_eq!(wanted(&[[10, 80, 10], [0, 100, 0]]), [None, Some(2)]);
        assert_eq!(wanted(&[[21, 79, 0], [21, 79, 0]]), [None; 2]);
        assert_eq!(wanted(&[[0, 100, 0], [0, 0, 100], [0, 19, 0], [0, 0, 100]]), [None; 4]);
    }

    #[test]
    fn between_regions_a_leader_follows_rare_calls_too() {
        let mut main = MainCaller::default();
        let wanted = [0, 10, 10, 0, 10, 10].map(|calls| {
            main.end_round_over_regions(1, &[(2, calls)].into());
            main.wanted(1)
        });
        assert_eq!(wanted, [Some(1), Some(1), None, None, None, Some(2)]);
    }

    #[test]
    fn a_leader_stays_with_its_clients_through_a_pause() {
        assert_eq!(wanted(&[[60, 40, 0], [50, 50, 0]]), [Some(1), None]);
        let mut rounds = vec![[0; 3]; QUIET_ROUNDS_MAX as usize + 1];
        rounds[0] = [100, 0, 0];
        assert_eq!(wanted(&rounds)[QUIET_ROUNDS_MAX as usize - 1..], [Some(1), None]);
    }
}
