//! Finds the home of a task queue: the node that leads the data shard the queue hashes to.
//!
//! A queue has tasks in all shards, so it must outlast its own. While that has no quorum, the next shard with a leader stands in.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use everstep_cluster::tasks::Tasks;
use everstep_cluster::{Alarms, Directory, Traffic};
use everstep_matching::{Call, Matching, Reply, Topology, send};
use futures::future::{BoxFuture, FutureExt};
use parking_lot::RwLock;
use statemachine::deployment::version::task_queue_of;
use statemachine::{QueueKey, Rule, SLOTS};
use tokio::sync::watch;

pub struct QueueHomes {
    directory: Arc<Directory>,
    /// For each shard that has been without a leader for a while, the shard that has its queues meanwhile.
    stand_ins: RwLock<BTreeMap<u32, u32>>,
}

impl QueueHomes {
    pub fn new(directory: Arc<Directory>) -> Arc<Self> {
        Arc::new(Self { directory, stand_ins: RwLock::default() })
    }

    /// Keeps the stand-ins up to date. Runs until dropped.
    pub async fn stand_in(self: Arc<Self>, mut alarms: watch::Receiver<Alarms>, matching: Matching) {
        let mut rows = self.directory.row_versions.watch_cluster();
        loop {
            let now = stand_ins(&self.directory.data_shards(), &alarms.borrow_and_update().leaderless_shards());
            let before = std::mem::replace(&mut *self.stand_ins.write(), now.clone());
            if before != now {
                let moved = BTreeSet::from_iter(before.into_iter().chain(now).flat_map(<[u32; 2]>::from));
                moved.into_iter().for_each(|shard| matching.homes_moved(shard));
            }
            tokio::select! {
                biased;
                Ok(()) = alarms.changed() => {}
                Ok(()) = rows.changed() => {}
                else => return,
            }
        }
    }

    /// Tells matching about every change of a shard's leader from now on. Must be called after the shards were started.
    pub fn follow(&self, tasks: &Tasks, matching: &Matching) {
        let (directory, spawner, told, mut followed) =
            (self.directory.clone(), tasks.clone(), matching.clone(), BTreeSet::new());
        let mut changed = directory.row_versions.watch_cluster();
        let mut follow_new_shards = move || {
            for shard in directory.data_shards().into_iter().filter(|shard| followed.insert(*shard)) {
                let (mut leadership, matching) = (directory.leadership(shard), told.clone());
                matching.homes_moved(shard);
                spawner.spawn("homes of queues", async move {
                    while leadership.changed().await.is_ok() {
                        matching.homes_moved(shard);
                    }
                });
            }
        };
        follow_new_shards();
        tasks.spawn("homes after splits", async move {
            while changed.changed().await.is_ok() {
                follow_new_shards();
            }
        });
        let (directory, after_switch) = (self.directory.clone(), matching.clone());
        if !directory.format().has(Rule::SlotRanges) {
            tasks.spawn("homes after the format switch", async move {
                directory.until_format_has(Rule::SlotRanges).await;
                directory.data_shards().into_iter().for_each(|shard| after_switch.homes_moved(shard));
            });
        }
    }
}

fn stand_ins(shards: &[u32], leaderless: &BTreeSet<u32>) -> BTreeMap<u32, u32> {
    let led = BTreeSet::from_iter(shards.iter().copied().filter(|shard| !leaderless.contains(shard)));
    let next = |&shard: &u32| Some((shard, *led.range(shard..).next().or(led.first())?));
    shards.iter().filter(|shard| leaderless.contains(shard)).filter_map(next).collect()
}

/// Returns the FNV-1a hash of the queue's key. All versions of a task queue have one home, which shares out its rate limit.
fn hash(queue: &QueueKey) -> u64 {
    let bytes = queue.namespace_id.bytes().chain([queue.task_type as u8]).chain(task_queue_of(&queue.name).bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3))
}

fn mixed_hash(queue: &QueueKey) -> u64 {
    let hash = hash(queue);
    hash ^ (hash >> 32)
}

/// Returns the slot whose owner's leader is the queue's home.
fn slot_of(queue: &QueueKey) -> u16 {
    u16::try_from(mixed_hash(queue) % u64::from(SLOTS)).unwrap_or_default()
}

/// Returns the queue's shard as the versions before format 3 compute it. All nodes of a cluster must agree.
fn shard_of(queue: &QueueKey, data_shards: u32) -> Option<u32> {
    let nth = mixed_hash(queue).checked_rem(u64::from(data_shards))?;
    u32::try_from(nth).ok().map(|nth| nth + 1)
}

impl Topology for QueueHomes {
    fn this_node(&self) -> u64 {
        self.directory.this_node()
    }

    fn time(&self) -> i64 {
        everstep_base::clock::now()
    }

    fn shard_of(&self, queue: &QueueKey) -> Option<u32> {
        let shard = match self.directory.format().has(Rule::SlotRanges) {
            true => self.directory.owner_of(slot_of(queue)),
            false => shard_of(queue, self.directory.cluster()?.data_shards)?,
        };
        Some(self.stand_ins.read().get(&shard).copied().unwrap_or(shard))
    }

    fn leader_of(&self, shard: u32) -> Option<u64> {
        self.directory.leader_of(shard)
    }

    fn has(&self, rule: Rule) -> bool {
        self.directory.format().has(rule)
    }

    fn leaders(&self) -> BTreeSet<u64> {
        let led = self.directory.data_shards().into_iter().filter(|shard| !self.stand_ins.read().contains_key(shard));
        led.filter_map(|shard| self.leader_of(shard)).collect()
    }

    fn alive_nodes(&self) -> Vec<u64> {
        self.directory.alive_nodes()
    }

    fn call(&self, node: u64, call: Call) -> BoxFuture<'static, Result<Reply, tonic::Status>> {
        let traffic = match call {
            Call::PollTask(_) => Traffic::Polls,
            _ => Traffic::Calls,
        };
        let directory = self.directory.clone();
        async move {
            let reply = send(directory.connection(node, traffic)?, call).await;
            // An error response also shows that the node is alive; only UNAVAILABLE does not.
            let answered = reply.as_ref().err().is_none_or(|status| status.code() != tonic::Code::Unavailable);
            directory.note_answer(node, answered);
            reply
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use statemachine::TaskType;

    use super::*;

    #[test]
    fn the_next_shard_with_a_leader_stands_in() {
        assert_eq!(stand_ins(&[4, 5, 6, 9], &[0, 4, 5, 9].into()), [(4, 6), (5, 6), (9, 6)].into());
        assert!(stand_ins(&[1, 2], &[0, 1, 2].into()).is_empty());
    }

    #[test]
    fn queues_spread_over_the_data_shards() {
        let (mut hit, mut thirds) = ([0; 4], [0; 3]);
        for at in 0..3000 {
            let queue = QueueKey {
                namespace_id: "32049b68-7872-4094-8e63-d0dd59896a83".into(),
                task_type: TaskType::Activity,
                name: format!("queue-{at}"),
            };
            hit[shard_of(&queue, 3).expect("there are shards") as usize] += 1;
            thirds[usize::from(slot_of(&queue)) * 3 / usize::from(SLOTS)] += 1;
        }
        assert_eq!(hit[0], 0);
        assert!(hit[1..].iter().chain(&thirds).all(|&count| (800..1200).contains(&count)), "{hit:?} {thirds:?}");
    }
}
