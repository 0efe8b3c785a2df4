//! Processes batch operations. A *job* is one batch operation, and its *targets* are the workflows or activities that
//! it applies to. The state machine stores the job (`statemachine::batch`). The leader of the job's shard finds the
//! targets and proposes the operation for each of them.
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
//! Targets are stored in the job before they are processed, and their results afterwards, so a new leader can repeat
//! the targets that have no result. Repeating is safe: signals, cancel requests and resets carry the job's UUID as
//! their request id, and the other operations are idempotent by nature.

mod attempt;
mod children;
mod job;
mod operation;
mod targets;
mod throttle;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use everstep_base::boxed;
use everstep_base::config;
use everstep_base::rate_limit::Pacer;
use everstep_cluster::Router;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use statemachine::tables::{RunKey, RunningBatch};
pub use targets::{list, named, only_running, query};
use throttle::Throttle;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Maximum number of jobs of a shard that are processed at the same time, the oldest first.
const JOBS_MAX: usize = 1000;
/// Maximum number of concurrent target searches on this node. Each search may read all of a namespace's visibility
/// records.
const SEARCHES_MAX: usize = 2;
/// Interval between scans for running jobs, in case the Effect of a started or stopped job was lost.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// The components and limits that all jobs on this node share.
pub struct Batches {
    router: Arc<Router>,
    settings: config::Batches,
    pacer: Pacer,
    throttle: Throttle,
    searches: Semaphore,
    /// The latest shard time at which any job's operation was applied to a target. Results are stored no earlier than
    /// this, so that a point-in-time restore never has a result without its operation.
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
            searches: Semaphore::new(SEARCHES_MAX),
            applied_at: AtomicI64::new(0),
        })
    }

    /// Processes the shard's running jobs. Runs while this node leads the shard.
    #[boxed]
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
