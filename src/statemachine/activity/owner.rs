//! The owner of an activity: a workflow's run, or the execution of a standalone activity. Tasks, attempts, retries,
//! timeouts, heartbeats, pauses and options have the same rules for both. The trait contains what differs.

use proto::temporal::api::common::v1::{Payloads, Priority};
use proto::temporal::api::enums::v1::RetryState;
use proto::temporal::api::failure::v1::Failure;

use crate::op::TaskRef;
use crate::reject::{Decided, Stop};
use crate::state::Activity;
use crate::tables::RunKey;
use crate::{Context, Txn};

/// Facts about the owner that its activities, their tasks and their deadlines need.
#[derive(Debug, Clone, Copy)]
pub struct Metadata<'o> {
    /// Key of the rows of the activities.
    pub key: RunKey,
    pub namespace_id: &'o str,
    pub namespace: &'o str,
    /// The workflow id, or the id of a standalone activity.
    pub id: &'o str,
    pub run_id: &'o str,
    /// Empty for a standalone activity.
    pub workflow_type: &'o str,
    /// Priority that fills in the missing fields of an activity's own.
    pub priority: Option<&'o Priority>,
    pub is_standalone: bool,
    /// The workflow is paused, so no activity is handed out.
    pub is_paused: bool,
    /// Maximum of all timeouts; 0 means none.
    pub run_timeout: i64,
    /// Time at which the owner closes anyway; 0 means never. Later deadlines need no row.
    pub run_deadline: i64,
}

/// The end of an activity.
#[derive(Debug, Clone, PartialEq)]
pub enum End {
    Completed { result: Option<Payloads>, identity: String },
    Failed { failure: Option<Failure>, identity: String, retry_state: RetryState },
    TimedOut { failure: Failure, retry_state: RetryState },
    Canceled { details: Option<Payloads>, identity: String },
}

pub trait Owner: Sized {
    fn metadata(&self) -> Metadata<'_>;

    fn next_stamp(&mut self) -> u64;

    /// Returns whether this call was applied before, and remembers it if not.
    fn seen_before(&mut self, op_id: &[u8]) -> bool;

    /// Returns the open activity that a worker answers: by token exactly that attempt, by activity id any, started or
    /// not.
    fn pending(&self, ctx: &Context<'_, '_>, task: &TaskRef) -> Decided<Activity>;

    /// Returns the refusal of an answer to an attempt that is not running.
    fn not_running(&self) -> Stop;

    /// Returns the refusal of a cancellation that nobody has requested.
    fn cancel_not_requested(&self) -> Stop;

    /// Stores the row of an activity.
    fn save(&mut self, txn: &mut Txn<'_>, activity: &Activity);

    /// Closes a released activity and stores all changes.
    fn close(self, ctx: &mut Context<'_, '_>, activity: &Activity, end: End) -> Decided<()>;

    /// Stores all changes to the owner.
    fn finish(self, ctx: &mut Context<'_, '_>) -> Decided<()>;
}
