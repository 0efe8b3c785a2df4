//! Gives matching access to the ready tables of the shards that this node leads, and passes on its
//! requests for proposals.

use std::sync::Arc;

use everstep_base::blocking;
use everstep_cluster::Directory;
use everstep_matching::{Lanes, Levels, Page, QueueLevel, Task, TaskSource};
use everstep_raft::ReadView;
use futures::future::{BoxFuture, FutureExt};
use proto::everstep::peer::v1::QueryTask;
use statemachine::op::TaskRef;
use statemachine::tables::{ReadyKey, RunKey, id_bytes};
use statemachine::workflow::{run, task};
use statemachine::{Fault, QueueKey};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::ready_tasks::task_of_row;
use super::task_proposals::TaskRequest;

/// Maximum number of ready tasks counted per shard when a queue's backlog is described.
const COUNTED_MAX: usize = 1_000_000;

pub struct ReadyTaskSource {
    directory: Arc<Directory>,
    requests: mpsc::Sender<TaskRequest>,
}

impl ReadyTaskSource {
    pub fn new(directory: Arc<Directory>, requests: mpsc::Sender<TaskRequest>) -> Self {
        Self { directory, requests }
    }

    /// Leaves out the shards that have lost their quorum, whose tasks cannot start.
    fn led_shards(&self) -> Vec<(u32, ReadView)> {
        let leads = |&shard: &u32| self.directory.leads(shard) && self.directory.has_quorum(shard);
        let shards = self.directory.data_shards().into_iter().filter(leads);
        shards.filter_map(|shard| Some((shard, self.directory.local(shard)?))).collect()
    }
}

impl TaskSource for ReadyTaskSource {
    /// The cursor `from` is a big-endian shard number, followed by a key in that shard's ready table.
    fn lanes(&self, queue: &QueueKey, from: Vec<u8>, max: usize) -> BoxFuture<'static, Lanes> {
        let (led_shards, queue) = (self.led_shards(), queue.clone());
        on_blocking_thread(move || {
            let (first, key) =
                from.split_first_chunk().map_or((0, &[][..]), |(shard, key)| (u32::from_be_bytes(*shard), key));
            let mut tasks = Vec::new();
            for (shard, rows) in led_shards.iter().filter(|(shard, _)| *shard >= first) {
                let from = if *shard == first { key } else { &[] };
                let (found, next) = ReadyKey::first_of_lanes(rows, Some(&queue), from, max - tasks.len())?;
                tasks.extend(found.iter().map(|(key, row)| task_of_row(key, row)));
                if let Some(key) = next {
                    return Ok(Lanes { tasks, next: Some([&shard.to_be_bytes()[..], &key].concat()) });
                }
            }
            Ok(Lanes { tasks, next: None })
        })
        .boxed()
    }

    fn pages(&self, queue: &QueueKey, pages: Vec<Page>) -> BoxFuture<'static, Vec<Task>> {
        let (led_shards, queue) = (self.led_shards(), queue.clone());
        on_blocking_thread(move || {
            let mut tasks = Vec::new();
            for page in &pages {
                tasks.extend(page.read(&led_shards, |(_, rows), share| {
                    let found = first_key(&queue, share).map(|from| from.rest_of_lane(rows, share.max)).transpose()?;
                    Ok::<_, Fault>(found.iter().flatten().map(|(key, row)| task_of_row(key, row)).collect())
                })?);
            }
            Ok(tasks)
        })
        .boxed()
    }

    fn is_started(&self, shard: u32, task: &TaskRef) -> bool {
        let Some(rows) = self.directory.local(shard) else { return false };
        let run = run::find(&rows, &task.namespace_id, &task.workflow_id, &task.run_id);
        run.is_ok_and(|run| run.is_some_and(|run| run.is_open() && task::is_running(&run, task)))
    }

    fn first_tasks(&self, queue: &QueueKey, max: usize) -> BoxFuture<'static, Vec<Task>> {
        let (led_shards, queue) = (self.led_shards(), queue.clone());
        on_blocking_thread(move || {
            let mut tasks = Vec::new();
            for (_, rows) in &led_shards {
                let page = ReadyKey::page(rows, &queue, max)?;
                // Merges the pages fairly: the first task of each shard, then the second of each, and so on.
                tasks.extend(page.iter().enumerate().map(|(at, (key, row))| (at, task_of_row(key, row))));
            }
            let fair = tasks.iter().any(|(_, task)| !task.fairness_key.is_empty());
            tasks.sort_by_key(|(at, task)| (task.priority, if fair { *at } else { 0 }, task.ready_time));
            tasks.truncate(max);
            Ok(tasks.into_iter().map(|(_, task)| task).collect())
        })
        .boxed()
    }

    fn unpolled(&self, task: Task) {
        // If the channel is full, the request is dropped. Matching reports the task again when it is next offered.
        let _ = self.requests.try_send(TaskRequest::Unpolled(Box::new(task)));
    }

    fn unanswered(&self, query: QueryTask) {
        // If the request is lost, the next query repeats it.
        let _ = self.requests.try_send(TaskRequest::Unanswered(Box::new(query)));
    }

    fn return_task(&self, shard: u32, task: TaskRef) {
        if let Err(TrySendError::Full(_)) = self.requests.try_send(TaskRequest::Return { shard, task: Box::new(task) })
        {
            tracing::warn!("too many tasks to return at once; one of them will time out");
        }
    }

    fn backlog(&self, queue: &QueueKey) -> BoxFuture<'static, (Levels, Vec<u32>)> {
        let (mut led_shards, queue) = (self.led_shards(), queue.clone());
        // On a stalled disk, a leader does not learn of its successor.
        led_shards.retain(|(shard, _)| self.directory.may_lead(*shard));
        on_blocking_thread(move || {
            let mut backlog = Levels::default();
            for (_, rows) in &led_shards {
                let mut counted = 0;
                ReadyKey::count(rows, &queue, &mut |priority, ready_time| {
                    backlog.add(QueueLevel {
                        priority: priority.into(),
                        tasks: 1,
                        oldest: ready_time,
                        ..Default::default()
                    });
                    counted += 1;
                    counted < COUNTED_MAX
                })?;
            }
            Ok((backlog, led_shards.iter().map(|(shard, _)| *shard).collect()))
        })
        .boxed()
    }
}

fn first_key(queue: &QueueKey, Page { lane, from, .. }: &Page) -> Option<ReadyKey> {
    Some(ReadyKey {
        queue: queue.clone(),
        priority: lane.priority.try_into().ok()?,
        lane: lane.fairness_key.clone(),
        ready_time: from.ready_time,
        run: RunKey { slot: from.slot, run: id_bytes(&from.run_id)? },
        scheduled_event_id: from.event_id,
    })
}

/// Reads on a blocking thread, as pages may be long and not cached. Logs a failed read and returns an empty result.
async fn on_blocking_thread<T: Default + Send + 'static>(
    read: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> T {
    match blocking::spawn(read).await {
        Ok(Ok(read)) => read,
        Ok(Err(fault)) => {
            tracing::error!(%fault, "cannot read the ready tasks");
            T::default()
        }
        // The runtime is shutting down.
        Err(_) => T::default(),
    }
}
