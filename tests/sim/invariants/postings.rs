//! The visibility index agrees with the visibility rows. Rows from before the index may lack their postings until the leader has indexed
//! them all.

use statemachine::{Rule, tables, testing};

use crate::{Checked, Violation, World, sound};

pub fn check(world: &World, shard: usize) -> Checked {
    let kv = &world.shards[shard].kv;
    let may_lack_some = !world.settings.first_format.has(Rule::ListIndex) && !sound(tables::postings_made(kv))?.all;
    testing::postings::check(kv, may_lack_some).map_err(|what| Violation { invariant: "postings", what })
}
