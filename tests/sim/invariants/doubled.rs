//! A proposal that is applied twice in a row gets the same answer and, apart from bookkeeping, writes nothing the second time.

use std::rc::Rc;

use proto::Message;
use proto::everstep::schedule::v1 as schedule;
use statemachine::budget::Cost;
use statemachine::limits::Limits;
use statemachine::op::{Proposal, answer, op::Kind};
use statemachine::state::Run;
use statemachine::tables::Table;
use statemachine::{Effect, MemoryKv, Outcome, Rule};

use super::budget;
use crate::known_faults::KnownFault;
use crate::shard::Writes;
use crate::world::{has_more, is_reject};
use crate::{Checked, World, is_same, require};

const NAME: &str = "doubled";

/// Applies the proposal a second time.
pub fn check(world: &mut World, shard: usize, proposal: &Proposal, first: &Outcome) -> Checked {
    let kind = proposal.op.as_ref().and_then(|op| op.kind.as_ref());
    if matches!(kind, Some(Kind::Tick(_) | Kind::DropNamespace(_) | Kind::MakePostings(_))) {
        return Ok(()); // A second such op processes the next rows.
    }
    let budget = Cost::of_entry(&Limits::from_proposal(proposal.limits.as_ref()));
    let has_budget = world.shards[shard].format().has(Rule::EntryBudget);
    if has_budget && has_more(&first.answer) {
        return Ok(()); // The budget may have ended the page early.
    }
    if first.answer.entry_refused
        || first.answer.repeat
        || has_budget && is_reject(&first.answer) && first.spent.exceeds(budget)
    {
        return Ok(()); // The op has not been decided yet.
    }
    if is_reject(&first.answer) && !first.answer.reserved.is_empty() {
        return Ok(()); // A refused op is decided again, and the tasks that started with it have changed the rows.
    }
    let mut again = proposal.clone();
    again.reservations.clear();
    let (second, writes) = world.shards[shard].apply(&again)?;
    if matches!(kind, Some(Kind::ResetWorkflow(_))) && is_reject(&first.answer) && second.answer.repeat {
        return Ok(()); // A refused reset is decided again, and one that takes several entries begins anew.
    }
    let mut expected = first.answer.clone();
    expected.reserved.clear();
    // These ops may get a different answer the second time. Leaders propose the first four kinds themselves, and ignore
    // the answer or read the rows again. A deleted workflow is not found a second time.
    let is_unheard = matches!(
        kind,
        Some(
            Kind::UnqueueTask(_)
                | Kind::ReturnTask(_)
                | Kind::JudgeWorker(_)
                | Kind::ChangeRetention(_)
                | Kind::PlaceShard(_)
                | Kind::DeleteWorkflow(_)
        )
    );
    // The answer also differs if the op terminated a quarantined id that had no run: the quarantine is gone the second
    // time.
    let was_only_an_id = budget::quarantine_ended_by(&world.shards[shard].kv, proposal)
        .is_some_and(|row| row.releasing)
        && !is_reject(&first.answer)
        && !first.effects.iter().any(|effect| matches!(effect, Effect::RunChanged { .. }));
    let is_patch = matches!(kind, Some(Kind::Schedule(op)) if matches!(op.kind, Some(schedule::op::Kind::Patch(_))));
    let is_gone =
        matches!(&second.answer.kind, Some(answer::Kind::Reject(reject)) if reject.message == "schedule not found");
    let is_known = has_closed_at_start(first) && KnownFault::StartOverHistoryLimit.is_in(world.shards[shard].format())
        || is_patch && is_gone && KnownFault::PatchDeletesSchedule.is_in(world.shards[shard].format());
    require(is_unheard || was_only_an_id || is_known || is_same(&second.answer, &expected), NAME, || {
        format!("{again:?} was answered {:?}, and then {:?}", expected, second.answer)
    })?;
    let changed = changes(&world.shards[shard].kv, &writes);
    require(changed.is_empty(), NAME, || format!("applied a second time, {again:?} wrote {changed:?}"))?;
    world.commit(shard, Rc::new(again))?;
    Ok(())
}

/// Returns true if the run that an op has started or signaled was closed by the same op.
fn has_closed_at_start(outcome: &Outcome) -> bool {
    let start = match &outcome.answer.kind {
        Some(answer::Kind::StartWorkflow(start)) => Some(start),
        Some(answer::Kind::UpdateWithStart(both)) => both.start.as_ref(),
        _ => None,
    };
    let Some(start) = start else { return false };
    let closes =
        |effect: &Effect| matches!(effect, Effect::RunChanged { run_id, closed: true, .. } if *run_id == start.run_id);
    outcome.effects.iter().any(closes)
}

/// Returns the keys of the changed rows, ignoring request deduplication records and the write counter.
pub fn changes(kv: &MemoryKv, writes: &Writes) -> Vec<Vec<u8>> {
    let is_change = |(key, value): &(&Vec<u8>, &Option<Vec<u8>>)| {
        let before = kv.rows.get(*key);
        before != value.as_ref() && !only_bookkeeping(key, before, value.as_ref())
    };
    writes.iter().filter(is_change).map(|(key, _)| key.clone()).collect()
}

fn only_bookkeeping(key: &[u8], before: Option<&Vec<u8>>, after: Option<&Vec<u8>>) -> bool {
    let table = key.get(2).copied();
    if table == Some(Table::ShardTime as u8) {
        return true;
    }
    let (true, Some(before), Some(after)) = (table == Some(Table::Run as u8), before, after) else { return false };
    let plain = |bytes: &Vec<u8>| {
        let row = Run::decode(bytes.as_slice()).unwrap_or_default();
        Run { recent_ops: Vec::new(), state_transitions: 0, ..row }
    };
    is_same(&plain(before), &plain(after))
}
