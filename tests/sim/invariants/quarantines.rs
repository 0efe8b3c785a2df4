//! A refused entry changes no execution, and a quarantined workflow changes only by an op that ends it. Every parked
//! row belongs to a quarantine, and an unfinished release has a deadline that continues it.

use statemachine::op::op::Kind;
use statemachine::quarantine::{Subject, SubjectKind};
use statemachine::tables::{self, DeadlineKind, RunKey, Table};
use statemachine::{Effect, MemoryKv, Outcome};

use crate::shard::Writes;
use crate::view::ShardView;
use crate::{Checked, require, sound};

const NAME: &str = "quarantines";

pub fn check(view: &ShardView<'_>) -> Checked {
    let count = view.quarantines.len() as u64;
    require(view.quarantine_totals.quarantined == count, NAME, || {
        format!("{count} rows, {:?}", view.quarantine_totals)
    })?;
    let orphan = view.parked.iter().find(|number| !view.quarantines.iter().any(|row| row.number == **number));
    require(orphan.is_none(), NAME, || format!("rows are parked for the number {orphan:?}, which has no quarantine"))?;
    for row in view.quarantines.iter().filter(|row| row.releasing) {
        let continues =
            |(_, kind, _, number, _): &_| (*kind, *number) == (DeadlineKind::Release as u8, row.number as i64);
        require(view.deadlines.iter().any(continues), NAME, || format!("nothing continues the release of {row:?}"))?;
    }
    Ok(())
}

/// Checks an entry before its rows are written.
pub fn check_entry(kv: &MemoryKv, kind: &Kind, outcome: &Outcome, writes: &Writes) -> Checked {
    if outcome.answer.entry_refused {
        let own = [Table::Quarantine, Table::RefusedEntry, Table::ShardTime].map(|table| table as u8);
        let other = writes.iter().find(|(key, value)| !own.contains(&key[2]) || value.is_none());
        require(other.is_none(), NAME, || format!("the refused {kind:?} wrote {other:?}"))?;
    }
    if matches!(kind, Kind::TerminateWorkflow(_) | Kind::DeleteWorkflow(_) | Kind::DropNamespace(_)) {
        return Ok(());
    }
    for effect in &outcome.effects {
        let Effect::RunChanged { namespace_id, workflow_id, run_id, .. } = effect else { continue };
        let subject =
            Subject { kind: SubjectKind::Workflow as i32, namespace_id: namespace_id.clone(), id: workflow_id.clone() };
        let Some(row) = sound(tables::quarantine(kv, &subject))?.filter(|row| !row.releasing) else { continue };
        // A waiting task may start in the entry that releases its workflow.
        if matches!(kind, Kind::Release(release) if release.subject.as_ref() == Some(&subject)) {
            continue;
        }
        // Standalone activities emit the same Effect as workflow runs.
        let key = RunKey::new(namespace_id, workflow_id, run_id).map(|key| key.in_table(Table::Run).done());
        require(key.is_none_or(|key| !writes.contains_key(&key)), NAME, || format!("{kind:?} has changed {row:?}"))?;
    }
    Ok(())
}
