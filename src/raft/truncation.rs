//! Sets aside the proposals that a new leader replaces, because this node may have their only copy (`storage::truncated`).

use std::io;
use std::sync::Arc;

use everstep_base::simulation::{self, Safeguard};
use proto::Message;
use statemachine::op::Proposal;

use super::applied_hash::exclude_each_other;
use super::divergence;
use crate::storage::{LogEntry, LogId, LogStore, ShardLog, blocking};

/// Maximum size of the entries that one truncation keeps. Acknowledged entries would be the first ones.
pub(super) const BYTES_MAX: usize = 64 << 20;

#[derive(Clone)]
pub(super) struct Truncation {
    pub(super) node: u64,
    pub(super) logs: Arc<LogStore>,
    pub(super) log: Arc<ShardLog>,
    pub(super) last_at_start: Option<LogId>,
}

impl Truncation {
    /// Stops the node if one leader has committed the entry at `from` since another's message was checked.
    pub(super) fn spare_committed(&self, from: u64) {
        let is_committed =
            [self.log.committed(), self.log.bounds().1].iter().all(|id| id.is_some_and(|id| id.index >= from));
        if is_committed && !simulation::omits(Safeguard::DivergenceChecks) {
            let shard = self.log.shard();
            divergence::stop(
                &self.logs,
                &format!("a leader of shard {shard} lacks entry {from}, which is committed here"),
            );
        }
    }

    /// Keeps the proposals from the index `from` on.
    pub(super) async fn keep_from(&self, from: u64) -> io::Result<()> {
        self.set_aside(from, move |id| id.index >= from).await
    }

    pub(super) async fn keep_beside(&self, history: Vec<LogId>) -> io::Result<()> {
        let from = self.log.committed().map_or(0, |id| id.index + 1);
        self.set_aside(from, move |id| history.iter().any(|other| exclude_each_other(id, *other))).await
    }

    /// Keeps the proposals from the first replaced entry on.
    async fn set_aside(&self, from: u64, is_replaced: impl Fn(LogId) -> bool + Send + 'static) -> io::Result<()> {
        if self.log.bounds().1.is_none_or(|last| last.index < from) {
            return Ok(());
        }
        let (this, _wait) = (self.clone(), self.log.waits().begin());
        let saved = blocking::spawn(move || {
            let read = this.log.read(from, u64::MAX, BYTES_MAX)?.into_iter();
            let entries = Vec::from_iter(read.skip_while(|entry| !is_replaced(entry.id)).filter(LogEntry::is_proposal));
            let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(()) };
            let (shard, is_cleared) = (this.log.shard(), entries.iter().all(|entry| this.has_proposed(entry.id)));
            tracing::info!(
                shard,
                entries = entries.len(),
                "a new leader replaces entries that this node never saw committed"
            );
            let saved = this.logs.truncated.save(shard, &entries, time_of(first)..=time_of(last), is_cleared);
            saved.or_else(|error| if is_cleared { Ok(()) } else { Err(error) })
        });
        saved.await.map_err(io::Error::other)?
    }

    /// Returns whether this process has proposed an entry, and so knows whether it has acknowledged it.
    fn has_proposed(&self, id: LogId) -> bool {
        id.leader == self.node && self.last_at_start.is_none_or(|last| (id.term, id.index) > (last.term, last.index))
    }
}

fn time_of(entry: &LogEntry) -> i64 {
    Proposal::decode(entry.payload.clone()).ok().and_then(|proposal| proposal.time_and_seed).unwrap_or_default().now
}
