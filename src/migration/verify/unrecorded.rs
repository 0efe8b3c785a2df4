//! Finds what late workers and clients have done at the source without an event of its own.

use std::collections::BTreeMap;

use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::workflow::v1::PendingActivityInfo;
use statemachine::time::nanos_or_zero;

use super::{Phase, is_late};
use crate::runs::Described;
use crate::{Migration, attempts, time_of};

/// Names a task that a worker has had since the hand-over. A running workflow task also hides new signals.
pub fn late_task(
    migration: &Migration,
    phase: Phase,
    original: &Described,
    history: &[HistoryEvent],
    moved: usize,
) -> Option<String> {
    if original.rest.pending_workflow_task.is_some_and(|task| is_late(migration, phase, time_of(task.started_time))) {
        return Some("workflow task".into());
    }
    let pending = original.rest.pending_activities.iter().map(|it| (it.activity_id.as_str(), attempts::last_use(it)));
    let ended = attempts::timed_out(history, moved).map(|it| (it.activity_id, it.last_use));
    pending.chain(ended).find(|(_, used)| is_late(migration, phase, *used)).map(|(id, _)| format!("activity {id:?}"))
}

pub fn doubt(migration: &Migration, phase: Phase, original: &Described, copy: &Described) -> Option<&'static str> {
    if migration.source.is_everstep() || !original.is_open() || phase == Phase::Copying {
        return None;
    }
    let is_late = |time| is_late(migration, phase, time_of(time));
    // Only the end of a workflow task's first attempt has an event.
    if original.rest.pending_workflow_task.is_some_and(|task| task.attempt > 2 && is_late(task.scheduled_time)) {
        return Some("its workflow task has failed or timed out again at the source, where a worker may be left");
    }
    let copies = BTreeMap::from_iter(copy.rest.pending_activities.iter().map(|it| (&it.activity_id, it)));
    let has_changed = original.rest.pending_activities.iter().any(|it| {
        let differs = |copy: &&PendingActivityInfo| {
            it.paused != copy.paused || options(it).is_some_and(|own| Some(own) != options(copy))
        };
        let is_reset = it.attempt == 1 && is_late(it.scheduled_time);
        is_reset
            || is_late(it.pause_info.as_ref().and_then(|pause| pause.pause_time))
            || copies.get(&it.activity_id).is_some_and(differs)
    });
    has_changed.then_some("an activity was paused, unpaused, reset or changed on one side only")
}

/// Returns an activity's task queue, timeouts and number of attempts, if the server tells them.
fn options(activity: &PendingActivityInfo) -> Option<(String, [i64; 4], i32)> {
    let it = activity.activity_options.clone()?;
    let timeouts =
        [it.schedule_to_close_timeout, it.schedule_to_start_timeout, it.start_to_close_timeout, it.heartbeat_timeout];
    let attempts = it.retry_policy.unwrap_or_default().maximum_attempts;
    Some((it.task_queue.unwrap_or_default().name, timeouts.map(|timeout| nanos_or_zero(timeout.as_ref())), attempts))
}
