//! A schedule while an operation is changing it.

use proto::everstep::schedule::v1::{Action, ActionRef, RecentCall, Schedule as Row, WaitingStart};
use proto::temporal::api::common::v1::{Payload, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{
    IndexedValueType, ScheduleOverlapPolicy as Policy, WorkflowExecutionStatus as Status,
};
use proto::temporal::api::schedule::v1::schedule_action::Action as ActionKind;
use proto::temporal::api::schedule::v1::{SchedulePolicies, ScheduleSpec, ScheduleState};
use proto::temporal::api::workflow::v1::{NewWorkflowExecutionInfo, WorkflowExecutionInfo};

use super::spec::Times;
use super::{RECENT_MAX, WAITING_MAX};
use crate::reject::Decided;
use crate::tables::{self, DeadlineKey, DeadlineKind, List, RunKey, VisibleKey};
use crate::time::timestamp;
use crate::time_zones::{Rules, Zone};
use crate::visibility::attributes::type_name;
use crate::{Context, Effect, Fault, Kv, Reject, ScheduleEvent, outbox, visibility};

/// Number of requests that a schedule remembers to recognise retries. A request is retried for up to half a minute.
const CALLS_MAX: usize = 128;
/// Workflow type that Temporal gives its schedules in lists.
const TYPE: &str = "temporal-sys-scheduler-workflow";
/// Search attribute that tells whether a schedule is paused.
pub const PAUSED: &str = "TemporalSchedulePaused";

#[derive(Debug, Clone)]
pub struct Schedule {
    pub key: RunKey,
    pub row: Row,
}

impl Schedule {
    /// Returns the schedule with this key, even if it is deleted.
    pub fn stored(kv: &dyn Kv, key: RunKey) -> Result<Option<Self>, Fault> {
        Ok(tables::schedule(kv, key)?.map(|row| Self { key, row }))
    }

    /// Returns the schedule with this id, even if it is deleted.
    pub fn stored_by_id(kv: &dyn Kv, namespace_id: &str, schedule_id: &str) -> Result<Option<Self>, Fault> {
        match tables::schedule_by_id(kv, namespace_id, schedule_id)? {
            Some(key) => Self::stored(kv, key),
            None => Ok(None),
        }
    }

    /// Returns the schedule with this id, or a NOT_FOUND Reject if it is missing or deleted.
    pub fn load(kv: &dyn Kv, namespace_id: &str, schedule_id: &str) -> Decided<Self> {
        let found = Self::stored_by_id(kv, namespace_id, schedule_id)?.filter(|found| !found.is_deleted());
        found.ok_or_else(|| Reject::not_found("schedule not found").into())
    }

    /// Returns the schedule that an action belongs to, unless it is deleted.
    pub fn of_action(kv: &dyn Kv, namespace_id: &str, action: &ActionRef) -> Result<Option<Self>, Fault> {
        let Some(key) = RunKey::new(namespace_id, &action.schedule_id, &action.id) else { return Ok(None) };
        Ok(Self::stored(kv, key)?.filter(|found| !found.is_deleted()))
    }

    pub fn is_deleted(&self) -> bool {
        self.row.delete_time != 0
    }

    pub fn namespace_id(&self) -> &str {
        self.row.namespace.as_ref().map(|namespace| namespace.id.as_str()).unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        self.row.namespace.as_ref().map(|namespace| namespace.name.as_str()).unwrap_or_default()
    }

    /// Returns whether a request with this op id or request id was applied before, and remembers the request if not.
    pub fn seen_before(&mut self, op_id: &[u8], request_id: &str) -> bool {
        let is_same = |call: &RecentCall| {
            call.op_id == op_id && !op_id.is_empty() || call.request_id == request_id && !request_id.is_empty()
        };
        if self.row.calls.iter().any(is_same) {
            return true;
        }
        if self.row.calls.len() >= CALLS_MAX {
            self.row.calls.remove(0);
        }
        self.row.calls.push(RecentCall { op_id: op_id.to_vec().into(), request_id: request_id.into() });
        false
    }

    // ---- definition ----

    pub fn spec(&self) -> ScheduleSpec {
        self.row.schedule.as_ref().and_then(|schedule| schedule.spec.clone()).unwrap_or_default()
    }

    /// Returns the times of the specification, or `None` if the shard does not know its time zone.
    pub fn times(&self, rules: Rules<'_>) -> Result<Option<Times>, Fault> {
        let seed = format!("{}-{}", self.namespace_id(), self.row.schedule_id);
        Times::new(&self.spec(), &seed, rules)
    }

    /// Returns whether the schedule's times depend on the shard's time zone database.
    pub fn has_named_zone(&self) -> bool {
        let spec = self.row.schedule.as_ref().and_then(|schedule| schedule.spec.as_ref());
        spec.is_some_and(|spec| spec.timezone_data.is_empty() && !Zone::means_utc(&spec.timezone_name))
    }

    pub fn policies(&self) -> SchedulePolicies {
        self.row.schedule.as_ref().and_then(|schedule| schedule.policies).unwrap_or_default()
    }

    pub fn state(&mut self) -> &mut ScheduleState {
        self.row.schedule.get_or_insert_default().state.get_or_insert_default()
    }

    pub fn is_paused(&self) -> bool {
        self.row.schedule.as_ref().and_then(|schedule| schedule.state.as_ref()).is_some_and(|state| state.paused)
    }

    /// Returns the workflow to start.
    pub fn workflow(&self) -> Option<&NewWorkflowExecutionInfo> {
        match self.row.schedule.as_ref()?.action.as_ref()?.action.as_ref()? {
            ActionKind::StartWorkflow(workflow) => Some(workflow),
        }
    }

    /// Marks all nominal times up to `nominal` as handled.
    pub fn set_handled(&mut self, nominal: i64) {
        self.row.handled = nominal;
        self.row.next_due = 0;
    }

    /// Returns whether the schedule may act at its times: it is not paused and has actions left.
    pub fn may_act(&self) -> bool {
        let state = self.row.schedule.as_ref().and_then(|schedule| schedule.state.as_ref());
        state.is_none_or(|state| !state.paused && (!state.limited_actions || state.remaining_actions > 0))
    }

    /// Uses up one of the schedule's remaining actions; manual starts are free. Returns false if the schedule is paused
    /// or has no actions left.
    pub fn use_action(&mut self, start: &WaitingStart) -> bool {
        if start.manual {
            return true;
        }
        if !self.may_act() {
            return false;
        }
        if self.state().limited_actions {
            self.state().remaining_actions -= 1;
            self.row.conflict_token += 1;
        }
        true
    }

    /// Appends an action to the waiting list. If the list is full, the action is dropped and counted.
    pub fn wait(&mut self, ctx: &mut Context<'_, '_>, start: WaitingStart) {
        if self.row.waiting.len() < WAITING_MAX {
            return self.row.waiting.push(start);
        }
        self.row.buffer_dropped += 1;
        self.count(ctx, ScheduleEvent::BufferOverrun);
    }

    pub fn count(&self, ctx: &mut Context<'_, '_>, what: ScheduleEvent) {
        ctx.txn.effect(Effect::ScheduleCounted { namespace: self.namespace().into(), what });
    }

    /// Resolves an action's overlap policy: an unspecified policy means the schedule's policy.
    pub fn resolved(&self, policy: Policy) -> Policy {
        match policy {
            Policy::Unspecified => self.policies().overlap_policy(),
            given => given,
        }
    }

    // ---- actions ----

    /// Returns the number of workflows whose start is not reported yet.
    pub fn starting(&self) -> usize {
        self.row.actions.iter().filter(|action| is_starting(action)).count()
    }

    /// Returns whether other actions must wait for the end of a workflow.
    pub fn is_busy(&self) -> bool {
        self.row.actions.iter().any(|action| is_open(action) && !action.overlapping)
    }

    /// Returns whether a workflow of the schedule is open, or more are to be started.
    pub fn has_work(&self) -> bool {
        let row = &self.row;
        row.actions.iter().any(is_open) || !row.waiting.is_empty() || !row.backfills.is_empty()
    }

    /// Forgets all but the latest `RECENT_MAX` started actions. Open workflows that block other actions are kept.
    pub fn forget_actions(&mut self) {
        let started = self.row.actions.iter().filter(|action| !is_starting(action)).count();
        let mut old = started.saturating_sub(RECENT_MAX);
        self.row.actions.retain(|action| {
            let is_old = old > 0 && !is_starting(action);
            old -= usize::from(is_old);
            !is_old || is_open(action) && !action.overlapping
        });
    }

    // ---- rows ----

    fn visible_key(&self) -> VisibleKey {
        let list = List::Schedules.id(self.namespace_id());
        VisibleKey { list, closed: false, time: self.row.create_time, run: self.key }
    }

    /// Writes the schedule's visibility row, with the fields that queries can filter on. Lists read the other fields
    /// from the schedule's own row.
    pub fn write_visible(&self, ctx: &mut Context<'_, '_>) -> Result<(), Fault> {
        let row = &self.row;
        let mut attributes = row.search_attributes.clone().unwrap_or_default();
        let paused = payload(IndexedValueType::Bool, &self.is_paused().into());
        attributes.indexed_fields.insert(PAUSED.into(), paused);
        let run_id = tables::id_text(&self.key.run);
        let info = WorkflowExecutionInfo {
            execution: Some(WorkflowExecution { workflow_id: row.schedule_id.clone(), run_id }),
            r#type: Some(WorkflowType { name: TYPE.into() }),
            start_time: Some(timestamp(row.create_time)),
            execution_time: Some(timestamp(row.create_time)),
            status: Status::Running as i32,
            search_attributes: Some(attributes),
            ..Default::default()
        };
        let key = self.visible_key();
        visibility::set(ctx, Some(key), Some((key, info)))
    }

    /// Stores the schedule and sets its deadline to `wake_time`; 0 means never.
    pub fn store(mut self, ctx: &mut Context<'_, '_>, wake_time: i64) {
        if self.row.wake_time != wake_time {
            self.disarm(ctx);
            self.row.wake_time = wake_time;
            if wake_time != 0 {
                self.deadline().put(ctx.txn, "");
            }
        }
        tables::put_schedule(ctx.txn, self.namespace_id(), self.key, &self.row);
    }

    fn deadline(&self) -> DeadlineKey {
        DeadlineKey { due: self.row.wake_time, kind: DeadlineKind::Schedule, run: self.key, entity: 0, stamp: 0 }
    }

    fn disarm(&self, ctx: &mut Context<'_, '_>) {
        if self.row.wake_time != 0 {
            self.deadline().delete(ctx.txn);
        }
    }

    /// Removes the schedule's visibility row, and withdraws its undelivered start messages.
    pub fn retire(&self, ctx: &mut Context<'_, '_>) -> Result<(), Fault> {
        for action in self.row.actions.iter().filter(|action| is_starting(action)) {
            outbox::withdraw(ctx, action.outbox_id)?;
        }
        visibility::set(ctx, Some(self.visible_key()), None)
    }

    /// Deletes all rows of the schedule.
    pub fn remove(self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        self.retire(ctx)?;
        self.disarm(ctx);
        tables::delete_schedule(ctx.txn, self.namespace_id(), self.key, &self.row.schedule_id);
        Ok(())
    }
}

/// Returns whether the start of the workflow is not reported yet.
pub fn is_starting(action: &Action) -> bool {
    action.status() == Status::Unspecified
}

/// Returns whether the workflow is starting or running.
pub fn is_open(action: &Action) -> bool {
    matches!(action.status(), Status::Unspecified | Status::Running)
}

/// Encodes a search attribute's value as a typed payload.
pub fn payload(kind: IndexedValueType, value: &serde_json::Value) -> Payload {
    let text = |text: &'static str| bytes::Bytes::from_static(text.as_bytes());
    Payload {
        metadata: [("encoding".into(), text("json/plain")), ("type".into(), text(type_name(kind)))].into(),
        data: value.to_string().into(),
        ..Default::default()
    }
}
