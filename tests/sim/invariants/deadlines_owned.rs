//! Every execution, task, activity, timer and callback has the deadline rows that it refers to, and no other deadline
//! rows exist. Parked deadlines count too.

use std::collections::BTreeSet;

use proto::temporal::api::enums::v1::CallbackState;
use statemachine::batch::is_running;
use statemachine::state::Run;
use statemachine::tables::{DeadlineKind, RunKey};
use statemachine::time::SECOND;

use crate::ledger::Ledger;
use crate::view::{Deadline, RunRows, ShardView};
use crate::{Checked, require};

const NAME: &str = "deadlines_owned";

/// Kinds of the deadlines of a run's activities and timers.
const OF_PENDING: [DeadlineKind; 4] =
    [DeadlineKind::NexusOperation, DeadlineKind::ActivityTimeout, DeadlineKind::ActivityRetry, DeadlineKind::Timer];

/// Deadline kinds that no other row refers to. Such deadlines are due at once, or within a second.
const UNOWNED: [DeadlineKind; 5] = [
    DeadlineKind::Release,
    DeadlineKind::Dropped,
    DeadlineKind::Resync,
    DeadlineKind::ResyncRun,
    DeadlineKind::ResyncSchedule,
];

/// How long a reset's draft is kept after the last entry that worked on it.
const DRAFT_KEPT_FOR: i64 = 60 * SECOND;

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

pub fn check(view: &ShardView<'_>, ledger: &Ledger) -> Checked {
    let rows: BTreeSet<Deadline> = view.deadlines.iter().copied().collect();
    let mut owned = Owned::default();
    for (key, run) in &view.by_run {
        if let Some(row) = &run.row {
            of_run(&mut owned, *key, row);
            of_pending(&mut owned, *key, run);
        }
        owned.add(run.cleanup.as_ref().map_or(0, |cleanup| cleanup.due), DeadlineKind::Cleanup, *key, 0, 0);
    }
    of_others(&mut owned, view);
    // A cleanup removes the deadlines of its run's activities and timers, unless they fire before.
    let is_left_to_cleanup = |row: &Deadline| is_any(row, &OF_PENDING) && view.is_being_cleaned(row.2);
    // The owner of a parked deadline cannot remove it. It is dropped when it fires.
    let may_be_stale = |row: &Deadline| is_any(row, &UNOWNED) || ledger.parked_deadlines.contains(row);
    let orphan = rows.difference(&owned.0).find(|row| !is_left_to_cleanup(row) && !may_be_stale(row));
    require(orphan.is_none(), NAME, || format!("nothing refers to (due, kind, run, entity, stamp) {orphan:?}"))?;
    let missing = owned.0.difference(&rows).find(|row| !is_left_to_cleanup(row));
    require(missing.is_none(), NAME, || format!("missing row (due, kind, run, entity, stamp) {missing:?}"))?;
    let resyncs = rows.iter().any(|row| is_any(row, &[DeadlineKind::Resync]));
    require(resyncs || !view.is_resyncing, NAME, || "nothing continues the resync".to_owned())
}

fn is_any((_, kind, ..): &Deadline, kinds: &[DeadlineKind]) -> bool {
    kinds.iter().any(|wanted| *wanted as u8 == *kind)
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
    for row in rows.operations.iter().filter(|_| rows.is_open()) {
        owned.add(due_of(row), DeadlineKind::NexusOperation, run, row.scheduled_event_id, 0);
    }
    for callback in rows.callbacks.iter().filter(|callback| callback.state() == CallbackState::BackingOff) {
        let (number, attempt) = (callback.number as i64, callback.attempt as u64);
        owned.add(callback.ready_time, DeadlineKind::CallbackRetry, run, number, attempt);
    }
}

fn due_of(row: &proto::everstep::nexus::v1::Operation) -> i64 {
    let timeout = statemachine::nexus::operation::timeout(row).map(|(due, _)| due);
    timeout.into_iter().chain(row.backing_off.then_some(row.ready_time)).min().unwrap_or_default()
}

/// Adds the deadlines of drafts, schedules, batch operations and standalone activities.
fn of_others(owned: &mut Owned, view: &ShardView<'_>) {
    for (key, draft) in &view.drafts {
        owned.add(draft.last_time + DRAFT_KEPT_FOR, DeadlineKind::ResetDraft, *key, 0, 0);
    }
    for (key, schedule) in &view.schedules {
        owned.add(schedule.wake_time, DeadlineKind::Schedule, *key, 0, 0);
    }
    for (key, rows) in &view.batches {
        if let Some(job) = rows.job.as_ref().filter(|job| !is_running(job)) {
            owned.add(job.close_time.saturating_add(job.retention), DeadlineKind::Batch, *key, 0, 0);
        }
    }
    for (key, row) in &view.operations {
        owned.add(row.removal_due, DeadlineKind::StandaloneOperation, *key, 0, 0);
        let pending = row.operation.as_ref().filter(|_| row.close_time == 0);
        owned.add(pending.map_or(0, due_of), DeadlineKind::StandaloneOperation, *key, 0, 0);
    }
    for (key, rows) in &view.standalones {
        owned.add(rows.row.removal_due, DeadlineKind::Standalone, *key, 1, 0);
        for activity in &rows.activities {
            owned.add(activity.deadline, DeadlineKind::Standalone, *key, 0, activity.stamp);
        }
    }
}
