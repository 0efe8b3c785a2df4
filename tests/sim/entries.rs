//! Observes every entry that a leader applies: checks the per-entry invariants, and records coverage.

use statemachine::op::{Proposal, op::Kind};
use statemachine::tables::{self, RunKey, Shelf, Table};
use statemachine::testing::harness::START;
use statemachine::{Effect, Format, Outcome, Rule, shard_row_for};

use crate::coverage::Situation;
use crate::invariants::{budget, formats, quarantines};
use crate::ledger::Ledger;
use crate::ops::{self, OpName};
use crate::shard::Writes;
use crate::world::is_reject;
use crate::{Checked, World, sound, trace, view};

/// Checks one applied entry. Must be called before the entry's rows are written.
pub fn observe(world: &mut World, shard: usize, proposal: &Proposal, outcome: &Outcome, writes: &Writes) -> Checked {
    let Some(kind) = proposal.op.as_ref().and_then(|op| op.kind.as_ref()) else { return Ok(()) };
    let kv = &world.shards[shard].kv;
    let format = sound(tables::shard_row(kv).and_then(|row| shard_row_for(proposal, row)))?.format;
    if let Some(lines) = &mut world.trace {
        let time = (world.now - START) as f64 / 1e9;
        lines.push(format!("{time:>12.3}s shard {shard} {}", trace::line(kind, format, outcome, world.now)));
    }
    if format.has(Rule::EntryBudget) {
        budget::check(kv, proposal, outcome, writes)?;
    }
    quarantines::check_entry(kv, kind, outcome, writes)?;
    // Only an activity that must wait for its run's transition is refused and writes rows all the same.
    let writes_activity = writes.keys().any(|key| key[2] == Table::Activity as u8);
    let is_refused_start = matches!(kind, Kind::StartTask(_)) && is_reject(&outcome.answer);
    let is_held = is_refused_start && writes_activity && outcome.answer.reserved.is_empty();
    world.coverage.note(Situation::ActivityHeldForVersion, is_held);
    note_rows(world, outcome, writes)?;
    forget_deleted_runs(&mut world.ledger, shard, writes);
    count(world, kind, format, outcome)
}

fn count(world: &mut World, kind: &Kind, format: Format, outcome: &Outcome) -> Checked {
    let message = ops::message_of(kind);
    for name in [Some(kind), message.as_ref()].into_iter().flatten().filter_map(OpName::of) {
        if is_reject(&outcome.answer) {
            world.coverage.refused(name, format);
        } else {
            world.coverage.accepted(name, format, world.step);
            formats::check_accepted(name, format)?;
        }
    }
    Ok(())
}

fn note_rows(world: &mut World, outcome: &Outcome, writes: &Writes) -> Checked {
    let quarantines = outcome.effects.iter().any(|effect| matches!(effect, Effect::Quarantined(_)));
    world.coverage.note(Situation::FailureQuarantined, quarantines && outcome.answer.entry_refused);
    world.coverage.note(Situation::CostQuarantined, quarantines && !outcome.answer.entry_refused);
    for key in writes.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| key) {
        world.coverage.note(Situation::CleanupContinued, key[2] == Table::Cleanup as u8);
        let Some((_, shelf, parked)) = view::parked(key) else { continue };
        world.coverage.note(Situation::MessageParked, shelf == Shelf::Messages as u8);
        world.coverage.note(Situation::TaskParked, shelf == Shelf::Work as u8);
        if shelf == Shelf::Deadlines as u8 {
            world.coverage.note(Situation::DeadlineParked, true);
            world.ledger.parked_deadlines.insert(sound(view::deadline(parked))?);
        }
    }
    Ok(())
}

/// Removes deleted runs from the ledger, because a resync may start a deleted child again with the same run id.
fn forget_deleted_runs(ledger: &mut Ledger, shard: usize, writes: &Writes) {
    for (key, _) in writes.iter().filter(|(key, value)| key[2] == Table::Run as u8 && value.is_none()) {
        let run = key[3..].try_into().expect("the key of a run ends with its id");
        ledger.forget_run(shard, RunKey { slot: u16::from_be_bytes([key[0], key[1]]), run });
    }
}
