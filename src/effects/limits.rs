//! Keeps a data shard's copy of the stored limits equal to the system shard's settings.

use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::{Router, Target};
use statemachine::op::{Op, op};
use statemachine::settings::{CLUSTER, copy_of};
use statemachine::tables;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::passes::{CALL_TIMEOUT, Interrupted, repeat};

/// Interval between comparisons, in case an Effect was lost.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// A copy has no effect if another leader's has overtaken it, so it is compared once more.
pub(crate) const RECHECK_DELAY: Duration = Duration::from_millis(200);

/// Runs while this node leads the data shard.
pub(crate) async fn copy_limits(shard: u32, router: Arc<Router>, changed: Arc<Notify>) {
    let pass = || async {
        let limits = copy_if_different(shard, &router).await?.min(crate::trouble::copy_hooks(shard, &router).await?);
        Ok(limits.min(crate::fences::update(shard, &router).await?))
    };
    repeat(shard, changed, pass).await;
}

async fn copy_if_different(shard: u32, router: &Arc<Router>) -> Result<Duration, Interrupted> {
    router.directory.update_settings();
    let local = router.directory.local(shard).map(|rows| tables::overrides(&rows, CLUSTER)).transpose()?;
    if local.is_some_and(|copy| copy.version == router.directory.live.version()) {
        return Ok(CHECK_INTERVAL);
    }
    // The copy is read first, so the system shard's row is at least as new as the one that the copy was made from.
    let deadline = Instant::now() + CALL_TIMEOUT;
    let copy = tables::overrides(&router.read(Target::Shard(shard), deadline).await?, CLUSTER)?;
    let settings = tables::settings(&router.read(Target::System, deadline).await?)?;
    if copy.version != settings.version {
        let op = Op { kind: Some(op::Kind::CopyLimits(copy_of(settings, copy.version))) };
        router.propose(Target::Shard(shard), op, deadline).await?;
    }
    Ok(RECHECK_DELAY)
}
