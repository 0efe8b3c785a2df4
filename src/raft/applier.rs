//! Applies a shard's committed entries on a dedicated thread.
//!
//! A batch of entries runs through `statemachine::apply` in one `Txn`, which is written to the state store atomically.
//! Effects and answers are published only after that write, so that whoever receives them can read the new rows.
//!
//! An entry is never skipped, because this replica could then diverge from the others. A fault that is local to this
//! node stops the group on this node. After a panic, or a fault that the entry itself may have caused, the batch ends
//! before that entry and the replica waits for the replicas to agree on it (`failed_entry`). An entry that cannot be
//! decoded needs no agreement: every replica rejects it alike.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder};
use parking_lot::Mutex;
use proto::Message;
use statemachine::budget::Cost;
use statemachine::quarantine::{About, Refusal};
use statemachine::{Effect, Fault, Outcome, Txn, op, tables};
use tokio::sync::{mpsc, oneshot, watch};

use super::binary::{Binary, Cause, op_name};
use super::failed_entry::Stage;
use super::recent_rows::{CurrentRows, RecentRows};
use super::shard_time::ShardTime;
use super::types::{Command, RaftEntry, RaftStoredMembership, Response, TypeConfig};
use super::{EffectSink, applied_hash, codec, failing_deadlines, metric};
use crate::storage::{LogId, Meta, StateStore, StoreError, blocking, fatal};

/// Maximum entries and bytes that are written to the state store in one batch.
const BATCH_ENTRIES_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// A batch ends with the entry that takes its total cost past this limit. This bounds the batch's memory, and how long
/// its first answers are held back.
const BATCH_COST_MAX: Cost = Cost { steps: 1_000_000, bytes: 32 << 20 };
/// Entries that take longer than this to apply are logged and counted as slow.
const SLOW_ENTRY: Duration = Duration::from_millis(100);

/// Entries that are applied together and written in one batch.
#[derive(Default)]
pub struct Batch {
    pub entries: Vec<(RaftEntry, Option<ApplyResponder<TypeConfig>>)>,
    pub bytes: usize,
}

impl Batch {
    /// Adds an entry and returns its index.
    pub fn push(&mut self, entry: EntryResponder<TypeConfig>) -> u64 {
        let index = entry.0.log_id.index;
        if let EntryPayload::Normal(command) = &entry.0.payload {
            self.bytes += command.proposal.len();
        }
        self.entries.push(entry);
        index
    }

    pub fn is_full(&self) -> bool {
        self.entries.len() >= BATCH_ENTRIES_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    /// Removes and returns the entries after the first `count`.
    fn split_off(&mut self, count: usize) -> Self {
        let mut rest = Self::default();
        for entry in self.entries.drain(count..) {
            rest.push(entry);
        }
        self.bytes = self.bytes.saturating_sub(rest.bytes);
        rest
    }
}

/// The entries of a batch that were not applied.
pub struct Rest {
    pub batch: Batch,
    /// Set if the batch stopped because the first remaining entry cannot be applied.
    pub failure: Option<Failure>,
}

pub struct Failure {
    pub refusal: Refusal,
    pub stage: Stage,
}

struct Job {
    batch: Batch,
    done: oneshot::Sender<io::Result<Rest>>,
}

/// Sends batches to the shard's apply thread. The thread ends when the `Applier` is dropped.
pub struct Applier {
    shard: u32,
    sink: Arc<dyn EffectSink>,
    jobs: mpsc::Sender<Job>,
    applied: watch::Sender<Option<LogId>>,
    time: Arc<ShardTime>,
    recent: Arc<Mutex<RecentRows>>,
}

/// State of the apply thread.
#[derive(Clone)]
pub struct Context {
    pub shard: u32,
    pub store: Arc<StateStore>,
    pub sink: Arc<dyn EffectSink>,
    pub is_leader: Arc<AtomicBool>,
    pub time: Arc<ShardTime>,
    pub binary: Binary,
}

impl Applier {
    /// Starts the thread. The returned receiver holds the last entry whose rows can be read.
    pub fn start(context: Context) -> Result<(Self, watch::Receiver<Option<LogId>>), StoreError> {
        let (applied, watcher) = watch::channel(context.store.progress().applied);
        let (jobs, queue) = mpsc::channel::<Job>(1);
        let publish = applied.clone();
        let recent = Arc::new(Mutex::new(RecentRows::default()));
        let written = recent.clone();
        let (shard, sink, time) = (context.shard, context.sink.clone(), context.time.clone());
        blocking::thread(format!("apply-{shard}"), queue, move |job: Job| {
            let mut written = written.lock();
            let result = context.apply(job.batch, &mut written, &publish);
            drop(written);
            job.done.send(result).ok();
        })
        .map_err(|error| StoreError::io("starting an apply thread", error))?;
        Ok((Self { shard, sink, jobs, applied, time, recent }, watcher))
    }

    pub async fn apply(&self, batch: Batch) -> io::Result<Rest> {
        let (done, finished) = oneshot::channel();
        let gone = || io::Error::other("the apply thread has ended");
        self.jobs.send(Job { batch, done }).await.map_err(|_| gone())?;
        finished.await.map_err(|_| gone())?
    }

    /// Announces that a snapshot has replaced the shard's rows, any of which may have changed.
    pub fn installed(&self, applied: Option<LogId>, time: i64) {
        self.recent.lock().clear();
        self.time.applied(time);
        self.sink.applied(self.shard, false, vec![Effect::ClusterChanged]);
        self.applied.send_replace(applied);
    }
}

/// Answers and effects of a batch, held back until its rows are written.
#[derive(Default)]
struct Results {
    /// One response for each applied entry, in log order.
    answers: Vec<Response>,
    effects: Vec<Effect>,
    /// Each applied entry, with the hash of its writes, and its proposal.
    hashes: Vec<(LogId, u64, Option<Bytes>)>,
    membership: Option<Bytes>,
    spent: Cost,
}

/// Reason why an entry was not applied.
enum Halt {
    /// A fault that is local to this node, such as a storage error.
    Fault(Fault),
    /// A failure that the entry itself may have caused, with the workflow or other entity that it was working on.
    Failure(Box<Failure>, Option<About>),
}

impl Context {
    /// Applies entries in order and writes their rows. Then publishes the effects, the last applied id and the answers.
    /// Returns the entries that were not applied.
    pub fn apply(
        &self,
        mut batch: Batch,
        recent: &mut RecentRows,
        publish: &watch::Sender<Option<LogId>>,
    ) -> io::Result<Rest> {
        let started = Instant::now();
        let stored = self.store.read_view();
        let rows = CurrentRows { recent, stored: &stored, missed: Default::default() };
        let (mut entries, mut failure) = (batch.entries.as_slice(), None);
        let (txn, results) = loop {
            let (mut txn, mut results) = (Txn::new(&rows), Results::default());
            match self.apply_entries(&mut txn, entries, &mut results) {
                Ok(()) => break (txn, results),
                Err(Halt::Fault(fault)) => return Err(io::Error::other(fault)),
                // The transaction contains the failed entry's partial writes. Discard it, and apply only the earlier
                // entries again.
                Err(Halt::Failure(failed, about)) => {
                    (entries, failure) = (&entries[..results.answers.len()], Some((failed, about)));
                }
            }
        };
        let failure = failure.map(|(mut failed, about)| {
            failed.refusal.subject = about.map(|about| about.subject(&txn)).transpose()?.or(failed.refusal.subject);
            if let (Stage::Failed, Some((entry, _))) = (failed.stage, batch.entries.get(entries.len())) {
                failed.refusal.others = failing_deadlines::find(&self.binary, &txn, entry, &failed.refusal)?;
            }
            Ok::<_, Fault>(*failed)
        });
        let failure = failure.transpose().map_err(io::Error::other)?;
        let rest = Rest { batch: batch.split_off(results.answers.len()), failure };
        let Some((last, _)) = batch.entries.last() else { return Ok(rest) };
        let (last, count) = (codec::log_id_to_store(&last.log_id), batch.entries.len());
        let time = tables::shard_time(&txn).map_err(io::Error::other)?;
        let log_bytes = (batch.bytes + 64 * count) as u64;
        let writes = txn.into_writes();
        let written = writes.iter().map(|(key, value)| (key, value.as_ref()));
        let before = self.store.progress();
        let meta = Meta {
            membership: results.membership,
            ..applied_hash::advance(before.applied, &before.meta, results.hashes)
        };
        if let Err(error) = self.store.write(written, last, meta, log_bytes) {
            fatal::stop("writing a state store", error);
        }
        let missed = rows.missed.take();
        recent.keep(missed.into_iter().chain(writes));
        self.time.applied(time);
        // Publish effects first, so that a caller that waits for an entry finds caches and watchers up to date.
        if !results.effects.is_empty() {
            self.sink.applied(self.shard, self.is_leader.load(Ordering::Relaxed), results.effects);
        }
        publish.send_replace(Some(last));
        for ((_, responder), response) in batch.entries.into_iter().zip(results.answers) {
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        metrics::histogram!(metric::APPLY_SECONDS).record(started.elapsed().as_secs_f64());
        metrics::histogram!(metric::APPLY_BATCH_ENTRIES).record(count as f64);
        Ok(rest)
    }

    /// Applies entries until their total cost exceeds `BATCH_COST_MAX`.
    fn apply_entries<'a>(
        &'a self,
        txn: &mut Txn<'a>,
        entries: &[EntryResponder<TypeConfig>],
        results: &mut Results,
    ) -> Result<(), Halt> {
        for (entry, responder) in entries {
            let mut response = self.apply_entry(txn, entry, results)?;
            if let Some(answer) = &mut response.0 {
                // The node that has a reserved poll gets its task even if the proposal's answer is lost.
                let started =
                    if responder.is_some() { answer.reserved.clone() } else { std::mem::take(&mut answer.reserved) };
                results.effects.extend(started.into_iter().map(|answer| Effect::TaskStarted(Box::new(answer))));
            }
            results.answers.push(response);
            let proposal = match &entry.payload {
                EntryPayload::Normal(command) => Some(command.proposal.clone()),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            };
            results.hashes.push((codec::log_id_to_store(&entry.log_id), txn.take_hash(), proposal));
            if results.spent.exceeds(BATCH_COST_MAX) {
                break;
            }
        }
        Ok(())
    }

    fn apply_entry<'a>(
        &'a self,
        txn: &mut Txn<'a>,
        entry: &RaftEntry,
        results: &mut Results,
    ) -> Result<Response, Halt> {
        match &entry.payload {
            EntryPayload::Blank => Ok(Response::default()),
            EntryPayload::Membership(membership) => {
                let stored = RaftStoredMembership::new(Some(entry.log_id), membership.clone());
                results.membership = Some(codec::stored_membership_to_bytes(&stored));
                Ok(Response::default())
            }
            EntryPayload::Normal(command) => {
                let outcome = self.apply_proposal(txn, entry.log_id.index, command)?;
                results.spent = results.spent.plus(outcome.spent);
                results.effects.extend(outcome.effects);
                Ok(Response(Some(outcome.answer)))
            }
        }
    }

    fn apply_proposal<'a>(&'a self, txn: &mut Txn<'a>, index: u64, command: &Command) -> Result<Outcome, Halt> {
        let (shard, started) = (self.shard, Instant::now());
        let proposal = match op::Proposal::decode(command.proposal.clone()) {
            Ok(proposal) => proposal,
            Err(error) => {
                tracing::error!(shard, index, %error, "cannot decode a log entry; every replica rejects it");
                return Ok(Outcome::unreadable(&error));
            }
        };
        if let Some(promise) = proposal.promise {
            return Err(Halt::Failure(Box::new(Failure { refusal: *promise, stage: Stage::Promised }), None));
        }
        let reason = match self.binary.try_apply(txn, &proposal) {
            Ok(outcome) => {
                self.report_if_slow(index, &proposal, started.elapsed(), outcome.spent);
                return Ok(outcome);
            }
            Err(Cause::Node(fault)) => {
                let op = op_name(&proposal);
                tracing::error!(shard, index, op, %fault, "cannot apply a log entry; the shard stops on this node");
                return Err(Halt::Fault(fault));
            }
            Err(Cause::Entry(reason)) => reason,
        };
        let op = op_name(&proposal);
        tracing::error!(shard, index, op, reason, "cannot apply a log entry; asking the other replicas");
        let stage = if proposal.refusal.is_some() { Stage::RefusalFailed } else { Stage::Failed };
        let failure = Failure { refusal: Refusal { index, op, reason, ..Default::default() }, stage };
        Err(Halt::Failure(Box::new(failure), txn.suspect.about().cloned()))
    }

    fn report_if_slow(&self, index: u64, proposal: &op::Proposal, took: Duration, Cost { steps, bytes }: Cost) {
        if took > SLOW_ENTRY {
            let op = op_name(proposal);
            tracing::warn!(shard = self.shard, index, op, ?took, steps, bytes, "a log entry was slow to apply");
            metrics::counter!(metric::SLOW_ENTRIES).increment(1);
        }
    }
}
