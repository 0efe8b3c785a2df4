//! Every task that waits for a worker has exactly one ready row, and every ready row has such a task, so no task is lost. The tasks
//! of a paused workflow do not wait, and the activities of a workflow that is moving to another version may be held back.

use std::collections::BTreeSet;

use statemachine::TaskType;
use statemachine::deployment::version::queue_name;
use statemachine::state::{Activity, Run};
use statemachine::tables::RunKey;

use crate::view::ShardView;
use crate::{Checked, require};

const NAME: &str = "ready_rows";

/// A waiting task: run, task type, scheduled event id, stamp and queue name.
type Waiting = (RunKey, TaskType, i64, u64, String);

/// The run or the standalone execution of an activity.
struct Owner<'o> {
    key: RunKey,
    id: &'o str,
    is_paused: bool,
    is_moving: bool,
    deadline: i64,
}

pub fn check(view: &ShardView<'_>) -> Checked {
    let rows: BTreeSet<Waiting> = view
        .ready
        .iter()
        .map(|(key, row)| (key.run, key.queue.task_type, key.scheduled_event_id, row.stamp, key.queue.name.clone()))
        .collect();
    require(rows.len() == view.ready.len(), NAME, || "two rows for one task".to_owned())?;
    let mut waiting = BTreeSet::new();
    for (key, run) in view.by_run.iter().filter(|(_, run)| run.is_open()) {
        let Some(row) = &run.row else { continue };
        of_workflow_task(&mut waiting, *key, row)?;
        for activity in &run.activities {
            let is_moving = row.versioning.as_ref().is_some_and(|info| info.version_transition.is_some());
            let owner = Owner {
                key: *key,
                id: &row.workflow_id,
                is_paused: row.pause.is_some() || row.awaits_place,
                is_moving,
                deadline: row.run_deadline,
            };
            of_activity(&mut waiting, &owner, activity)?;
        }
    }
    for (key, rows) in view.standalones.iter().filter(|(_, rows)| rows.is_open()) {
        let owner = Owner { key: *key, id: &rows.row.activity_id, is_paused: false, is_moving: false, deadline: 0 };
        rows.activities.iter().try_for_each(|activity| of_activity(&mut waiting, &owner, activity))?;
    }
    let lost = waiting.difference(&rows).next();
    require(lost.is_none(), NAME, || format!("no row for {lost:?}"))?;
    let orphan = rows
        .difference(&waiting)
        .find(|(run, task_type, ..)| !(*task_type == TaskType::Activity && view.is_being_cleaned(*run)));
    require(orphan.is_none(), NAME, || format!("no task for the row {orphan:?}"))
}

fn of_workflow_task(waiting: &mut BTreeSet<Waiting>, key: RunKey, row: &Run) -> Checked {
    let Some(task) = row.task.as_ref().filter(|task| task.started_event_id == 0) else { return Ok(()) };
    if row.pause.is_some() {
        return require(!task.queued, NAME, || format!("{} is paused, but {task:?} has a row", row.workflow_id));
    }
    require(task.queued, NAME, || format!("{}: {task:?} waits without a row", row.workflow_id))?;
    let queue = queue_name(&task.queue, task.queued_for.as_ref().filter(|_| !task.sticky));
    waiting.insert((key, TaskType::Workflow, task.scheduled_event_id, task.stamp, queue));
    Ok(())
}

fn of_activity(waiting: &mut BTreeSet<Waiting>, owner: &Owner<'_>, activity: &Activity) -> Checked {
    let waits = activity.started_time == 0 && activity.retry_due == 0 && activity.pause.is_none() && !owner.is_paused;
    let waits = waits && (activity.queued || !owner.is_moving);
    require(activity.queued == waits, NAME, || format!("{}: waits {waits}, {activity:?}", owner.id))?;
    let backs_off = activity.retry_due != 0 && activity.started_time == 0;
    let comes_back = activity.deadline != 0 || owner.deadline != 0;
    require(!backs_off || comes_back, NAME, || format!("{}: never comes back: {activity:?}", owner.id))?;
    if waits {
        let id = activity.scheduled_event_id;
        let queue = queue_name(&activity.task_queue, activity.queued_for.as_ref());
        waiting.insert((owner.key, TaskType::Activity, id, activity.stamp, queue));
    }
    Ok(())
}
