//! Keeps a data shard's fences in step with the concurrency limits in the system shard, and finds the work that was running before
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_cluster::{Router, SYSTEM_SHARD, Target};
use statemachine::concurrency::op::Kind;
use statemachine::concurrency::{self, Adopt, CopyTypes, Fence, adopt, limits, queue_key};
use statemachine::op::{Op, answer};
use statemachine::system::queue_config::key_of;
use statemachine::{Fault, Kv, QueueKey, Rule, tables};
use tokio::time::Instant;

use crate::limits::{CHECK_INTERVAL, RECHECK_DELAY};
use crate::passes::{CALL_TIMEOUT, Interrupted};

/// Returns the time until the next comparison.
pub(crate) async fn update(shard: u32, router: &Arc<Router>) -> Result<Duration, Interrupted> {
    let wait = copy_if_different(shard, router).await?;
    let fences = router.directory.local(shard).map(|own| blocking::in_place(|| tables::fences(&own))).transpose()?;
    for fence in fences.into_iter().flatten().filter(|fence| fence.is_adopting) {
        adopt_running_work(shard, router, &fence).await?;
    }
    Ok(wait)
}

async fn adopt_running_work(shard: u32, router: &Arc<Router>, fence: &Fence) -> Result<(), Interrupted> {
    let Some(queue) = queue_key(fence.queue.as_ref()) else { return Ok(()) };
    let deadline = || Instant::now() + CALL_TIMEOUT;
    let propose = async |adoptees, is_finished| {
        let adopt = Kind::Adopt(Adopt { version: fence.version, adoptees, is_finished });
        let op = Op { kind: Some(concurrency::to_op(&queue, adopt)) };
        let committed = router.propose(Target::Shard(shard), op, deadline()).await?;
        Ok::<_, Interrupted>(matches!(committed.answer.kind, Some(answer::Kind::Done(_))))
    };
    for list in adopt::lists_of(&queue) {
        let mut after = None;
        loop {
            let own = router.read(Target::Shard(shard), deadline()).await?;
            if tables::fence(&own, &queue)?.as_ref() != Some(fence) {
                return Ok(());
            }
            let (found, next) = blocking::in_place(|| adopt::search(&own, (&queue, fence), *list, after.as_deref()))?;
            drop(own);
            match (found.is_empty(), next) {
                (true, None) => break,
                (true, next) => after = next,
                // A shard that refuses the op, such as a sealed one, gets it again in the next pass.
                (false, _) if !propose(found.clone(), false).await? => return Ok(()),
                (false, _) => {}
            }
        }
    }
    propose(Vec::new(), true).await.map(drop)
}

async fn copy_if_different(shard: u32, router: &Arc<Router>) -> Result<Duration, Interrupted> {
    let local = router.directory.local(shard).zip(router.directory.local(SYSTEM_SHARD));
    let local = local.map(|(own, system)| differences(&own, &system)).transpose()?;
    if !router.directory.format().has(Rule::KeyConcurrency) || local.is_some_and(|copies| copies.is_empty()) {
        return Ok(CHECK_INTERVAL);
    }
    // The fences are read first, so the limits are at least as new as those that the fences were made from.
    let deadline = || Instant::now() + CALL_TIMEOUT;
    let own = router.read(Target::Shard(shard), deadline()).await?;
    let system = router.read(Target::System, deadline()).await?;
    for (queue, copy) in differences(&own, &system)? {
        let op = Op { kind: Some(concurrency::to_op(&queue, Kind::Copy(copy))) };
        router.propose(Target::Shard(shard), op, deadline()).await?;
    }
    Ok(RECHECK_DELAY)
}

fn differences(own: &dyn Kv, system: &dyn Kv) -> Result<BTreeMap<QueueKey, CopyTypes>, Fault> {
    let (fences, configs) =
        blocking::in_place(|| (tables::fences(own), tables::queue_configs(system, None, usize::MAX)));
    let mut copies = BTreeMap::<_, CopyTypes>::new();
    for fence in fences? {
        copies.extend(
            queue_key(fence.queue.as_ref())
                .zip(Some(CopyTypes { replaces: Some(fence.version), ..Default::default() })),
        );
    }
    for row in configs? {
        let workflow_types = Vec::from_iter(limits::of_queue(&row).into_keys());
        if let Some(queue) = key_of(&row).filter(|_| !workflow_types.is_empty()) {
            let copy = copies.entry(queue).or_default();
            (copy.version, copy.workflow_types) = (row.limits_version, workflow_types);
        }
    }
    copies.retain(|_, copy| copy.workflow_types.is_empty() || copy.replaces != Some(copy.version));
    Ok(copies)
}
