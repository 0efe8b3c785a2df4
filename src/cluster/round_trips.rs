//! Round trips to the other nodes, and the settings that they need.
//!
//! A leader takes an answer to a heartbeat only until the next one is due. So `raft.heartbeat` must be longer than a round trip.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

/// A round trip is the shortest of so many latest calls, because a busy node only ever makes a call longer.
const SAMPLES: usize = 5;
/// It is unknown with fewer. The first call also opens the connection.
const SAMPLES_MIN: usize = 3;

#[derive(Default)]
pub(super) struct RoundTrips(Mutex<BTreeMap<u64, VecDeque<Duration>>>);

impl RoundTrips {
    pub(super) fn note(&self, node: u64, took: Duration) {
        let mut all = self.0.lock();
        let samples = all.entry(node).or_default();
        samples.push_front(took);
        samples.truncate(SAMPLES);
    }

    /// Makes the round trip to a node unknown, because it no longer answers.
    pub(super) fn forget(&self, node: u64) {
        self.0.lock().remove(&node);
    }

    pub(super) fn to(&self, node: u64) -> Option<Duration> {
        self.0.lock().get(&node).filter(|samples| samples.len() >= SAMPLES_MIN)?.iter().min().copied()
    }
}

/// Returns whether answers to heartbeats come too late, or almost.
pub(super) fn is_too_long(round_trip: Duration, heartbeat: Duration) -> bool {
    round_trip * 10 > heartbeat * 9
}

/// Returns the settings for a round trip, with room for its variation.
pub(super) fn settings_for(round_trip: Duration) -> String {
    let heartbeat = (round_trip.as_millis() * 2).next_multiple_of(50);
    let (min, max) = (heartbeat * 3 / 2, heartbeat * 11 / 5);
    format!("raft.heartbeat = \"{heartbeat}ms\", raft.election_min = \"{min}ms\" and raft.election_max = \"{max}ms\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_is_the_shortest_of_the_latest_calls() {
        let round_trips = RoundTrips::default();
        let after = |millis| {
            round_trips.note(2, Duration::from_millis(millis));
            round_trips.to(2).map(|time| time.as_millis())
        };
        assert_eq!(
            [300, 1, 200, 210, 900, 205, 220].map(after),
            [None, None, Some(1), Some(1), Some(1), Some(1), Some(200)]
        );
    }
}
