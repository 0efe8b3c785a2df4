//! Events are buffered only while a worker has a workflow task, and the run's row has their number.

use statemachine::Format;
use statemachine::workflow::buffer;

use super::Subject;
use crate::{Checked, require};

const NAME: &str = "buffered";

pub fn check(run: &Subject<'_>) -> Checked {
    let held = &run.rows.buffered;
    // An event's size is computed by the rules of the format in which it arrived.
    let bytes = |format| held.iter().map(|row| buffer::size(row, format)).sum::<i64>();
    let (bytes, counted) =
        (bytes(Format::OLDEST)..=bytes(Format::NEWEST), (run.row.buffered_events, run.row.buffered_bytes));
    require(counted.0 as usize == held.len() && bytes.contains(&counted.1), NAME, || {
        format!("{}: {counted:?} counted, but {} events of {bytes:?} bytes are buffered", run.name(), held.len())
    })?;
    let running = run.row.task.as_ref().is_some_and(|task| task.started_event_id != 0);
    require(held.is_empty() || running, NAME, || {
        format!("{}: {} buffered events without a running task", run.name(), held.len())
    })
}
