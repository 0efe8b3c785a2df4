//! One run of a standalone activity while an operation is changing it.

use proto::everstep::standalone::v1::{Call, Execution as Row, Latest};
use proto::temporal::api::activity::v1::ActivityExecutionOutcome;
use proto::temporal::api::activity::v1::activity_execution_outcome::Value;
use proto::temporal::api::common::v1::Payloads;
use proto::temporal::api::enums::v1::{ActivityExecutionStatus as Status, RetryState};
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{CanceledFailureInfo, Failure};

use super::{attempts, end, list_entry};
use crate::activity::lookup::is_attempt;
use crate::activity::owner::{End, Metadata, Owner};
use crate::activity::transitions::{self, is_started};
use crate::op::{NamespaceMetadata, TaskRef};
use crate::reject::{Decided, Stop, code};
use crate::state::Activity;
use crate::tables::{self, RunKey};
use crate::text::pascal_case;
use crate::{Context, Effect, Fault, Kv, Reject, Rule, Txn};

/// Number of recent requests that an activity id remembers, to give retries the same answer.
const CALLS_MAX: usize = 32;

#[derive(Debug, Clone)]
pub struct Execution {
    pub key: RunKey,
    pub row: Row,
    latest: Latest,
    row_changed: bool,
    latest_changed: bool,
    /// The activity's task queue, if it may have changed and the visibility row needs an update.
    pub(super) queue: Option<String>,
    listed_status: Status,
}

impl Execution {
    /// Creates an execution and makes it the latest run of its activity id.
    pub(super) fn new(key: RunKey, row: Row, latest: Latest) -> Self {
        let listed_status = row.status();
        let latest = Latest { run_id: row.run_id.clone(), ..latest };
        Self { key, row, latest, row_changed: true, latest_changed: true, queue: None, listed_status }
    }

    /// Builds an execution from its stored row and its activity id's `Latest` row.
    pub fn stored(ctx: &Context<'_, '_>, key: RunKey, row: Row) -> Result<Self, Fault> {
        let latest = tables::latest_standalone(ctx.txn, &row.namespace_id, &row.activity_id)?.unwrap_or_default();
        let listed_status = row.status();
        Ok(Self { key, row, latest, row_changed: false, latest_changed: false, queue: None, listed_status })
    }

    /// Loads the execution with this run id, or the activity id's latest run if `run_id` is empty.
    pub fn load(ctx: &Context<'_, '_>, namespace_id: &str, activity_id: &str, run_id: &str) -> Decided<Self> {
        let found = find(ctx.txn, namespace_id, activity_id, run_id)?;
        let (key, row) = found.ok_or_else(|| missing(activity_id))?;
        Ok(Self::stored(ctx, key, row)?)
    }

    /// Loads the execution that a client's request names, and remembers the request. Returns `None` if the request was
    /// applied before, possibly to an earlier run.
    pub(super) fn of_call(
        ctx: &Context<'_, '_>,
        namespace: &NamespaceMetadata,
        (activity_id, run_id): (&str, &str),
        call_id: &[u8],
    ) -> Decided<Option<Self>> {
        let latest = tables::latest_standalone(ctx.txn, &namespace.id, activity_id)?;
        if latest.is_some_and(|latest| applied(&latest, call_id).is_some()) {
            return Ok(None);
        }
        let mut execution = Self::load(ctx, &namespace.id, activity_id, run_id)?;
        execution.seen_before(call_id);
        Ok(Some(execution))
    }

    pub fn is_open(&self) -> bool {
        is_open(self.row.status())
    }

    /// Returns the execution's attempt state, or a Reject if the execution is closed.
    pub(super) fn open_activity(&self, ctx: &Context<'_, '_>) -> Decided<Activity> {
        if !self.is_open() {
            return Err(self.invalid_transition().into());
        }
        self.activity(ctx)
    }

    /// Returns the execution's attempt state.
    pub(super) fn activity(&self, ctx: &Context<'_, '_>) -> Decided<Activity> {
        let activity = tables::activity(ctx.txn, self.key, 0)?;
        Ok(activity.ok_or_else(|| Fault::corrupt("standalone activity", "it has no activity row"))?)
    }

    /// Returns the refusal of a request that a closed execution does not accept.
    pub(super) fn invalid_transition(&self) -> Reject {
        let name = pascal_case(self.row.status().as_str_name(), "ACTIVITY_EXECUTION_STATUS_");
        Reject::failed_precondition(format!("invalid transition from {name}"))
    }

    /// Remembers that this request has started the execution or found it running.
    pub(super) fn remember_start(&mut self, op_id: &[u8], started: bool) {
        let run_id = self.row.run_id.clone();
        self.remember(Call { id: op_id.to_vec().into(), run_id, started });
    }

    fn remember(&mut self, call: Call) {
        if self.latest.calls.len() >= CALLS_MAX {
            self.latest.calls.remove(0);
        }
        self.latest.calls.push(call);
        self.latest_changed = true;
    }

    /// Returns whether this is the latest run of its id.
    pub(super) fn is_latest(&self) -> bool {
        self.latest.run_id == self.row.run_id
    }

    /// Makes this run the latest of its activity id if the latest run is gone, so that removing this run also removes
    /// the id's row.
    pub(super) fn claim_unused_id(&mut self) {
        if self.latest.run_id.is_empty() {
            self.latest.run_id.clone_from(&self.row.run_id);
            self.latest_changed = true;
        }
    }

    /// Marks the row as changed, so that it is stored.
    pub(super) fn touch(&mut self) -> &mut Row {
        self.row_changed = true;
        &mut self.row
    }

    /// Stores the rows that have changed, except the visibility row.
    pub(super) fn store(&mut self, txn: &mut Txn<'_>) {
        if std::mem::take(&mut self.row_changed) {
            self.row.writes += 1;
            tables::put_standalone(txn, self.key, &self.row);
        }
        if std::mem::take(&mut self.latest_changed) {
            tables::put_latest_standalone(txn, &self.row.namespace_id, &self.row.activity_id, &self.latest);
        }
    }

    /// Wakes the callers that wait for a change.
    pub(super) fn tell(&self, txn: &mut Txn<'_>) {
        txn.effect(Effect::RunChanged {
            namespace_id: self.row.namespace_id.clone(),
            workflow_id: self.row.activity_id.clone(),
            run_id: self.row.run_id.clone(),
            next_event_id: self.row.writes,
            closed: !self.is_open(),
        });
    }
}

impl Owner for Execution {
    fn metadata(&self) -> Metadata<'_> {
        Metadata {
            key: self.key,
            namespace_id: &self.row.namespace_id,
            namespace: &self.row.namespace,
            id: &self.row.activity_id,
            run_id: &self.row.run_id,
            workflow_type: "",
            priority: None,
            is_standalone: true,
            is_paused: false,
            run_timeout: 0,
            run_deadline: 0,
        }
    }

    fn is_open(&self) -> bool {
        Execution::is_open(self)
    }

    fn next_stamp(&mut self) -> u64 {
        self.touch().next_stamp += 1;
        self.row.next_stamp
    }

    fn seen_before(&mut self, op_id: &[u8]) -> bool {
        let seen = applied(&self.latest, op_id).is_some();
        if !seen && !op_id.is_empty() {
            self.remember(Call { id: op_id.to_vec().into(), ..Default::default() });
        }
        seen
    }

    fn pending(&self, ctx: &Context<'_, '_>, task: &TaskRef) -> Decided<Activity> {
        if !self.is_open() {
            return Err(self.not_running());
        }
        let activity = self.activity(ctx)?;
        // After a reset, a later attempt can have the number and even the start time of the token's, but not its stamp.
        // A token from the server that the activity was imported from has no stamp.
        let is_replaced = ctx.has(Rule::ActivityCommandsOfTemporal132) && ![0, activity.stamp].contains(&task.stamp);
        if !task.activity_id.is_empty() || is_attempt(&activity, task) && !is_replaced {
            return Ok(activity);
        }
        Err(self.not_running())
    }

    fn not_running(&self) -> Stop {
        missing(&self.row.activity_id).into()
    }

    fn cancel_not_requested(&self) -> Stop {
        Reject::new(code::FAILED_PRECONDITION, "invalid transition from Started").into()
    }

    fn retry(
        &mut self,
        ctx: &mut Context<'_, '_>,
        activity: &mut Activity,
        failure: Option<&Failure>,
    ) -> Result<(), RetryState> {
        match ctx.has(Rule::ActivityCommandsOfTemporal132) {
            true => attempts::retry(ctx, self, activity, failure),
            false => transitions::retry(ctx, self, activity, failure),
        }
    }

    fn save(&mut self, txn: &mut Txn<'_>, activity: &Activity) {
        tables::put_activity(txn, self.key, activity);
        if is_started(activity) && activity.started_time != self.row.last_started_time {
            self.touch().last_started_time = activity.started_time;
        }
        if self.is_open() {
            let waits_paused = activity.pause.is_some() && !is_started(activity);
            let status = if waits_paused { Status::Paused } else { Status::Running };
            if status != self.row.status() {
                self.touch().set_status(status);
            }
        }
        self.store(txn);
        self.tell(txn);
    }

    fn close(mut self, ctx: &mut Context<'_, '_>, activity: &Activity, end: End) -> Decided<()> {
        let retry_state = match end {
            End::TimedOut { .. } if activity.cancel_requested => RetryState::CancelRequested,
            End::Failed { retry_state, .. } | End::TimedOut { retry_state, .. } => retry_state,
            End::Completed { .. } | End::Canceled { .. } => RetryState::Unspecified,
        };
        let (status, value) = match end {
            End::Completed { result, .. } => (Status::Completed, Value::Result(result.unwrap_or_default())),
            End::Failed { failure, .. } => (Status::Failed, Value::Failure(failure.unwrap_or_else(unexplained))),
            End::TimedOut { failure, .. } => (Status::TimedOut, Value::Failure(failure)),
            End::Canceled { details, .. } => (Status::Canceled, Value::Failure(self.canceled(details))),
        };
        self.set_outcome(ctx, status, value)?;
        if let Some(outcome) = self.row.outcome.as_mut().filter(|_| ctx.has(Rule::DetailsOfTemporal132)) {
            outcome.set_retry_state(retry_state);
        }
        self.save(ctx.txn, activity);
        self.finish(ctx)
    }

    fn finish(mut self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        self.store(ctx.txn);
        if self.listed_status != self.row.status() || self.queue.is_some() {
            list_entry::update(ctx, &self)?;
        }
        Ok(())
    }
}

impl Execution {
    /// Closes the execution with an outcome. The caller must release the activity's task and deadline, and store the
    /// execution.
    pub(super) fn set_outcome(&mut self, ctx: &mut Context<'_, '_>, status: Status, value: Value) -> Decided<()> {
        let row = self.touch();
        row.set_status(status);
        row.close_time = ctx.now;
        row.outcome = Some(ActivityExecutionOutcome { value: Some(value), ..Default::default() });
        crate::callback::schedule_all(ctx, self.key, self.row.callbacks)?;
        end::arm_removal(ctx, self)
    }

    /// Returns the outcome of a canceled activity. As on Temporal, it names the client that requested the cancellation.
    fn canceled(&self, details: Option<Payloads>) -> Failure {
        let identity = self.row.cancel.as_ref().map(|request| request.identity.clone()).unwrap_or_default();
        Failure {
            message: "Activity canceled".into(),
            failure_info: Some(FailureInfo::CanceledFailureInfo(CanceledFailureInfo { details, identity })),
            ..Default::default()
        }
    }
}

/// Returns a default failure for a worker that sent none. Without a failure, callers could not tell that the activity
/// has closed.
fn unexplained() -> Failure {
    Failure { message: "activity task failed without failure details".into(), ..Default::default() }
}

pub fn is_open(status: Status) -> bool {
    matches!(status, Status::Running | Status::Paused)
}

/// Returns the record of a request that was applied before.
pub(super) fn applied<'l>(latest: &'l Latest, call_id: &[u8]) -> Option<&'l Call> {
    latest.calls.iter().find(|call| !call_id.is_empty() && call.id == call_id)
}

/// Finds an execution; an empty run id means the latest run.
pub fn find(kv: &dyn Kv, namespace_id: &str, activity_id: &str, run_id: &str) -> Result<Option<(RunKey, Row)>, Fault> {
    let latest;
    let run_id = if run_id.is_empty() {
        let Some(row) = tables::latest_standalone(kv, namespace_id, activity_id)? else { return Ok(None) };
        latest = row.run_id;
        &latest
    } else {
        run_id
    };
    let Some(key) = RunKey::new(namespace_id, activity_id, run_id) else { return Ok(None) };
    let row = tables::standalone(kv, key)?;
    let is_it = |row: &Row| row.activity_id == activity_id && row.namespace_id == namespace_id && !row.deleted;
    Ok(row.filter(is_it).map(|row| (key, row)))
}

/// Returns the refusal for an execution that does not exist, or whose attempt is not running.
pub fn missing(activity_id: &str) -> Reject {
    Reject::not_found(format!("activity not found for ID: {activity_id}"))
}
