//! Finds the activity that a worker's response belongs to.

use super::owner::Owner;
use super::transitions::is_started;
use crate::Context;
use crate::op::TaskRef;
use crate::reject::Decided;
use crate::state::Activity;
use crate::workflow::Run;

/// Loads the run of a task reference, open or closed.
pub fn run(ctx: &Context<'_, '_>, task: &TaskRef) -> Decided<Run> {
    Run::load(ctx, &task.namespace_id, &task.workflow_id, &task.run_id)
}

/// Returns the started activity that a worker's response is for. A task token must match the running attempt; an
/// activity id matches any attempt.
pub fn started(ctx: &Context<'_, '_>, owner: &impl Owner, task: &TaskRef) -> Decided<Activity> {
    let activity = owner.pending(ctx, task)?;
    if !is_started(&activity) {
        return Err(owner.not_running());
    }
    Ok(activity)
}

/// Returns whether a task token belongs to the running attempt. After an activity reset two attempts can have the same
/// number, so the start time is compared too. The stamp is not compared: it changes with the activity's options, which
/// don't affect a running attempt.
pub fn is_attempt(activity: &Activity, task: &TaskRef) -> bool {
    if cfg!(feature = "bug-stale-token") {
        return is_started(activity); // Planted bug: accepts tokens of earlier attempts.
    }
    is_started(activity)
        && activity.attempt == task.attempt
        && (task.started_time == 0 || task.started_time == activity.started_time)
}
