//! An activity has one Scheduled event, at most one Started event and at most one final event, in that order. While its run is open, an
//! activity without a final event is pending. There is no final event if the task that closed the run cancelled the activity before it
//! started.

use std::collections::BTreeMap;

use proto::temporal::api::history::v1::history_event::Attributes as A;

use super::Subject;
use crate::{Checked, require};

const NAME: &str = "activities_end_once";

#[derive(Debug, Default)]
struct Life {
    started: Option<i64>,
    ended: bool,
    /// The event that requested its cancellation.
    cancel_requested: i64,
}

pub fn check(run: &Subject<'_>) -> Checked {
    let mut lives: BTreeMap<i64, Life> = BTreeMap::new();
    for event in run.events {
        let (scheduled, started) = match &event.attributes {
            Some(A::ActivityTaskScheduledEventAttributes(_)) => {
                lives.insert(event.event_id, Life::default());
                continue;
            }
            Some(A::ActivityTaskStartedEventAttributes(a)) => {
                let life = lives.get_mut(&a.scheduled_event_id);
                let first = life.is_some_and(|life| !life.ended && life.started.replace(event.event_id).is_none());
                require(first, NAME, || {
                    format!("{}: event {} starts an activity that cannot start", run.name(), event.event_id)
                })?;
                continue;
            }
            Some(A::ActivityTaskCancelRequestedEventAttributes(a)) => {
                if let Some(life) = lives.get_mut(&a.scheduled_event_id) {
                    life.cancel_requested = event.event_id;
                }
                continue;
            }
            Some(A::ActivityTaskCompletedEventAttributes(a)) => (a.scheduled_event_id, a.started_event_id),
            Some(A::ActivityTaskFailedEventAttributes(a)) => (a.scheduled_event_id, a.started_event_id),
            Some(A::ActivityTaskTimedOutEventAttributes(a)) => (a.scheduled_event_id, a.started_event_id),
            Some(A::ActivityTaskCanceledEventAttributes(a)) => (a.scheduled_event_id, a.started_event_id),
            _ => continue,
        };
        let fits = lives.get_mut(&scheduled).is_some_and(|life| {
            let first = !std::mem::replace(&mut life.ended, true);
            first && life.started.unwrap_or_default() == started
        });
        require(fits, NAME, || {
            format!("{}: event {} ends activity {scheduled}, started {started}", run.name(), event.event_id)
        })?;
    }
    let pending: Vec<i64> = run.rows.activities.iter().map(|activity| activity.scheduled_event_id).collect();
    let last_task = run.row.previous_started_event_id;
    let unsaid =
        |id: &i64, life: &Life| !run.rows.is_open() && life.cancel_requested > last_task && !pending.contains(id);
    let unended: Vec<i64> =
        lives.iter().filter(|(id, life)| !life.ended && !unsaid(id, life)).map(|(id, _)| *id).collect();
    // An activity whose final event is still buffered has already lost its row.
    let known = unended.iter().filter(|id| pending.contains(id)).count() == pending.len();
    let all = unended.len() == pending.len() || !run.rows.buffered.is_empty();
    require(known && all, NAME, || {
        format!("{}: activities without a final event {unended:?}, pending {pending:?}", run.name())
    })
}
