//! After a sweep's last page, a shard has no execution left in a deleted namespace. After a retention change, every
//! closed run has the new retention, unless that has ended and the run is spared after a loss of entries.

use statemachine::MemoryKv;
use statemachine::retention::SPARED_AFTER_LOSS;
use statemachine::state::Sweep;
use statemachine::tables::{self, List};

use crate::view::ShardView;
use crate::{Checked, require, sound};

const NAME: &str = "swept";

pub fn check(kv: &MemoryKv, namespace_id: &str, sweep: &Sweep) -> Checked {
    let view = ShardView::read(kv)?;
    if sweep.drop {
        let left = view.visible.iter().find(|(key, _)| key.list == List::of(&key.list).id(namespace_id));
        return require(left.is_none(), NAME, || format!("the namespace is deleted, but not {left:?}"));
    }
    let mut closed = view.runs.iter().filter(|run| run.namespace_id == namespace_id && run.close_time != 0);
    let shard = sound(tables::shard_row(kv))?;
    let missed = closed.find(|run| {
        let due = run.close_time.saturating_add(sweep.retention);
        let spared = due..=shard.lost_at.saturating_add(SPARED_AFTER_LOSS);
        let is_spared = run.close_time < shard.lost_at && due <= shard.time && spared.contains(&run.retention_deadline);
        run.retention_deadline != due && !is_spared
    });
    require(missed.is_none(), NAME, || format!("the retention is {}, but not for {missed:?}", sweep.retention))
}
