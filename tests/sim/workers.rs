//! Simulated workers: the tasks that they are working on, and answered tasks, whose tokens must be refused from then on.

use std::collections::{BTreeMap, VecDeque};

use statemachine::TaskType;
use statemachine::op::TaskRef;

/// Maximum tasks that workers hold. Beyond that, the oldest task is lost, as if its worker had died.
const HELD_MAX: usize = 48;
const SPENT_MAX: usize = 32;

/// A task that a worker has received.
#[derive(Debug, Clone, PartialEq)]
pub struct Held {
    pub task: TaskRef,
    /// Position in the order in which tasks were handed out.
    pub serial: u64,
}

/// Identifies a task across its attempts: its run, its type and, for activities, the event that scheduled it.
type Subject = (String, i32, i64);

fn subject(task: &TaskRef) -> Subject {
    let scheduled = if task.task_type == TaskType::Activity as i32 { task.scheduled_event_id } else { 0 };
    (task.run_id.clone(), task.task_type, scheduled)
}

#[derive(Debug, Clone, Default)]
pub struct Workers {
    pub workflow_tasks: VecDeque<Held>,
    pub activity_tasks: VecDeque<Held>,
    pub spent: VecDeque<Held>,
    /// The attempts whose workers were presumed dead. Their results still count.
    pub given_up: Vec<TaskRef>,
    newest: BTreeMap<Subject, Held>,
    serial: u64,
}

impl Workers {
    /// Hands a task to a worker. Repeating it changes nothing.
    pub fn hand_out(&mut self, task: TaskRef) {
        let subject = subject(&task);
        if self.newest.get(&subject).is_some_and(|held| held.task == task) {
            return;
        }
        self.serial += 1;
        let held = Held { task, serial: self.serial };
        self.newest.insert(subject, held.clone());
        let line = if held.task.task_type == TaskType::Activity as i32 {
            &mut self.activity_tasks
        } else {
            &mut self.workflow_tasks
        };
        line.push_back(held);
        if line.len() > HELD_MAX {
            line.pop_front();
        }
    }

    /// Records that a task was completed, and keeps its token so that a later step can try to reuse it.
    pub fn spend(&mut self, held: Held) {
        self.spent.push_back(held);
        if self.spent.len() > SPENT_MAX {
            self.spent.pop_front();
        }
    }

    /// Returns true if a later attempt was handed out meanwhile, for another reason than a worker's silence.
    pub fn is_superseded(&self, held: &Held) -> bool {
        !self.is_given_up(&held.task)
            && self.newest.get(&subject(&held.task)).is_some_and(|newest| newest.serial > held.serial)
    }

    pub fn is_given_up(&self, task: &TaskRef) -> bool {
        let attempt = |task: &TaskRef| (subject(task), task.attempt, task.started_time);
        self.given_up.iter().any(|lost| attempt(lost) == attempt(task))
    }

    /// Forgets the tasks of deleted runs.
    pub fn forget_runs(&mut self, gone: impl Fn(&str) -> bool) {
        self.newest.retain(|(run_id, _, _), _| !gone(run_id));
    }
}
