//! Gauges for the number and age of ready tasks per queue. Each node reports the shards that it leads, so the backlog
//! of a queue is the sum over all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::telemetry::exporter::replace_queues;
use everstep_base::{blocking, boxed};
use everstep_cluster::{now, Router};
use statemachine::deployment::version::task_queue_of;
use statemachine::tables::ReadyKey;
use statemachine::{Fault, Kv, TaskType};
use tokio::time::sleep;

const REPORT_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum number of queues reported per shard. Further queues are left out.
const QUEUES_MAX: usize = 256;
/// Maximum number of rows counted per shard. With more rows the gauges are lower bounds.
const ROWS_MAX: i64 = 200_000;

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
pub async fn report_backlogs(router: Arc<Router>) {
    loop {
        sleep(REPORT_INTERVAL).await;
        let led_shards = router.directory.data_shards().into_iter().filter(|&shard| router.directory.leads(shard));
        let led_shards: Vec<_> = led_shards.filter_map(|shard| router.directory.local(shard)).collect();
        let read = blocking::spawn(move || {
            let mut waiting = BTreeMap::new();
            led_shards.iter().try_for_each(|rows| add_shard(rows, &mut waiting)).map(|()| waiting)
        });
        match read.await {
            Ok(Ok(waiting)) => replace_queues(|| waiting.iter().for_each(|(queue, waiting)| set(queue, *waiting))),
            Ok(Err(fault)) => tracing::error!(%fault, "cannot count the ready tasks"),
            // The runtime is shutting down.
            Err(_) => return,
        }
    }
}

/// Adds the ready tasks of one shard. Leaves out sticky queues: their tasks move to the normal queue within seconds.
fn add_shard(rows: &dyn Kv, waiting: &mut BTreeMap<Queue, Waiting>) -> Result<(), Fault> {
    let (mut from, mut left) = (None, ROWS_MAX);
    let mut seen = BTreeSet::new();
    for _ in 0..QUEUES_MAX {
        let Some((first, row)) = ReadyKey::first_of_shard(rows, from.as_deref())? else { return Ok(()) };
        from = Some(first.after_queue());
        // A queue with fairness keys appears several times but is counted once.
        if !row.normal_queue.is_empty() || !seen.insert(first.queue.clone()) {
            continue;
        }
        let kind = match first.queue.task_type {
            TaskType::Workflow => "Workflow",
            TaskType::Activity => "Activity",
            TaskType::Nexus => "Nexus",
        };
        let entry = waiting.entry((row.namespace, task_queue_of(&first.queue.name).into(), kind)).or_default();
        ReadyKey::count(rows, &first.queue, &mut |_, ready_time| {
            entry.tasks += 1;
            entry.oldest = if entry.oldest == 0 { ready_time } else { entry.oldest.min(ready_time) };
            left -= 1;
            left > 0
        })?;
        if left <= 0 {
            return Ok(());
        }
    }
    Ok(())
}

fn set((namespace, queue, kind): &Queue, waiting: Waiting) {
    let age = if waiting.oldest > 0 { (now() - waiting.oldest).max(0) } else { 0 };
    let labels = [
        metrics::Label::new("namespace", namespace.clone()),
        metrics::Label::new("taskqueue", queue.clone()),
        metrics::Label::from_static_parts("task_type", kind),
    ];
    metrics::gauge!("approximate_backlog_count", labels.iter()).set(waiting.tasks as f64);
    metrics::gauge!("approximate_backlog_age_seconds", labels.iter()).set(age as f64 / 1e9);
}

#[cfg(test)]
mod tests {
    use statemachine::tables::RunKey;
    use statemachine::{state, MemoryKv, QueueKey, Txn};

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
        add_shard(&kv, &mut waiting).expect("readable");
        let queue = |name: &str| ("default".to_owned(), name.to_owned(), "Workflow");
        let expected = [(queue("q"), Waiting { tasks: 3, oldest: 10 }), (queue("r"), Waiting { tasks: 1, oldest: 40 })];
        assert_eq!(waiting, BTreeMap::from(expected));
    }
}
