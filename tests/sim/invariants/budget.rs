//! No entry keeps work that exceeds its budget. Such work is rolled back, and stops soon after the row that exceeded the budget.

use proto::Message;
use statemachine::budget::Cost;
use statemachine::limits::Limits;
use statemachine::op::Proposal;
use statemachine::op::op::Kind;
use statemachine::quarantine::{Quarantine, Subject};
use statemachine::{MemoryKv, Outcome, tables};

use crate::shard::Writes;
use crate::world::{has_more, is_reject};
use crate::{Checked, require};

const NAME: &str = "budget";

/// Returns the cost of the shard's own row, which is written after the op has been checked against the budget.
fn shard_row(writes: &Writes) -> Cost {
    let rows = writes.iter().filter(|(key, _)| key[2] == tables::Table::ShardTime as u8);
    Cost {
        steps: 25,
        bytes: rows.map(|(key, value)| 3 * (key.len() + value.as_ref().map_or(0, Vec::len)) as u64).sum(),
    }
}

/// Checks an entry of a format with a budget, before its rows are written.
pub fn check(kv: &MemoryKv, proposal: &Proposal, outcome: &Outcome, writes: &Writes) -> Checked {
    let (budget, spent) = (Cost::of_entry(&Limits::from_proposal(proposal.limits.as_ref())), outcome.spent);
    let what = |most: Cost| format!("spent {spent:?}, at most {most:?} with a budget of {budget:?}: {proposal:?}");
    let written: usize = writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum();
    let is_counted = !Cost { steps: writes.len() as u64, bytes: written as u64 }.exceeds(spent);
    require(is_counted, NAME, || format!("{} rows of {written} bytes for {spent:?}: {proposal:?}", writes.len()))?;

    let most = budget.plus(shard_row(writes));
    // Terminating or deleting a quarantined workflow may exceed the budget.
    if !spent.exceeds(most) || quarantine_ended_by(kv, proposal).is_some_and(|row| !row.releasing) {
        return Ok(());
    }
    // A waiting task, a further message, or a row of a Tick or a sweep, that exceeds the budget is rolled back alone.
    let kind = proposal.op.as_ref().and_then(|op| op.kind.as_ref());
    let has_left_a_message = outcome.answer.repeat && matches!(kind, Some(Kind::Deliver(op)) if !op.later.is_empty());
    let has_waiting_task = proposal.reservations.iter().any(|reservation| reservation.task.is_some());
    require(
        is_reject(&outcome.answer) || has_waiting_task || has_left_a_message || has_more(&outcome.answer),
        NAME,
        || what(most),
    )?;

    // Allows some overshoot: a single step of work is not interrupted, and may copy the op or a row several times.
    // Recording the refusal also gets part of a second budget.
    let largest = kv.rows.values().map(Vec::len).max().unwrap_or_default() + proposal.encoded_len();
    let most = budget.plus(budget).plus(Cost { steps: largest as u64 / 4, bytes: largest as u64 * 32 });
    require(!spent.exceeds(most), NAME, || what(most))
}

/// Returns the quarantine of the workflow that the proposal terminates or deletes.
pub fn quarantine_ended_by(kv: &MemoryKv, proposal: &Proposal) -> Option<Quarantine> {
    let (namespace, id) = match proposal.op.as_ref()?.kind.as_ref()? {
        Kind::TerminateWorkflow(op) => (&op.namespace, &op.request.as_ref()?.workflow_execution.as_ref()?.workflow_id),
        Kind::DeleteWorkflow(op) => (&op.namespace, &op.workflow_id),
        _ => return None,
    };
    let subject = Subject { namespace_id: namespace.as_ref()?.id.clone(), id: id.clone(), ..Default::default() };
    tables::quarantine(kv, &subject).ok()?
}
