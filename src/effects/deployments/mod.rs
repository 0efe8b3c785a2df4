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
use std::time::Duration;

pub(super) use copies::copy_routing;
pub(super) use drainage::check_drainage;
pub use drainage::has_pinned_workflows;
use everstep_cluster::{FetchError, RouteError, Router, Target};
use proto::everstep::deployment::v1 as deployment;
pub(super) use reroute::reroute_tasks;
use statemachine::op::{op, Op};
use statemachine::Fault;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout, Instant};

/// Timeout of one proposal or read barrier.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A new version causes several changes in a row. A pass waits for this long, so that it covers them all.
const SETTLE_TIME: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Why a pass over a shard's rows did not finish.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Interrupted {
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

/// Runs a pass now, after each change, and when the time that the previous pass returned is over.
async fn repeat<F>(shard: u32, changed: Arc<Notify>, pass: impl Fn() -> F)
where
    F: std::future::Future<Output = Result<Duration, Interrupted>>,
{
    loop {
        match pass().await {
            Ok(wait) => {
                timeout(wait, changed.notified()).await.ok();
                sleep(SETTLE_TIME).await;
            }
            Err(error @ (Interrupted::Route(_) | Interrupted::Fetch(_))) => {
                tracing::debug!(shard, %error, "work for worker deployments was interrupted; retrying");
                sleep(RETRY_DELAY).await;
            }
            Err(Interrupted::Fault(fault)) => {
                tracing::error!(shard, %fault, "cannot read the worker deployments");
                sleep(CALL_TIMEOUT).await;
            }
        }
    }
}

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
