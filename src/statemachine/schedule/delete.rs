//! Deletes schedules. Workflows that a deleted schedule has started keep running.

use proto::everstep::schedule::v1::Schedule as Row;

use super::Schedule;
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::time::SECOND;
use crate::{Context, checked};

/// How long a deleted schedule's row is kept to recognise retries. No request is retried for this long.
const REMEMBERED: i64 = 120 * SECOND;

/// Deletes the schedule with the op's UUID. Does nothing if that schedule is already deleted.
pub fn decide(ctx: &mut Context<'_, '_>, op: checked::DeleteSchedule<'_>) -> Decided<answer::Kind> {
    let namespace = op.namespace;
    let found = Schedule::stored_by_id(ctx.txn, &namespace.id, &op.schedule_id)?;
    let is_named = |found: &Schedule| crate::tables::id_text(&found.key.run) == op.id && !found.is_deleted();
    if let Some(mut schedule) = found.filter(is_named) {
        schedule.retire(ctx)?;
        schedule.row = Row {
            namespace: schedule.row.namespace,
            schedule_id: schedule.row.schedule_id,
            create_request_id: schedule.row.create_request_id,
            calls: schedule.row.calls,
            wake_time: schedule.row.wake_time,
            delete_time: ctx.now,
            ..Default::default()
        };
        schedule.store(ctx, ctx.now.saturating_add(REMEMBERED));
    }
    Ok(answer::Kind::Done(Done {}))
}
