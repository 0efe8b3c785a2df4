//! Recovers the workflow tasks that a node was holding for expected polls when it died. Such tasks are started in the
//! log but never reach a worker, so they would otherwise wait for their timeouts.
//!
//! Every replica applies the entries that start these tasks, and remembers the tasks for a few seconds. Every second,
//! the shard's leader asks all nodes for their process epochs. It then returns to their queues the
//! uncompleted tasks of processes that did not respond. It cannot tell which of these tasks did reach a worker, so
//! those are retried too.

use std::collections::{BTreeSet, VecDeque};

use proto::everstep::peer::v1 as peer;
use statemachine::op::TaskRef;

use super::calls::{Call, Reply};
use super::service::Matching;
use super::types::{Started, span};
use super::wire;

/// How long a replica remembers a task that another process started for an expected poll, ns: long enough for the hold
/// timeout plus a leader election.
const REMEMBERED: i64 = 5 * span::SECOND;
const TASKS_MAX: usize = 16_384;

#[derive(Debug)]
pub(super) struct Held {
    /// Epoch of the server process that holds the task.
    epoch: u32,
    shard: u32,
    started_time: i64,
    task: TaskRef,
}

/// The latest tasks that other processes have started for expected polls.
#[derive(Debug, Default)]
pub(super) struct HeldElsewhere(VecDeque<Held>);

impl HeldElsewhere {
    pub(super) fn note(&mut self, epoch: u32, started: Started) {
        let Some(answer) = started.answer.workflow_task else { return };
        if self.0.len() >= TASKS_MAX {
            self.0.pop_front();
        }
        let (shard, started_time) = (started.shard, answer.started_time);
        self.0.extend(answer.task.map(|task| Held { epoch, shard, started_time, task }));
    }

    /// Removes and returns the tasks of the shards that this node leads now. `time` is shard time.
    pub(super) fn take_inherited(&mut self, time: i64, leads: impl Fn(u32) -> bool) -> Vec<Held> {
        self.0.retain(|held| time < held.started_time.saturating_add(REMEMBERED));
        let (inherited, others): (VecDeque<_>, _) = self.0.drain(..).partition(|held| leads(held.shard));
        self.0 = others;
        inherited.into()
    }
}

impl Matching {
    pub(super) async fn return_stranded(self, mut inherited: Vec<Held>) {
        inherited.retain(|held| self.shared.source.is_started(held.shard, &held.task));
        let Some(queue) = inherited.first().map(|held| wire::queue_of(&held.task)) else { return };
        let request = peer::DescribeQueueRequest { queue: Some(queue), polls_only: true };
        let epoch = |reply| if let Reply::DescribeQueue(response) = reply { Some(response.epoch) } else { None };
        let running: BTreeSet<u32> =
            self.call_others(Call::DescribeQueue(request)).await.into_iter().filter_map(epoch).collect();
        for Held { shard, task, .. } in inherited.into_iter().filter(|held| !running.contains(&held.epoch)) {
            if self.shared.source.is_started(shard, &task) {
                metrics::counter!("everstep_matching_stranded_tasks_total").increment(1);
                self.shared.source.return_task(shard, task);
            }
        }
    }
}
