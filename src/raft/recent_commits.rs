//! Remembers a group's commit index of a few seconds ago. A follower that lacks that entry is late, however few entries
//! it lacks: they may be large, or have to arrive in a snapshot.

use parking_lot::Mutex;

/// Number of commit indexes kept. With one a second, the oldest is two to three seconds old.
const KEPT: usize = 3;

/// The latest commit indexes that were noted, oldest first.
#[derive(Default)]
pub(super) struct RecentCommits(Mutex<[Option<u64>; KEPT]>);

impl RecentCommits {
    /// Notes the commit index. To be called once a second.
    pub(super) fn note(&self, committed: Option<u64>) {
        let mut indexes = self.0.lock();
        indexes.rotate_left(1);
        indexes[KEPT - 1] = committed;
    }

    /// Returns whether a follower whose log matches up to this index is late.
    pub(super) fn is_late(&self, matching: u64) -> bool {
        Some(matching) < self.0.lock()[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_late_once_it_has_lacked_an_entry_for_two_rounds() {
        let recent = RecentCommits::default();
        let late_after = |committed| {
            recent.note(Some(committed));
            [10, 11].map(|matching| recent.is_late(matching))
        };
        assert_eq!([late_after(11), late_after(50)], [[false, false]; 2]);
        assert_eq!([late_after(90), late_after(90)], [[true, false], [true, true]]);
    }
}
