//! The work of a data shard's leader: it uploads the runs that have waited for `archive.delay`, and ends their wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_cluster::{RouteError, Target};
use everstep_objectstore::KeyError;
use everstep_reads::requests::Cost;
use statemachine::archive::{File, Settle, Settled, op, to_op};
use statemachine::tables::{self, WaitingKey};
use statemachine::time::SECOND;
use statemachine::{Kv, Reject};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::gather::{Gathered, gather};
use crate::{Archive, ArchiveError, CALL_TIMEOUT, PAGE_RUNS, flush, new_file};

/// Delay between ops, so that client requests are not held up.
const PAGE_DELAY: Duration = Duration::from_millis(2);
/// A file ends early if its runs take this long to read.
const READ_TIME: Duration = Duration::from_secs(60);
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A failed pass is repeated after `archive.delay`, or after this time if that is shorter.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Shows how a shard's uploads are doing in the metrics, the log and the cluster's status, until it is dropped.
struct Health<'a> {
    archive: &'a Archive,
    shard: u32,
    is_failing: bool,
}

impl Health<'_> {
    /// `due` is when the oldest waiting run should have been uploaded, or 0 if none is due.
    fn set_due(&self, due: i64) {
        metrics::gauge!("everstep_archive_due_time", "shard" => self.shard.to_string()).set((due / SECOND) as f64);
    }

    fn set_failure(&mut self, failure: Option<&ArchiveError>) {
        metrics::counter!("everstep_archive_failures_total").increment(failure.is_some().into());
        match (failure, self.is_failing) {
            (Some(error), false) => {
                tracing::error!(shard = self.shard, error = one_line(error), "cannot archive closed workflows");
            }
            (None, true) => tracing::info!(shard = self.shard, "closed workflows are archived again"),
            (Some(_), true) | (None, false) => {}
        }
        self.is_failing = failure.is_some();
        self.archive.server.note_archive_error(self.shard, failure.map(one_line));
    }
}

/// A proxy before the storage may answer with a whole web page.
fn one_line(error: &ArchiveError) -> String {
    error.to_string().chars().map(|it| if it.is_control() { ' ' } else { it }).take(500).collect()
}

impl Drop for Health<'_> {
    fn drop(&mut self) {
        self.set_due(0);
        self.archive.server.note_archive_error(self.shard, None);
    }
}

impl Archive {
    /// Runs while this node leads the shard. After `flushed` is notified, no run that has closed by then waits any longer.
    #[boxed]
    pub async fn upload(self: Arc<Self>, shard: u32, flushed: Arc<Notify>) {
        let (mut health, mut flushed_at) = (Health { archive: &self, shard, is_failing: false }, 0);
        let now = || self.router.directory.time(shard);
        loop {
            let wait = match self.pass(&health, now(), flushed_at).await {
                Ok(next) => {
                    health.set_failure(None);
                    Duration::from_nanos(next.saturating_sub(now()).max(0).unsigned_abs()).min(self.delay)
                }
                Err(error) => {
                    // Elections and splits pass by themselves, and have alerts of their own.
                    if !matches!(error, ArchiveError::Cluster(everstep_cluster::FetchError::Route(_))) {
                        health.set_failure(Some(&error));
                    }
                    self.delay.min(RETRY_DELAY_MAX)
                }
            };
            sleep(PASS_INTERVAL_MIN).await;
            if timeout(wait, flushed.notified()).await.is_ok() {
                flushed_at = now();
            }
        }
    }

    /// Uploads files until no run is due, for each namespace in turn. Returns when the next run will be due.
    async fn pass(&self, health: &Health<'_>, begun: i64, flushed_at: i64) -> Result<i64, ArchiveError> {
        let delay = everstep_base::clock::nanos(self.delay);
        let due = |key: &WaitingKey| key.close_time.saturating_add(delay);
        let mut waiting = VecDeque::from(self.read(health.shard, |rows, _| WaitingKey::oldest(rows)).await?);
        let (mut next, mut failure) = (begun.saturating_add(delay), None);
        while let Some(first) = waiting.pop_front() {
            if due(&first) > begun && first.close_time > flushed_at {
                next = next.min(due(&first));
                continue;
            }
            if failure.is_none() && !health.is_failing {
                health.set_due(waiting.iter().map(due).fold(due(&first).min(begun), i64::min));
            }
            let _uploading = self.uploading.lock().await;
            let file_bytes = self.file_bytes;
            let mut gathered =
                self.read(health.shard, move |rows, in_time| gather(rows, first, file_bytes, in_time)).await?;
            let (after, fault) = (gathered.next, gathered.fault.take());
            match self.store(health.shard, &tables::id_text(&first.namespace), gathered).await {
                Ok(()) => waiting.extend(after),
                Err(error) => failure = Some(error),
            }
            failure = failure.or(fault.map(ArchiveError::Damaged));
        }
        match failure {
            Some(error) => return Err(error),
            None => health.set_due(0),
        }
        // A wrong key must show before the first run is due. Keys that have fitted need no request.
        match &self.storage {
            Some(storage) => match timeout(CALL_TIMEOUT, storage.check_keys()).await {
                Ok(Err(error)) if error.is::<KeyError>() => Err(error.into()),
                _ => Ok(next),
            },
            None => Ok(next),
        }
    }

    async fn read<T: Send + 'static>(
        &self,
        shard: u32,
        read: impl FnOnce(&dyn Kv, &dyn Fn() -> bool) -> Result<T, statemachine::Fault> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let rows = self.router.directory.local(shard).ok_or(RouteError::Split)?;
        let found = self.router.run((Cost::Background, String::new()), Instant::now() + READ_TIME, move |in_time| {
            Ok(read(&rows, in_time))
        });
        found.await?.map_err(|fault| ArchiveError::Damaged(format!("cannot read the waiting runs: {fault}")))
    }

    /// Writes the file and its index, and only then tells the shard.
    async fn store(&self, shard: u32, namespace_id: &str, gathered: Gathered) -> Result<(), ArchiveError> {
        self.settle(shard, namespace_id, None, &gathered.released).await?;
        if gathered.file.runs.is_empty() {
            return Ok(());
        }
        let system = self.router.read(Target::System, Instant::now() + CALL_TIMEOUT).await?;
        let namespace =
            tables::namespace(&system, namespace_id)?.ok_or_else(|| Reject::namespace_not_found(namespace_id))?;
        drop(system);
        let folders = self.folders(&namespace)?;
        folders.check_marker().await?;
        let erased = self.erased_among(&folders, &gathered.file.runs).await?;
        let (encoded, file, archived) = gathered.file.encode(&folders, &erased)?;
        // A former leader must not add a file that an erasure has not waited for.
        self.router.read(Target::Shard(shard), Instant::now() + CALL_TIMEOUT).await?;
        if !self.router.directory.leads(shard) {
            return Err(RouteError::Unavailable { why: "another node leads it".into() }.into());
        }
        new_file::write(&folders, file.id.unwrap_or_default(), encoded).await?;
        self.settle(shard, namespace_id, Some(file), &archived).await?;
        metrics::counter!("everstep_archived_runs_total").increment(archived.len() as u64);
        Ok(())
    }

    async fn settle(
        &self,
        shard: u32,
        namespace_id: &str,
        file: Option<File>,
        mut runs: &[Settled],
    ) -> Result<(), ArchiveError> {
        while !runs.is_empty() {
            let page =
                Settle { file: file.clone(), runs: runs[..runs.len().min(PAGE_RUNS)].to_vec(), ..Default::default() };
            let committed = self.router.propose_locally(shard, &to_op(namespace_id, op::Kind::Settle(page))).await;
            let committed = committed.map_err(|error| RouteError::Unavailable { why: error.to_string() })?;
            runs = runs.get(flush::page_of(committed)?.changed as usize..).unwrap_or_default();
            sleep(PAGE_DELAY).await;
        }
        Ok(())
    }
}
