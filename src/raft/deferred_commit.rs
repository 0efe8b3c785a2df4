//! Lets a follower apply entries in large batches while nobody waits for its rows (docs/internals/adr/0009-followers-apply-in-batches.md).
//!
//! Applying many entries at once is cheaper than applying each as it commits. The follower still stores and
//! acknowledges entries immediately, but briefly hides the leader's commit index from openraft. This is safe, because
//! to Raft it looks like a delayed message. Code that waits for the follower's rows holds a [`Reader`], which turns the
//! delay off.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::types::{RaftLogId, RaftVote, TypeConfig};

/// A follower defers the commit index for at most this long, or this many bytes of entries. The limits bound the
/// backlog that a reader or a new leader has to wait for.
pub(super) const BATCH_TIME_MAX: Duration = Duration::from_millis(100);
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;

type Request = AppendEntriesRequest<TypeConfig>;

#[derive(Clone, Default)]
pub(super) struct DeferredCommit(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    readers: usize,
    /// The commit position that is being withheld from openraft, and the vote of the leader that reported it.
    held: Option<(RaftLogId, RaftVote)>,
    batch_began: Option<Instant>,
    batch_bytes: usize,
}

/// A guard that makes a replica apply each entry as soon as it is committed, instead of in batches.
pub struct Reader(DeferredCommit);

impl DeferredCommit {
    /// Removes the commit index from an append request with `bytes` of entries, unless it is time to apply. A request
    /// without entries keeps its commit index, because the leader has nothing more to send.
    pub(super) fn defer(&self, request: &mut Request, bytes: usize) {
        let mut state = self.lock();
        state.batch_bytes += bytes;
        let age = state.batch_began.get_or_insert_with(Instant::now).elapsed();
        let is_full = age >= BATCH_TIME_MAX || state.batch_bytes >= BATCH_BYTES_MAX;
        if is_full || state.readers > 0 || request.entries.is_empty() {
            (state.batch_began, state.batch_bytes) = (None, 0);
            state.held.take_if(|(held, _)| Some(*held) <= request.leader_commit);
        } else if let Some(committed) = request.leader_commit.take() {
            state.hold(committed, request.vote);
        }
    }

    /// Records that the leader that appended this entry has also committed it.
    pub(super) fn note(&self, committed: RaftLogId) {
        self.lock().hold(committed, RaftVote { leader_id: committed.leader_id, committed: true });
    }

    pub(super) fn has_readers(&self) -> bool {
        self.lock().readers > 0
    }

    /// Adds a reader. Also returns a heartbeat with the commit index that was held back, which the caller must pass to openraft.
    pub(super) fn add_reader(&self) -> (Reader, Option<Request>) {
        let mut state = self.lock();
        state.readers += 1;
        let heartbeat = |(committed, vote)| Request {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(committed),
        };
        (Reader(self.clone()), state.held.take().map(heartbeat))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn hold(&mut self, committed: RaftLogId, vote: RaftVote) {
        if self.held.is_none_or(|(held, _)| held <= committed) {
            self.held = Some((committed, vote));
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.lock().readers -= 1;
    }
}
