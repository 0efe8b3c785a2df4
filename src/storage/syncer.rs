//! The thread that writes the log database. Everything that arrives during one fsync, from all shards, is written as the next batch with
//! one more fsync.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use rocksdb::{WriteBatch, WriteOptions, DB};
use tokio::sync::Notify;

use super::log_rows::{self, Field, ENTRIES, META};
use super::options::batch_with_room;
use super::{failpoint, fatal, metric, LogEntry, LogId, ShardLog, StoreError, Vote};

/// Callback that runs once its write is durable.
pub type Done = Box<dyn FnOnce() + Send>;

/// Longest time that a committed index waits to be written together with something else. It is only a hint for restarts.
const COMMITTED_DELAY: Duration = Duration::from_millis(100);
/// Queued bytes above which appends have to wait.
const QUEUE_BYTES_MAX: usize = 64 << 20;

pub(super) enum Job {
    Append {
        log: Arc<ShardLog>,
        epoch: u64,
        entries: Vec<LogEntry>,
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
    /// Removes `[from, to]`.
    Truncate {
        shard: u32,
        from: u64,
        to: u64,
    },
    /// Removes `[from, id]`.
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

    fn size(&self) -> usize {
        match self {
            Job::Append { entries, .. } => entries.iter().map(LogEntry::size).sum(),
            Job::Vote { .. } | Job::Committed { .. } | Job::Truncate { .. } | Job::Purge { .. } => 0,
        }
    }
}

#[derive(Default)]
struct Waiting {
    jobs: Vec<Job>,
    urgent: bool,
    /// The thread does not look at the jobs until it is woken.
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
    /// Mean time of the last syncs, in microseconds.
    sync_micros: AtomicU64,
}

impl Queue {
    pub(super) fn push(&self, job: Job) -> Result<(), StoreError> {
        let urgent = job.is_urgent();
        let mut waiting = self.lock();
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
        Duration::from_micros(self.sync_micros.load(Ordering::Relaxed))
    }

    /// Adds a sync to the mean, in which it has the weight of a tenth. Only the syncer thread calls this.
    fn note_sync(&self, time: Duration) {
        let (mean, micros) =
            (self.sync_micros.load(Ordering::Relaxed), u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        let mean = if mean == 0 { micros } else { mean.saturating_mul(9).saturating_add(micros) / 10 };
        self.sync_micros.store(mean, Ordering::Relaxed);
    }

    pub(super) fn stop(&self) {
        self.lock().stop = true;
        self.arrived.notify_all();
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("nothing panics while holding the queue")
    }

    /// Waits until a job is urgent or has waited long enough, and takes all jobs. Returns `None` once the queue is stopped and empty.
    fn take(&self) -> Option<Vec<Job>> {
        let mut waiting = self.lock();
        loop {
            // Entries are usually committed soon after they are written, so the committed index finds the thread waiting here.
            let patience = |waiting: &mut Waiting| !waiting.urgent && !waiting.stop;
            waiting = self
                .arrived
                .wait_timeout_while(waiting, COMMITTED_DELAY, patience)
                .expect("nothing panics while holding the queue")
                .0;
            if !waiting.jobs.is_empty() || waiting.stop {
                break;
            }
            waiting.asleep = true;
            let idle = |waiting: &mut Waiting| waiting.jobs.is_empty() && !waiting.stop;
            waiting = self.arrived.wait_while(waiting, idle).expect("nothing panics while holding the queue");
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
pub(super) fn run_or_stop(db: &DB, queue: &Queue) {
    let body = std::panic::AssertUnwindSafe(|| run(db, queue));
    if std::panic::catch_unwind(body).is_err() {
        fatal::stop("the log thread", "it panicked");
    }
}

/// Runs until the queue is stopped and empty.
fn run(db: &DB, queue: &Queue) {
    while let Some(jobs) = queue.take() {
        let bytes = jobs.iter().map(Job::size).sum();
        metrics::histogram!(metric::LOG_QUEUE_JOBS).record(jobs.len() as f64);
        if let Err(error) = write(db, queue, jobs) {
            fatal::stop("writing the log", error);
        }
        queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
        queue.drained.notify_waiters();
    }
    if let Err(error) = db.flush_wal(true) {
        fatal::stop("closing the log", error);
    }
}

fn write(db: &DB, queue: &Queue, jobs: Vec<Job>) -> Result<(), StoreError> {
    let io = |error: std::io::Error| StoreError::io("writing the log", error);
    let mut batch = batch_with_room(jobs.len(), jobs.iter().map(Job::size).sum());
    let mut kinds = Kinds::default();
    for job in &jobs {
        add(db, &mut batch, job, &mut kinds)?;
    }
    if kinds.votes {
        failpoint::hit("log.before_vote").map_err(io)?;
    }
    if kinds.entries > 0 {
        failpoint::hit("log.before_append").map_err(io)?;
    }
    if kinds.purges {
        failpoint::hit("log.before_purge").map_err(io)?;
    }
    let mut options = WriteOptions::default();
    options.set_memtable_insert_hint_per_batch(true);
    db.write_opt(batch, &options).map_err(|error| StoreError::io("writing the log", error))?;
    if kinds.entries > 0 {
        failpoint::hit("log.after_append").map_err(io)?;
    }
    if cfg!(feature = "bug-ack-before-fsync") {
        return finish(db, jobs); // Planted bug: acknowledges writes before they are synced.
    }
    // Planted bug: a vote alone is not synced.
    let votes = kinds.votes && !cfg!(feature = "bug-vote-nosync");
    let durable = kinds.entries > 0 || votes || kinds.purges;
    if durable {
        failpoint::hit("log.before_sync").map_err(io)?;
    }
    let started = Instant::now();
    db.flush_wal(durable).map_err(|error| StoreError::io("syncing the log", error))?;
    if durable {
        #[cfg(test)]
        super::test_disk::synced(db.path());
        failpoint::hit("log.after_sync").map_err(io)?;
        queue.note_sync(started.elapsed());
        metrics::histogram!(metric::LOG_SYNC_SECONDS).record(started.elapsed().as_secs_f64());
        metrics::histogram!(metric::LOG_BATCH_ENTRIES).record(kinds.entries as f64);
    }
    if kinds.votes {
        failpoint::hit("log.after_vote").map_err(io)?;
    }
    finish(db, jobs)
}

#[derive(Default)]
struct Kinds {
    entries: usize,
    votes: bool,
    purges: bool,
}

fn add(db: &DB, batch: &mut WriteBatch, job: &Job, kinds: &mut Kinds) -> Result<(), StoreError> {
    let entries_family = family(db, ENTRIES)?;
    let meta_family = family(db, META)?;
    match job {
        Job::Append { log, entries, .. } => {
            kinds.entries += entries.len();
            for entry in entries {
                let key = log_rows::entry_key(log.shard(), entry.id.index);
                batch.put_cf(entries_family, key, log_rows::encode_entry(entry));
            }
        }
        Job::Vote { shard, vote, .. } => {
            kinds.votes = true;
            batch.put_cf(meta_family, log_rows::meta_key(*shard, Field::Vote), log_rows::encode_vote(*vote));
        }
        Job::Committed { shard, id } => {
            let key = log_rows::meta_key(*shard, Field::Committed);
            match id {
                Some(id) => batch.put_cf(meta_family, key, log_rows::encode_log_id(*id)),
                None => batch.delete_cf(meta_family, key),
            }
        }
        Job::Truncate { shard, from, to } => {
            let (from, to) = (log_rows::entry_key(*shard, *from), log_rows::entry_key(*shard, to + 1));
            batch.delete_range_cf(entries_family, from, to);
        }
        Job::Purge { shard, from, id, .. } => {
            kinds.purges = true;
            batch.put_cf(meta_family, log_rows::meta_key(*shard, Field::Purged), log_rows::encode_log_id(*id));
            let (from, to) = (log_rows::entry_key(*shard, *from), log_rows::entry_key(*shard, id.index + 1));
            batch.delete_range_cf(entries_family, from, to);
        }
    }
    Ok(())
}

/// Runs the callbacks in order, and removes the files of purged entries.
fn finish(db: &DB, jobs: Vec<Job>) -> Result<(), StoreError> {
    for job in jobs {
        match job {
            Job::Append { log, epoch, entries, done } => {
                if let Some(last) = entries.last() {
                    log.mark_written(epoch, last.id.index);
                }
                done();
            }
            Job::Vote { done, .. } => done(),
            Job::Committed { .. } | Job::Truncate { .. } => {}
            Job::Purge { shard, from, id, done } => {
                let (from, to) = (log_rows::entry_key(shard, from), log_rows::entry_key(shard, id.index));
                db.delete_file_in_range_cf(family(db, ENTRIES)?, from, to)
                    .map_err(|error| StoreError::io("purging the log", error))?;
                failpoint::hit("log.after_purge").map_err(|error| StoreError::io("writing the log", error))?;
                done();
            }
        }
    }
    Ok(())
}

pub(super) fn family<'d>(db: &'d DB, name: &'static str) -> Result<&'d rocksdb::ColumnFamily, StoreError> {
    db.cf_handle(name).ok_or_else(|| StoreError::corrupt("log database", format!("no column family {name}")))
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
