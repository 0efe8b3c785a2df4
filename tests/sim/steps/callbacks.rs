//! Leaders, which report the results of completion callback requests.

use statemachine::op::{SettleCallback, op::Kind};
use statemachine::tables::{self, CallbackKey};

use crate::coverage::Situation;
use crate::targets::Target;
use crate::{Checked, Random, Violation, World, sound};

/// Number of ready callbacks that a leader reads at a time.
const PAGE_MAX: usize = 16;

pub fn settle(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    settle_one(world, random, shard).map(drop)
}

/// Reports the result of one ready callback. Returns false if there is none.
pub fn settle_one(world: &mut World, random: &mut Random, shard: usize) -> Checked<bool> {
    let kv = &world.shards[shard].kv;
    let page = sound(CallbackKey::page(kv, None, PAGE_MAX, PAGE_MAX))?;
    let Some(key) = random.pick(&page.ready) else { return Ok(false) };
    let rows = sound(tables::run(kv, key.run))?.zip(sound(tables::callback(kv, key.run, key.number))?);
    let (run, callback) =
        rows.ok_or_else(|| Violation { invariant: "callbacks", what: format!("no callback for the row {key:?}") })?;
    let delivered = world.winding_down || random.percent(40);
    let op = SettleCallback {
        number: key.number,
        attempt: callback.attempt,
        delivered,
        of_activity: false,
        retryable: random.percent(80),
        message: Target::of_run(world, &run).values(world, random).text("refused"),
        namespace_id: run.namespace_id,
        workflow_id: run.workflow_id,
        run_id: run.run_id,
    };
    world.coverage.note(Situation::CallbackRetried, delivered && callback.attempt > 0);
    world.call(random, shard, Kind::SettleCallback(op)).map(|_| true)
}
