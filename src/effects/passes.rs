//! Repeats a leader's pass over stored rows whenever they may have changed.

use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::{FetchError, RouteError};
use statemachine::Fault;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Timeout of one proposal or read barrier.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Changes often come several in a row. A pass waits for this long, so that it covers them all.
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
pub(crate) async fn repeat<F>(shard: u32, changed: Arc<Notify>, pass: impl Fn() -> F)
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
                tracing::debug!(shard, %error, "a leader's pass was interrupted; retrying");
                sleep(RETRY_DELAY).await;
            }
            Err(Interrupted::Fault(fault)) => {
                tracing::error!(shard, %fault, "cannot read the worker deployments or the settings");
                sleep(CALL_TIMEOUT).await;
            }
        }
    }
}
