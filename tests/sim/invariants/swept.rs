//! After a sweep's last page, a shard has no execution left in a deleted namespace. After a retention change, every
//! closed run has the new retention.

use statemachine::state::Sweep;
use statemachine::tables::List;
use statemachine::MemoryKv;

use crate::view::ShardView;
use crate::{require, Checked};

const NAME: &str = "swept";

pub fn check(kv: &MemoryKv, namespace_id: &str, sweep: &Sweep) -> Checked {
    let view = ShardView::read(kv)?;
    if sweep.drop {
        let left = view.visible.iter().find(|(key, _)| key.list == List::of(&key.list).id(namespace_id));
        return require(left.is_none(), NAME, || format!("the namespace is deleted, but not {left:?}"));
    }
    let mut closed = view.runs.iter().filter(|run| run.namespace_id == namespace_id && run.close_time != 0);
    let missed = closed.find(|run| run.retention_deadline != run.close_time.saturating_add(sweep.retention));
    require(missed.is_none(), NAME, || format!("the retention is {}, but not for {missed:?}", sweep.retention))
}
