//! Watches a group for changes of leadership and publishes them on this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use super::types::{RaftHandle, TypeConfig};
use super::{EffectSink, Leadership, metric};
use crate::storage::LogId;

/// A task that publishes one group's leadership changes to this node's watchers and its `EffectSink`.
pub struct LeadershipWatcher {
    pub shard: u32,
    pub node: u64,
    pub raft: RaftHandle,
    pub applied: watch::Receiver<Option<LogId>>,
    pub sink: Arc<dyn EffectSink>,
    pub is_leader: Arc<AtomicBool>,
    pub leadership: watch::Sender<Leadership>,
}

impl LeadershipWatcher {
    /// Runs from `start` until the group ends.
    pub async fn run(mut self, start: impl Future) {
        start.await;
        let mut metrics = self.raft.server_metrics();
        // The term in which this node was announced as the leader.
        let mut announced: Option<u64> = None;
        loop {
            let (now, leads) = observe(&metrics);
            self.is_leader.store(leads, Ordering::Relaxed);
            self.publish_change(now);
            let term = leads.then_some(now.term);
            if announced.is_some() && announced != term {
                announced = None;
                self.sink.leadership(self.shard, None);
            }
            if term.is_some() && announced.is_none() && self.has_applied_own(now.term) {
                announced = term;
                tracing::info!(shard = self.shard, term, "this node leads the shard");
                self.sink.leadership(self.shard, term);
            }
            let pending = term.is_some() && announced.is_none();
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { break },
                changed = self.applied.changed(), if pending => if changed.is_err() { break },
            }
        }
        self.is_leader.store(false, Ordering::Relaxed);
        let term = self.leadership.borrow().term;
        self.publish_change(Leadership { term, leader: None });
        if announced.is_some() {
            self.sink.leadership(self.shard, None);
        }
    }

    fn publish_change(&self, now: Leadership) {
        let before = *self.leadership.borrow();
        if before != now {
            if before.term < now.term {
                metrics::counter!(metric::ELECTIONS).increment(now.term - before.term);
            }
            self.leadership.send_replace(now);
        }
    }

    /// Returns true once this node has applied the entry with which it began its term, and so every entry before it.
    fn has_applied_own(&self, term: u64) -> bool {
        self.applied.borrow().is_some_and(|last| last.term == term && last.leader == self.node)
    }
}

type Metrics = openraft::alias::WatchReceiverOf<TypeConfig, openraft::metrics::RaftServerMetrics<TypeConfig>>;

fn observe(metrics: &Metrics) -> (Leadership, bool) {
    let metrics = metrics.borrow_watched();
    let now = Leadership { term: metrics.vote.leader_id.term, leader: metrics.current_leader };
    (now, metrics.state == ServerState::Leader)
}
