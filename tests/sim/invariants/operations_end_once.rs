//! A Nexus operation has one Scheduled event, at most one Started event and at most one outcome, in that order. It is
//! pending until it has an outcome. While its run is open, the leader finds the request that it needs next.

use std::collections::BTreeMap;

use proto::temporal::api::history::v1::history_event::Attributes as A;
use statemachine::nexus::{evolve, operation};

use super::Subject;
use crate::view::ShardView;
use crate::{Checked, require};

const NAME: &str = "operations_end_once";

pub fn check(run: &Subject<'_>) -> Checked {
    let mut is_started = BTreeMap::new();
    for (event_id, attributes) in
        run.events.iter().filter_map(|event| Some((event.event_id, event.attributes.as_ref()?)))
    {
        let fits = match attributes {
            A::NexusOperationScheduledEventAttributes(_) => is_started.insert(event_id, false).is_none(),
            A::NexusOperationStartedEventAttributes(a) => is_started.insert(a.scheduled_event_id, true) == Some(false),
            A::NexusOperationCancelRequestCompletedEventAttributes(a) => {
                is_started.get(&a.scheduled_event_id) == Some(&true)
            }
            other => evolve::ended(other).is_none_or(|id| is_started.remove(&id).is_some()),
        };
        require(fits, NAME, || format!("{}: event {event_id} does not fit its operation", run.name()))?;
    }
    let pending: BTreeMap<_, _> =
        run.rows.operations.iter().map(|row| (row.scheduled_event_id, operation::is_started(row))).collect();
    // A buffered event has already changed its operation's row.
    let is_same = pending == is_started || !run.rows.buffered.is_empty();
    let is_counted = pending.len() == run.row.pending_nexus_operations as usize;
    require(is_same && is_counted, NAME, || {
        format!("{}: the history has {is_started:?}, the rows {pending:?}", run.name())
    })
}

pub fn check_requests(view: &ShardView<'_>) -> Checked {
    for (key, rows) in view.by_run.iter().filter(|(_, rows)| rows.is_open()) {
        let namespace_id = rows.row.as_ref().map_or("", |run| &run.namespace_id);
        for row in &rows.operations {
            let is_due =
                operation::ready_key(*key, namespace_id, row).is_some_and(|key| view.due_requests.contains(&key));
            require(is_due || row.backing_off || operation::is_started(row) && row.ready_time == 0, NAME, || {
                format!("nobody sends the request of {row:?}")
            })?;
        }
    }
    Ok(())
}
