//! Ends the reservations of polls when their proposal has an outcome.
//!
//! A node that forwards an op reserves its own polls first, because the worker that has sent the op usually polls there for
//! the next task. The leader adds its polls for the tasks that are left.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use everstep_raft::{Applied, Group, ProposeError};
use proto::everstep::peer::v1::TaskHints;
use statemachine::{op, Format};
use tokio::time::timeout;

use super::leader::EncodedOp;
use super::router::Attempt;
use crate::Committed;

/// How long a poll waits until this node has applied the entry that has started its workflow task.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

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

/// The polls that this node has reserved for a forwarded proposal. Dropping it means that the outcome is unknown.
pub(super) struct ForwardedPolls {
    reservations: Arc<dyn Reservations>,
    ids: Vec<u64>,
}

impl ForwardedPolls {
    pub(super) async fn reserve(
        reservations: Arc<dyn Reservations>,
        group: &Group,
        call: &EncodedOp,
    ) -> (Self, Vec<op::Reservation>) {
        let polls = match &call.hints {
            // The queue of a run's next task is read from this replica.
            Some(hints)
                if hints.run.is_none() || (group.has_own_entries(call.slot) && group.catch_up(call.slot).await) =>
            {
                reservations.reserve(call.shard, hints, call.format, &[])
            }
            Some(_) | None => Vec::new(),
        };
        (Self { reservations, ids: polls.iter().map(|poll| poll.id).collect() }, polls)
    }

    pub(super) fn settle(mut self, group: Arc<Group>, attempt: &mut Attempt<Committed>) {
        let Committed { shard, index, answer, .. } = match attempt {
            Attempt::Done(committed) => committed,
            Attempt::Unknown(_) => return,
            Attempt::NotLeader(_) | Attempt::Full => {
                return self.reservations.release(&std::mem::take(&mut self.ids), false)
            }
        };
        let mut unused = std::mem::take(&mut self.ids);
        for started in std::mem::take(&mut answer.reserved) {
            unused.retain(|id| *id != started.id);
            match started.workflow_task {
                Some(_) => self.ids.push(started.id),
                None => self.reservations.fulfil(*shard, started),
            }
        }
        // A leader of version 0.3.0 ignores the polls, so a waiting task that has not started may still be ready.
        self.reservations.release(&unused, false);
        if !self.ids.is_empty() {
            tokio::spawn(self.apply(group, *index));
        }
    }

    /// Makes this replica apply an entry, which gives the polls their workflow tasks with the history.
    async fn apply(mut self, group: Arc<Group>, index: u64) {
        if let Ok(Ok(())) = timeout(APPLY_TIMEOUT, group.wait_applied(index)).await {
            // A snapshot may have taken the entry's place.
            self.reservations.release(&std::mem::take(&mut self.ids), true);
        }
    }
}

impl Drop for ForwardedPolls {
    fn drop(&mut self) {
        if !self.ids.is_empty() {
            self.reservations.outcome_unknown(std::mem::take(&mut self.ids));
        }
    }
}
