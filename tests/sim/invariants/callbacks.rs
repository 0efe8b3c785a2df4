//! Completion callbacks wait while their run is open, and are scheduled when the run's chain ends. A callback has a
//! ready row exactly if it is scheduled.

use std::collections::BTreeSet;

use proto::temporal::api::enums::v1::CallbackState as State;
use proto::temporal::api::history::v1::history_event::Attributes;

use crate::view::{RunRows, ShardView};
use crate::{Checked, require};

const NAME: &str = "callbacks";

pub fn check(view: &ShardView<'_>) -> Checked {
    let mut scheduled = BTreeSet::new();
    for (key, rows) in &view.by_run {
        let Some(run) = &rows.row else { continue };
        let numbers = rows.callbacks.iter().map(|callback| callback.number);
        require(numbers.eq(1..=run.callbacks as u64), NAME, || format!("{run:?} has {:?}", rows.callbacks))?;
        for callback in &rows.callbacks {
            let waits = callback.state() == State::Standby;
            // The run that a reset creates takes over the callbacks of an open run, and not those of a closed one.
            let fits = waits == (rows.is_open() || !run.successor_run_id.is_empty()) || !run.reset_run_id.is_empty();
            // The same holds for a later run that the reset has terminated.
            let fits = fits || (waits && is_terminated_by_reset(rows)?);
            require(fits, NAME, || format!("{callback:?} of {run:?}"))?;
            if callback.state() == State::Scheduled {
                scheduled.insert((*key, callback.number, callback.ready_time));
            }
        }
    }
    let ready: BTreeSet<_> = view.ready_callbacks.iter().map(|key| (key.run, key.number, key.ready_time)).collect();
    let is_same = ready == scheduled && ready.len() == view.ready_callbacks.len();
    require(is_same, NAME, || format!("scheduled {scheduled:?}, ready rows {ready:?}"))
}

fn is_terminated_by_reset(rows: &RunRows<'_>) -> Checked<bool> {
    let last = rows.events()?.pop().and_then(|event| event.attributes);
    Ok(
        matches!(last, Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a)) if a.identity == "history-resetter"),
    )
}
