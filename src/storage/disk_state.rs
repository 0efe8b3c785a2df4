//! Decides which work is still accepted when disk space is short.

/// Free disk space in relation to the configured reserve. Each quarter of the reserve that is used up stops another kind of work, so that
/// work that frees space can continue the longest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DiskState {
    /// More than the reserve is free.
    #[default]
    Enough = 0,
    /// New work is refused.
    Low = 1,
    /// Running workflows are paused as well. Only [`Work::Upkeep`] is accepted.
    Scarce = 2,
    /// No compaction is started, because each needs space before it frees any.
    Critical = 3,
    /// No log entries are accepted. The remaining space is for votes and for flushing rows that are still in memory.
    Full = 4,
}

/// The kind of work that a log entry does, which decides whether it is accepted when disk space is short.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Work {
    /// Starts of workflows, and messages that clients send to them.
    #[default]
    New = 0,
    /// Progress of workflows that have already started.
    Running = 1,
    /// Operations that free space or keep the cluster working: deletions, retention, timeouts, membership.
    Upkeep = 2,
}

impl DiskState {
    pub fn of(free_bytes: u64, reserve_bytes: u64) -> Self {
        if free_bytes >= reserve_bytes {
            return Self::Enough;
        }
        match free_bytes / (reserve_bytes / 4).max(1) {
            0 => Self::Full,
            1 => Self::Critical,
            2 => Self::Scarce,
            _ => Self::Low,
        }
    }

    /// Returns true if this kind of work is still accepted.
    pub fn accepts(self, work: Work) -> bool {
        match work {
            Work::New => self == Self::Enough,
            Work::Running => self <= Self::Low,
            Work::Upkeep => self <= Self::Critical,
        }
    }

    pub fn number(self) -> u32 {
        self as u32
    }

    /// Decodes a peer's disk state. An unknown value from a newer node counts as `Full`.
    pub fn from_number(number: u32) -> Self {
        match number {
            0 => Self::Enough,
            1 => Self::Low,
            2 => Self::Scarce,
            3 => Self::Critical,
            _ => Self::Full,
        }
    }
}

impl Work {
    pub fn number(self) -> u32 {
        self as u32
    }

    /// Decodes a kind of work. Unknown values count as `New`, as does the missing value from older nodes.
    pub fn from_number(number: u32) -> Self {
        match number {
            1 => Self::Running,
            2 => Self::Upkeep,
            _ => Self::New,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_quarter_of_the_reserve_stops_something_more() {
        let taken = |free| {
            let state = DiskState::of(free, 400);
            assert_eq!(DiskState::from_number(state.number()), state);
            [Work::New, Work::Running, Work::Upkeep].map(|work| state.accepts(work))
        };
        assert_eq!(taken(400), [true, true, true]);
        assert_eq!(taken(399), [false, true, true]);
        assert_eq!(taken(299), [false, false, true]);
        assert_eq!(taken(100), [false, false, true]);
        assert_eq!(taken(99), [false, false, false]);
        assert_eq!(DiskState::of(0, 0), DiskState::Enough, "no reserve is wanted");
        assert_eq!(DiskState::of(u64::MAX / 8, u64::MAX), DiskState::Full);
    }
}
