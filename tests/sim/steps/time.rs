//! Time, which passes in small steps and large jumps, and leaders that process what has become due.

use statemachine::op::{Tick, answer, op::Kind};
use statemachine::tables;
use statemachine::time::{DAY, HOUR, MINUTE, SECOND};

use crate::{Checked, Random, World};

pub fn advance(world: &mut World, random: &mut Random) -> Checked {
    world.now += random.between(0, 5 * SECOND);
    Ok(())
}

pub fn jump(world: &mut World, random: &mut Random) -> Checked {
    world.now += random.one_of([MINUTE, 10 * MINUTE, 3 * HOUR, DAY]);
    Ok(())
}

/// Processes a leader's due deadlines when its alarm has gone off.
pub fn tick(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let now = world.now + world.shards[shard].skew;
    if world.leaders[shard].alarm.is_none_or(|alarm| alarm > now) {
        return Ok(());
    }
    let max = random.one_of([1, 3, 64]);
    let answer = world.call(random, shard, Kind::Tick(Tick { max }))?;
    if !matches!(answer.kind, Some(answer::Kind::Tick(tick)) if tick.more) {
        // Like a real leader, reads the next deadline from the table.
        let first = tables::DeadlineKey::first(&world.shards[shard].kv).ok().flatten();
        world.leaders[shard].alarm = first.map(|key| key.due);
    }
    Ok(())
}

/// Gives a shard other rules for a time zone, in an edition that may be outdated.
pub fn change_zones(world: &mut World, random: &mut Random) -> Checked {
    let rule = random.one_of(["CET-1CEST,M3.5.0,M10.5.0/3", "AAA-14", "AAA12", "AAA-1BBB,M10.1.0,M4.1.0", "no rule"]);
    let op = statemachine::time_zones::examples::op(random.below(8), "2026a", &[("Europe/Berlin", rule)]);
    let shard = world.data_shard(random);
    world.call(random, shard, Kind::TimeZones(op)).map(drop)
}
