//! Gives places to the work that was running before its first limit, so that the limit counts it.
//!
//! Once a shard has the fence, nothing starts there without a place. Its leader then searches the namespace's open runs outside
//! `apply`, and proposes those that need one. No epoch begins until it has found all of them.

use super::{ACTIVITIES, Adopt, Adoptee, Fence, HeldPlace, workflow};
use crate::activity::options::merged_priority;
use crate::activity::transitions::is_started;
use crate::reject::Decided;
use crate::state::{Activity, Run};
use crate::tables::{self, HolderKey, List, RunKey, VisibleKey};
use crate::{Context, Fault, Kv, QueueKey, TaskType, paging};

/// A page of the search ends after this many open runs, or once it has found this many adoptees.
const SEARCHED_MAX: usize = 2000;
const FOUND_MAX: usize = 128;

/// Returns the lists whose runs may have work of this queue.
pub fn lists_of(queue: &QueueKey) -> &'static [List] {
    if queue.task_type == TaskType::Activity { &[List::Workflows, List::Activities] } else { &[List::Workflows] }
}

/// Searches a page of a list's open runs, after the key `after`. Returns the work without a place, and the key after which the
/// next page begins. An op may adopt only a part, so a page is done when a search of it finds nothing.
pub fn search(
    kv: &dyn Kv,
    (queue, fence): (&QueueKey, &Fence),
    list: List,
    after: Option<&[u8]>,
) -> Result<(Vec<Adoptee>, Option<Vec<u8>>), Fault> {
    let mut open = Vec::new();
    VisibleKey::scan(kv, &list.id(&queue.namespace_id), after, &mut |key, _| {
        let key = VisibleKey::decode(key).ok().filter(|key| !key.closed);
        open.extend(key);
        key.is_some() && open.len() < SEARCHED_MAX
    })?;
    let (mut found, next) = (Vec::new(), open.get(SEARCHED_MAX - 1).map(VisibleKey::encode));
    for VisibleKey { run, .. } in open {
        // A run whose rows are damaged is quarantined, and does no work.
        let Ok(ids) = work_without_place(kv, (queue, fence), run) else { continue };
        let adoptee =
            |scheduled_event_id| Adoptee { slot: run.slot.into(), run: run.run.to_vec().into(), scheduled_event_id };
        found.extend(ids.into_iter().map(adoptee));
        if found.len() >= FOUND_MAX {
            break;
        }
    }
    found.truncate(FOUND_MAX);
    Ok((found, next))
}

/// Returns the event ids of a run's activities that need a place, or 0 if the run itself does.
fn work_without_place(kv: &dyn Kv, (queue, fence): (&QueueKey, &Fence), key: RunKey) -> Result<Vec<i64>, Fault> {
    if queue.task_type == TaskType::Workflow {
        return Ok(Vec::from_iter(tables::run(kv, key)?.filter(|run| run_lacks_place(run, queue, fence)).map(|_| 0)));
    }
    let mut activities = tables::activities(kv, key)?;
    activities.retain(|activity| activity_lacks_place(activity, queue));
    let is_open = !activities.is_empty() && owner(kv, key, queue)?.is_some();
    Ok(activities.iter().filter(|_| is_open).map(|activity| activity.scheduled_event_id).collect())
}

fn run_lacks_place(run: &Run, queue: &QueueKey, fence: &Fence) -> bool {
    let has_begun =
        run.previous_started_event_id != 0 || run.task.as_ref().is_some_and(|task| task.started_event_id != 0);
    let is_limited = run.namespace_id == queue.namespace_id
        && run.task_queue == queue.name
        && fence.workflow_types.contains(&run.workflow_type);
    is_limited && has_begun && run.close_time == 0 && run.place.is_none() && !run.awaits_place
}

fn activity_lacks_place(activity: &Activity, queue: &QueueKey) -> bool {
    is_started(activity)
        && activity.task_queue == queue.name
        && activity.place.is_none()
        && activity.counted_in.is_empty()
}

/// The id of an activity's owner and, unless it is a standalone activity, its row.
type Owner = (String, Option<Box<Run>>);

/// Returns `None` if the owner has closed.
fn owner(kv: &dyn Kv, key: RunKey, queue: &QueueKey) -> Result<Option<Owner>, Fault> {
    let is_open = |namespace_id: &str, close_time| namespace_id == queue.namespace_id && close_time == 0;
    Ok(match tables::run(kv, key)? {
        Some(run) => is_open(&run.namespace_id, run.close_time).then(|| (run.workflow_id.clone(), Some(run))),
        None => tables::standalone(kv, key)?
            .filter(|row| is_open(&row.namespace_id, row.close_time))
            .map(|row| (row.activity_id, None)),
    })
}

pub(super) fn decide(ctx: &mut Context<'_, '_>, (queue, fence): (&QueueKey, &Fence), op: &Adopt) -> Decided<()> {
    paging::each_item(ctx, &op.adoptees, |ctx, adoptee| {
        let (Ok(slot), Ok(run)) = (adoptee.slot.try_into(), adoptee.run[..].try_into()) else { return Ok(()) };
        match queue.task_type {
            TaskType::Workflow => adopt_run(ctx, (queue, fence), RunKey { slot, run })?,
            _ => adopt_activity(ctx, queue, RunKey { slot, run }, adoptee.scheduled_event_id)?,
        }
        Ok(())
    })
    .map(drop)
}

fn adopt_run(ctx: &mut Context<'_, '_>, (queue, fence): (&QueueKey, &Fence), key: RunKey) -> Result<(), Fault> {
    let Some(row) = tables::run(ctx.txn, key)?.filter(|run| run_lacks_place(run, queue, fence)) else { return Ok(()) };
    let mut run = crate::workflow::Run::new(key, row);
    workflow::take(ctx, &mut run)?;
    tables::put_run(ctx.txn, key, &run.row);
    Ok(())
}

fn adopt_activity(
    ctx: &mut Context<'_, '_>,
    queue: &QueueKey,
    run: RunKey,
    scheduled_event_id: i64,
) -> Result<(), Fault> {
    let activity = tables::activity(ctx.txn, run, scheduled_event_id)?.filter(|it| activity_lacks_place(it, queue));
    let Some((mut activity, (id, workflow))) = activity.zip(owner(ctx.txn, run, queue)?) else { return Ok(()) };
    let priority = merged_priority(activity.priority.as_ref(), workflow.as_ref().and_then(|run| run.priority.as_ref()));
    let key = priority.unwrap_or_default().fairness_key;
    let place = HeldPlace { task_queue: queue.name.clone(), workflow_type: ACTIVITIES.into(), key };
    let holder = HolderKey { namespace_id: queue.namespace_id.clone(), place, run, scheduled_event_id };
    activity.place = Some(super::take(ctx, holder, &id, workflow.is_none())?);
    tables::put_activity(ctx.txn, run, &activity);
    Ok(())
}
