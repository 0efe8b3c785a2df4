//! The outcome of a closed standalone activity and the state of an ended batch operation never change.

use proto::Message;
use statemachine::batch::is_running;

use crate::digest::Digest;
use crate::ledger::Ledger;
use crate::view::ShardView;
use crate::{Checked, require};

pub fn check(view: &ShardView<'_>, ledger: &mut Ledger) -> Checked {
    for rows in view.standalones.values().filter(|rows| !rows.row.deleted) {
        let outcome = rows.row.outcome.as_ref().map(Message::encode_to_vec).unwrap_or_default();
        let end = (!rows.is_open()).then_some((rows.row.status, rows.row.close_time, outcome));
        compare(ledger, &rows.row.run_id, end)?;
    }
    for job in view.batches.values().filter_map(|rows| rows.job.as_ref()) {
        let end = (!is_running(job)).then(|| (job.state, job.close_time, job.stop_reason.clone().into_bytes()));
        compare(ledger, &job.run_id, end)?;
    }
    Ok(())
}

/// Compares the status, close time and details of an execution with those that were seen before.
fn compare(ledger: &mut Ledger, run_id: &str, end: Option<(i32, i64, Vec<u8>)>) -> Checked {
    let hash = |(status, time, details): &(i32, i64, Vec<u8>)| {
        Digest::of(&[status.to_be_bytes().as_slice(), &time.to_be_bytes(), details].concat())
    };
    let (before, now) = (ledger.outcomes.get(run_id).copied(), end.as_ref().map(hash));
    ledger.outcomes.extend(now.map(|now| (run_id.to_owned(), now)));
    require(before.is_none() || before == now, "ended_once", || format!("{run_id} had ended, and now has {end:?}"))
}
