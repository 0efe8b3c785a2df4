//! A standalone activity has all its rows, and a deleted activity keeps only its id rows. An activity id has at most
//! one open run, which is its latest run. A closed run has an outcome, and no pending work except its removal.

use proto::temporal::api::enums::v1::ActivityExecutionStatus as Status;

use crate::view::{ShardView, StandaloneRows, name};
use crate::{Checked, require};

const NAME: &str = "standalones";

pub fn check(view: &ShardView<'_>) -> Checked {
    for rows in view.standalones.values() {
        require(is_complete(rows), NAME, || format!("{rows:?}"))?;
        let latest = view.standalone_ids.get(&name(&rows.row.namespace_id, &rows.row.activity_id));
        let is_latest = latest.is_some_and(|latest| latest.run_id == rows.row.run_id);
        require(!rows.is_open() || is_latest, NAME, || {
            format!("{:?} is open, but the latest is {latest:?}", rows.row)
        })?;
    }
    for (id, latest) in &view.standalone_ids {
        let mut rows = view.standalones.values().map(|rows| &rows.row);
        let exists = rows.any(|row| row.run_id == latest.run_id && name(&row.namespace_id, &row.activity_id) == *id);
        require(exists, NAME, || format!("{id:?} has no run {}", latest.run_id))?;
    }
    Ok(())
}

fn is_complete(rows: &StandaloneRows) -> bool {
    let row = &rows.row;
    if row.deleted {
        return !rows.has_definition && rows.activities.is_empty() && row.removal_due != 0;
    }
    let ([activity], true) = (rows.activities.as_slice(), rows.has_definition) else { return false };
    if !rows.is_open() {
        let has_ended = row.status() != Status::Unspecified && row.close_time != 0 && row.outcome.is_some();
        return has_ended && row.removal_due != 0 && !activity.queued && activity.deadline == 0;
    }
    let waits_paused = activity.pause.is_some() && activity.started_time == 0;
    (row.close_time, row.removal_due, &row.outcome) == (0, 0, &None)
        && waits_paused == (row.status() == Status::Paused)
        && row.cancel.is_some() == activity.cancel_requested
}
