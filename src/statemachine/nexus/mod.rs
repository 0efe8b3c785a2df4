//! Nexus: endpoints, and the operations that workflows call through them.
//!
//! ```text
//!   command ─► SCHEDULED ─► effects: start request ─► Settle ─► an outcome ─────────────────────► ended
//!                 ▲                                     │ └───► STARTED ─► the handler's callback ─► Complete ─► ended
//!                 └──────── the backoff ends ─── BACKING_OFF
//! ```
//!
//! A timeout ends an operation in any state. A cancel request waits until the operation has started, and is then sent
//! and retried like the start request.
//!
//! Requests are delivered at least once, always with the operation's request id. An operation's row is deleted with its
//! last event, so whatever arrives after the first outcome has no effect.

pub mod command;
pub mod endpoint;
pub mod evolve;
pub mod operation;
pub mod progress;
pub mod reset;
pub mod standalone;
#[cfg(test)]
mod tests;

use proto::everstep::nexus::v1::{Op, OperationRef, op::Kind};

use crate::op::{Done, answer};
use crate::op_metadata::Purpose;
use crate::reject::Decided;
use crate::system::calls::once;
use crate::{Context, Reject};

pub fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    let done = |()| answer::Kind::Done(Done {});
    match op.kind.as_ref().ok_or_else(|| Reject::invalid_argument("unknown Nexus op"))? {
        Kind::CreateEndpoint(op) => once(ctx, |ctx| endpoint::create(ctx, op)),
        Kind::UpdateEndpoint(op) => once(ctx, |ctx| endpoint::update(ctx, op)),
        Kind::DeleteEndpoint(op) => once(ctx, |ctx| endpoint::delete(ctx, op)),
        Kind::AllowCallers(op) => once(ctx, |ctx| endpoint::allow_callers(ctx, op)),
        Kind::Settle(op) => progress::settle(ctx, op).map(done),
        Kind::Complete(op) => Ok(progress::complete(ctx, op)?.map_or(done(()), Into::into)),
        Kind::DropRequest(op) => progress::drop_request(ctx, &op.key).map(done),
        Kind::Start(op) => standalone::calls::start(ctx, op),
        Kind::RequestCancel(op) => standalone::calls::request_cancel(ctx, op).map(done),
        Kind::Terminate(op) => standalone::calls::terminate(ctx, op).map(done),
        Kind::Delete(op) => standalone::calls::delete(ctx, op).map(done),
    }
}

pub(crate) fn purpose(op: &Op) -> Purpose {
    match op.kind {
        Some(Kind::Start(_)) => Purpose::New,
        Some(Kind::Terminate(_) | Kind::Delete(_) | Kind::DeleteEndpoint(_) | Kind::AllowCallers(_)) => Purpose::Upkeep,
        _ => Purpose::Running,
    }
}

/// Returns the operation whose workflow may get a task by this op.
pub(crate) fn caller_woken_by(op: &Op) -> Option<&OperationRef> {
    let of = match op.kind.as_ref()? {
        Kind::Settle(op) => op.operation.as_ref(),
        Kind::Complete(op) => op.operation.as_ref(),
        _ => None,
    };
    of.filter(|of| of.scheduled_event_id != standalone::NO_EVENT)
}
