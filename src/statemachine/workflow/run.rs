//! A workflow run while an op is changing it: the run's row and the events that the op adds.
//!
//! Adding an event applies it to the run's state at once, but the event and the run's row stay in memory until
//! [`Run::finish`] writes them.
//!
//! Every op may be proposed twice, so the row also lists the op ids of the run's latest requests. An op checks that
//! list with [`Run::seen_before`], and gives a retry the first answer instead of applying it again.

use proto::Message;
use proto::temporal::api::common::v1::Link;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::sdk::v1::{EventGroupMarker, UserMetadata};

use super::{buffer, events, evolve, history_limits, retried_calls, task};
use crate::reject::{Decided, code};
use crate::tables::{self, RunKey};
use crate::time::timestamp;
use crate::{Context, Effect, Kv, Reject, concurrency, op, state, task_queue, trouble, visibility};

/// Number of recent requests that a run remembers, to give their retries the same answer.
const RECENT_OPS_MAX: usize = 16;
/// Maximum events per batch. Reading one event reads its whole batch.
const BATCH_EVENTS_MAX: usize = 64;
/// Budget steps for creating an event and applying it to the run, in addition to the cost of the rows that it touches.
const EVENT_STEPS: usize = 10;
/// Maximum number of successive resets that are followed to find the run that a child's or target's report belongs to.
const RESETS_FOLLOWED_MAX: usize = 100;

/// Fields of an event besides its attributes.
#[derive(Debug, Clone, Default)]
pub struct Extras {
    pub user_metadata: Option<UserMetadata>,
    pub links: Vec<Link>,
    pub event_group_markers: Vec<EventGroupMarker>,
}

#[derive(Debug, Clone)]
pub struct Run {
    pub key: RunKey,
    pub row: Box<state::Run>,
    batches: Vec<Vec<HistoryEvent>>,
    open: Vec<HistoryEvent>,
    /// Set while a workflow task's commands are executed. Bufferable events are then buffered, so that they follow the
    /// commands' own events.
    pub buffers_events: bool,
    /// Number of buffered events that the current workflow task's own commands have caused.
    pub caused_events: i32,
    /// Set if the visibility row must be written.
    pub visible_changed: bool,
    /// Set if the pointer to the latest run must be written.
    pub current_changed: bool,
    /// Set if an update reached a new stage, so that its waiters must be woken.
    pub updates_changed: bool,
    /// The troubles of activities and Nexus operations that this op has changed, by their Scheduled events.
    pub noted: Vec<(i64, Option<trouble::Trouble>)>,
}

impl Run {
    pub fn new(key: RunKey, row: Box<state::Run>) -> Self {
        Self {
            key,
            row,
            batches: Vec::new(),
            open: Vec::new(),
            buffers_events: false,
            caused_events: 0,
            visible_changed: false,
            current_changed: false,
            updates_changed: false,
            noted: Vec::new(),
        }
    }

    /// Loads the run with this id. If `run_id` is empty, loads the workflow id's latest run, or the earlier run to
    /// which this request was already applied.
    pub fn load(ctx: &Context<'_, '_>, namespace_id: &str, workflow_id: &str, run_id: &str) -> Decided<Self> {
        let missing = || crate::archive::refuse_missing(ctx, namespace_id, (workflow_id, run_id));
        let run = find(ctx.txn, namespace_id, workflow_id, run_id)?.ok_or_else(missing)?;
        let earlier = match !run_id.is_empty() || run.has_applied(&ctx.op_id) {
            true => None,
            false => retried_calls::find_earlier_run(ctx, &run, |earlier| Ok(earlier.has_applied(&ctx.op_id)))?,
        };
        let run = earlier.unwrap_or(run);
        run.repeat_refusal(ctx)?;
        Ok(run)
    }

    /// Like [`Run::load`], but refuses a closed run.
    pub fn load_open(ctx: &Context<'_, '_>, namespace_id: &str, workflow_id: &str, run_id: &str) -> Decided<Self> {
        let run = Self::load(ctx, namespace_id, workflow_id, run_id)?;
        run.require_open()?;
        Ok(run)
    }

    pub fn require_open(&self) -> Decided<()> {
        if self.is_open() {
            return Ok(());
        }
        Err(Reject::workflow_completed().into())
    }

    pub fn status(&self) -> Status {
        Status::try_from(self.row.status).unwrap_or(Status::Unspecified)
    }

    pub fn is_open(&self) -> bool {
        matches!(self.status(), Status::Running | Status::Paused)
    }

    /// Returns whether the run was imported and has not been woken yet.
    pub fn is_dormant(&self) -> bool {
        self.row.imported.as_ref().is_some_and(|imported| imported.dormant)
    }

    /// Returns whether the run is only a copy of a run that another server owns.
    pub fn is_copy(&self, kv: &dyn Kv) -> Result<bool, crate::Fault> {
        Ok(self.is_dormant() && !tables::namespace_here(kv, &self.row.namespace_id)?.import_finished)
    }

    /// Returns whether a worker has the workflow task.
    pub fn task_started(&self) -> bool {
        self.row.task.as_ref().is_some_and(|task| task.started_event_id != 0)
    }

    pub fn next_stamp(&mut self) -> u64 {
        self.row.next_stamp += 1;
        self.row.next_stamp
    }

    /// Returns the priority key of the run's tasks: 1 is the highest priority, and 3 is the default.
    pub fn task_priority(&self) -> u8 {
        task_queue::priority_number(self.row.priority.as_ref())
    }

    /// Adds an event to the history and returns its id.
    pub fn add(&mut self, ctx: &mut Context<'_, '_>, attributes: Attributes) -> Decided<i64> {
        self.add_with(ctx, attributes, Extras::default())
    }

    pub fn add_with(&mut self, ctx: &mut Context<'_, '_>, attributes: Attributes, extras: Extras) -> Decided<i64> {
        self.add_at(ctx, attributes, extras, ctx.now)
    }

    /// Adds an event with a given time. The events of a transient workflow task are written later than they happened.
    pub fn add_at(
        &mut self,
        ctx: &mut Context<'_, '_>,
        attributes: Attributes,
        extras: Extras,
        time: i64,
    ) -> Decided<i64> {
        if task::is_speculative(self) || task::is_start_unwritten(self) {
            task::write_events(ctx, self)?;
        }
        ctx.txn.budget.spend_steps(EVENT_STEPS)?;
        let mut event = new_event(attributes, extras, time);
        event.event_id = self.row.next_event_id;
        evolve::apply(ctx.txn, ctx.format, self, &event)?;
        self.push(event);
        Ok(self.row.next_event_id - 1)
    }

    /// Adds an event, or buffers it if a workflow task is running. The state changes at once in both cases. Returns the
    /// event id, or 0 if the event was buffered.
    pub fn record(&mut self, ctx: &mut Context<'_, '_>, attributes: Attributes, extras: Extras) -> Decided<i64> {
        let waits = self.is_buffering() && events::is_buffered(&attributes);
        if !waits {
            return self.add_with(ctx, attributes, extras);
        }
        if task::is_speculative(self) {
            task::write_events(ctx, self)?;
        }
        let event = new_event(attributes, extras, ctx.now);
        evolve::apply(ctx.txn, ctx.format, self, &event)?;
        buffer::put(ctx, self, event);
        self.caused_events += i32::from(self.buffers_events);
        Ok(0)
    }

    /// Returns whether events from outside the workflow task wait for that task's end.
    pub fn is_buffering(&self) -> bool {
        self.task_started() || self.buffers_events
    }

    /// Appends an event whose state change is already applied.
    pub fn push(&mut self, event: HistoryEvent) {
        self.count(&event);
        self.open.push(event);
        if self.open.len() >= BATCH_EVENTS_MAX {
            self.end_batch();
        }
    }

    /// Applies an event of a stored history without writing it again.
    pub fn replay(&mut self, ctx: &mut Context<'_, '_>, event: &HistoryEvent) -> Decided<()> {
        ctx.txn.budget.spend_steps(EVENT_STEPS)?;
        evolve::apply(ctx.txn, ctx.format, self, event)?;
        self.count(event);
        Ok(())
    }

    fn count(&mut self, event: &HistoryEvent) {
        debug_assert_eq!(event.event_id, self.row.next_event_id, "event ids are dense");
        self.row.next_event_id += 1;
        self.row.last_event_time = event.event_time.as_ref().map(crate::time::nanos_of_timestamp).unwrap_or_default();
        self.row.history_size += event.encoded_len() as i64;
    }

    /// Ends the current history batch. Readers page through a history by batches, and a WorkflowTaskStarted event
    /// always ends its batch.
    pub fn end_batch(&mut self) {
        if !self.open.is_empty() {
            self.batches.push(std::mem::take(&mut self.open));
        }
    }

    /// Returns the events that this operation has added, in order.
    pub fn new_events(&self) -> impl Iterator<Item = &HistoryEvent> {
        self.batches.iter().flatten().chain(&self.open)
    }

    /// Returns whether the request with this op id was already applied to this run.
    pub fn has_applied(&self, op_id: &[u8]) -> bool {
        !op_id.is_empty() && self.row.recent_ops.iter().any(|op| op.op_id == op_id)
    }

    /// Returns whether the request with this op id was already applied to this run, and remembers the id if not.
    pub fn seen_before(&mut self, op_id: &[u8]) -> bool {
        if op_id.is_empty() {
            return false;
        }
        if self.has_applied(op_id) {
            return true;
        }
        if self.row.recent_ops.len() >= RECENT_OPS_MAX {
            self.row.recent_ops.remove(0);
        }
        self.row.recent_ops.push(state::RecentOp { op_id: op_id.to_vec().into(), ..Default::default() });
        false
    }

    /// Returns the record of an already applied request, from which a retry gets the same answer.
    pub fn recent_op(&mut self, op_id: &[u8]) -> Option<&mut state::RecentOp> {
        self.row.recent_ops.iter_mut().find(|op| op.op_id == op_id)
    }

    /// Remembers the Reject for a request that was refused but has changed the run, so that a retry gets the same
    /// Reject.
    pub fn remember_refusal(&mut self, op_id: &[u8], reject: &Reject) {
        self.seen_before(op_id);
        if let Some(call) = self.recent_op(op_id) {
            call.refused_code = reject.code();
            reject.message().clone_into(&mut call.refused_message);
            call.refused_detail.clone_from(&reject.0.detail);
        }
    }

    /// Returns the remembered Reject if this request is a retry of a request that was refused but changed the run.
    pub fn repeat_refusal(&self, ctx: &Context<'_, '_>) -> Decided<()> {
        let mut calls = self.row.recent_ops.iter();
        match calls.find(|call| call.refused_code != 0 && call.op_id == ctx.op_id) {
            Some(call) if ctx.refuses_over_limit => Err(refusal_of(call).into()),
            _ => Ok(()),
        }
    }

    /// Remembers that the request with this op id started the run.
    pub fn mark_created_by(&mut self, op_id: &[u8]) {
        self.seen_before(op_id);
        if let Some(call) = self.recent_op(op_id) {
            call.created_run = true;
        }
    }

    /// Returns whether the request with this op id started the run.
    pub fn was_created_by(&self, op_id: &[u8]) -> bool {
        self.row.recent_ops.iter().any(|op| op.created_run && op.op_id == op_id)
    }

    /// Stores the events that this operation has added so far.
    pub fn write_events(&mut self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        self.end_batch();
        for batch in std::mem::take(&mut self.batches) {
            self.row.last_batch_event_id = batch.first().map(|event| event.event_id).unwrap_or_default();
            tables::append_batch(ctx.txn, self.key, batch);
            ctx.txn.budget.check()?;
        }
        Ok(())
    }

    /// Stores all changes: history, row, visibility and the ready task. Emits the effects.
    pub fn finish(mut self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        if self.is_copy(ctx.txn)? {
            return Err(Reject::new(code::UNAVAILABLE, "the workflow is being imported").into());
        }
        history_limits::enforce(ctx, &mut self)?;
        concurrency::workflow::wait_if_limited(ctx, &mut self)?;
        task_queue::queue_workflow_task(ctx, &mut self)?;
        trouble::update(ctx, &mut self)?;
        let changed = self.new_events().next().is_some() || self.updates_changed;
        self.write_events(ctx)?;
        self.row.state_transitions += 1;
        if self.visible_changed {
            visibility::write(ctx, &mut self)?;
        }
        if self.current_changed {
            self.set_replaced_run(ctx)?;
            tables::put_current(ctx.txn, &self.row.namespace_id, &self.row.workflow_id, &self.to_current());
        }
        tables::put_run(ctx.txn, self.key, &self.row);
        if changed {
            ctx.txn.effect(Effect::RunChanged {
                namespace_id: self.row.namespace_id.clone(),
                workflow_id: self.row.workflow_id.clone(),
                run_id: self.row.run_id.clone(),
                next_event_id: self.row.next_event_id,
                closed: !self.is_open(),
            });
        }
        Ok(())
    }

    /// Links this run to the workflow id's previous latest run, so that retried requests can be traced to earlier runs.
    fn set_replaced_run(&mut self, ctx: &Context<'_, '_>) -> Decided<()> {
        if self.is_open() && self.row.replaced_run_id.is_empty() {
            let latest = tables::current(ctx.txn, &self.row.namespace_id, &self.row.workflow_id)?;
            let replaced = latest.map(|latest| latest.run_id).filter(|run_id| *run_id != self.row.run_id);
            self.row.replaced_run_id = replaced.unwrap_or_default();
        }
        Ok(())
    }

    pub(crate) fn to_current(&self) -> state::Current {
        state::Current {
            run_id: self.row.run_id.clone(),
            status: self.row.status,
            create_request_id: self.row.create_request_id.clone(),
            start_time: self.row.start_time,
            close_time: self.row.close_time,
            first_run_id: self.row.first_run_id.clone(),
        }
    }
}

pub(super) fn refusal_of(call: &state::RecentOp) -> Reject {
    let (message, detail) = (call.refused_message.clone(), call.refused_detail.clone());
    Reject(Box::new(op::Reject { code: call.refused_code, message, detail, ..Default::default() }))
}

fn new_event(attributes: Attributes, extras: Extras, time: i64) -> HistoryEvent {
    HistoryEvent {
        event_time: Some(timestamp(time)),
        event_type: events::event_type(&attributes) as i32,
        worker_may_ignore: events::worker_may_ignore(&attributes),
        attributes: Some(attributes),
        user_metadata: extras.user_metadata,
        links: extras.links,
        event_group_markers: extras.event_group_markers,
        ..Default::default()
    }
}

/// Loads a run that must exist.
pub fn stored(ctx: &Context<'_, '_>, key: RunKey) -> Decided<Run> {
    let row = tables::run(ctx.txn, key)?.ok_or_else(|| crate::Fault::corrupt("run row", "missing"))?;
    Ok(Run::new(key, row))
}

/// Returns the open run that awaits the result of the given run's event `event_id`: that run itself, or a run that
/// resets have created from it and that has kept the event.
pub fn open_run_for_event(
    kv: &dyn Kv,
    namespace_id: &str,
    workflow_id: &str,
    run_id: &str,
    event_id: i64,
) -> Result<Option<Run>, crate::Fault> {
    let mut run = find(kv, namespace_id, workflow_id, run_id)?;
    for _ in 0..RESETS_FOLLOWED_MAX {
        let Some(closed) = run.as_ref().filter(|run| !run.is_open() && !run.row.reset_run_id.is_empty()) else { break };
        let made = find(kv, namespace_id, workflow_id, &closed.row.reset_run_id)?;
        run = made.filter(|made| event_id <= made.row.kept_event_id);
    }
    Ok(run.filter(Run::is_open))
}

/// Finds a run; an empty run id means the latest one.
pub fn find(kv: &dyn Kv, namespace_id: &str, workflow_id: &str, run_id: &str) -> Result<Option<Run>, crate::Fault> {
    let current;
    let run_id = if run_id.is_empty() {
        let Some(row) = tables::current(kv, namespace_id, workflow_id)? else { return Ok(None) };
        current = row.run_id;
        &current
    } else {
        run_id
    };
    let Some(key) = RunKey::new(namespace_id, workflow_id, run_id) else { return Ok(None) };
    let row = tables::run(kv, key)?;
    Ok(row
        .filter(|row| row.workflow_id == workflow_id && row.namespace_id == namespace_id)
        .map(|row| Run::new(key, row)))
}

/// Returns the NotFound error for a missing run, worded as in Temporal 1.31.
pub fn missing(workflow_id: &str, run_id: &str) -> Reject {
    if run_id.is_empty() {
        return Reject::not_found(format!("workflow not found for ID: {workflow_id}"));
    }
    Reject::not_found(format!("workflow execution not found for workflow ID \"{workflow_id}\" and run ID \"{run_id}\""))
}
