//! Raises an alarm if entries that a new leader has replaced here may have been acknowledged.
//!
//! That takes another node that had them, and has forgotten them. So they are in doubt if another node was down at about their
//! time, and could not check its disk at its start (`rollback`). Only an operator knows whether that disk was set back.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::{blocking, clock, periodic};
use everstep_storage::truncated::{File, Truncated, Verdict};
use proto::everstep::admin::v1::UncheckedStart;
use statemachine::time::SECOND;
use tokio::time::Instant;

use crate::Server;

const CHECK_INTERVAL: Duration = Duration::from_secs(4);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);
/// Covers the way of an entry to a disk, and a clock that has gone back with a young image.
const MARGIN: i64 = 30 * SECOND;

pub(super) fn may_have_forgotten(start: &UncheckedStart, times: &RangeInclusive<i64>) -> bool {
    start.from.saturating_sub(MARGIN) <= *times.end() && *times.start() <= start.until.saturating_add(MARGIN)
}

/// Returns the test for the files of `node`.
pub(crate) fn is_in_doubt(node: u64, mut starts: Vec<UncheckedStart>) -> impl Fn(&File) -> bool {
    starts.retain(|start| start.node_id != node);
    move |file| match file.verdict {
        Verdict::Open => starts.iter().any(|start| may_have_forgotten(start, &file.proposed)),
        Verdict::InDoubt => true,
        Verdict::Cleared => false,
    }
}

impl Server {
    fn is_in_doubt(&self) -> impl Fn(&File) -> bool + Send + 'static {
        is_in_doubt(self.directory.this_node(), self.uptimes.own().unchecked_starts)
    }

    pub(crate) fn entries_in_doubt(&self) -> u64 {
        self.groups.log_store().truncated.count(self.is_in_doubt())
    }

    /// Stores a verdict for the entries that are in doubt.
    pub(crate) async fn judge_entries(&self, verdict: Verdict) -> io::Result<()> {
        let is_meant = self.is_in_doubt();
        self.on_disk(move |truncated| truncated.judge(is_meant, verdict)).await
    }

    async fn on_disk(&self, work: impl FnOnce(&Truncated) -> io::Result<()> + Send + 'static) -> io::Result<()> {
        let log = self.groups.log_store().clone();
        blocking::spawn(move || work(&log.truncated)).await.map_err(io::Error::other)?
    }
}

/// Stores the alarm, because only the latest starts are remembered, and deletes old files. Runs until dropped.
pub(super) async fn run(server: Arc<Server>) {
    let (mut logged, mut next_prune) = (0, Instant::now());
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        let entries = server.entries_in_doubt();
        let is_new = entries > server.groups.log_store().truncated.count(|file| file.verdict == Verdict::InDoubt);
        if std::mem::replace(&mut logged, entries) < entries {
            tracing::error!(
                entries,
                "replaced entries may be acknowledged writes, if a disk was set back: see docs/repair.md#replaced-entries"
            );
        }
        let done = if is_new {
            server.judge_entries(Verdict::InDoubt).await
        } else if Instant::now() >= next_prune {
            next_prune = Instant::now() + PRUNE_INTERVAL;
            server.on_disk(|truncated| truncated.prune(clock::wall())).await
        } else {
            Ok(())
        };
        done.unwrap_or_else(|error| tracing::warn!(%error, "cannot update the copies of replaced entries"));
    }
}
