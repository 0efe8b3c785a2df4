//! Leaders' work for worker deployments (statemachine::deployment).
//!
//! ```text
//!   data shard's leader:    copies    the system shard's routing differs from the shard's ─► propose CopyRouting
//!                           reroute   a ready task waits for the wrong version            ─► propose Reroute
//!   system shard's leader:  drainage  is any open workflow pinned to an old version?      ─► propose SetDrainage
//! ```
//!
//! Each loop compares stored rows, so a new leader needs nothing from the previous one.

mod copies;
mod drainage;
mod reroute;

use std::sync::Arc;

pub(super) use copies::copy_routing;
pub(super) use drainage::check_drainage;
pub use drainage::has_pinned_workflows;
use everstep_cluster::{RouteError, Router, Target};
use proto::everstep::deployment::v1 as deployment;
pub(super) use reroute::reroute_tasks;
use statemachine::op::{Op, op};
use tokio::time::Instant;

use crate::passes::{CALL_TIMEOUT, Interrupted, repeat};

async fn propose(
    router: &Arc<Router>,
    shard: u32,
    (namespace_id, name): (&str, &str),
    kind: deployment::op::Kind,
) -> Result<(), RouteError> {
    let op =
        deployment::Op { namespace_id: namespace_id.into(), name: name.into(), kind: Some(kind), ..Default::default() };
    let op = Op { kind: Some(op::Kind::Deployment(op)) };
    let committed = router.propose(Target::Shard(shard), op, Instant::now() + CALL_TIMEOUT).await?;
    if let Some(statemachine::op::answer::Kind::Reject(reject)) = committed.answer.kind {
        tracing::warn!(shard, deployment = name, why = reject.message, "an update of a worker deployment was refused");
    }
    Ok(())
}
