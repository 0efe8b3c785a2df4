//! One shard's replica on this node, as the rest of the node uses it: proposals, linearizable reads, leadership and membership.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use everstep_base::boxed;
use everstep_base::quorum::has_quorum;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardToLeader, RaftError};
use openraft::impls::{EmptyNode, ProgressResponder};
use openraft::raft::ClientWriteResponse;
use proto::everstep::admin::v1::AppliedHash;
use statemachine::{Format, op};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::captures::Captures;
use super::deferred_commit::{DeferredCommit, Forwarding, Reader, Request};
use super::failed_entry::FailedEntries;
use super::network::Peers;
use super::recent_commits::RecentCommits;
use super::removal::is_before_tombstone;
use super::shard_time::ShardTime;
use super::transfer::SlowVoters;
use super::types::{Command, LeaderId, RaftHandle, RaftVote, TypeConfig, Written};
use super::{
    ChangeError, GroupStatus, LogHold, OutboundRequests, ProposeError, RaftConfig, ReadError, ReadView, codec, metric,
};
use crate::storage::{DiskWatch, LogId, LogWatermark, ShardLog, StateStore, Work};

/// How long a new proposal waits for this replica to get past a failed entry before the proposal is refused.
const FAILED_ENTRY_WAIT: Duration = Duration::from_secs(1);
/// How long [`Group::catch_up`] waits.
const CATCH_UP_WAIT: Duration = Duration::from_millis(20);

/// Result of a proposal that was committed and applied.
#[derive(Debug, Clone)]
pub struct Applied {
    pub index: u64,
    pub answer: op::Answer,
}

/// A group's current term and leader, as far as this node knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<u64>,
}

/// This node's replica of one shard. Every replica keeps a log and the rows that follow from it; one of them, the leader, takes
/// proposals and confirms reads.
pub struct Group {
    pub(super) shard: u32,
    pub(super) node: u64,
    pub(super) config: RaftConfig,
    pub(super) raft: RaftHandle,
    pub(super) log: Arc<ShardLog>,
    /// Records on disk how far the log has reached, so that the next start detects lost entries.
    pub(super) log_watermark: LogWatermark,
    /// The log's last entry when the group started.
    pub(super) last_at_start: Option<LogId>,
    /// The shard's rows and snapshots.
    pub(super) store: Arc<StateStore>,
    /// The last entry whose rows can be read.
    pub(super) applied: watch::Receiver<Option<LogId>>,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) is_leader: Arc<AtomicBool>,
    pub(super) time: Arc<ShardTime>,
    pub(super) failed_entries: Arc<FailedEntries>,
    pub(super) captures: Arc<Captures>,
    pub(super) deferred_commit: DeferredCommit,
    pub(super) disk: DiskWatch,
    pub(super) peers: Arc<Peers>,
    /// `ShardLog::appended_bytes` at which the next snapshot is due.
    pub(super) snapshot_due_at: AtomicU64,
    pub(super) log_hold: LogHold,
    /// Entries up to this index may be purged without regard for lagging followers. Set by `reclaim`.
    pub(super) unwanted_log: AtomicU64,
    /// True while this leader sends no heartbeats, because no quorum has answered them.
    pub(super) is_stepping_down: AtomicBool,
    pub(super) may_lead: AtomicBool,
    /// Set by [`Group::pause_leading`], until the heartbeat timer has begun that pause.
    pub(super) wants_pause: AtomicBool,
    pub(super) slow_voters: SlowVoters,
    pub outbound: OutboundRequests,
    /// Ends the transfers that keep a stopped replica open; see [`Groups::end_transfers`](super::Groups::end_transfers).
    pub transfers: CancellationToken,
    pub(super) recent_commits: RecentCommits,
    pub(super) leadership_task: JoinHandle<()>,
    pub(super) opened_at: Instant,
    /// Time of the last message from a leader, in microseconds after `opened_at`.
    pub(super) last_contact: AtomicU64,
}

impl Drop for Group {
    fn drop(&mut self) {
        self.leadership_task.abort();
        self.failed_entries.close();
    }
}

impl Group {
    pub fn shard(&self) -> u32 {
        self.shard
    }

    /// Returns the earliest time a new entry may have, in nanoseconds since the epoch: the leader's own clock may be behind the shard.
    pub fn earliest_time(&self) -> i64 {
        self.time.at_least()
    }

    pub(super) fn raft(&self) -> &RaftHandle {
        &self.raft
    }

    pub fn store(&self) -> &Arc<StateStore> {
        &self.store
    }

    /// Replicates a proposal of format 1 and waits until it is applied on this node. Only the leader accepts proposals.
    pub async fn propose(&self, proposal: Bytes) -> Result<Applied, ProposeError> {
        self.propose_in(None, Command::new(proposal, Format::OLDEST), Work::New).await
    }

    /// Replicates a proposal of any format. With a `term`, it is accepted only while this node leads in that term, so that a proposal
    /// that arrives late is refused by a later leader, whose log has everything that was committed in `term`.
    #[boxed]
    pub async fn propose_in(&self, term: Option<u64>, command: Command, work: Work) -> Result<Applied, ProposeError> {
        let started = Instant::now();
        let result = match self.has_room_for(work) {
            true => self.propose_inner(term, command).await,
            false => Err(ProposeError::DiskFull),
        };
        let reason = match &result {
            Ok(_) => {
                metrics::histogram!(metric::COMMIT_SECONDS).record(started.elapsed().as_secs_f64());
                return result;
            }
            Err(ProposeError::NotLeader { .. }) => "not_leader",
            Err(ProposeError::Unknown { .. }) => "unknown",
            Err(ProposeError::DiskFull) => "disk_full",
        };
        metrics::counter!(metric::PROPOSALS_FAILED, "reason" => reason).increment(1);
        result
    }

    async fn propose_inner(&self, term: Option<u64>, command: Command) -> Result<Applied, ProposeError> {
        let _in_flight = InFlight::new();
        if !self.may_lead() {
            return Err(ProposeError::NotLeader { leader: None });
        }
        // Refuse proposals while the shard is stuck at a failed entry: they would only pile up in the log, with an
        // outcome unknown to their callers.
        if self.failed_entries.is_waiting() && !Box::pin(self.failed_entries.is_over_within(FAILED_ENTRY_WAIT)).await {
            return Err(ProposeError::NotLeader { leader: None });
        }
        let written = match tokio::time::timeout(self.config.propose_timeout, self.write(term, command)).await {
            Ok(written) => written?,
            Err(_) => return Err(unknown("no answer in time")),
        };
        match written {
            Ok(ClientWriteResponse { log_id, data, .. }) => match data.0 {
                Some(answer) => Ok(Applied { index: log_id.index, answer }),
                None => Err(unknown("applied without an answer")),
            },
            Err(ClientWriteError::ForwardToLeader(forward)) => {
                Err(ProposeError::NotLeader { leader: self.other_leader(&forward) })
            }
            Err(error) => Err(unknown(error)),
        }
    }

    /// Returns true if this node and a majority of the voters have disk space for this kind of work. An entry that a majority cannot
    /// store would never be committed and would only fill this disk.
    fn has_room_for(&self, work: Work) -> bool {
        if !self.disk.state().accepts(work) {
            return false;
        }
        let without_room = self.peers.without_room(work);
        if without_room.is_empty() {
            return true;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        has_quorum(&voters, &(&voters - &without_room))
    }

    async fn write(&self, term: Option<u64>, command: Command) -> Result<Written, ProposeError> {
        if self.must_be_silent() {
            return Err(ProposeError::NotLeader { leader: None });
        }
        let (responder, written) = ProgressResponder::complete_only();
        let mut write = self.raft.write(command).responder(responder);
        if let Some(term) = term {
            write = write.with_leader(LeaderId { term, node_id: self.node });
        }
        write.await.map_err(unknown)?;
        written.await.map_err(unknown)
    }

    /// Returns whether this is a leader that steps down. New entries and read barriers would keep its followers from an election,
    /// as heartbeats do.
    pub(super) fn must_be_silent(&self) -> bool {
        self.is_stepping_down.load(Ordering::Relaxed) && self.is_leader()
    }

    /// Returns the leader to try instead. A leader that refuses because it has no quorum does not name itself.
    pub(super) fn other_leader(&self, forward: &ForwardToLeader<TypeConfig>) -> Option<u64> {
        forward.leader_id.filter(|leader| *leader != self.node)
    }

    /// Waits until this replica has applied `index`.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ReadError> {
        let has_reached = |applied: &Option<LogId>| applied.is_some_and(|applied| applied.index >= index);
        if has_reached(&self.applied.borrow()) {
            return Ok(());
        }
        self.pass_commit(self.deferred_commit.wait_for(index));
        let mut applied = self.applied.clone();
        let reached = applied.wait_for(has_reached).await;
        reached.map(|_| ()).map_err(|_| ReadError::Stopped { why: "the apply thread has ended".to_owned() })
    }

    /// Makes this replica apply the entries of a slot, or all entries, as soon as they commit, while the returned guard
    /// lives. Without readers, a follower applies entries in batches.
    pub fn add_reader(&self, slot: Option<u16>) -> Reader {
        let (reader, heartbeat) = self.deferred_commit.add_reader(slot);
        self.pass_commit(heartbeat);
        reader
    }

    fn pass_commit(&self, heartbeat: Option<Request>) {
        if let Some(heartbeat) = heartbeat {
            let raft = self.raft.clone();
            // Fails only if the group has stopped, which readers notice themselves.
            tokio::spawn(async move { raft.append_entries(heartbeat).await.ok() });
        }
    }

    /// Says that this node forwards an op, and will call [`Self::note_committed`] for it.
    pub fn forward(&self, op_id: Bytes) -> Forwarding {
        self.deferred_commit.forward(op_id)
    }

    /// Records that `leader` has appended and committed entry `index` in `term`, so that `wait_applied` need not wait
    /// for the leader's next message.
    pub fn note_committed(&self, term: u64, leader: u64, index: u64, slot: Option<u16>) {
        self.pass_commit(self.deferred_commit.note(codec::log_id_from_store(LogId { term, leader, index }), slot));
    }

    /// Waits briefly until this replica shows the proposals that this node has forwarded for a slot. Returns false if it
    /// does not.
    pub async fn catch_up(&self, slot: Option<u16>) -> bool {
        let applied = self.wait_applied(self.deferred_commit.last_own(slot));
        matches!(tokio::time::timeout(CATCH_UP_WAIT, applied).await, Ok(Ok(())))
    }

    /// Returns whether [`Self::catch_up`] needs no further entries from the leader.
    pub fn has_own_entries(&self, slot: Option<u16>) -> bool {
        self.deferred_commit.last_own(slot) <= self.log.bounds().1.map_or(0, |last| last.index)
    }

    /// Returns whether only the leader's next message can tell this follower what has become of a slot.
    pub fn is_undecided(&self, slot: u16) -> bool {
        !self.is_leader() && self.deferred_commit.is_undecided(slot)
    }

    /// Returns a consistent view of this replica's rows as of its last applied batch.
    pub fn read_view(&self) -> ReadView {
        self.store.read_view()
    }

    /// Waits until this replica has applied `index`, and returns its rows as they are then. Returns `None` if it has already gone further.
    pub async fn read_view_at(&self, index: u64) -> Option<ReadView> {
        let snapshot = self.captures.request(index);
        let is_past = self.applied.borrow().is_some_and(|applied| applied.index >= index);
        // If the entry was applied just now, the apply task may still deliver the read view.
        if is_past {
            return tokio::time::timeout(Duration::from_millis(10), snapshot).await.ok()?.ok();
        }
        snapshot.await.ok()
    }

    pub fn leader(&self) -> Option<u64> {
        self.leadership.borrow().leader
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Relaxed)
    }

    /// Allows or forbids this replica to lead. A leader that must not lead falls silent, and calls an election. Unlike a transfer,
    /// this needs nothing from its disk.
    pub fn allow_leading(&self, is_allowed: bool) {
        self.may_lead.store(is_allowed, Ordering::Relaxed);
    }

    /// Makes a leader fall silent for long enough that the other voters elect one of themselves, if they can.
    pub fn pause_leading(&self) {
        self.wants_pause.store(true, Ordering::Relaxed);
    }

    pub fn may_lead(&self) -> bool {
        self.may_lead.load(Ordering::Relaxed) && !is_before_tombstone(&self.log, self.log.bounds().1)
    }

    /// Starts an election without waiting for the timeout.
    #[boxed]
    pub async fn campaign(&self) {
        if self.may_lead() {
            // Fails only if the group has stopped.
            self.raft.trigger().elect(true).await.ok();
        }
    }

    pub(super) async fn stop(&self) {
        // openraft's `shutdown` is not cancel safe: if it is dropped, the group's later calls panic.
        let raft = self.raft.clone();
        if let Err(error) | Ok(Err(error)) = tokio::spawn(async move { raft.shutdown().await }).await {
            tracing::warn!(shard = self.shard, %error, "the Raft group did not stop cleanly");
        }
        self.failed_entries.close();
    }

    /// Returns the last entry whose rows can be read.
    pub fn applied(&self) -> Option<LogId> {
        *self.applied.borrow()
    }

    /// Returns the running hash at the entries at which other replicas are likely to know theirs.
    pub fn applied_hashes(&self) -> Vec<AppliedHash> {
        super::applied_hash::reported(&self.store.progress().meta)
    }

    /// Like [`Self::applied_hashes`], with all the terms that are stored.
    pub fn all_applied_hashes(&self) -> Vec<AppliedHash> {
        super::applied_hash::all(&self.store.progress().meta)
    }

    /// Records that a message from the group's leader has arrived. Messages from a deposed leader are ignored.
    pub(super) fn record_contact(&self, from: &RaftVote) {
        if self.log.vote().is_some_and(|own| codec::vote_from_store(own).leader_id > from.leader_id) {
            return;
        }
        let now = u64::try_from(self.opened_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.last_contact.store(now, Ordering::Relaxed);
    }

    /// Returns the time of the leader's last message, in microseconds after `opened_at`. It changes only when another one arrives.
    pub(super) fn last_contact(&self) -> u64 {
        self.last_contact.load(Ordering::Relaxed)
    }

    /// Returns the time since the leader's last message. On the leader itself, it grows for as long as the node leads.
    pub fn silence(&self) -> Duration {
        self.opened_at.elapsed().saturating_sub(Duration::from_micros(self.last_contact()))
    }

    /// Returns true if the group has a working leader: this node leads and a quorum has answered recently, or it follows a leader that
    /// has sent something recently.
    pub fn has_leader(&self) -> bool {
        let answer_timeout = answer_timeout(&self.config);
        let Some(leader) = self.leader() else { return false };
        self.silence() < answer_timeout || (leader == self.node && super::status::has_quorum(self, answer_timeout))
    }

    /// Returns the handle for entries that this replica cannot apply.
    pub fn failed_entries(&self) -> &FailedEntries {
        &self.failed_entries
    }

    pub fn status(&self) -> GroupStatus {
        super::status::of(self)
    }

    /// Adds a learner: a member that gets the log but has no vote. Returns before it has caught up.
    #[boxed]
    pub async fn add_learner(&self, node: u64) -> Result<(), ChangeError> {
        self.await_change(self.raft.add_learner(node, EmptyNode::default(), false)).await
    }

    /// Replaces the group's voters by `voters`, all of which must be members. Former voters stay as learners. Also finishes a change that
    /// another leader began.
    #[boxed]
    pub async fn change_voters(&self, voters: BTreeSet<u64>) -> Result<(), ChangeError> {
        self.await_change(self.raft.change_membership(voters, true)).await
    }

    /// Removes learners from the group.
    #[boxed]
    pub async fn remove_learners(&self, nodes: BTreeSet<u64>) -> Result<(), ChangeError> {
        self.await_change(self.raft.change_membership(ChangeMembers::RemoveNodes(nodes), true)).await
    }

    /// Waits for the result of a membership change.
    async fn await_change<T>(
        &self,
        change: impl Future<Output = Result<T, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>>,
    ) -> Result<(), ChangeError> {
        // Membership stays fixed during a failed entry, so that all replicas agree on who decides its outcome.
        if self.failed_entries.is_waiting() {
            return Err(ChangeError::Refused { why: "the shard waits at an entry that cannot be applied".to_owned() });
        }
        match tokio::time::timeout(self.config.propose_timeout, change).await {
            Err(_) => Err(ChangeError::Unknown { why: "no answer in time".to_owned() }),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                Err(ChangeError::NotLeader { leader: self.other_leader(&forward) })
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                Err(ChangeError::Refused { why: error.to_string() })
            }
            Ok(Err(error)) => Err(ChangeError::Unknown { why: error.to_string() }),
        }
    }

    /// Returns true if the log has grown by `snapshot_log_bytes` since the last snapshot.
    pub(super) fn snapshot_is_due(&self) -> bool {
        self.log.appended_bytes() >= self.snapshot_due_at.load(Ordering::Relaxed)
    }

    /// Returns true if the log has grown beyond the watermark on disk.
    pub(super) fn watermark_is_behind(&self) -> bool {
        self.log_watermark.is_behind(&self.log, self.store.progress().applied)
    }

    /// Writes the log's current position to the watermark file.
    pub(super) fn advance_watermark(&self) {
        if let Err(error) = self.log_watermark.advance(&self.log, self.store.progress().applied) {
            // Harmless: with a stale watermark, only the leader would detect a later loss of entries.
            tracing::debug!(shard = self.shard, %error, "cannot advance the log's watermark");
        }
    }

    /// Makes a snapshot, so that old log entries can be purged.
    #[boxed]
    pub async fn make_snapshot(&self) {
        let next = self.log.appended_bytes().saturating_add(bytes_until_snapshot(&self.config, self.node, self.shard));
        self.snapshot_due_at.store(next, Ordering::Relaxed);
        if let Err(fatal) = self.raft.trigger().snapshot().await {
            tracing::debug!(shard = self.shard, %fatal, "cannot make a snapshot: the group has stopped");
        }
    }
}

/// Varies `snapshot_log_bytes`, because all replicas' logs grow alike, and they should not take their snapshots together.
pub(super) fn bytes_until_snapshot(config: &RaftConfig, node: u64, shard: u32) -> u64 {
    config.snapshot_log_bytes - config.snapshot_log_bytes / 400 * super::maintenance::jitter((node, shard))
}

fn unknown(why: impl ToString) -> ProposeError {
    ProposeError::Unknown { why: why.to_string() }
}

/// Counts a proposal as in flight until dropped.
struct InFlight;

impl InFlight {
    fn new() -> Self {
        metrics::gauge!(metric::PROPOSALS_IN_FLIGHT).increment(1.0);
        Self
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        metrics::gauge!(metric::PROPOSALS_IN_FLIGHT).decrement(1.0);
    }
}

/// Returns the time that a node may take to answer before its connections are replaced.
pub fn answer_timeout(config: &RaftConfig) -> Duration {
    (config.election_max * 4).max(Duration::from_secs(2))
}
