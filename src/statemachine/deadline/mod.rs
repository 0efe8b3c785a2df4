//! Fires deadlines: the timers, timeouts, retries and retention periods of a shard.
//!
//! Replicas have no clock, so time passes through the log: the leader proposes a Tick op when the earliest deadline is
//! due. Applying the Tick deletes the due rows in time order and calls each row's entity. An entity ignores a deadline
//! with an outdated stamp, because the entity has changed since the deadline was set. If rows may be left, the Tick's
//! answer says so.

use crate::op::{Tick, TickAnswer, answer};
use crate::quarantine::{self, About, Subject, SubjectKind};
use crate::reject::Decided;
use crate::tables::{DeadlineKey, DeadlineKind};
use crate::time_zones::replan;
use crate::{Context, Fault, Kv};
use crate::{activity, batch, callback, namespace, nexus, paging, resync, schedule, standalone, timer, workflow};

/// Maximum number of rows that one Tick handles, even if it asks for more.
const ROWS_MAX: u32 = 1024;

pub fn tick(ctx: &mut Context<'_, '_>, op: &Tick) -> Decided<answer::Kind> {
    let max = op.max.clamp(1, ROWS_MAX) as usize;
    let due = DeadlineKey::due(ctx.txn, ctx.now, ctx.items_max(max))?;
    let fired = paging::each_item(ctx, &due, |ctx, (key, name)| {
        key.delete(ctx.txn);
        match owner(key) {
            Some(kind) => quarantine::guard_deadline(ctx, About::Row(kind, key.run), key, name, fire),
            None => {
                ctx.txn.suspect.clear();
                fire(ctx, key, name)
            }
        }
    })?;
    let more = fired < due.len() || due.len() == ctx.items_max(max);
    Ok(answer::Kind::Tick(TickAnswer { fired: fired as u32, more }))
}

/// Visits the subjects of the first `max` deadlines that are due at `now`. Returns `false` if there may be more.
pub fn visit_due(kv: &dyn Kv, now: i64, max: usize, mut visit: impl FnMut(Subject)) -> Result<bool, Fault> {
    let due = DeadlineKey::due(kv, now, max)?;
    for about in due.iter().filter_map(|(key, _)| Some(About::Row(owner(key)?, key.run))) {
        visit(about.subject(kv)?);
    }
    Ok(due.len() < max)
}

/// Returns the kind of subject that owns a deadline, or `None` if the deadline belongs to the shard itself.
fn owner(key: &DeadlineKey) -> Option<SubjectKind> {
    use DeadlineKind::*;
    match key.kind {
        FirstTask | TaskStartToClose | TaskScheduleToStart | ActivityTimeout | ActivityRetry | Timer | RunTimeout
        | Retention | CallbackRetry | Cleanup | ResetDraft | ResyncRun | NexusOperation => Some(SubjectKind::Workflow),
        Schedule | ResyncSchedule => Some(SubjectKind::Schedule),
        Batch => Some(SubjectKind::Batch),
        Standalone => Some(SubjectKind::Activity),
        StandaloneOperation => Some(SubjectKind::Operation),
        Dropped => SubjectKind::try_from(key.entity as i32).ok(),
        Release | Resync => None,
    }
}

fn fire(ctx: &mut Context<'_, '_>, key: &DeadlineKey, name: &str) -> Decided<()> {
    match key.kind {
        DeadlineKind::FirstTask => workflow::timeouts::first_task(ctx, key),
        DeadlineKind::TaskStartToClose => workflow::timeouts::task_start_to_close(ctx, key),
        DeadlineKind::TaskScheduleToStart => workflow::timeouts::task_schedule_to_start(ctx, key),
        DeadlineKind::ActivityTimeout => activity::deadlines::fire_timeout(ctx, key),
        DeadlineKind::ActivityRetry => activity::deadlines::fire_retry(ctx, key),
        DeadlineKind::Timer => timer::fire(ctx, key, name),
        DeadlineKind::RunTimeout => workflow::timeouts::run(ctx, key),
        DeadlineKind::Retention => workflow::retention::expire(ctx, key),
        DeadlineKind::CallbackRetry => callback::retry(ctx, key),
        DeadlineKind::NexusOperation => nexus::progress::fire(ctx, key),
        DeadlineKind::StandaloneOperation => nexus::standalone::progress::fire(ctx, key),
        DeadlineKind::Schedule => schedule::fire(ctx, key),
        DeadlineKind::Batch => batch::fire(ctx, key),
        DeadlineKind::Standalone => standalone::fire(ctx, key),
        DeadlineKind::Cleanup => workflow::cleanup::resume(ctx, key),
        DeadlineKind::ResetDraft => workflow::reset::expire_draft(ctx, key),
        DeadlineKind::Release => quarantine::release::resume(ctx, key, name),
        DeadlineKind::Dropped => namespace::remove_left_out(ctx, key),
        DeadlineKind::ResyncRun => resync::ask_for_run(ctx, key),
        DeadlineKind::ResyncSchedule if key.entity == replan::ENTITY => schedule::replan(ctx, key.run),
        DeadlineKind::ResyncSchedule => schedule::ask_again(ctx, key.run),
        DeadlineKind::Resync if key.entity == replan::ENTITY => replan::resume(ctx),
        DeadlineKind::Resync => resync::resume(ctx),
    }
}
