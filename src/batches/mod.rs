//! Processes batch operations. The leader of a job's shard reads the job's targets and proposes the operation for each of
//! them; the core keeps the job (`statemachine::batch`).
//!
//! ```text
//!   BatchReady ─► Batches ─► Job ─► targets: the query over all shards, or the named executions
//!                             │       │
//!                             │       ▼ stored first (Advance)
//!                             │     attempt: wait for the rate ─► operation ─► propose on the target's shard
//!                             │       │        ▲                                    │
//!                             │       │        └──── wait ◄──── refused, no leader ─┤
//!                             └─── results (Advance) ◄──────────────────────────────┘
//! ```
//!
//! A new leader repeats the targets whose results are missing. Repetition is harmless: the job's id is the request id of
//! all its signals, cancel requests and resets, and the other operations leave nothing to repeat.

mod attempt;
mod job;
mod operation;
mod reset;
mod targets;
mod throttle;

use std::collections::HashMap;
use std::sync::atomic::AtomicI64;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use statemachine::tables::{RunKey, RunningBatch};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::cluster::Router;
use crate::config;
use crate::rate_limit::Pacer;
pub use targets::{list, only_running, query};
use throttle::Throttle;

/// Maximum number of jobs of a shard that are processed at the same time, the oldest first.
const JOBS_MAX: usize = 1000;
/// Maximum number of searches for targets on this node at the same time. Each may read every record of a namespace.
const SEARCHES_MAX: usize = 2;
/// Interval of scans for running jobs. New and stopped jobs also wake the processing.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// Parts and limits that all jobs of this node share.
pub struct Batches {
    router: Arc<Router>,
    settings: config::Batches,
    pacer: Pacer,
    throttle: Throttle,
    searches: Arc<Semaphore>,
    /// The latest time at which a shard has applied an operation of a job.
    applied_at: AtomicI64,
}

impl Batches {
    pub fn new(router: Arc<Router>, settings: config::Batches) -> Arc<Self> {
        let pacer = Pacer::per_second(settings.operations_per_second.into());
        Arc::new(Self {
            router,
            settings,
            pacer,
            throttle: Throttle::new(),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
            applied_at: AtomicI64::new(0),
        })
    }

    /// Runs while this node leads the shard.
    pub async fn process(self: Arc<Self>, shard: u32, changed: Arc<Notify>) {
        let mut known = HashMap::<RunKey, CancellationToken>::new();
        let mut under_way = FuturesUnordered::<BoxFuture<'static, RunKey>>::new();
        let mut scans = interval(SCAN_INTERVAL);
        scans.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let running = self.running(shard);
            for (_, stopped) in known.iter().filter(|(key, _)| !running.contains(key)) {
                stopped.cancel();
            }
            for key in running {
                known.entry(key).or_insert_with(|| {
                    let stopped = CancellationToken::new();
                    under_way.push(job::process(self.clone(), shard, key, stopped.clone()).map(move |()| key).boxed());
                    stopped
                });
            }
            tokio::select! {
                () = changed.notified() => {}
                _ = scans.tick() => {}
                Some(key) = under_way.next() => {
                    known.remove(&key);
                }
            }
        }
    }

    fn running(&self, shard: u32) -> Vec<RunKey> {
        let Some(rows) = self.router.directory.local(shard) else { return Vec::new() };
        match RunningBatch::first(&rows, JOBS_MAX) {
            Ok(running) => running.into_iter().map(|running| running.key).collect(),
            Err(fault) => {
                tracing::error!(shard, %fault, "cannot read the batch operations");
                Vec::new()
            }
        }
    }
}
