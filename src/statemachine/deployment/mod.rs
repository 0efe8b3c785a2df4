//! Worker deployments: which version of the workers gets a task.
//!
//! ```text
//!   system shard   Deployment, Routing ── CopyRouting ──► data shard   Routing ──► route: task ─► a version's queue
//!        ▲                                                    │
//!        └──────── SetDrainage ◄── any open pinned run? ──────┘
//! ```
//!
//! The system shard owns deployments (`manage`, `promote`). Each data shard's leader keeps a copy of their routing in
//! its own shard (`routing`), so that `apply` can route tasks by stored rows alone (`route`). Each version has a queue
//! of its own for every task queue that it polls, and a ready task's row is in exactly one of those queues.
//!
//! A task starts only for a worker of the version that it is routed to at that moment. So a ready task that a change
//! of routing has left in the wrong queue never reaches the wrong worker; the leader moves it with a `Reroute` op.

pub mod evolve;
mod fingerprint;
mod import;
pub mod inherit;
mod manage;
pub mod overrides;
pub mod polled;
mod promote;
pub mod reroute;
pub mod route;
pub mod routing;
pub mod transition;
pub mod version;

pub use manage::{MORE_QUEUES_MAX, deployment_not_found, is_too_many_versions, version_not_found};
use proto::everstep::deployment::v1::Op;
use proto::everstep::deployment::v1::op::Kind;
pub use version::Version;

use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::system::calls::once;
use crate::{Context, Reject};

pub fn decide(ctx: &mut Context<'_, '_>, op: &Op) -> Decided<answer::Kind> {
    let done = |()| answer::Kind::Done(Done {});
    let answered = answer::Kind::Deployment;
    match op.kind.as_ref().ok_or_else(|| Reject::invalid_argument("unknown operation on a worker deployment"))? {
        Kind::Create(create) => once(ctx, |ctx| manage::create(ctx, op, create).map(answered)),
        Kind::CreateVersion(create) => once(ctx, |ctx| manage::create_version(ctx, op, create).map(done)),
        Kind::Register(register) => manage::register(ctx, op, register).map(done),
        Kind::SetCurrent(set) => once(ctx, |ctx| promote::set_current(ctx, op, set).map(answered)),
        Kind::SetRamping(set) => once(ctx, |ctx| promote::set_ramping(ctx, op, set).map(answered)),
        Kind::SetManager(set) => once(ctx, |ctx| manage::set_manager(ctx, op, set).map(answered)),
        Kind::UpdateMetadata(update) => once(ctx, |ctx| manage::update_metadata(ctx, op, update).map(done)),
        Kind::DeleteVersion(delete) => once(ctx, |ctx| manage::delete_version(ctx, op, delete).map(done)),
        Kind::Delete(_) => once(ctx, |ctx| manage::delete(ctx, op).map(done)),
        Kind::SetDrainage(set) => promote::set_drainage(ctx, op, set).map(done),
        Kind::Purge(_) => manage::purge(ctx, op).map(done),
        Kind::Import(import) => import::decide(ctx, op, import).map(done),
        Kind::CopyRouting(copy) => routing::copy(ctx, op, copy).map(done),
        Kind::Reroute(task) => reroute::decide(ctx, &op.namespace_id, task).map(done),
    }
}
