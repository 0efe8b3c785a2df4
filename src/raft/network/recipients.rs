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
    /// This node's vote at process start. Earlier processes on this node cannot have led a later term.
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

/// The rewrite count just before entries were read from the log, from which `admit` detects a stale read.
#[derive(Clone, Copy)]
pub struct BeforeRead(u64);

impl Recipients {
    pub fn new(node: u64, first_vote: Option<Vote>) -> Self {
        Self { node, first_vote, state: Mutex::default() }
    }

    pub(super) fn before_read(&self) -> BeforeRead {
        BeforeRead(self.state.lock().rewrites)
    }

    /// Records that entries are about to be sent to `target`. Returns false if they must be read again, because an
    /// entry may have been rewritten since `read`.
    pub(super) fn admit(&self, target: u64, entries: RangeInclusive<u64>, read: BeforeRead) -> bool {
        let mut state = self.state.lock();
        if state.rewrites != read.0 && *entries.start() <= state.rewritten {
            return false;
        }
        let highest = state.highest.entry(target).or_default();
        *highest = (*highest).max(*entries.end());
        true
    }

    /// Records that the entry's promise or refusal has changed, so that copies read earlier are not sent.
    pub fn rewritten(&self, index: u64) {
        let mut state = self.state.lock();
        (state.rewrites, state.rewritten) = (state.rewrites + 1, index);
    }

    /// Returns the nodes to which this node may have sent the entry. Returns `None` if this node may have sent it
    /// before its last restart, because recipients are kept only in memory.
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
    fn recipients_are_unknown_if_the_node_may_have_led_before_its_restart() {
        let knows = |node, term, voted_for| {
            Recipients::new(node, Some(Vote { term, node: voted_for, committed: true })).of(ENTRY).is_some()
        };
        assert!(knows(2, 3, 2), "it led before the entry's term");
        assert!(knows(1, 4, 2), "it followed the proposer");
        assert!(!knows(2, 4, 2), "it proposed the entry");
        assert!(!knows(1, 6, 3), "it may have led in term 5");
    }
}
