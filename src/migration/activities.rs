//! What the pending activities of a Temporal source mean for the wait for its workers.
//!
//! Temporal can give out their further attempts, and goes on timing them out while `finish` waits.

use std::collections::{BTreeMap, BTreeSet};

use proto::temporal::api::workflow::v1::PendingActivityInfo;
use statemachine::state::Activity;
use statemachine::time::nanos_or_zero;

use super::attempts::started;
use super::time_of;

/// The present attempt of a pending activity.
pub struct Attempt {
    /// The activity, in words.
    name: String,
    queue: String,
    /// The worker that has this attempt, or that had the previous one.
    worker: String,
    /// 0 while the attempt waits.
    started: i64,
    is_paused: bool,
    is_last: bool,
    needs_heartbeats: bool,
    /// When the first of its timeouts passes.
    deadline: Option<i64>,
}

impl Attempt {
    pub fn of_workflow(workflow_id: &str, info: &PendingActivityInfo) -> Self {
        let options = info.activity_options.clone().unwrap_or_default();
        let started = started(info);
        let [to_start, to_close, heartbeat] =
            [options.schedule_to_start_timeout, options.start_to_close_timeout, options.heartbeat_timeout]
                .map(|timeout| nanos_or_zero(timeout.as_ref()));
        let own = match started {
            0 => after(time_of(info.scheduled_time).max(time_of(info.next_attempt_schedule_time)), to_start),
            _ => earliest(after(started, to_close), after(started.max(time_of(info.last_heartbeat_time)), heartbeat)),
        };
        Self {
            name: format!("the activity {:?} of the workflow {workflow_id:?}", info.activity_id),
            queue: options.task_queue.unwrap_or_default().name,
            worker: info.last_worker_identity.clone(),
            started,
            is_paused: info.paused,
            needs_heartbeats: heartbeat > 0,
            is_last: (1..=info.attempt).contains(&info.maximum_attempts),
            deadline: earliest(own, Some(time_of(info.expiration_time)).filter(|time| *time > 0)),
        }
    }

    pub fn of_standalone(id: &str, row: &Activity) -> Self {
        let started = row.started_time;
        let own = match started {
            0 => after(row.attempt_scheduled_time, row.schedule_to_start),
            _ => {
                earliest(after(started, row.start_to_close), after(started.max(row.last_heartbeat_time), row.heartbeat))
            }
        };
        Self {
            name: format!("the standalone activity {id:?}"),
            queue: row.task_queue.clone(),
            worker: row.last_worker_identity.clone(),
            started,
            is_paused: row.pause.is_some(),
            needs_heartbeats: row.heartbeat > 0,
            is_last: row.retry_policy.as_ref().is_some_and(|it| (1..=row.attempt).contains(&it.maximum_attempts)),
            deadline: earliest(own, after(row.scheduled_time, row.schedule_to_close)),
        }
    }
}

fn after(time: i64, timeout: i64) -> Option<i64> {
    (time > 0 && timeout > 0).then(|| time.saturating_add(timeout))
}

fn earliest<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}

/// A summary of pending activities. It grows with the number of task queues and workers, not with that of activities.
#[derive(Debug, Default, Clone)]
pub struct Activities {
    queues: BTreeMap<String, Queue>,
    /// The earliest deadline, with its activity.
    first_timeout: Option<(i64, String)>,
    /// A running activity that the target would retry while its worker still sends heartbeats to the source.
    pub may_overlap: Option<String>,
}

#[derive(Debug, Default, Clone)]
struct Queue {
    /// The workers that run an attempt, each with the start of its latest one.
    busy: BTreeMap<String, i64>,
    /// The source can still give out an attempt, now or after a failure.
    has_attempts_left: bool,
}

impl Queue {
    fn add_busy(&mut self, worker: String, started: i64) {
        let latest = self.busy.entry(worker).or_default();
        *latest = started.max(*latest);
    }
}

impl Activities {
    pub fn add(&mut self, attempt: Attempt) {
        let (queue, is_running) = (self.queues.entry(attempt.queue).or_default(), attempt.started > 0);
        if is_running {
            queue.add_busy(attempt.worker, attempt.started);
        }
        if !attempt.is_paused {
            queue.has_attempts_left |= !is_running || !attempt.is_last;
            if is_running && attempt.needs_heartbeats && !attempt.is_last {
                self.may_overlap = Some(attempt.name.clone());
            }
            let timeout = attempt.deadline.map(|deadline| (deadline, attempt.name));
            self.first_timeout = earliest(self.first_timeout.take(), timeout);
        }
    }

    pub fn merge(&mut self, other: Self) {
        for (name, other) in other.queues {
            let queue = self.queues.entry(name).or_default();
            queue.has_attempts_left |= other.has_attempts_left;
            other.busy.into_iter().for_each(|(worker, started)| queue.add_busy(worker, started));
        }
        self.first_timeout = earliest(self.first_timeout.take(), other.first_timeout);
        self.may_overlap = self.may_overlap.take().or(other.may_overlap);
    }

    /// Returns the task queues on which the source can still give out an attempt.
    pub fn open_queues(&self) -> BTreeSet<String> {
        self.queues.iter().filter(|(_, queue)| queue.has_attempts_left).map(|(name, _)| name.clone()).collect()
    }

    /// Returns an activity that times out before a time.
    pub fn timing_out_before(&self, time: i64) -> Option<&str> {
        self.first_timeout.as_ref().filter(|(deadline, _)| *deadline < time).map(|(_, name)| name.as_str())
    }

    /// Returns whether a worker has not polled since it took an attempt, and its task queue can never give out another.
    pub fn has_nothing_for(&self, queue: &str, worker: &str, last_poll: i64) -> bool {
        let attempt = self.queues.get(queue).filter(|it| !it.has_attempts_left).and_then(|it| it.busy.get(worker));
        attempt.is_some_and(|started| *started >= last_poll)
    }
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::RetryPolicy;

    use super::*;

    fn summary(rows: &[&Activity]) -> Activities {
        let mut all = Activities::default();
        for row in rows {
            let mut one = Activities::default();
            one.add(Attempt::of_standalone("a", row));
            all.merge(one);
        }
        all
    }

    fn waiting() -> Activity {
        Activity { task_queue: "q".into(), attempt: 1, attempt_scheduled_time: 5, ..Default::default() }
    }

    fn running() -> Activity {
        Activity { started_time: 10, start_to_close: 45, last_worker_identity: "w".into(), ..waiting() }
    }

    #[test]
    fn a_queue_is_open_if_an_attempt_waits_or_can_follow() {
        let paused = Activity { pause: Some(Default::default()), ..waiting() };
        assert_eq!([waiting(), running(), paused].map(|row| summary(&[&row]).open_queues().len()), [1, 1, 0]);
    }

    #[test]
    fn each_kind_of_timeout_counts() {
        for (row, deadline) in [
            (running(), 55),
            (Activity { heartbeat: 3, last_heartbeat_time: 20, ..running() }, 23),
            (Activity { scheduled_time: 1, schedule_to_close: 30, ..running() }, 31),
            (Activity { schedule_to_start: 7, start_to_close: 1, ..waiting() }, 12),
        ] {
            let all = summary(&[&row, &waiting()]);
            assert_eq!([deadline, deadline + 1].map(|time| all.timing_out_before(time).is_some()), [false, true]);
        }
    }

    #[test]
    fn only_a_queue_of_last_attempts_has_nothing_for_a_worker() {
        let once = Some(RetryPolicy { maximum_attempts: 1, ..Default::default() });
        let last = Activity { retry_policy: once, ..running() };
        assert!(summary(&[&last]).has_nothing_for("q", "w", 9));
        assert!(!summary(&[&last]).has_nothing_for("q", "w", 11));
        assert!(!summary(&[&last]).has_nothing_for("q", "other", 9));
        assert!(!summary(&[&last, &running()]).has_nothing_for("q", "w", 9));
        assert!(!summary(&[&last, &waiting()]).has_nothing_for("q", "w", 9));
    }
}
