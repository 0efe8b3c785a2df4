//! An activity's attempt holds a place from its start to its end.

use super::{ACTIVITIES, HeldPlace};
use crate::activity::owner::Owner;
use crate::legacy::running_tasks;
use crate::op::TaskRef;
use crate::reject::Decided;
use crate::state::Activity;
use crate::tables::HolderKey;
use crate::{Context, Fault, task_queue};

/// Returns whether only the queue's home may start its activities.
pub fn is_limited(ctx: &Context<'_, '_>, namespace_id: &str, queue: &str) -> Result<bool, Fault> {
    Ok(super::fence(ctx, namespace_id, queue, ACTIVITIES)?.is_some())
}

/// Gives an attempt that is about to start its place, if it needs one. The caller stores the activity's row.
pub fn admit(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity, task: &TaskRef) -> Decided<()> {
    let of = owner.metadata();
    match super::fence(ctx, of.namespace_id, &activity.task_queue, ACTIVITIES)? {
        Some(fence) if !super::passes(&fence, task, activity.enqueues) => return Err(owner.not_running()),
        Some(_) => {
            let key = task_queue::ready_key_of_activity(owner, activity).lane;
            let place = HeldPlace { task_queue: activity.task_queue.clone(), workflow_type: ACTIVITIES.into(), key };
            activity.place = Some(super::take(ctx, holder(owner, activity, place), of.id, of.is_standalone)?);
        }
        None if task.counted => running_tasks::count(ctx, of.namespace_id, activity),
        None => {}
    }
    Ok(())
}

/// Frees the place of an attempt that has ended. The caller stores the activity's row.
pub fn free(ctx: &mut Context<'_, '_>, owner: &impl Owner, activity: &mut Activity) {
    running_tasks::uncount(ctx, owner.metadata().namespace_id, activity);
    if let Some(place) = activity.place.take() {
        let freed = super::free(ctx, &holder(owner, activity, *place));
        ctx.defer(freed);
    }
}

fn holder(owner: &impl Owner, activity: &Activity, place: HeldPlace) -> HolderKey {
    let of = owner.metadata();
    HolderKey {
        namespace_id: of.namespace_id.into(),
        place,
        run: of.key,
        scheduled_event_id: activity.scheduled_event_id,
    }
}
