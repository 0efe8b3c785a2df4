//! Standalone Nexus operations: operations that a client starts without a workflow.
//!
//! An execution has no history. Its row holds an [`Operation`] with the Scheduled event id 0, whose requests, retries
//! and timeouts are those of a workflow's operation. The start request is a second row, written once. Requests without
//! a run id apply to the operation id's latest run.

pub mod calls;
pub(crate) mod import;
mod list_entry;
pub mod progress;
pub mod removal;

pub use list_entry::{REQUEST_ID, SERVICE, status_of};
use proto::everstep::nexus::v1::{Execution as Row, Operation, Outcome, outcome};
use proto::temporal::api::enums::v1::NexusOperationExecutionStatus as Status;

use super::operation;
use crate::reject::Decided;
use crate::tables::{self, RunKey};
use crate::{Context, Effect, Fault, Kv, Reject};

/// The Scheduled event id of a standalone operation.
pub const NO_EVENT: i64 = 0;

pub struct Execution {
    pub key: RunKey,
    pub row: Row,
}

impl Execution {
    /// Finds an execution; an empty run id means the latest run.
    pub fn find(kv: &dyn Kv, namespace_id: &str, operation_id: &str, run_id: &str) -> Result<Option<Self>, Fault> {
        let run_id = match run_id {
            "" => tables::latest_operation(kv, namespace_id, operation_id)?.unwrap_or_default().run_id,
            given => given.to_owned(),
        };
        let Some(key) = RunKey::new(namespace_id, operation_id, &run_id) else { return Ok(None) };
        let is_named = |row: &Row| !row.deleted && row.namespace_id == namespace_id && row.operation_id == operation_id;
        Ok(Self::stored(kv, key)?.filter(|found| is_named(&found.row)))
    }

    pub fn load(kv: &dyn Kv, namespace_id: &str, operation_id: &str, run_id: &str) -> Decided<Self> {
        let missing = || Reject::not_found(format!("operation not found for ID: {operation_id}"));
        Ok(Self::find(kv, namespace_id, operation_id, run_id)?.ok_or_else(missing)?)
    }

    pub fn stored(kv: &dyn Kv, key: RunKey) -> Result<Option<Self>, Fault> {
        Ok(tables::operation_execution(kv, key)?.map(|row| Self { key, row }))
    }

    pub fn is_open(&self) -> bool {
        self.row.status() == Status::Running
    }

    /// Returns the operation while it is pending.
    pub fn pending(&self) -> Option<&Operation> {
        self.row.operation.as_ref().filter(|_| self.is_open())
    }

    /// Removes the operation's deadline and due request, and returns it for a change. [`Self::store`] arms it again.
    fn disarm(&mut self, ctx: &mut Context<'_, '_>) -> &mut Operation {
        if let Some(row) = self.pending() {
            operation::disarm(ctx.txn, self.key, &self.row.namespace_id, row);
        }
        self.row.operation.get_or_insert_default()
    }

    /// Closes and stores a disarmed execution.
    fn close(mut self, ctx: &mut Context<'_, '_>, status: Status, outcome: outcome::Kind) -> Decided<()> {
        self.row.set_status(status);
        self.row.close_time = ctx.now;
        self.row.outcome = Some(Outcome { kind: Some(outcome) });
        let operation = self.row.operation.get_or_insert_default();
        (operation.ready_time, operation.backing_off) = (0, false);
        removal::arm(ctx, &mut self)?;
        list_entry::close(ctx, &self)?;
        self.store(ctx);
        Ok(())
    }

    /// Stores the execution, and wakes the callers that wait for a change.
    fn store(mut self, ctx: &mut Context<'_, '_>) {
        if let Some(row) = self.pending() {
            operation::arm(ctx.txn, self.key, &self.row.namespace_id, row);
        }
        self.row.writes += 1;
        tables::put_operation_execution(ctx.txn, self.key, &self.row);
        self.announce(ctx);
    }

    fn announce(self, ctx: &mut Context<'_, '_>) {
        let closed = !self.is_open();
        let Row { namespace_id, operation_id: workflow_id, run_id, writes: next_event_id, .. } = self.row;
        ctx.txn.effect(Effect::RunChanged { namespace_id, workflow_id, run_id, next_event_id, closed });
    }
}
