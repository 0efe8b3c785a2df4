//! Remembers recently dispatched tasks. A task stays in its ready table until its `StartTask` is applied, so a scan or
//! pull may find it again meanwhile, and it must not be dispatched a second time.

use std::collections::{HashMap, VecDeque};

use super::types::{TaskKey, span};

/// Maximum number of tasks remembered. A repeated offer of a forgotten task costs one rejected `StartTask`.
const TASKS_MAX: usize = 32_768;

#[derive(Debug, Default)]
pub(super) struct RecentTasks {
    times: HashMap<TaskKey, i64>,
    order: VecDeque<(i64, TaskKey)>,
}

impl RecentTasks {
    pub(super) fn insert(&mut self, now: i64, key: TaskKey) {
        self.prune(now);
        if self.order.len() >= TASKS_MAX {
            self.drop_first();
        }
        self.times.insert(key.clone(), now);
        self.order.push_back((now, key));
    }

    pub(super) fn contains(&self, now: i64, key: &TaskKey) -> bool {
        self.times.get(key).is_some_and(|&time| time + span::DISPATCH_MEMORY > now)
    }

    pub(super) fn remove(&mut self, key: &TaskKey) {
        self.times.remove(key);
    }

    pub(super) fn prune(&mut self, now: i64) {
        while self.order.front().is_some_and(|(time, _)| time + span::DISPATCH_MEMORY <= now) {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some((time, key)) = self.order.pop_front()
            && self.times.get(&key) == Some(&time)
        {
            self.times.remove(&key);
        }
    }
}
