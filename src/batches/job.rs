//! Runs one batch job: applies its operation to the targets, and stores its progress.
//!
//! Progress is stored in *turns*. A turn is one `Advance` op, which stores the results so far and, if one has been
//! read, the next page of targets. A target is processed only after its turn is committed, so a new leader finds every
//! target that may have been touched. Each turn carries its sequence number, and the state machine ignores a turn with
//! the wrong number, so a deposed leader cannot overwrite its successor's progress.

use std::collections::VecDeque;
use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use everstep_base::rate_limit::Pacer;
use everstep_base::telemetry::tasks;
use everstep_cluster::Target;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use proto::everstep::batch::v1::{self as batch, Advance, Beginning, Job as Row, Start, Target as BatchTarget};
use proto::temporal::api::enums::v1::BatchOperationState as State;
use statemachine::batch::is_running;
use statemachine::op::op::Kind;
use statemachine::op::{Op, answer};
use statemachine::tables::{self, RunKey};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Batches;
use super::attempt::{Outcome, Shared};
use super::targets::{Page, ReadError};

/// Maximum number of targets in a page. The next page is read when less than a page of targets is waiting.
const PAGE_MAX: usize = 100;
/// No further page is read while this many targets have no result. The limit is reached only if most targets refuse the
/// operation and wait for a retry.
const OPEN_MAX: usize = 1000;
/// Maximum time for which results are collected before they are stored.
const TURN_INTERVAL: Duration = Duration::from_secs(1);
/// Delays before each retry of a target that refused the operation. If the last retry is refused too, the target has
/// failed.
const REFUSED_DELAYS: [Duration; 4] =
    [Duration::from_millis(250), Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];
/// Maximum number of attempts that find a target busy or its shard without a leader. The delays between them double up to
/// `UNAVAILABLE_DELAY_MAX`.
const UNAVAILABLE_MAX: u32 = 50;
const UNAVAILABLE_DELAY_MIN: Duration = Duration::from_millis(100);
const UNAVAILABLE_DELAY_MAX: Duration = Duration::from_secs(10);
/// Timeout of a read or a proposal on the job's own shard, and the delay after a failure.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of failed targets that are logged for each job and leader. The others are only counted.
const LOGGED_MAX: usize = 10_000;

/// Processes a job until it has ended or is stopped.
pub(super) async fn process(batches: Arc<Batches>, shard: u32, key: RunKey, stopped: CancellationToken) {
    loop {
        let ended = match Job::load(&batches, shard, key, &stopped).await {
            Ok(Some(job)) => job.run().await,
            Ok(None) => return,
            Err(error) => Err(error),
        };
        match ended {
            Ok(()) => return,
            Err(error) => tracing::debug!(shard, %error, "a batch operation was interrupted; continuing from its rows"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// A target without a result.
struct Open {
    target: BatchTarget,
    refusals: usize,
    outages: u32,
}

/// The result of reading a page of targets, with the job's `Beginning` (target count and cutoff time), which is
/// determined before the first page.
type Read = Result<(Beginning, Page), ReadError>;

struct Job {
    key: RunKey,
    shared: Arc<Shared>,
    /// The job's row as of the latest committed `Advance` op.
    row: Row,
    page_size: usize,
    waiting: VecDeque<Open>,
    attempts: FuturesUnordered<BoxFuture<'static, (Open, Outcome)>>,
    delayed: FuturesUnordered<BoxFuture<'static, Open>>,
    /// Results that are not stored yet.
    results: Vec<batch::Result>,
    /// The read of the next page of targets, if one is in progress. Holds at most one future.
    reading: FuturesUnordered<BoxFuture<'static, Read>>,
    read: Option<Read>,
    /// Earliest time for the next page read, after a read has failed.
    reads_from: Instant,
    logged: usize,
}

impl Job {
    /// Reads the job's rows. Returns `None` if it is not running any more.
    async fn load(
        batches: &Arc<Batches>,
        shard: u32,
        key: RunKey,
        stopped: &CancellationToken,
    ) -> Result<Option<Self>, ReadError> {
        let rows = batches.router.read(Target::Shard(shard), Instant::now() + CALL_TIMEOUT).await?;
        let Some(row) = tables::batch(&rows, key)?.filter(is_running) else { return Ok(None) };
        let start = tables::batch_start(&rows, key)?.unwrap_or_default();
        let targets = tables::batch_targets(&rows, key)?;
        let rate = start.request.as_ref().map_or(0.0, |request| request.max_operations_per_second);
        count("batcher_processor_requests", &start, 0);
        count("batcher_processor_errors", &start, 0);
        let shared = Shared {
            batches: batches.clone(),
            start: Arc::new(start),
            run_id: row.run_id.clone(),
            pacer: Pacer::per_second(rate.into()),
            stopped: stopped.clone(),
        };
        Ok(Some(Self {
            key,
            shared: Arc::new(shared),
            row,
            page_size: if rate > 0.0 { (rate as usize).clamp(1, PAGE_MAX) } else { PAGE_MAX },
            waiting: targets.into_iter().map(Open::new).collect(),
            attempts: FuturesUnordered::new(),
            delayed: FuturesUnordered::new(),
            results: Vec::new(),
            reading: FuturesUnordered::new(),
            read: None,
            reads_from: Instant::now(),
            logged: 0,
        }))
    }

    /// Runs the job until it has ended.
    async fn run(mut self) -> Result<(), ReadError> {
        let stopped = self.shared.stopped.clone();
        while is_running(&self.row) {
            tokio::select! {
                next = self.next_turn() => self.store(next).await?,
                () = stopped.cancelled() => break,
            }
        }
        if self.row.state() != State::Completed {
            // The job was stopped or has failed. Attempts in flight still finish and are counted, but no new ones
            // begin.
            stopped.cancel();
            while let Some((open, outcome)) = self.attempts.next().await {
                self.record(open, outcome);
            }
            self.store(Advance { has_all: true, ..Default::default() }).await?;
        }
        let Row { job_id, done, failed, stop_reason, failures, .. } = &self.row;
        let failures: Vec<_> = failures.iter().map(|one| format!("{}: {}", one.workflow_id, one.message)).collect();
        tracing::info!(job_id, done, failed, stop_reason, latest_failures = ?failures, "batch operation ended");
        Ok(())
    }

    // ---- targets ----

    /// Awaits `other`, and keeps processing targets in the meantime.
    async fn meanwhile<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        loop {
            tokio::select! {
                biased;
                done = &mut other => return done,
                () = self.step() => {}
            }
        }
    }

    /// Starts attempts up to the concurrency limit, then waits until an attempt, a retry delay or a page read has
    /// finished.
    async fn step(&mut self) {
        // A rate-limited job keeps few targets in flight, so that they are still likely to match the query when they
        // are processed.
        let concurrent = self.shared.batches.settings.concurrent.min(self.page_size);
        while self.attempts.len() < concurrent {
            let Some(open) = self.waiting.pop_front() else { break };
            let shared = self.shared.clone();
            self.attempts.push(
                async move {
                    let outcome = shared.attempt(&open.target).await;
                    (open, outcome)
                }
                .boxed(),
            );
        }
        tokio::select! {
            Some((open, outcome)) = self.attempts.next() => self.record(open, outcome),
            Some(open) = self.delayed.next() => self.waiting.push_back(open),
            Some(read) = self.reading.next() => self.read = Some(read),
            else => pending().await,
        }
    }

    fn record(&mut self, mut open: Open, outcome: Outcome) {
        let (failure, delay) = match outcome {
            Outcome::Stopped => return,
            Outcome::Done => (String::new(), None),
            Outcome::Refused(why) => {
                open.refusals += 1;
                (why, REFUSED_DELAYS.get(open.refusals - 1).copied())
            }
            Outcome::Unavailable(why) => {
                open.outages += 1;
                let delay = UNAVAILABLE_DELAY_MIN.saturating_mul(1 << open.outages.min(16)).min(UNAVAILABLE_DELAY_MAX);
                (why, (open.outages < UNAVAILABLE_MAX).then_some(delay))
            }
        };
        if let Some(delay) = delay {
            self.delayed.push(sleep(delay).map(move |()| open).boxed());
            return;
        }
        let name = if failure.is_empty() { "batcher_processor_requests" } else { "batcher_processor_errors" };
        count(name, &self.shared.start, 1);
        if !failure.is_empty() && self.logged < LOGGED_MAX {
            self.logged += 1;
            let (job_id, BatchTarget { workflow_id, run_id, .. }) = (&self.row.job_id, &open.target);
            tracing::info!(job_id, workflow_id, run_id, failure, "a batch operation failed for a workflow");
        }
        self.results.push(batch::Result { number: open.target.number, failure });
    }

    fn open(&self) -> usize {
        self.waiting.len() + self.attempts.len() + self.delayed.len()
    }

    // ---- turns ----

    /// Processes targets until there is something to store: results, or the next targets.
    async fn next_turn(&mut self) -> Advance {
        let mut late = pin!(sleep(TURN_INTERVAL));
        loop {
            if let Some(next) = self.read.take().and_then(|read| self.next_targets(read)) {
                return next;
            }
            self.read_ahead();
            let is_idle = self.open() == 0 && self.reading.is_empty();
            if !self.results.is_empty() && (is_idle || late.is_elapsed()) {
                return Advance::default();
            }
            let reads_from = self.reads_from;
            tokio::select! {
                () = self.step() => {}
                () = &mut late, if !late.is_elapsed() => {}
                () = sleep_until(reads_from), if reads_from > Instant::now() => {}
            }
        }
    }

    /// Begins to read the next page of targets, unless enough targets are already waiting or open.
    fn read_ahead(&mut self) {
        let has_room = self.waiting.len() < self.page_size && self.open() < OPEN_MAX;
        if !has_room || self.row.has_all || !self.reading.is_empty() || self.reads_from > Instant::now() {
            return;
        }
        let (shared, beginning, position) = (self.shared.clone(), self.row.beginning, self.row.position.clone());
        let (key, size) = (self.key, self.page_size);
        self.reading.push(
            async move {
                let beginning = match beginning {
                    Some(beginning) => beginning,
                    None => shared.begin().await?,
                };
                let page = shared.page(key, beginning.until, position, size).await?;
                Ok((beginning, page))
            }
            .boxed(),
        );
    }

    /// Returns the `Advance` op that stores a page of targets, or the error that ends the job. Returns `None` if the
    /// read failed and will be retried.
    fn next_targets(&mut self, read: Read) -> Option<Advance> {
        match read {
            Ok((beginning, Page { mut targets, position, is_last })) => {
                (self.row.read + 1..).zip(&mut targets).for_each(|(number, target)| target.number = number);
                Some(Advance { beginning: Some(beginning), targets, position, has_all: is_last, ..Default::default() })
            }
            Err(ReadError::Refused(error)) => Some(Advance { error, ..Default::default() }),
            Err(ReadError::Unavailable(error)) => {
                tracing::debug!(job_id = self.row.job_id, error, "cannot read the targets of a batch operation");
                self.reads_from = Instant::now() + RETRY_DELAY;
                None
            }
        }
    }

    /// Commits the collected results and the next targets, and only then queues those targets for processing.
    async fn store(&mut self, next: Advance) -> Result<(), ReadError> {
        let targets = next.targets.clone();
        let advance = Advance {
            namespace_id: self.row.namespace_id.clone(),
            job_id: self.row.job_id.clone(),
            run_id: self.row.run_id.clone(),
            turn: self.row.turn,
            results: std::mem::take(&mut self.results),
            ..next
        };
        let (shared, key) = (self.shared.clone(), self.key);
        self.row = self.meanwhile(async move { shared.batches.store(key, advance).await }).await?;
        self.waiting.extend(targets.into_iter().map(Open::new));
        Ok(())
    }
}

impl Open {
    fn new(target: BatchTarget) -> Self {
        Self { target, refusals: 0, outages: 0 }
    }
}

impl Batches {
    /// Commits a job's `Advance` op and returns the job's new row. Fails if another leader has advanced the job
    /// meanwhile.
    async fn store(&self, key: RunKey, advance: Advance) -> Result<Row, ReadError> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        let (namespace_id, job_id) = (advance.namespace_id.clone(), advance.job_id.clone());
        let target = Target::Workflow { namespace_id: &namespace_id, workflow_id: &job_id };
        let op = Op { kind: Some(Kind::Batch(batch::Op { kind: Some(batch::op::Kind::Advance(advance)) })) };
        let directory = &self.router.directory;
        directory.catch_up_with(directory.shard_of(target), self.applied_at.load(Ordering::Relaxed)).await;
        let committed = self.router.propose(target, op, deadline).await?;
        let accepted = match committed.answer.kind {
            Some(answer::Kind::Batch(batch::Answer { kind: Some(batch::answer::Kind::Advanced(advanced)) })) => {
                advanced.accepted
            }
            _ => false,
        };
        self.router.wait_applied(committed.shard, committed.index, deadline).await?;
        let rows = self.router.directory.local(committed.shard).filter(|_| accepted);
        let row = rows.map(|rows| tables::batch(&rows, key)).transpose()?.flatten();
        row.ok_or_else(|| ReadError::Unavailable("another leader has continued it, or it was deleted".into()))
    }
}

/// Adds to the namespace's metric for processed or failed targets.
fn count(name: &'static str, start: &Start, more: u64) {
    let namespace = start.namespace.as_ref().map(|metadata| metadata.name.clone()).unwrap_or_default();
    metrics::counter!(name, tasks::labels("worker", "Batcher", namespace)).increment(more);
}
