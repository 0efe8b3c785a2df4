//! Gauges for the number and age of ready tasks per queue. Each node reports the shards that it leads, so the backlog
//! of a queue is the sum over all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::telemetry::exporter::replace_queues;
use everstep_base::telemetry::tasks;
use everstep_base::{blocking, boxed};
use everstep_cluster::{Router, SYSTEM_SHARD, now};
use everstep_matching::Matching;
use futures::StreamExt;
use statemachine::deployment::version::task_queue_of;
use statemachine::tables::ReadyKey;
use statemachine::time::MINUTE;
use statemachine::{Fault, Kv, QueueKey, concurrency, tables};
use tokio::time::sleep;

const REPORT_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum number of queues reported per shard. Further queues are left out.
const QUEUES_MAX: usize = 256;
/// Maximum number of rows counted per shard. With more rows the gauges are lower bounds.
const ROWS_MAX: i64 = 200_000;

/// A queue has no poller if none has polled it for this long.
const NO_POLLER_TIME: i64 = 2 * MINUTE;

/// The number of waiting tasks that became ready in a span of time, by namespace and queue.
#[derive(Default)]
struct Added {
    during: std::ops::Range<i64>,
    tasks: BTreeMap<(String, QueueKey), u64>,
}

/// A backlog gauge's labels: namespace, task queue and task type.
type Queue = (String, String, &'static str);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Waiting {
    tasks: i64,
    /// Ready time of the oldest task.
    oldest: i64,
}

/// Updates the gauges regularly. Runs until dropped.
#[boxed]
pub async fn report_backlogs(router: Arc<Router>, matching: Matching) {
    // The pollers from before this node's start may be unknown.
    let mut since = now() + NO_POLLER_TIME;
    loop {
        sleep(REPORT_INTERVAL).await;
        let mut added = Added { during: since..now(), ..Default::default() };
        since = since.max(added.during.end);
        let led_shards = router.directory.data_shards().into_iter().filter(|&shard| router.directory.leads(shard));
        let led_shards: Vec<_> = led_shards.filter_map(|shard| router.directory.local(shard)).collect();
        let Some(system) = router.directory.local(SYSTEM_SHARD) else { continue };
        let read = blocking::spawn(move || {
            let (mut waiting, mut held) = (BTreeMap::new(), BTreeMap::new());
            for rows in &led_shards {
                add_shard(rows, &mut waiting, &mut added)?;
                add_holders(rows, &system, &mut held)?;
            }
            Ok::<_, Fault>((waiting, held, added))
        });
        match read.await {
            Ok(Ok((waiting, held, added))) => {
                replace_queues(|| {
                    waiting.iter().for_each(|(queue, waiting)| set(queue, *waiting));
                    for (queue, places) in &held {
                        metrics::gauge!("everstep_concurrency_places_held", labels(queue).iter()).set(*places as f64);
                    }
                });
                count_unpolled(&matching, added).await;
            }
            Ok(Err(fault)) => tracing::error!(%fault, "cannot count the ready tasks"),
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}

async fn count_unpolled(matching: &Matching, added: Added) {
    let count = |((namespace, queue), count): ((String, QueueKey), u64)| async move {
        if matching.last_poll(std::slice::from_ref(&queue)).await.time.is_none_or(|time| time < now() - NO_POLLER_TIME)
        {
            tasks::Queue { namespace: &namespace, name: task_queue_of(&queue.name), task_type: queue.task_type }
                .added_without_poller(count);
        }
    };
    futures::stream::iter(added.tasks).for_each_concurrent(16, count).await;
}

/// Adds the ready tasks of one shard. Leaves out sticky queues: their tasks move to the normal queue within seconds.
fn add_shard(rows: &dyn Kv, waiting: &mut BTreeMap<Queue, Waiting>, added: &mut Added) -> Result<(), Fault> {
    let (mut from, mut left) = (None, ROWS_MAX);
    let mut seen = BTreeSet::new();
    for _ in 0..QUEUES_MAX {
        let Some((first, row)) = ReadyKey::first_of_shard(rows, from.as_deref())? else { return Ok(()) };
        from = Some(first.after_queue());
        // A queue with fairness keys appears several times but is counted once.
        if !row.normal_queue.is_empty() || !seen.insert(first.queue.clone()) {
            continue;
        }
        let (kind, mut new) = (tasks::type_name(first.queue.task_type), 0);
        let entry = waiting.entry((row.namespace.clone(), task_queue_of(&first.queue.name).into(), kind)).or_default();
        ReadyKey::count(rows, &first.queue, &mut |_, ready_time| {
            entry.tasks += 1;
            new += u64::from(added.during.contains(&ready_time));
            entry.oldest = if entry.oldest == 0 { ready_time } else { entry.oldest.min(ready_time) };
            left -= 1;
            left > 0
        })?;
        if new > 0 {
            *added.tasks.entry((row.namespace, first.queue)).or_default() += new;
        }
        if left <= 0 {
            return Ok(());
        }
    }
    Ok(())
}

/// Adds the places that are held in one shard under concurrency limits.
fn add_holders(rows: &dyn Kv, system: &dyn Kv, held: &mut BTreeMap<Queue, u64>) -> Result<(), Fault> {
    for fence in tables::fences(rows)?.iter().take(QUEUES_MAX) {
        let Some(queue) = concurrency::queue_key(fence.queue.as_ref()) else { continue };
        let Some(namespace) = tables::namespace(system, &queue.namespace_id)?.and_then(|row| row.info) else {
            continue;
        };
        let places = held.entry((namespace.name, queue.name.clone(), tasks::type_name(queue.task_type))).or_default();
        for workflow_type in &fence.workflow_types {
            *places += tables::holder_count(rows, &queue, workflow_type, None)?;
        }
    }
    Ok(())
}

fn labels((namespace, queue, kind): &Queue) -> [metrics::Label; 4] {
    [
        tasks::user_label("namespace", namespace.clone()),
        tasks::user_label("taskqueue", queue.clone()),
        metrics::Label::from_static_parts("task_type", kind),
        metrics::Label::from_static_parts("service_name", "matching"),
    ]
}

fn set(queue: &Queue, waiting: Waiting) {
    let (labels, age) = (labels(queue), if waiting.oldest > 0 { (now() - waiting.oldest).max(0) } else { 0 });
    metrics::gauge!("approximate_backlog_count", labels.iter()).set(waiting.tasks as f64);
    metrics::gauge!("approximate_backlog_age_seconds", labels.iter()).set(age as f64 / 1e9);
}

#[cfg(test)]
mod tests {
    use statemachine::tables::RunKey;
    use statemachine::{MemoryKv, TaskType, Txn, state};

    use super::*;

    #[test]
    fn a_queue_is_counted_with_its_lanes_and_sticky_ones_are_not() {
        let empty = MemoryKv::default();
        let mut txn = Txn::new(&empty);
        let namespace_id = "32049b68-7872-4094-8e63-d0dd59896a83";
        let mut put = |name: &str, lane: &str, time: i64, normal_queue: &str| {
            let queue =
                QueueKey { namespace_id: namespace_id.into(), task_type: TaskType::Workflow, name: name.into() };
            let run = RunKey { slot: 1, run: [7; 16] };
            let key = ReadyKey { queue, priority: 3, lane: lane.into(), ready_time: time, run, scheduled_event_id: 1 };
            let row = state::ReadyTask {
                namespace: "default".into(),
                normal_queue: normal_queue.into(),
                ..Default::default()
            };
            key.put(&mut txn, &row);
        };
        put("q", "", 30, "");
        put("q", "a", 10, "");
        put("q", "b", 20, "");
        put("sticky", "", 5, "q");
        put("r", "", 40, "");
        let mut kv = MemoryKv::default();
        kv.write(txn.into_writes());
        let mut waiting = BTreeMap::new();
        let mut added = Added { during: 20..40, ..Default::default() };
        add_shard(&kv, &mut waiting, &mut added).expect("readable");
        assert_eq!(Vec::from_iter(added.tasks.into_values()), [2]);
        let queue = |name: &str| ("default".to_owned(), name.to_owned(), "Workflow");
        let expected = [(queue("q"), Waiting { tasks: 3, oldest: 10 }), (queue("r"), Waiting { tasks: 1, oldest: 40 })];
        assert_eq!(waiting, BTreeMap::from(expected));
    }
}
