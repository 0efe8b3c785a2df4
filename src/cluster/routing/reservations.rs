//! Ends the reservations of polls when their proposal has an outcome.
//!
//! A node that forwards an op reserves its own polls first, because the worker that has sent the op usually polls there for
//! the next task. The leader adds its polls for the tasks that are left.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use everstep_raft::{Applied, Group, ProposeError};
use parking_lot::Mutex;
use proto::everstep::peer::v1::TaskHints;
use statemachine::{Format, Rule, op};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use super::leader::EncodedOp;
use super::router::Attempt;
use crate::Committed;

/// How long a poll waits until this node has applied the entry that has started its workflow task.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// A leader's answer, or this node's replica, is late after this time and two round trips.
const LATE_AFTER: Duration = Duration::from_millis(250);
/// For this long afterwards, no poll is reserved for the shard's forwarded ops.
const PAUSE: Duration = Duration::from_secs(2);

/// Reserves pollers of this node, so that a proposal can start the task it creates for one of them in the same commit.
/// Implemented by `effects`. A poller gets its task at the latest when the entry is applied on this node.
pub trait Reservations: Send + Sync + 'static {
    /// Reserves pollers for the tasks that those in `taken`, which are another node's, do not cover.
    fn reserve(&self, shard: u32, hints: &TaskHints, format: Format, taken: &[op::Reservation])
    -> Vec<op::Reservation>;

    /// Gives a poller its activity task, unless it has got that already.
    fn fulfil(&self, shard: u32, answer: op::ReservationAnswer);

    /// Releases reservations once the proposal has finished. Pollers that got no task go back to waiting. If the
    /// proposal was not committed, the tasks that it should have started wait again too.
    fn release(&self, ids: &[u64], is_committed: bool);

    /// Handles the reservations of a proposal whose outcome is unknown. Its entry may still be applied on this node.
    fn outcome_unknown(&self, ids: Vec<u64>);

    /// Frees the workers of these reservations for other tasks, while the proposal goes on.
    fn end_polls(&self, ids: &[u64]);

    /// Returns a started task to its queue, unless its poller has got it.
    fn return_unfulfilled(&self, shard: u32, answer: op::ReservationAnswer);
}

/// Returns whether an entry was committed without being looked at, so that it has started no task.
fn was_skipped(answer: &op::Answer) -> bool {
    answer.entry_refused || answer.read_only || answer.moved
}

/// Proposes in a spawned task, so that reserved pollers are released even if the caller is cancelled.
pub(super) async fn propose_reserved(
    reserved: Arc<dyn Reservations>,
    proposing: impl Future<Output = Result<Applied, ProposeError>> + Send + 'static,
    ids: Vec<u64>,
) -> Result<Applied, ProposeError> {
    let proposing = tokio::spawn(async move {
        let proposed = proposing.await;
        match &proposed {
            Err(ProposeError::Unknown { .. }) => reserved.outcome_unknown(ids),
            _ => reserved.release(&ids, proposed.as_ref().is_ok_and(|applied| !was_skipped(&applied.answer))),
        }
        proposed
    });
    proposing.await.unwrap_or_else(|error| Err(ProposeError::Unknown { why: error.to_string() }))
}

/// Reserves this node's polls for the ops that it forwards. A slow leader or replica must not keep the few polls of a worker
/// from the tasks of other shards.
pub(super) struct PollForwarder {
    reservations: Arc<dyn Reservations>,
    late_after: Duration,
    paused_until: Mutex<BTreeMap<u32, Instant>>,
}

impl PollForwarder {
    pub(super) fn new(reservations: Arc<dyn Reservations>, round_trip: Duration) -> Arc<Self> {
        Arc::new(Self { reservations, late_after: LATE_AFTER + round_trip * 2, paused_until: Mutex::default() })
    }

    pub(super) async fn reserve(
        self: &Arc<Self>,
        group: &Group,
        call: &EncodedOp,
    ) -> (ForwardedPolls, Vec<op::Reservation>) {
        let is_paused = self.paused_until.lock().get(&call.shard).is_some_and(|until| Instant::now() < *until);
        let polls = match call.hints.as_ref().filter(|_| call.format.has(Rule::RemotePolls) && !is_paused) {
            // The queue of a run's next task is read from this replica.
            Some(hints)
                if hints.run.is_none() || (group.has_own_entries(call.slot) && group.catch_up(call.slot).await) =>
            {
                self.reservations.reserve(call.shard, hints, call.format, &[])
            }
            Some(_) | None => Vec::new(),
        };
        (
            ForwardedPolls {
                forwarder: self.clone(),
                shard: call.shard,
                ids: polls.iter().map(|poll| poll.id).collect(),
            },
            polls,
        )
    }
}

/// The polls that this node has reserved for a forwarded proposal.
pub(super) struct ForwardedPolls {
    forwarder: Arc<PollForwarder>,
    shard: u32,
    ids: Vec<u64>,
}

impl ForwardedPolls {
    /// Awaits what the polls depend on, and lets them go if that is late.
    pub(super) async fn wait_for<T>(&self, awaited: impl Future<Output = T>) -> T {
        let (mut awaited, forwarder) = (pin!(awaited), &self.forwarder);
        loop {
            if let Ok(done) = timeout(forwarder.late_after, &mut awaited).await {
                return done;
            }
            forwarder.paused_until.lock().insert(self.shard, Instant::now() + PAUSE);
            forwarder.reservations.end_polls(&self.ids);
        }
    }

    pub(super) fn settle(mut self, group: Arc<Group>, attempt: &mut Attempt<Committed>) {
        let (reservations, mut unused) = (&self.forwarder.reservations, std::mem::take(&mut self.ids));
        let Committed { index, answer, .. } = match attempt {
            _ if unused.is_empty() => return,
            Attempt::Done(committed) => committed,
            Attempt::Unknown(_) => return reservations.outcome_unknown(unused),
            Attempt::NotLeader(_) | Attempt::Full => return reservations.release(&unused, false),
        };
        let mut workflow_tasks = Vec::new();
        for started in std::mem::take(&mut answer.reserved) {
            unused.retain(|id| *id != started.id);
            match started.workflow_task {
                Some(_) => workflow_tasks.push(started),
                None => reservations.fulfil(self.shard, started),
            }
        }
        reservations.release(&unused, !was_skipped(answer));
        if !workflow_tasks.is_empty() {
            self.ids = workflow_tasks.iter().map(|started| started.id).collect();
            tokio::spawn(self.apply(group, *index, workflow_tasks));
        }
    }

    /// Makes this replica apply an entry, which gives the polls their workflow tasks with the history. Returns the tasks if
    /// that takes too long, or if a snapshot takes the entry's place.
    async fn apply(mut self, group: Arc<Group>, index: u64, tasks: Vec<op::ReservationAnswer>) {
        let mut applied = pin!(group.wait_applied(index));
        let is_late = timeout(APPLY_TIMEOUT, self.wait_for(&mut applied)).await.is_err();
        self.ids.clear();
        tasks.into_iter().for_each(|task| self.forwarder.reservations.return_unfulfilled(self.shard, task));
        if is_late {
            // The shard stays paused until this replica has caught up.
            self.wait_for(applied).await.ok();
        }
    }
}

/// If the op's caller has left, the entry usually reaches this replica all the same.
impl Drop for ForwardedPolls {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.ids.is_empty(), Handle::try_current()) {
            let (forwarder, ids) = (self.forwarder.clone(), std::mem::take(&mut self.ids));
            runtime.spawn(async move {
                sleep(forwarder.late_after).await;
                forwarder.reservations.outcome_unknown(ids);
            });
        }
    }
}
