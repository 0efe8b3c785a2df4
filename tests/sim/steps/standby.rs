//! An operator who seals the cluster, and a standby that replays all shards' logs and must end with the same rows.

use proto::Message;
use statemachine::op::op::Kind;
use statemachine::op::{Op, Proposal, SealShard, TimeAndSeed};
use statemachine::standby::{self, Advance, Begin, Cut, End, Fenced, Kind as Step, Primary, Replay};
use statemachine::tables::{self, Table};
use statemachine::{MemoryKv, Txn, apply};

use super::StepKind;
use crate::ops::OpName;
use crate::world::{SYSTEM, is_reject};
use crate::{Checked, Random, World, require, sound};

const NAME: &str = "standby";
/// The tables that describe a cluster's own nodes and log.
const OWN: [Table; 8] = [
    Table::ShardTime,
    Table::Standby,
    Table::Cluster,
    Table::Node,
    Table::Member,
    Table::Placement,
    Table::LastHashes,
    Table::RefusedEntry,
];

pub fn seal_and_unseal(world: &mut World, random: &mut Random) -> Checked {
    let shard = random.index(world.shards.len());
    world.shards[shard].leader_format = world.format();
    let sealed = sound(tables::shard_row(&world.shards[shard].kv))?.access.seal_number | 1;
    for number in [sealed, sealed + 1] {
        let seal = SealShard { number, successor: if number == sealed { world.fresh("uuid") } else { String::new() } };
        while is_reject(&world.call_in_turn(random, shard, Kind::SealShard(seal.clone()))?) {}
    }
    Ok(())
}

/// Creates a standby, or lets the one that exists catch up and promotes it.
pub fn begin_or_promote(world: &mut World, random: &mut Random) -> Checked {
    for shard in 0..world.shards.len() {
        let Some((mut rows, entries)) = world.shards[shard].standby.take() else {
            let (mut rows, primary) = (world.shards[shard].kv.clone(), (shard == SYSTEM).then(Primary::default));
            must(world, &mut rows, Step::Begin(Begin { next: 0, primary, moment: 0 }))?;
            world.shards[shard].standby = Some((rows, Vec::new()));
            continue;
        };
        let mut next = 0;
        while next < entries.len() {
            // An op may repeat entries that the shard has.
            let first = next.saturating_sub(random.index(3));
            let batch = entries.iter().skip(first).take(next - first + 1 + random.index(40));
            let entries = batch.map(|entry| entry.encode_to_vec().into()).collect();
            must(world, &mut rows, Step::Replay(Replay { first: first as u64, entries }))?;
            next = sound(tables::standby(&rows))?.map_or(usize::MAX, |row| row.next as usize);
        }
        if shard == SYSTEM {
            for step in
                [Step::Advance(Advance { aim: 1, reached: 1 }), Step::Cut(Cut::default()), Step::Fenced(Fenced {})]
            {
                must(world, &mut rows, step)?;
            }
        }
        must(world, &mut rows, Step::End(End::default()))?;
        let (primary, standby) = (data(&world.shards[shard].kv), data(&rows));
        let differs = primary.iter().zip(&standby).find(|(primary, standby)| primary != standby);
        require(primary == standby, NAME, || format!("shard {shard} has other rows than its primary: {differs:?}"))?;
    }
    Ok(())
}

/// Applies an op of the standby, whose clock is an hour ahead.
fn must(world: &mut World, rows: &mut MemoryKv, step: Step) -> Checked {
    let kind = Kind::Standby(standby::Op { kind: Some(step) });
    let name = OpName::of(&kind).expect("it has a kind");
    let time_and_seed = Some(TimeAndSeed { now: world.now + 3600 * statemachine::time::SECOND, ..Default::default() });
    let op = Some(Op { kind: Some(kind) });
    let format = super::formats::of_spare_cluster(world);
    let proposal = Proposal { format: format.number(), time_and_seed, op, ..Default::default() };
    let mut txn = Txn::new(rows);
    let (answer, writes) = (sound(apply(&mut txn, &proposal))?.answer, txn.into_writes());
    rows.write(writes);
    world.coverage.accepted(name, format, Some(StepKind::Standby));
    require(!is_reject(&answer), NAME, || format!("{name:?} was refused: {answer:?}"))
}

fn data(kv: &MemoryKv) -> Vec<(&Vec<u8>, &Vec<u8>)> {
    // The row at the head of the quarantine table counts the refused entries of the shard's own log.
    let is_own = |key: &[u8]| {
        key == [0xff, 0xff, Table::Quarantine as u8]
            || OWN.iter().any(|table| key.starts_with(&[0xff, 0xff, *table as u8]))
    };
    kv.rows.iter().filter(|(key, _)| !is_own(key)).collect()
}
