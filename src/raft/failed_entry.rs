//! Holds a replica at an entry that it cannot apply, until the replicas have agreed on the entry's outcome
//! (docs/internals/adr/0011-quarantine.md). The group keeps replicating and voting meanwhile.
//!
//! A replica cannot skip the entry on its own: another replica may have applied it, and the two would diverge. So a
//! replica that has failed first promises not to apply the entry. The entry is then either refused on all replicas, or
//! retried because some replica did apply it. `src/cluster` runs the agreement; this file holds one replica's side.
//!
//! ```text
//!   Failed ── promise ─► Promised ── refuse ─► the entry is applied as refused
//!                            └────── retry ──► the entry is applied as proposed
//! ```
//!
//! A promise or refusal is appended to the entry's bytes in the log. It therefore survives a restart, and travels with
//! the entry to lagging followers and into backups.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use openraft::EntryPayload;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use proto::Message;
use statemachine::op;
use statemachine::quarantine::Refusal;
use tokio::sync::{Mutex, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::network::Recipients;
use super::types::RaftEntry;
use super::{codec, log};
use crate::storage::{LogId, ShardLog};

/// Protobuf field numbers of `refusal` and `promise` in `op::Proposal`.
const APPENDED_FIELDS: [u32; 2] = [7, 8];
const READ_BYTES_MAX: usize = 4 << 20;

/// A replica's stage in the agreement on an entry that it cannot apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The replica failed to apply the entry, but may succeed after a restart.
    Failed,
    /// The replica has durably promised not to apply the entry unless another replica already has.
    Promised,
    /// The replica failed even to apply the entry as refused.
    RefusalFailed,
}

/// The entry at which a replica waits.
#[derive(Debug, Clone, PartialEq)]
pub struct FailedEntry {
    /// The failure that the replica has promised or, before a promise, its own failure.
    pub failure: Refusal,
    pub stage: Stage,
    /// True if a different binary may have applied the entry on this node before a crash.
    pub may_have_applied: bool,
    id: LogId,
}

struct Waiting {
    entry: RaftEntry,
    resume: oneshot::Sender<RaftEntry>,
}

/// Connects a replica that waits at a failed entry with the code that runs the agreement.
pub struct FailedEntries {
    log: Arc<ShardLog>,
    recipients: Arc<Recipients>,
    /// The last log entry that a different binary may have applied on this node.
    inherited: Option<LogId>,
    current: watch::Sender<Option<FailedEntry>>,
    waiting: Mutex<Option<Waiting>>,
    /// False while the group is opening: the agreement cannot run yet, so a wait would never end.
    may_wait: AtomicBool,
    failed_while_opening: AtomicBool,
    closed: CancellationToken,
}

impl FailedEntries {
    pub(super) fn new(log: Arc<ShardLog>, recipients: Arc<Recipients>, inherited: Option<LogId>) -> Self {
        Self {
            log,
            recipients,
            inherited,
            current: watch::Sender::default(),
            waiting: Mutex::default(),
            may_wait: AtomicBool::new(false),
            failed_while_opening: AtomicBool::new(false),
            closed: CancellationToken::new(),
        }
    }

    pub(super) fn allow_waiting(&self) {
        self.may_wait.store(true, Ordering::Relaxed);
    }

    pub(super) fn failed_while_opening(&self) -> bool {
        self.failed_while_opening.load(Ordering::Relaxed)
    }

    /// Ends the current wait and all later ones with an error.
    pub(super) fn close(&self) {
        self.closed.cancel();
    }

    /// Waits for the decision about an entry, and returns the entry as it is to be applied.
    pub(super) async fn wait(&self, entry: RaftEntry, failure: Refusal, stage: Stage) -> io::Result<RaftEntry> {
        let undecided = || io::Error::other(format!("cannot apply entry {}: {}", failure.index, failure.reason));
        if !self.may_wait.load(Ordering::Relaxed) {
            self.failed_while_opening.store(true, Ordering::Relaxed);
            return Err(undecided());
        }
        let id = codec::log_id_to_store(&entry.log_id);
        let is_inherited = self.inherited.is_some_and(|last| id.term <= last.term && id.index <= last.index);
        let may_have_applied = is_inherited && stage == Stage::Failed;
        let (resume, resumed) = oneshot::channel();
        *self.waiting.lock().await = Some(Waiting { entry, resume });
        self.current.send_replace(Some(FailedEntry { failure: failure.clone(), stage, may_have_applied, id }));
        self.closed.run_until_cancelled(resumed).await.and_then(Result::ok).ok_or_else(undecided)
    }

    pub fn current(&self) -> Option<FailedEntry> {
        self.current.borrow().clone()
    }

    /// Visits the proposals in the log from `index` on, until `visit` returns `false`. Blocks on the disk.
    pub fn visit_log(&self, mut index: u64, mut visit: impl FnMut(op::Proposal) -> bool) -> io::Result<()> {
        let end = self.log.bounds().1.map_or(0, |last| last.index + 1);
        while index < end {
            let entries = self.log.read(index, end, READ_BYTES_MAX)?;
            index += entries.len().max(1) as u64;
            for entry in entries {
                let EntryPayload::Normal(command) = codec::entry_from_store(entry)?.payload else { continue };
                if !op::Proposal::decode(command.proposal).map_or(true, &mut visit) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// Waits up to `time` for the replica to get past its failed entry, and returns whether it did.
    pub(super) async fn is_over_within(&self, time: Duration) -> bool {
        tokio::time::timeout(time, self.watch().wait_for(Option::is_none)).await.is_ok()
    }

    pub fn watch(&self) -> watch::Receiver<Option<FailedEntry>> {
        self.current.subscribe()
    }

    /// Returns the nodes that may hold the failed entry: its proposer, and the nodes that this node sent it to. Returns
    /// `None` if the recipients are unknown.
    pub fn holders(&self, failed: &FailedEntry) -> Option<BTreeSet<u64>> {
        let mut holders = self.recipients.of(failed.id)?;
        holders.insert(failed.id.leader);
        Some(holders)
    }

    /// Promises not to apply the entry, if the replica has failed on it and has no promise yet. Returns once that is durable.
    pub async fn promise(&self, promise: &Refusal) -> io::Result<()> {
        let mut waiting = self.waiting.lock().await;
        let (Some(waiting), Some(failed)) = (waiting.as_mut(), self.at(promise.index)) else { return Ok(()) };
        if failed.stage == Stage::Failed {
            let appended = op::Proposal { promise: Some(Box::new(promise.clone())), ..Default::default() };
            self.rewrite(&mut waiting.entry, &appended).await?;
            let failure = promise.clone();
            self.current.send_replace(Some(FailedEntry {
                failure,
                stage: Stage::Promised,
                may_have_applied: false,
                ..failed
            }));
        }
        Ok(())
    }

    /// Records the agreed refusal in the log entry, and lets the replica continue by applying the entry as refused.
    pub async fn refuse(&self, refusal: &Refusal) -> io::Result<()> {
        self.resume(refusal.index, &op::Proposal { refusal: Some(Box::new(refusal.clone())), ..Default::default() })
            .await
    }

    /// Takes the promise back and tries the entry again, because another replica has applied it.
    pub async fn retry(&self, index: u64) -> io::Result<()> {
        self.resume(index, &op::Proposal::default()).await
    }

    async fn resume(&self, index: u64, appended: &op::Proposal) -> io::Result<()> {
        let mut slot = self.waiting.lock().await;
        let (Some(waiting), Some(_)) = (slot.as_mut(), self.at(index)) else { return Ok(()) };
        self.rewrite(&mut waiting.entry, appended).await?;
        self.current.send_replace(None);
        if let Some(Waiting { entry, resume }) = slot.take() {
            // Fails only while the group is being stopped.
            resume.send(entry).ok();
        }
        Ok(())
    }

    fn at(&self, index: u64) -> Option<FailedEntry> {
        self.current().filter(|failed| failed.id.index == index)
    }

    /// Durably replaces the promise or refusal that is appended to the entry, in memory and in the log.
    async fn rewrite(&self, entry: &mut RaftEntry, appended: &op::Proposal) -> io::Result<()> {
        if let EntryPayload::Normal(command) = &mut entry.payload {
            command.proposal = [as_proposed(&command.proposal), &appended.encode_to_vec()].concat().into();
        }
        let (done, durable) = log::signal();
        self.log.replace(codec::entry_to_store(entry.clone()), done)?;
        log::wait(durable).await?;
        self.recipients.rewritten(entry.log_id.index);
        Ok(())
    }
}

/// Returns an encoded proposal without its promise or refusal.
fn as_proposed(proposal: &Bytes) -> &[u8] {
    let mut rest = proposal.as_ref();
    while rest.has_remaining() {
        let before = proposal.len() - rest.len();
        let Ok((number, wire_type)) = decode_key(&mut rest) else { break };
        if APPENDED_FIELDS.contains(&number) {
            return &proposal[..before];
        }
        if skip_field(wire_type, number, &mut rest, DecodeContext::default()).is_err() {
            break;
        }
    }
    proposal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_or_a_refusal_can_be_taken_off_again() {
        let proposed = op::Proposal { op_id: Bytes::from_static(b"id"), format: 3, ..Default::default() };
        let failure = Some(Box::new(Refusal { index: 7, ..Default::default() }));
        let promised = op::Proposal { promise: failure.clone(), ..proposed.clone() };
        let refused = op::Proposal { refusal: failure, ..proposed.clone() };
        for proposal in [&proposed, &promised, &refused] {
            assert_eq!(as_proposed(&proposal.encode_to_vec().into()), proposed.encode_to_vec());
        }
    }
}
