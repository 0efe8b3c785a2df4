//! The benchmark workers' history cache. A task from a sticky queue carries only the events since the run's previous
//! workflow task, so the worker must remember the earlier events.

use std::collections::HashMap;

use parking_lot::Mutex;
use proto::temporal::api::history::v1::HistoryEvent;

/// Maximum number of cached runs, the same as in the Go SDK's workflow cache.
const RUNS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Histories(Mutex<HashMap<String, Vec<HistoryEvent>>>);

impl Histories {
    /// Caches a run's events. Returns false if the cache is full.
    pub(super) fn keep(&self, run_id: &str, events: Vec<HistoryEvent>) -> bool {
        let mut runs = self.0.lock();
        let has_room = runs.len() < RUNS_MAX;
        if has_room {
            runs.insert(run_id.into(), events);
        }
        has_room
    }

    /// Removes a run from the cache. Returns its events before `event_id`, or `None` if any of them is missing.
    pub(super) fn take_before(&self, run_id: &str, event_id: i64) -> Option<Vec<HistoryEvent>> {
        let mut events = self.0.lock().remove(run_id).unwrap_or_default();
        events.retain(|event| event.event_id < event_id);
        (events.len() as i64 == event_id - 1).then_some(events)
    }
}
