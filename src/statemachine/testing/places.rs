//! Concurrency limits in scripts, and a check of their counts, where a missed decrement would block a queue for good.
//!
//! ```text
//! limit T             limits the workflow type T of the queue q, and the queue's activities
//! unlimit             new-epoch             holders
//! dispatch [activity] remembers the first ready task, which `start-dispatched` starts
//! ```

use std::collections::BTreeMap;

use super::Harness;
use super::script::{Script, Words};
use crate::activity::transitions::is_started;
use crate::concurrency::op::Kind;
use crate::concurrency::{self, ACTIVITIES, Adopt, BeginEpoch, CopyTypes, Execution, adopt, queue_of};
use crate::deployment::version::task_queue_of;
use crate::op::{self, StartTask, TaskRef};
use crate::state::{Activity, Run};
use crate::tables::{self, HolderKey, KeyReader, RunKey, Table};
use crate::{Fault, Kv, MemoryKv, QueueKey, TaskType};

pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    let harness = &mut script.harness;
    match verb {
        "limit" | "unlimit" | "new-epoch" => {
            for name in [ACTIVITIES, words.pairs.first().map_or("T", |word| word.0)] {
                let queue = queue_of(&harness.namespace.id, "q", name);
                let (stored, number) =
                    (tables::fence(&harness.kv, &queue).expect("no fault"), harness.log.len() as i64 + 1);
                let replaces = stored.map(|fence| fence.version);
                let version = replaces.filter(|_| verb == "new-epoch").unwrap_or(number);
                if verb != "new-epoch" {
                    let workflow_types = Vec::from_iter((verb == "limit").then(|| name.into()));
                    harness.propose(concurrency::to_op(
                        &queue,
                        Kind::Copy(CopyTypes { replaces, version, workflow_types }),
                    ));
                    while let Some(adopt) = next_adoption(&harness.kv, &queue).expect("no fault") {
                        harness.propose(adopt);
                    }
                }
                harness.propose(concurrency::to_op(
                    &queue,
                    Kind::BeginEpoch(BeginEpoch { version, epoch: number, node: 1 }),
                ));
            }
        }
        "dispatch" => {
            let task_type = if words.has("activity") { TaskType::Activity } else { TaskType::Workflow };
            script.dispatched = dispatch(harness, task_type, "q");
        }
        "start-dispatched" => {
            let poller = Some(op::Poller { request_id: "late".into(), ..Default::default() });
            script.propose(op::op::Kind::StartTask(StartTask { task: script.dispatched.clone(), poller }));
        }
        "holders" => {
            let holders = rows(&harness.kv, Table::Holder).map(|(key, value)| {
                let place = HolderKey::decode(key).expect("no fault").place;
                let row: Execution = tables::decode("holder row", value).expect("no fault");
                format!("{} holds {}/{}", row.id, place.workflow_type, place.key)
            });
            let text = holders.collect::<Vec<_>>().join(", ");
            script.say(if text.is_empty() { "none" } else { &text });
        }
        _ => return false,
    }
    true
}

/// Returns the op that a leader proposes next for the work that was running before a queue's limit, if any is left.
pub fn next_adoption(kv: &dyn Kv, queue: &QueueKey) -> Result<Option<op::op::Kind>, Fault> {
    let Some(fence) = tables::fence(kv, queue)?.filter(|fence| fence.is_adopting) else { return Ok(None) };
    let mut adoptees = Vec::new();
    for list in adopt::lists_of(queue) {
        adoptees.extend(adopt::search(kv, (queue, &fence), *list, None)?.0);
    }
    let adopt = Adopt { version: fence.version, is_finished: adoptees.is_empty(), adoptees };
    Ok(Some(concurrency::to_op(queue, Kind::Adopt(adopt))))
}

/// Returns a queue's first ready task as its home would mark it. Every activity counts, so that all scripts check the counts.
pub(super) fn dispatch(harness: &mut Harness, task_type: TaskType, queue: &str) -> Option<TaskRef> {
    let key = QueueKey { namespace_id: harness.namespace.id.clone(), task_type, name: task_queue_of(queue).into() };
    let epoch = tables::fence(&harness.kv, &key).expect("no fault").unwrap_or_default().epoch;
    Some(TaskRef { counted: task_type == TaskType::Activity, epoch, ..harness.ready(task_type, queue)? })
}

fn rows(kv: &MemoryKv, table: Table) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
    kv.rows.iter().filter(move |(key, _)| key.get(2) == Some(&(table as u8)))
}

fn run_of(key: &[u8]) -> RunKey {
    let run = KeyReader::new(key).and_then(|mut reader| reader.id()).expect("no fault");
    RunKey { slot: u16::from_be_bytes(*key.first_chunk().expect("a slot")), run }
}

/// Panics unless the holders are the runs and attempts that have a place, all of them are running, and the counts agree.
pub fn check(kv: &MemoryKv) {
    let is_cleaning_up = rows(kv, Table::Cleanup).next().is_some();
    let (mut counted, mut places) = (0, BTreeMap::new());
    for (key, value) in rows(kv, Table::Activity) {
        let activity: Activity = tables::decode("activity row", value).expect("no fault");
        if activity.counted_in.is_empty() && activity.place.is_none() {
            continue;
        }
        let close_time = match tables::run(kv, run_of(key)).expect("no fault") {
            Some(run) => Some(run.close_time),
            None => tables::standalone(kv, run_of(key)).expect("no fault").map(|execution| execution.close_time),
        };
        assert!(is_started(&activity) && (close_time == Some(0) || is_cleaning_up), "{activity:?} is not running");
        counted += u64::from(!activity.counted_in.is_empty());
        places.extend(activity.place.map(|place| ((run_of(key), activity.scheduled_event_id), *place)));
    }
    let sum = |table| {
        rows(kv, table).map(|(_, value)| u64::from_be_bytes(*value.first_chunk().expect("a count"))).sum::<u64>()
    };
    assert_eq!(sum(Table::RunningTasks), counted, "the counts of running tasks");
    for (key, value) in rows(kv, Table::Run) {
        let run: Run = tables::decode("run row", value).unwrap_or_default();
        assert!(run.place.is_none() || (run.close_time == 0 && !run.awaits_place), "{run:?} is not running");
        places.extend(run.place.map(|place| ((run_of(key), 0), *place)));
    }
    let holders = rows(kv, Table::Holder).map(|(key, _)| HolderKey::decode(key).expect("no fault"));
    assert_eq!(BTreeMap::from_iter(holders.map(|it| ((it.run, it.scheduled_event_id), it.place))), places);
    assert_eq!(sum(Table::HolderCount), 2 * places.len() as u64, "a holder counts for its type and for its key");
}
