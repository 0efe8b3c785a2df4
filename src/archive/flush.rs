//! Ops for all data shards: whether a namespace archives, that its waiting runs are due, and sweeps over its rows.

use std::time::Duration;

use bytes::Bytes;
use everstep_base::boxed;
use everstep_cluster::{Committed, Consistency, RouteError, Target};
use everstep_objectstore::PATIENCE;
use everstep_reads::requests::CountWaiting;
use statemachine::Reject;
use statemachine::archive::{Backlog, Cursor, Flush, FlushArchiveResponse, op, settings, to_op};
use statemachine::op::{Op, SweepAnswer, answer};
use statemachine::state::Namespace;
use tokio::time::{Instant, sleep};

use crate::{Archive, ArchiveError, CALL_TIMEOUT, STEP_TIME};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Delay between the ops of a sweep, so that client requests are not held up.
const PAGE_DELAY: Duration = Duration::from_millis(20);

/// Returns the answer of a committed op on an archive. One that has no pages is done.
pub(crate) fn page_of(committed: Committed) -> Result<SweepAnswer, Reject> {
    match committed.answer.kind {
        Some(answer::Kind::Reject(reject)) => Err(reject.into()),
        Some(answer::Kind::Sweep(page)) => Ok(page),
        _ => Ok(SweepAnswer::default()),
    }
}

#[derive(Default)]
pub(crate) struct Swept {
    pub(crate) changed: u64,
    /// The latest time at which a shard has applied a page.
    time: i64,
}

impl Archive {
    /// Tells all data shards whether the namespace archives, without waiting for its sweep to do that.
    #[boxed]
    pub async fn configure_shards(&self, namespace: &Namespace, deadline: Instant) -> Result<(), ArchiveError> {
        match settings::for_shards(namespace) {
            Some(op) => self.on_all_shards(|_| op.clone(), deadline).await.map(drop),
            None => Ok(()),
        }
    }

    pub(crate) async fn on_all_shards(
        &self,
        page_from: impl Fn(Bytes) -> Op,
        deadline: Instant,
    ) -> Result<Swept, ArchiveError> {
        let late = || RouteError::Unavailable { why: "the shards take too long".into() }.into();
        self.sweep(page_from, &mut Cursor::default(), deadline).await?.ok_or_else(late)
    }

    /// Proposes the pages of an op on all shards, from the cursor on. Returns `None` if the time has ended first.
    pub(crate) async fn sweep(
        &self,
        page_from: impl Fn(Bytes) -> Op,
        cursor: &mut Cursor,
        end: Instant,
    ) -> Result<Option<Swept>, ArchiveError> {
        let is_left = |cursor: &Cursor, shard: &u32| cursor.shards.get(shard).is_none_or(|from| !from.is_empty());
        let mut swept = Swept::default();
        while let Some(shard) = self.router.directory.data_shards().into_iter().find(|shard| is_left(cursor, shard)) {
            if Instant::now() >= end {
                return Ok(None);
            }
            let op = page_from(cursor.shards.get(&shard).cloned().unwrap_or_default());
            match self.router.propose(Target::Shard(shard), op, Instant::now() + CALL_TIMEOUT).await {
                Err(RouteError::Split) => {}
                committed => {
                    let committed = committed?;
                    swept.time = swept.time.max(committed.time);
                    let page = page_of(committed)?;
                    swept.changed += u64::from(page.changed);
                    cursor.shards.insert(shard, page.next);
                }
            }
            if is_left(cursor, &shard) {
                sleep(PAGE_DELAY).await;
            }
        }
        Ok(Some(swept))
    }

    /// Counts the runs that had closed by a time, and wait.
    #[boxed]
    pub async fn backlog(&self, namespace: &Namespace, closed_until: i64) -> Result<Backlog, ArchiveError> {
        let count = CountWaiting { namespace_id: namespace.id.clone(), closed_until };
        Ok(self.router.search(count, Consistency::Linearizable, Instant::now() + CALL_TIMEOUT).await?)
    }

    /// Has the runs archived that had closed before the first request, and waits a while for that.
    #[boxed]
    pub async fn flush(
        &self,
        namespace: &Namespace,
        cursor: Option<Cursor>,
    ) -> Result<FlushArchiveResponse, ArchiveError> {
        let (backlog, cursor) = self.await_uploads(namespace, cursor).await?;
        Ok(FlushArchiveResponse { backlog: Some(backlog), cursor: (backlog.runs > 0).then_some(cursor) })
    }

    /// Returns the runs that had closed by the cursor's time and still wait, and the cursor.
    async fn await_uploads(
        &self,
        namespace: &Namespace,
        cursor: Option<Cursor>,
    ) -> Result<(Backlog, Cursor), ArchiveError> {
        self.check_storage(namespace).await?;
        let (flush, end) = (to_op(&namespace.id, op::Kind::Flush(Flush {})), Instant::now() + STEP_TIME);
        let flushed_at = self.on_all_shards(|_| flush.clone(), Instant::now() + CALL_TIMEOUT).await?.time;
        let closed_until = cursor.map_or(flushed_at, |cursor| cursor.closed_until);
        loop {
            let backlog = self.backlog(namespace, closed_until).await?;
            if backlog.runs == 0 || Instant::now() >= end {
                return Ok((backlog, Cursor { closed_until, ..Cursor::default() }));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the cursor of a walk that must meet every closed run. A new one begins once no run waits.
    pub(crate) async fn after_uploads(
        &self,
        namespace: &Namespace,
        cursor: Option<Cursor>,
    ) -> Result<Cursor, ArchiveError> {
        if let Some(cursor) = cursor {
            return Ok(cursor);
        }
        // An outage that begins just now must not end the command.
        let (end, mut cursor) = (Instant::now() + PATIENCE, None);
        loop {
            match self.await_uploads(namespace, cursor).await? {
                (Backlog { runs: 0, .. }, cursor) => return Ok(cursor),
                (_, next) if Instant::now() < end => cursor = Some(next),
                (Backlog { runs, .. }, _) => {
                    return Err(ArchiveError::Storage(format!("{runs} closed runs are not uploaded yet; try again")));
                }
            }
        }
    }
}
