//! Entries that fail on every replica, operators who release the resulting quarantines, and shards that lose messages
//! and resync.

use std::cell::RefCell;

use proto::everstep::quarantine::v1::Release;
use statemachine::op::{AckOutbox, Proposal, Resync, op::Kind};
use statemachine::quarantine::{FailedDeadline, Refusal, Subject};
use statemachine::{Txn, apply, op_metadata, tables};

use crate::values::texts;
use crate::world::Call;
use crate::{Checked, Random, World, sound};

/// Makes the next entries fail, whatever their ops are.
pub fn fail_entries(world: &mut World, random: &mut Random) -> Checked {
    world.failing = random.one_of([1, 1, 3]);
    Ok(())
}

/// Returns the refusal that replicas agree on if `apply` fails on one of the subjects of this proposal.
pub fn refusal(world: &World, random: &mut Random, call: &Call, proposal: &Proposal) -> Checked<Refusal> {
    let subjects: RefCell<Vec<Subject>> = RefCell::default();
    let mut txn = Txn::new(&world.shards[call.shard].kv);
    txn.suspect.observer = Some(Box::new(|subject| subjects.borrow_mut().push(subject.clone())));
    sound(apply(&mut txn, proposal))?;
    let subject = random.pick(&subjects.borrow()).cloned();
    let later = subjects.take().into_iter().filter(|_| matches!(call.kind, Kind::Tick(_))).take(random.index(3));
    let others = later.map(|subject| FailedDeadline { subject: Some(subject), ..Default::default() });
    let bytes = random.one_of([7, 7, 501]);
    Ok(Refusal {
        index: world.ops,
        op: op_metadata::name(&call.kind),
        reason: texts::filled(random, "failed ", bytes),
        subject,
        others: others.collect(),
    })
}

/// Returns true if the op must neither fail nor exceed its budget, because it is a sweep and a sweep has failed before.
/// After a second failure, sweeps skip their subject permanently, and its rows would remain at the end.
pub fn is_spared(world: &World, call: &Call) -> Checked<bool> {
    let is_sweep = matches!(call.kind, Kind::ChangeRetention(_) | Kind::DropNamespace(_) | Kind::MakePostings(_));
    let has_failed = |rows: Vec<statemachine::quarantine::Quarantine>| rows.iter().any(|row| row.failed_sweeps > 0);
    Ok(is_sweep && has_failed(sound(tables::quarantines(&world.shards[call.shard].kv, None, usize::MAX))?))
}

/// Releases a subject, in most cases a quarantined one.
pub fn release(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let rows = sound(tables::quarantines(&world.shards[shard].kv, None, usize::MAX))?;
    let subject = random.pick(&rows).and_then(|row| row.subject.clone());
    if subject.is_none() && random.percent(90) {
        return Ok(());
    }
    let discard_messages = world.settings.loses_messages && random.percent(30);
    world.call(random, shard, Kind::Release(Release { subject, discard_messages })).map(drop)
}

pub fn release_all(world: &mut World, random: &mut Random) -> Checked {
    for shard in world.data_shards() {
        for row in sound(tables::quarantines(&world.shards[shard].kv, None, usize::MAX))? {
            world.call(random, shard, Kind::Release(Release { subject: row.subject, discard_messages: false }))?;
        }
    }
    Ok(())
}

/// Removes a message from its outbox without delivering it, as if its target had applied it and lost the entry.
pub fn lose_message(world: &mut World, random: &mut Random) -> Checked {
    let shard = world.data_shard(random);
    let rows = sound(tables::outbox_after(&world.shards[shard].kv, 0, 8))?;
    let Some(row) = random.pick(&rows).filter(|_| world.settings.loses_messages) else { return Ok(()) };
    world.call(random, shard, Kind::AckOutbox(AckOutbox { ids: vec![row.id] })).map(drop)
}

/// Resyncs all shards, as `cluster recover` does. One node then leads all shards, so all leaders know the cluster's
/// format.
pub fn resync(world: &mut World, random: &mut Random) -> Checked {
    for shard in world.data_shards() {
        world.shards[shard].leader_format = world.format();
        world.call(random, shard, Kind::Resync(Resync::default()))?;
    }
    Ok(())
}
