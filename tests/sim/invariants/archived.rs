//! Retention deletes no run that waits for the archive, and none that an archiving namespace has not handed to it.

use statemachine::MemoryKv;
use statemachine::op::{Proposal, op::Kind};
use statemachine::state::Run;
use statemachine::tables::{self, RunKey, Table, WaitingKey};

use crate::shard::Writes;
use crate::view::decode;
use crate::{Checked, require, sound};

const NAME: &str = "archived";

/// Checks the writes of an entry before they are stored.
pub fn check(kv: &MemoryKv, proposal: &Proposal, writes: &Writes) -> Checked {
    if !matches!(proposal.op.as_ref().and_then(|op| op.kind.as_ref()), Some(Kind::Tick(_))) {
        return Ok(());
    }
    for (key, _) in writes.iter().filter(|(key, value)| key[2] == Table::Run as u8 && value.is_none()) {
        let Some(run) = kv.rows.get(key).map(|row| decode::<Run>(row)).transpose()? else { continue };
        let here = sound(tables::namespace_here(kv, &run.namespace_id))?;
        let key = RunKey::new(&run.namespace_id, &run.workflow_id, &run.run_id).unwrap_or(RunKey::NONE);
        let waiting = sound(WaitingKey::new(&run.namespace_id, run.close_time, key).get(kv))?;
        let is_needed = waiting.is_some_and(|row| !row.is_deleted) || here.archives && !run.is_for_archive;
        require(here.dropped || !is_needed, NAME, || format!("{run:?} is deleted, but not archived"))?;
    }
    Ok(())
}
