//! In format 4, a cancel request ends a run that waits for a place at once, if none of its code has run. SDKs cannot replay
//! such a history.

use proto::temporal::api::history::v1::history_event::Attributes;

use crate::reject::Decided;
use crate::workflow::{Run, close};
use crate::{Context, concurrency};

pub fn end(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    let row = &run.row;
    let begins_anew = row.first_run_id == row.run_id || row.attempt > 1 || !row.cron_schedule.is_empty();
    let has_nothing_to_undo = begins_anew && row.previous_started_event_id == 0 && row.problem_tasks == 0;
    if row.cancel_requested && has_nothing_to_undo && concurrency::workflow::fence(ctx, row)?.is_some() {
        close::end_running_task(ctx, run)?;
        run.add(ctx, Attributes::WorkflowExecutionCanceledEventAttributes(Default::default()))?;
        close::end_chain(ctx, run)?;
    }
    Ok(())
}
