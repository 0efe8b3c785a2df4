//! Remembers how much of a shard's log this node has sent to each other node.
//!
//! A node that has never been sent an entry cannot have applied it, so the others can refuse the entry while that node is down
//! (docs/internals/adr/0011-quarantine.md).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use parking_lot::Mutex;

use crate::storage::{LogId, Vote};

#[derive(Default)]
pub struct Recipients {
    node: u64,
    /// This node's vote when the process started. It has led no later term before that.
    first_vote: Option<Vote>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The highest index that was sent to each node.
    highest: BTreeMap<u64, u64>,
    /// Number of rewritten entries, and the index of the last one.
    rewrites: u64,
    rewritten: u64,
}

/// The moment before entries were read from the log.
#[derive(Clone, Copy)]
pub struct BeforeRead(u64);

impl Recipients {
    pub fn new(node: u64, first_vote: Option<Vote>) -> Self {
        Self { node, first_vote, state: Mutex::default() }
    }

    pub(super) fn before_read(&self) -> BeforeRead {
        BeforeRead(self.state.lock().rewrites)
    }

    /// Notes that entries are about to be sent. Returns false if they must be read again, because one may have been rewritten since.
    pub(super) fn admit(&self, target: u64, entries: RangeInclusive<u64>, read: BeforeRead) -> bool {
        let mut state = self.state.lock();
        if state.rewrites != read.0 && *entries.start() <= state.rewritten {
            return false;
        }
        let highest = state.highest.entry(target).or_default();
        *highest = (*highest).max(*entries.end());
        true
    }

    /// From now on, the entry is sent only as it is in the log now.
    pub fn rewritten(&self, index: u64) {
        let mut state = self.state.lock();
        (state.rewrites, state.rewritten) = (state.rewrites + 1, index);
    }

    /// Returns the nodes that may have got the entry from this one. `None` if an earlier process may have sent it.
    pub fn of(&self, entry: LogId) -> Option<BTreeSet<u64>> {
        let may_have_led = |vote: Vote| match (vote.term, vote.node).cmp(&(entry.term, entry.leader)) {
            std::cmp::Ordering::Less => false,
            std::cmp::Ordering::Equal => vote.node == self.node,
            std::cmp::Ordering::Greater => true,
        };
        if self.first_vote.is_some_and(may_have_led) {
            return None;
        }
        Some(
            self.state
                .lock()
                .highest
                .iter()
                .filter(|(_, highest)| **highest >= entry.index)
                .map(|(node, _)| *node)
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: LogId = LogId { term: 4, leader: 2, index: 10 };

    #[test]
    fn what_was_read_before_a_rewrite_is_not_sent_after_it() {
        let recipients = Recipients::new(2, None);
        let read = recipients.before_read();
        assert!(recipients.admit(1, 8..=10, read) && recipients.admit(3, 8..=9, read));
        recipients.rewritten(10);
        assert!(!recipients.admit(3, 10..=11, read));
        assert_eq!(recipients.of(ENTRY), Some(BTreeSet::from([1])));
        assert!(recipients.admit(1, 11..=11, read) && recipients.admit(3, 10..=11, recipients.before_read()));
    }

    #[test]
    fn a_node_that_may_have_led_before_its_restart_does_not_know() {
        let knows = |node, term, voted_for| {
            Recipients::new(node, Some(Vote { term, node: voted_for, committed: true })).of(ENTRY).is_some()
        };
        assert!(knows(2, 3, 2), "it led before the entry's term");
        assert!(knows(1, 4, 2), "it followed the proposer");
        assert!(!knows(2, 4, 2), "it proposed the entry");
        assert!(!knows(1, 6, 3), "it may have led in term 5");
    }
}
