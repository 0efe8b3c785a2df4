//! Finds the ready tasks that have waited for long, and proposes why: for a worker, a place or a rate. A task that only waits for
//! its turn among busy workers is in no trouble.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::blocking;
use everstep_cluster::{Router, SYSTEM_SHARD};
use everstep_matching::Matching;
use everstep_reads::attention::{WAIT_MIN, is_recent_poll};
use statemachine::concurrency::limits;
use statemachine::deployment::version::task_queue_of;
use statemachine::op::{NoteWait, op};
use statemachine::state::ReadyTask;
use statemachine::tables::{self, ReadyKey};
use statemachine::trouble::Kind;
use statemachine::{Fault, Kv, QueueKey, Rule, TaskType};
use tokio::time::sleep;

use crate::passes::Interrupted;

/// The pause after all queues have had their turns, and the one after each page.
const INTERVAL: Duration = Duration::from_secs(2);
const PAGE_PAUSE: Duration = Duration::from_millis(50);
const PAGE_ROWS: usize = 500;

/// Runs while this node leads the data shard.
pub(crate) async fn note_waits(shard: u32, router: Arc<Router>, matching: Matching) {
    router.directory.until_format_has(Rule::Troubles).await;
    // After a restart, the workers need a moment to poll again.
    sleep(2 * INTERVAL).await;
    let mut positions = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        match round(shard, &router, &matching, &positions).await {
            Ok(next) => positions = next,
            Err(error) => tracing::debug!(shard, %error, "cannot note why tasks wait; retrying"),
        }
    }
}

/// Where the next page of each long queue begins, by the key that ends the queue.
type Positions = BTreeMap<Vec<u8>, Vec<u8>>;

/// Looks at one page of each queue.
async fn round(
    shard: u32,
    router: &Router,
    matching: &Matching,
    positions: &Positions,
) -> Result<Positions, Interrupted> {
    let (mut from, mut next) = (Vec::new(), Positions::new());
    loop {
        let Some(rows) = router.directory.local(shard) else { return Ok(next) };
        let Some((first, _)) = blocking::in_place(|| ReadyKey::first_of_shard(&rows, Some(&from)))? else {
            return Ok(next);
        };
        from = first.after_queue();
        let begin = positions.get(&from).cloned().unwrap_or_else(|| first.encode());
        let (page, after) = blocking::in_place(|| page(&rows, &begin, &from, router.directory.time(shard) - WAIT_MIN))?;
        next.extend(after.map(|after| (from.clone(), after)));
        drop(rows);
        if page.is_empty() {
            continue;
        }
        if let Some(kind) = reason(router, matching, &first.queue).await? {
            let note = |(key, row): (ReadyKey, ReadyTask)| {
                op::Kind::NoteWait(NoteWait { task: Some(key.to_task(&row)), lane: key.lane, kind: kind.into() })
            };
            super::propose_all(shard, router, page.into_iter().map(note).collect()).await?;
        }
        sleep(PAGE_PAUSE).await;
    }
}

type Page = (Vec<(ReadyKey, ReadyTask)>, Option<Vec<u8>>);

/// Returns the tasks of a page that were ready before `since` and are not noted yet, and where the next page begins.
fn page(rows: &dyn Kv, from: &[u8], to: &[u8], since: i64) -> Result<Page, Fault> {
    let mut found = ReadyKey::between(rows, from, to, PAGE_ROWS)?;
    let next = found.get(PAGE_ROWS - 1).map(|(key, _)| key.encode());
    // Sticky tasks move to the normal queue by themselves, and standalone activities have no attributes for trouble.
    found.retain(|(key, row)| {
        key.ready_time <= since
            && !row.is_noted
            && !row.awaits_place
            && row.normal_queue.is_empty()
            && key.scheduled_event_id != 0
    });
    Ok((found, next))
}

async fn reason(router: &Router, matching: &Matching, queue: &QueueKey) -> Result<Option<Kind>, Fault> {
    let last_poll = matching.last_poll(std::slice::from_ref(queue)).await;
    if !last_poll.time.is_some_and(|time| is_recent_poll(time, everstep_cluster::now())) {
        return Ok((!last_poll.is_partial).then_some(Kind::WaitsForWorker));
    }
    let Some(system) = router.directory.local(SYSTEM_SHARD) else { return Ok(None) };
    let row = tables::queue_config(&system, &QueueKey { name: task_queue_of(&queue.name).into(), ..queue.clone() })?
        .unwrap_or_default();
    let is_limited = queue.task_type == TaskType::Activity && !limits::of_queue(&row).is_empty();
    let rates =
        row.config.into_iter().flat_map(|config| [config.queue_rate_limit, config.fairness_keys_rate_limit_default]);
    let has_rate = rates.flatten().any(|rate| rate.rate_limit.is_some());
    Ok(is_limited.then_some(Kind::WaitsForPlace).or(has_rate.then_some(Kind::WaitsForRate)))
}
