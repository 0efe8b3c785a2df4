//! The histories that the workers have seen. A task from a sticky queue has only the events since the one before.

use std::collections::HashMap;

use parking_lot::Mutex;
use proto::temporal::api::history::v1::HistoryEvent;

/// Number of runs in the cache of the Go SDK.
const RUNS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Histories(Mutex<HashMap<String, Vec<HistoryEvent>>>);

impl Histories {
    /// Returns whether there was room.
    pub(super) fn keep(&self, run_id: &str, events: Vec<HistoryEvent>) -> bool {
        let mut runs = self.0.lock();
        let has_room = runs.len() < RUNS_MAX;
        if has_room {
            runs.insert(run_id.into(), events);
        }
        has_room
    }

    /// Returns the events before `event_id`, if all are known, and forgets the run.
    pub(super) fn take_before(&self, run_id: &str, event_id: i64) -> Option<Vec<HistoryEvent>> {
        let mut events = self.0.lock().remove(run_id).unwrap_or_default();
        events.retain(|event| event.event_id < event_id);
        (events.len() as i64 == event_id - 1).then_some(events)
    }
}
