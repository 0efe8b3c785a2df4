//! Every execution, task, activity, timer and callback has the deadline rows that it refers to, and there are no others.

use std::collections::BTreeSet;

use proto::temporal::api::enums::v1::CallbackState;
use statemachine::batch::is_running;
use statemachine::state::Run;
use statemachine::tables::{DeadlineKind, RunKey};

use crate::view::{Deadline, RunRows, ShardView};
use crate::{require, Checked};

const NAME: &str = "deadlines_owned";

#[derive(Default)]
struct Owned(BTreeSet<Deadline>);

impl Owned {
    /// Adds a deadline, unless its due time is 0.
    fn add(&mut self, due: i64, kind: DeadlineKind, run: RunKey, entity: i64, stamp: u64) {
        if due != 0 {
            self.0.insert((due, kind as u8, run, entity, stamp));
        }
    }
}

pub fn check(view: &ShardView<'_>) -> Checked {
    let rows: BTreeSet<Deadline> = view.deadlines.iter().copied().collect();
    let mut owned = Owned::default();
    for (key, run) in &view.by_run {
        if let Some(row) = &run.row {
            of_run(&mut owned, *key, row);
            of_pending(&mut owned, *key, run);
        }
    }
    of_others(&mut owned, view);
    let orphan = rows.difference(&owned.0).next();
    require(orphan.is_none(), NAME, || format!("nothing refers to (due, kind, run, entity, stamp) {orphan:?}"))?;
    let missing = owned.0.difference(&rows).next();
    require(missing.is_none(), NAME, || format!("missing row (due, kind, run, entity, stamp) {missing:?}"))
}

fn of_run(owned: &mut Owned, run: RunKey, row: &Run) {
    owned.add(row.run_deadline, DeadlineKind::RunTimeout, run, 0, 0);
    owned.add(row.first_task_deadline, DeadlineKind::FirstTask, run, 0, 0);
    owned.add(row.retention_deadline, DeadlineKind::Retention, run, 0, 0);
    if let Some(task) = &row.task {
        let kind = match task.started_event_id {
            0 => DeadlineKind::TaskScheduleToStart,
            _ => DeadlineKind::TaskStartToClose,
        };
        owned.add(task.deadline, kind, run, task.scheduled_event_id, task.stamp);
    }
}

fn of_pending(owned: &mut Owned, run: RunKey, rows: &RunRows<'_>) {
    for activity in &rows.activities {
        let kind = match activity.retry_due == activity.deadline {
            true => DeadlineKind::ActivityRetry,
            false => DeadlineKind::ActivityTimeout,
        };
        owned.add(activity.deadline, kind, run, activity.scheduled_event_id, activity.stamp);
    }
    for timer in rows.timers.iter().filter(|_| rows.is_open()) {
        owned.add(timer.due, DeadlineKind::Timer, run, timer.started_event_id, timer.stamp);
    }
    for callback in rows.callbacks.iter().filter(|callback| callback.state() == CallbackState::BackingOff) {
        let (number, attempt) = (callback.number as i64, callback.attempt as u64);
        owned.add(callback.ready_time, DeadlineKind::CallbackRetry, run, number, attempt);
    }
}

/// Adds the deadlines of schedules, batch operations and standalone activities.
fn of_others(owned: &mut Owned, view: &ShardView<'_>) {
    for (key, schedule) in &view.schedules {
        owned.add(schedule.wake_time, DeadlineKind::Schedule, *key, 0, 0);
    }
    for (key, rows) in &view.batches {
        if let Some(job) = rows.job.as_ref().filter(|job| !is_running(job)) {
            owned.add(job.close_time.saturating_add(job.retention), DeadlineKind::Batch, *key, 0, 0);
        }
    }
    for (key, rows) in &view.standalones {
        owned.add(rows.row.removal_due, DeadlineKind::Standalone, *key, 1, 0);
        for activity in &rows.activities {
            owned.add(activity.deadline, DeadlineKind::Standalone, *key, 0, activity.stamp);
        }
    }
}
