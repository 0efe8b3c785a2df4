//! After a sweep's last page, a shard has no execution left in a deleted namespace. After a retention change, every closed run has
//! the retention for its close time, unless that has ended and the run is spared after a loss of entries. From format 5 on, a sweep
//! shortens a run's retention only if the run has closed after the change, or an operator has asked for that.

use statemachine::archive::PastRetention;
use statemachine::op::{Proposal, op::Kind};
use statemachine::retention::SPARED_AFTER_LOSS;
use statemachine::state::{Run, Sweep};
use statemachine::tables::{self, List, Table};
use statemachine::{MemoryKv, Rule, shard_row_for};

use crate::shard::Writes;
use crate::view::{ShardView, decode};
use crate::{Checked, require, sound};

const NAME: &str = "swept";

fn may_shorten(past: Option<&PastRetention>, run: &Run) -> bool {
    past.and_then(|past| past.shortens_from).is_some_and(|from| from <= run.close_time)
}

pub fn check(kv: &MemoryKv, namespace_id: &str, sweep: &Sweep, past: Option<&PastRetention>) -> Checked {
    let view = ShardView::read(kv)?;
    if sweep.drop {
        let left = view.visible.iter().find(|(key, _)| key.list == List::of(&key.list).id(namespace_id));
        return require(left.is_none(), NAME, || format!("the namespace is deleted, but not {left:?}"));
    }
    let mut closed = view.runs.iter().filter(|run| run.namespace_id == namespace_id && run.close_time != 0);
    let shard = sound(tables::shard_row(kv))?;
    let missed = closed.find(|run| {
        let longer = past.iter().flat_map(|past| &past.longer).filter(|it| run.close_time <= it.closed_until);
        let due = run.close_time.saturating_add(longer.map(|it| it.retention).fold(sweep.retention, i64::max));
        let spared = due..=shard.lost_at.saturating_add(SPARED_AFTER_LOSS);
        let is_spared = run.close_time < shard.lost_at && due <= shard.time && spared.contains(&run.retention_deadline);
        let keeps_own = shard.format.has(Rule::RetentionSparesClosedRuns) && !may_shorten(past, run);
        run.retention_deadline != due && !is_spared && !(keeps_own && run.retention_deadline > due)
    });
    require(missed.is_none(), NAME, || {
        format!("the retention is {} after {past:?}, but not for {missed:?}", sweep.retention)
    })
}

/// Checks the writes of an entry before they are stored.
pub fn check_page(kv: &MemoryKv, proposal: &Proposal, writes: &Writes) -> Checked {
    let Some(Kind::ChangeRetention(op)) = proposal.op.as_ref().and_then(|op| op.kind.as_ref()) else { return Ok(()) };
    let format = sound(shard_row_for(proposal, sound(tables::shard_row(kv))?))?.format;
    if op.past.is_none() && !format.has(Rule::RetentionSparesClosedRuns) {
        return Ok(());
    }
    for (key, row) in writes.iter().filter(|(key, _)| key[2] == Table::Run as u8) {
        let Some((before, after)) = kv.rows.get(key).zip(row.as_ref()) else { continue };
        let (before, after) = (decode::<Run>(before)?, decode::<Run>(after)?);
        let is_right = after.retention_deadline >= before.retention_deadline || may_shorten(op.past.as_ref(), &before);
        require(is_right, NAME, || format!("{op:?} has shortened the retention of {before:?}"))?;
    }
    Ok(())
}
