//! A model of a shard leader's in-memory state: ready tasks, the next due time, and messages to deliver. The state is
//! built from effects, and can be read from the tables again if effects are lost.

use std::collections::{BTreeMap, BTreeSet};

use crate::op::TaskRef;
use crate::tables::{self, DeadlineKey, ReadyKey};
use crate::{Effect, Fault, MemoryKv, TaskType};

/// Maximum number of tasks and messages in memory; the others stay in the tables.
const KNOWN_MAX: usize = 256;

/// Sort key of a task: priority, ready time, queue, run, scheduled event.
pub type TaskKey = (i32, i64, String, String, i64);

#[derive(Debug, Clone, Default)]
pub struct LeaderState {
    pub workflow_tasks: BTreeMap<TaskKey, TaskRef>,
    pub activity_tasks: BTreeMap<TaskKey, TaskRef>,
    pub alarm: Option<i64>,
    pub outbox: BTreeSet<u64>,
    /// Messages that were applied, but not acknowledged yet.
    pub applied: Vec<u64>,
}

impl LeaderState {
    pub fn absorb(&mut self, effect: &Effect) {
        match effect {
            Effect::TaskReady { task, .. } => self.task(task.as_ref().clone()),
            Effect::DeadlineSet { due } => self.alarm = Some(self.alarm.map_or(*due, |alarm| alarm.min(*due))),
            Effect::OutboxReady { id } if self.outbox.len() < KNOWN_MAX => {
                self.outbox.insert(*id);
            }
            _ => {}
        }
    }

    fn task(&mut self, task: TaskRef) {
        let Some(task_type) = TaskType::from_number(task.task_type) else { return };
        let (queue, run) = (task.queue.clone(), task.run_id.clone());
        let key = (task.priority, task.ready_time, queue, run, task.scheduled_event_id);
        let tasks = self.tasks(task_type);
        if tasks.len() < KNOWN_MAX {
            tasks.insert(key, task);
        }
    }

    pub fn tasks(&mut self, task_type: TaskType) -> &mut BTreeMap<TaskKey, TaskRef> {
        match task_type {
            TaskType::Workflow => &mut self.workflow_tasks,
            TaskType::Activity => &mut self.activity_tasks,
            TaskType::Nexus => unreachable!("Nexus tasks are not stored"),
        }
    }

    /// Reads the state of a new leader from the tables.
    pub fn recovered(kv: &MemoryKv) -> Result<Self, Fault> {
        let mut state = Self::default();
        let mut from = None;
        while let Some((first, _)) = ReadyKey::first_of_shard(kv, from.as_deref())? {
            for (key, row) in ReadyKey::page(kv, &first.queue, KNOWN_MAX)? {
                state.task(key.to_task(&row));
            }
            from = Some(first.after_queue());
        }
        state.alarm = DeadlineKey::first(kv)?.map(|key| key.due);
        state.outbox = tables::outbox_after(kv, 0, KNOWN_MAX)?.into_iter().map(|row| row.id).collect();
        Ok(state)
    }
}
