//! Lets a follower apply entries in large batches while nobody waits for its rows (docs/internals/adr/0009-followers-apply-in-batches.md).
//!
//! Applying many entries at once is cheaper than applying each as it commits. The follower still stores and
//! acknowledges entries immediately, but briefly hides the leader's commit index from openraft. This is safe, because
//! to Raft it looks like a delayed message. Code that waits for the follower's rows holds a [`Reader`], which turns the
//! delay off for the entries of its slot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::types::{RaftEntry, RaftLogId, RaftVote, TypeConfig};

/// A follower defers the commit index for at most this long, or this many bytes of entries. The limits bound the
/// backlog that a reader or a new leader has to wait for.
pub(super) const BATCH_TIME_MAX: Duration = Duration::from_millis(100);
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;

pub(super) type Request = AppendEntriesRequest<TypeConfig>;

/// The fields of an `op::Proposal` that say whom it concerns.
#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "3")]
    op_id: Bytes,
    #[prost(uint32, optional, tag = "9")]
    slot: Option<u32>,
}

/// A slot, or `None` for all slots.
type Slots = Option<u16>;

#[derive(Clone, Default)]
pub(super) struct DeferredCommit(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Number of readers of each slot.
    readers: BTreeMap<Slots, usize>,
    /// The ops that this node is forwarding, each with its entry once that has arrived. Their answers say that they are
    /// committed.
    forwarding: BTreeMap<Bytes, Option<(Slots, u64)>>,
    /// Index of the latest entry that a leader has committed for this node, by its slot.
    last_own: BTreeMap<Slots, u64>,
    /// Index of the latest entry from other nodes, by its slot.
    last_foreign: BTreeMap<Slots, u64>,
    /// Index of the latest entry that concerns a reader.
    awaited: u64,
    /// Index of the last entry that has arrived, and of the last one that openraft may apply.
    received: u64,
    passed: u64,
    /// The commit position that is being withheld from openraft, and the vote of the leader that reported it.
    held: Option<(RaftLogId, RaftVote)>,
    batch_began: Option<Instant>,
    batch_bytes: usize,
}

/// A guard that makes a replica apply some entries as soon as they are committed, instead of in batches.
pub struct Reader(DeferredCommit, Slots);

/// A guard for an op that this node is forwarding to the leader.
pub struct Forwarding(DeferredCommit, Bytes);

/// The methods that return a request return a heartbeat with the commit index that was held back. The caller must pass it
/// to openraft.
impl DeferredCommit {
    /// Removes the commit index from an append request with `bytes` of entries, unless it is time to apply. A request
    /// without entries keeps its commit index, because the leader has nothing more to send.
    pub(super) fn defer(&self, request: &mut Request, bytes: usize) {
        let mut state = self.lock();
        request.entries.iter().for_each(|entry| state.receive(entry));
        state.batch_bytes += bytes;
        let age = state.batch_began.get_or_insert_with(Instant::now).elapsed();
        let is_full = age >= BATCH_TIME_MAX || state.batch_bytes >= BATCH_BYTES_MAX;
        if is_full || state.awaited > state.passed || request.entries.is_empty() {
            state.pass(request.leader_commit);
        } else if let Some(committed) = request.leader_commit.take() {
            state.hold(committed, request.vote);
        }
    }

    pub(super) fn forward(&self, op_id: Bytes) -> Forwarding {
        self.lock().forwarding.insert(op_id.clone(), None);
        Forwarding(self.clone(), op_id)
    }

    /// Records that the leader that appended this node's entry has also committed it.
    pub(super) fn note(&self, committed: RaftLogId, slots: Slots) -> Option<Request> {
        self.hold(committed);
        let mut state = self.lock();
        raise(&mut state.last_own, slots, committed.index);
        state.has_readers(slots).then(|| state.wait_for(committed.index))?
    }

    /// Records that the leader that appended an entry has also committed it.
    pub(super) fn hold(&self, committed: RaftLogId) {
        self.lock().hold(committed, RaftVote { leader_id: committed.leader_id, committed: true });
    }

    pub(super) fn last_own(&self, slots: Slots) -> u64 {
        latest(&self.lock().last_own, slots)
    }

    /// Returns whether another node's entry for a slot has arrived, and is not known to be committed.
    pub(super) fn is_undecided(&self, slot: u16) -> bool {
        let state = self.lock();
        state.last_foreign.get(&Some(slot)).is_some_and(|last| *last > state.passed)
    }

    /// Returns whether a reader waits for an entry that is not known to be committed.
    pub(super) fn is_awaited(&self) -> bool {
        let state = self.lock();
        state.awaited > state.passed
    }

    pub(super) fn wait_for(&self, index: u64) -> Option<Request> {
        self.lock().wait_for(index)
    }

    pub(super) fn add_reader(&self, slots: Slots) -> (Reader, Option<Request>) {
        let mut state = self.lock();
        *state.readers.entry(slots).or_default() += 1;
        let last = latest(&state.last_foreign, slots).max(latest(&state.last_own, slots));
        (Reader(self.clone(), slots), state.wait_for(last))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn receive(&mut self, entry: &RaftEntry) {
        self.received = entry.log_id.index;
        let envelope = match &entry.payload {
            EntryPayload::Normal(command) => prost::Message::decode(command.proposal.clone()).unwrap_or_default(),
            EntryPayload::Blank | EntryPayload::Membership(_) => Envelope::default(),
        };
        let slots = envelope.slot.and_then(|slot| u16::try_from(slot).ok());
        match self.forwarding.get_mut(&envelope.op_id) {
            Some(arrived) => *arrived = Some((slots, self.received)),
            None => self.note_foreign(slots, self.received),
        }
    }

    fn note_foreign(&mut self, slots: Slots, index: u64) {
        raise(&mut self.last_foreign, slots, index);
        if self.has_readers(slots) {
            self.awaited = self.awaited.max(index);
        }
    }

    fn has_readers(&self, slots: Slots) -> bool {
        match slots {
            Some(_) => self.readers.contains_key(&slots) || self.readers.contains_key(&None),
            None => !self.readers.is_empty(),
        }
    }

    fn wait_for(&mut self, index: u64) -> Option<Request> {
        self.awaited = self.awaited.max(index);
        let (committed, vote) = self.held.filter(|_| index > self.passed)?;
        self.pass(Some(committed));
        Some(Request { vote, prev_log_id: None, entries: Vec::new(), leader_commit: Some(committed) })
    }

    fn pass(&mut self, committed: Option<RaftLogId>) {
        (self.batch_began, self.batch_bytes) = (None, 0);
        self.held.take_if(|(held, _)| Some(*held) <= committed);
        self.passed = self.passed.max(committed.map_or(0, |id| id.index)).min(self.received);
    }

    fn hold(&mut self, committed: RaftLogId, vote: RaftVote) {
        if self.held.is_none_or(|(held, _)| held <= committed) {
            self.held = Some((committed, vote));
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let readers = &mut self.0.lock().readers;
        if let Some(count @ 2..) = readers.remove(&self.1) {
            readers.insert(self.1, count - 1);
        }
    }
}

impl Drop for Forwarding {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        let Some((slots, index)) = state.forwarding.remove(&self.1).flatten() else { return };
        // Without an answer, only the leader's commit index tells the readers.
        if index > latest(&state.last_own, slots) {
            state.note_foreign(slots, index);
        }
    }
}

fn raise(indexes: &mut BTreeMap<Slots, u64>, slots: Slots, index: u64) {
    let last = indexes.entry(slots).or_default();
    *last = index.max(*last);
}

/// Returns the highest index of an entry that may change these slots.
fn latest(indexes: &BTreeMap<Slots, u64>, slots: Slots) -> u64 {
    let last = if slots.is_some() { indexes.get(&slots).max(indexes.get(&None)) } else { indexes.values().max() };
    last.copied().unwrap_or_default()
}
