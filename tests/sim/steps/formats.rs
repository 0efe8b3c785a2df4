//! Upgrades: the cluster switches to a newer format, data shard leaders learn of it one by one, and they index the
//! visibility rows that predate the list index.

use statemachine::op::op::Kind;
use statemachine::op::{MakePostings, SwitchFormat, answer};
use statemachine::{Format, Rule, tables};

use crate::coverage::Situation;
use crate::world::SYSTEM;
use crate::{Checked, Random, World, sound};

/// Switches the cluster to the next format, or to a later one up to the world's last.
pub fn upgrade(world: &mut World, random: &mut Random) -> Checked {
    let (now, last) = (world.format(), world.settings.last_format);
    let newer: Vec<_> = Format::ALL.into_iter().filter(|format| now < *format && *format <= last).collect();
    let format = if random.percent(70) { newer.first() } else { random.pick(&newer) };
    switch(world, random, format.copied().unwrap_or(now))
}

/// Proposes a switch to the current format, as a new system shard leader may do.
pub fn confirm(world: &mut World, random: &mut Random) -> Checked {
    switch(world, random, world.format())
}

fn switch(world: &mut World, random: &mut Random, format: Format) -> Checked {
    world.call(random, SYSTEM, Kind::SwitchFormat(SwitchFormat { format: format.number() }))?;
    let level = sound(tables::cluster(&world.shards[SYSTEM].kv))?.unwrap_or_default().feature_level;
    world.shards[SYSTEM].leader_format = sound(Format::from_number(level))?;
    Ok(())
}

/// Lets the leader of a data shard learn the cluster's format.
pub fn learn(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    world.shards[shard].leader_format = world.format();
    Ok(())
}

/// Returns the format of a standby or of an import's target. Neither exists before format 3.
pub fn of_spare_cluster(world: &World) -> Format {
    world.format().max(Format::V3)
}

/// Returns the format that a new leader knows, which may be older than the previous leader's.
pub fn of_new_leader(world: &World, random: &mut Random) -> Format {
    let had = world.settings.first_format..=world.format();
    let had: Vec<_> = Format::ALL.into_iter().filter(|format| had.contains(format)).collect();
    random.pick(&had).copied().filter(|_| random.percent(30)).unwrap_or(world.format())
}

pub fn make_postings(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    index_page(world, random, shard).map(drop)
}

/// Indexes a page of rows, if the leader's format has the index. Returns true if there are more.
pub fn index_page(world: &mut World, random: &mut Random, shard: usize) -> Checked<bool> {
    if !world.shards[shard].leader_format.has(Rule::ListIndex) {
        return Ok(false);
    }
    let max = random.one_of([0, 3, 256, u32::MAX]);
    let answer = world.call(random, shard, Kind::MakePostings(MakePostings { max }))?;
    let Some(answer::Kind::Sweep(page)) = answer.kind else { return Ok(false) };
    let has_old_rows = !world.settings.first_format.has(Rule::ListIndex);
    world.coverage.note(Situation::OldRowsIndexed, has_old_rows && page.changed > 0 && !world.winding_down);
    Ok(!page.next.is_empty())
}
