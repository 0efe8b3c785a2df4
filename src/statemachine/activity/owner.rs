//! The owner of an activity: a workflow's run, or the execution of a standalone activity. Tasks, attempts, timeouts
//! and heartbeats have the same rules for both. The trait contains what differs.

use proto::temporal::api::common::v1::{Payloads, Priority};
use proto::temporal::api::enums::v1::RetryState;
use proto::temporal::api::failure::v1::Failure;

use super::transitions;
use crate::op::TaskRef;
use crate::reject::{Decided, Stop};
use crate::state::Activity;
use crate::tables::RunKey;
use crate::{Context, Rule, Txn};

/// Metadata of an activity's owner, which the activity's tasks and deadlines need.
#[derive(Debug, Clone, Copy)]
pub struct Metadata<'o> {
    /// The key under which the owner's activity rows are stored.
    pub key: RunKey,
    pub namespace_id: &'o str,
    pub namespace: &'o str,
    /// The workflow id, or the id of a standalone activity.
    pub id: &'o str,
    pub run_id: &'o str,
    /// The workflow type; empty for a standalone activity.
    pub workflow_type: &'o str,
    /// The owner's priority, which supplies the fields that an activity's priority leaves unset.
    pub priority: Option<&'o Priority>,
    pub is_standalone: bool,
    /// The workflow is paused or waits for a place, so no activity is handed out.
    pub is_paused: bool,
    /// The run timeout, which caps all activity timeouts; 0 means none.
    pub run_timeout: i64,
    /// The time at which the owner times out; 0 means never. Activity deadlines at or after this time are not stored.
    pub run_deadline: i64,
}

impl Metadata<'_> {
    /// Returns whether the owner is a standalone activity and the rule holds.
    pub fn is_standalone_with(&self, ctx: &Context<'_, '_>, rule: Rule) -> bool {
        self.is_standalone && ctx.has(rule)
    }
}

/// How an activity closed.
#[derive(Debug, Clone, PartialEq)]
pub enum End {
    Completed { result: Option<Payloads>, identity: String },
    Failed { failure: Option<Failure>, identity: String, retry_state: RetryState },
    TimedOut { failure: Failure, retry_state: RetryState },
    Canceled { details: Option<Payloads>, identity: String },
}

pub trait Owner: Sized {
    fn metadata(&self) -> Metadata<'_>;

    /// Returns the worker deployment version that the owner is pinned to.
    fn pinned_version(&self) -> Option<&crate::deployment::Version> {
        None
    }

    /// Returns whether an activity can start on this version at once. Otherwise only a `StartTask` op may start it,
    /// because its workflow may have to move to that version first.
    fn is_settled_for(&self, _worker: Option<&crate::deployment::Version>) -> bool {
        true
    }

    fn is_open(&self) -> bool;

    fn next_stamp(&mut self) -> u64;

    /// Returns whether the request with this op id was already applied, and remembers the id if not.
    fn seen_before(&mut self, op_id: &[u8]) -> bool;

    /// Returns the pending activity that a worker's response is for. A task token must match the running attempt; an
    /// activity id matches the activity whether or not it has started.
    fn pending(&self, ctx: &Context<'_, '_>, task: &TaskRef) -> Decided<Activity>;

    /// Returns the error for a worker that responds to an attempt that is not running.
    fn not_running(&self) -> Stop;

    /// Returns the error for a worker that reports an activity as canceled although no cancellation was requested.
    fn cancel_not_requested(&self) -> Stop;

    /// Schedules the next attempt after a failure and stores the activity's row, or returns the reason not to retry.
    fn retry(
        &mut self,
        ctx: &mut Context<'_, '_>,
        activity: &mut Activity,
        failure: Option<&Failure>,
    ) -> Result<(), RetryState> {
        transitions::retry(ctx, self, activity, failure)
    }

    /// Stores the row of an activity.
    fn save(&mut self, txn: &mut Txn<'_>, activity: &Activity);

    /// Closes an activity and stores all changes. The caller has removed its ready and deadline rows with
    /// `transitions::release`.
    fn close(self, ctx: &mut Context<'_, '_>, activity: &Activity, end: End) -> Decided<()>;

    /// Stores all changes to the owner.
    fn finish(self, ctx: &mut Context<'_, '_>) -> Decided<()>;
}
