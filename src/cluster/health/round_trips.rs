//! Measures round-trip times to the other nodes, and suggests Raft settings for slow links.
//!
//! A leader accepts a heartbeat's response only until the next heartbeat is due, so `raft.heartbeat` must be longer
//! than a round trip.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

/// Number of recent RPC durations kept per node. The shortest counts as the round-trip time, because load can only make
/// an RPC slower.
const SAMPLES: usize = 5;
/// Minimum number of samples before a round-trip time counts as known. The first RPC also has to open the connection.
const SAMPLES_MIN: usize = 3;

#[derive(Default)]
pub(crate) struct RoundTrips(Mutex<BTreeMap<u64, VecDeque<Duration>>>);

impl RoundTrips {
    pub(crate) fn note(&self, node: u64, took: Duration) {
        let mut all = self.0.lock();
        let samples = all.entry(node).or_default();
        samples.push_front(took);
        samples.truncate(SAMPLES);
    }

    /// Discards the samples of a node that has stopped responding.
    pub(crate) fn forget(&self, node: u64) {
        self.0.lock().remove(&node);
    }

    pub(crate) fn to(&self, node: u64) -> Option<Duration> {
        self.0.lock().get(&node).filter(|samples| samples.len() >= SAMPLES_MIN)?.iter().min().copied()
    }
}

/// Returns whether a round trip takes more than 90% of the heartbeat interval.
pub(crate) fn is_too_long(round_trip: Duration, heartbeat: Duration) -> bool {
    round_trip * 10 > heartbeat * 9
}

/// Returns the setting to recommend for a round-trip time.
pub(crate) fn settings_for(round_trip: Duration) -> String {
    format!("raft.round_trip = \"{}ms\"", round_trip.as_millis().next_multiple_of(10))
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
