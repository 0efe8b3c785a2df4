//! The thread that writes the log database, with group commit: all jobs that arrive from any shard during one fsync are
//! written as the next batch, with a single fsync. Jobs reach the disk in queue order, so a shard's votes, appends,
//! truncations and purges are never reordered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use everstep_base::simulation::{DiskAccess, Simulator};
use parking_lot::{Condvar, Mutex};
use rocksdb::DB;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::database::Database;
use super::large_entries::LargeEntries;
use super::sync_record::SyncRecord;
use super::{DiskWaits, LogEntry, LogId, ShardLog, StoreError, Vote, fatal, log_batch, metric};

/// Callback that runs once its write is durable.
pub type Done = Box<dyn FnOnce() + Send>;

/// Longest time that a commit index waits to share a write with another job. It can wait because it is only a hint for
/// restarts.
const COMMITTED_DELAY: Duration = Duration::from_millis(100);
/// Queued bytes above which appends have to wait.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Number of syncs whose median is reported.
const SYNCS_KEPT: usize = 7;

pub(super) enum Job {
    Append {
        log: Arc<ShardLog>,
        epoch: u64,
        entries: Vec<LogEntry>,
        done: Done,
    },
    /// Overwrites an entry that is already in the log.
    Replace {
        shard: u32,
        entry: LogEntry,
        done: Done,
    },
    Vote {
        shard: u32,
        vote: Vote,
        done: Done,
    },
    Committed {
        shard: u32,
        id: Option<LogId>,
    },
    /// Removes the shard's entries with indexes in `[from, to]`, at the end of its log.
    Truncate {
        shard: u32,
        from: u64,
        to: u64,
    },
    /// Removes the shard's whole log. Its vote stays only with a tombstone.
    Erase {
        shard: u32,
        tombstone: Option<LogId>,
        done: Done,
    },
    /// Removes the shard's entries from index `from` through `id`, at the start of its log.
    Purge {
        shard: u32,
        from: u64,
        id: LogId,
        done: Done,
    },
}

impl Job {
    fn is_urgent(&self) -> bool {
        !matches!(self, Job::Committed { .. })
    }

    pub(super) fn entries(&self) -> &[LogEntry] {
        match self {
            Job::Append { entries, .. } => entries,
            Job::Replace { .. }
            | Job::Vote { .. }
            | Job::Committed { .. }
            | Job::Truncate { .. }
            | Job::Erase { .. }
            | Job::Purge { .. } => &[],
        }
    }

    pub(super) fn size(&self) -> usize {
        self.entries().iter().map(LogEntry::size).sum()
    }
}

#[derive(Default)]
struct Waiting {
    jobs: Vec<Job>,
    urgent: bool,
    /// True while the syncer thread waits without a timeout, so that even a non-urgent job must wake it.
    asleep: bool,
    stop: bool,
}

/// Queue of jobs, in the order in which they must reach the disk.
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    arrived: Condvar,
    bytes: AtomicUsize,
    drained: Notify,
    /// The times of the last syncs, newest first.
    sync_times: Mutex<VecDeque<Duration>>,
    pub(super) record: Mutex<SyncRecord>,
    pub(super) waits: Arc<DiskWaits>,
    /// Takes the place of `arrived` for the task of a simulation.
    pushed: Option<Notify>,
}

impl Queue {
    pub(super) fn new(waits: Arc<DiskWaits>, is_simulated: bool) -> Self {
        Self { waits, pushed: is_simulated.then(Notify::new), ..Self::default() }
    }

    pub(super) fn push(&self, job: Job) -> Result<(), StoreError> {
        let urgent = job.is_urgent();
        let mut waiting = self.waiting.lock();
        if waiting.stop {
            return Err(StoreError::Stopped);
        }
        self.bytes.fetch_add(job.size(), Ordering::Relaxed);
        waiting.jobs.push(job);
        let wake = (urgent && !waiting.urgent) || waiting.asleep;
        waiting.urgent |= urgent;
        drop(waiting);
        if wake {
            self.arrived.notify_one();
        }
        self.pushed.iter().for_each(Notify::notify_one);
        Ok(())
    }

    /// Waits until less than `QUEUE_BYTES_MAX` is queued.
    pub(super) async fn wait_for_room(&self) {
        loop {
            let drained = self.drained.notified();
            if self.bytes.load(Ordering::Relaxed) < QUEUE_BYTES_MAX {
                return;
            }
            drained.await;
        }
    }

    pub(super) fn sync_time(&self) -> Duration {
        let mut times = Vec::from(self.sync_times.lock().clone());
        times.sort_unstable();
        times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    fn note_sync(&self, time: Duration) {
        let mut times = self.sync_times.lock();
        times.push_front(time);
        times.truncate(SYNCS_KEPT);
    }

    /// Drops the jobs that a simulated crash has left. They would keep the database open.
    pub(super) fn discard(&self) {
        let _dropped_without_the_lock = std::mem::take(&mut self.waiting.lock().jobs);
    }

    pub(super) fn stop(&self) {
        self.waiting.lock().stop = true;
        self.arrived.notify_all();
        self.pushed.iter().for_each(Notify::notify_one);
    }

    /// Waits until a job is urgent or has waited long enough, and takes all jobs. Returns `None` once the queue is stopped and empty.
    fn take(&self) -> Option<Vec<Job>> {
        let mut waiting = self.waiting.lock();
        loop {
            // Wait with a timeout before sleeping: a commit index usually follows soon after a write, and can then be
            // queued without waking this thread.
            let patience = |waiting: &mut Waiting| !waiting.urgent && !waiting.stop;
            self.arrived.wait_while_for(&mut waiting, patience, COMMITTED_DELAY);
            if !waiting.jobs.is_empty() || waiting.stop {
                break;
            }
            waiting.asleep = true;
            let idle = |waiting: &mut Waiting| waiting.jobs.is_empty() && !waiting.stop;
            self.arrived.wait_while(&mut waiting, idle);
            waiting.asleep = false;
        }
        if waiting.jobs.is_empty() {
            return None;
        }
        waiting.urgent = false;
        Some(std::mem::take(&mut waiting.jobs))
    }
}

/// Body of the syncer thread. A panic stops the process, because nothing could be acknowledged any more.
pub(super) fn run_or_stop(db: &DB, large: &mut LargeEntries, queue: &Queue) {
    let body = std::panic::AssertUnwindSafe(|| run(db, large, queue));
    if std::panic::catch_unwind(body).is_err() {
        fatal::stop("the log thread", "it panicked");
    }
}

/// Runs until the queue is stopped and empty.
fn run(db: &DB, large: &mut LargeEntries, queue: &Queue) {
    while let Some(jobs) = queue.take() {
        queue.waits.during(|| write(db, large, queue, jobs, Instant::now()));
    }
    if let Err(error) = db.flush_wal(true) {
        fatal::stop("closing the log", error);
    }
}

/// Does the thread's work as a task on simulated time. A crash loses the jobs that wait for the disk.
pub(super) async fn simulate(simulator: &dyn Simulator, db: Arc<Database>, mut large: LargeEntries, queue: Arc<Queue>) {
    while let Some(pushed) = queue.pushed.as_ref().filter(|_| !queue.waiting.lock().stop) {
        if queue.waiting.lock().jobs.is_empty() {
            pushed.notified().await;
            continue;
        }
        let (began, _wait) = (Instant::now(), queue.waits.begin());
        simulator.disk(DiskAccess::LogSync).await;
        let jobs = std::mem::take(&mut queue.waiting.lock().jobs);
        write(&db, &mut large, &queue, jobs, began);
    }
}

fn write(db: &DB, large: &mut LargeEntries, queue: &Queue, jobs: Vec<Job>, began: Instant) {
    let bytes = jobs.iter().map(Job::size).sum();
    metrics::histogram!(metric::LOG_QUEUE_JOBS).record(jobs.len() as f64);
    let synced = || queue.record.lock().advance(db.latest_sequence_number());
    if let Err(error) = log_batch::write(db, large, jobs, synced) {
        fatal::stop("writing the log", error);
    }
    queue.note_sync(began.elapsed());
    queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
    queue.drained.notify_waiters();
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Takes jobs on a thread of its own, and returns the number of jobs of each batch.
    fn batches(queue: &Arc<Queue>) -> mpsc::Receiver<usize> {
        let (sender, batches) = mpsc::channel();
        let queue = queue.clone();
        std::thread::spawn(move || {
            while let Some(jobs) = queue.take() {
                sender.send(jobs.len()).expect("the test waits");
            }
        });
        batches
    }

    fn committed(index: u64) -> Job {
        Job::Committed { shard: 0, id: Some(LogId { term: 1, leader: 1, index }) }
    }

    #[test]
    fn a_committed_index_is_written_even_if_nothing_else_is() {
        let queue = Arc::new(Queue::default());
        let batches = batches(&queue);
        for (index, pause) in [Duration::ZERO, COMMITTED_DELAY / 2, COMMITTED_DELAY * 2].into_iter().enumerate() {
            std::thread::sleep(pause);
            queue.push(committed(index as u64)).expect("it is open");
            assert_eq!(batches.recv_timeout(COMMITTED_DELAY * 100), Ok(1), "after a pause of {pause:?}");
        }
        queue.stop();
    }

    #[test]
    fn a_vote_takes_the_committed_index_along() {
        let queue = Arc::new(Queue::default());
        queue.push(committed(1)).expect("it is open");
        queue.push(Job::Vote { shard: 0, vote: Vote::default(), done: Box::new(|| {}) }).expect("it is open");
        assert_eq!(queue.take().map(|jobs| jobs.len()), Some(2));
        queue.stop();
        assert!(queue.take().is_none());
    }
}
