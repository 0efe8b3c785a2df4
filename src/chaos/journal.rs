//! An in-memory record of what the chaos clients saw: each operation from its first attempt to its final response.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Maximum number of operations recorded in one chaos run, more than a day's worth. A run that reaches it fails.
const ENTRIES_MAX: usize = 5_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Start,
    Signal,
    WorkflowTask,
    Activity,
}

impl Operation {
    pub const ALL: [Self; 4] = [Self::Start, Self::Signal, Self::WorkflowTask, Self::Activity];

    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "starts",
            Self::Signal => "signals",
            Self::WorkflowTask => "workflow tasks",
            Self::Activity => "activities",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Entry {
    pub operation: Operation,
    pub begun: Instant,
    pub ended: Instant,
    /// Number of attempts with an unknown outcome. The same request was sent again after each such attempt.
    pub unknown: u32,
    /// True if the operation ended with an error that retries did not fix.
    pub failed: bool,
}

impl Entry {
    pub fn took(&self) -> Duration {
        self.ended - self.begun
    }

    /// Returns true if the operation overlaps with the given period.
    pub fn is_within(&self, from: Instant, to: Instant) -> bool {
        self.begun < to && self.ended >= from
    }
}

#[derive(Default)]
pub struct Journal(Mutex<Vec<Entry>>);

impl Journal {
    pub fn record(&self, entry: Entry) {
        let mut entries = self.0.lock();
        if entries.len() < ENTRIES_MAX {
            entries.push(entry);
        }
    }

    pub fn is_full(&self) -> bool {
        self.0.lock().len() >= ENTRIES_MAX
    }

    pub fn take(&self) -> Vec<Entry> {
        std::mem::take(&mut *self.0.lock())
    }
}
