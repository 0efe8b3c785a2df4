//! Steps that all ways of closing a run share.

use proto::temporal::api::enums::v1::{ContinueAsNewInitiator, WorkflowTaskFailedCause as Cause};
use proto::temporal::api::history::v1::WorkflowExecutionTerminatedEventAttributes;
use proto::temporal::api::history::v1::history_event::Attributes;

use super::run::Extras;
use super::start::{self, NewRun};
use super::{Run, buffer, cleanup, retention, task};
use crate::reject::Decided;
use crate::trouble::{self, hooks};
use crate::{Context, Ending, Rule, callback, child, concurrency, schedule, update};

/// Identity in events that the server itself causes.
pub const SERVER_IDENTITY: &str = "history-service";

/// Prepares a run for termination or a timeout: fails its running workflow task and moves buffered events into the
/// history.
pub fn end_running_task(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.task_started() {
        task::fail(ctx, run, Cause::ForceCloseCommand, None, SERVER_IDENTITY, "")?;
    } else {
        task::drop_speculative(ctx, run);
    }
    buffer::flush(ctx, run)?;
    Ok(())
}

/// Finishes a closed run that has no successor: calls [`end_chain`] and stores the run.
pub fn finish(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
    end_chain(ctx, &mut run)?;
    run.finish(ctx)
}

/// Cleans up the last run of a chain after it has closed, and notifies its parent, its schedule and its callbacks.
pub fn end_chain(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    cleanup::end_children(ctx, run)?;
    release_all(ctx, run)?;
    hooks::run_ended(ctx, &run.row)?;
    child::end::report_to_parent(ctx, run)?;
    schedule::workflow::report_close(ctx, run)?;
    callback::schedule_all(ctx, run.key, run.row.callbacks)
}

/// Like [`finish`], for a run that is terminated because an `earlier` run with the same workflow id is being reset.
///
/// If both runs belong to one chain, the parent is not notified, because it waits for the run that the reset creates
/// (Temporal: processCloseExecution, processCloseCallbacks; only the reset's base run knows the new run). If the
/// terminated run belongs to another chain, its parent or schedule is notified.
pub fn finish_for_reset_of_another(ctx: &mut Context<'_, '_>, mut run: Run, earlier: &Run) -> Decided<()> {
    cleanup::end_children(ctx, &run)?;
    release_all(ctx, &mut run)?;
    if run.row.first_run_id != earlier.row.first_run_id && ctx.has(Rule::ResetNotifiesOtherParent) {
        child::end::report_to_parent(ctx, &run)?;
    }
    if run.row.schedule_action != earlier.row.schedule_action {
        schedule::workflow::report_close(ctx, &run)?;
    }
    // Otherwise the reset decides which callbacks its new run takes over.
    if !ctx.has(Rule::Nexus) {
        callback::schedule_all(ctx, run.key, run.row.callbacks)?;
    }
    run.current_changed = false;
    run.finish(ctx)
}

/// Like [`finish`], for the base run of a reset. Nobody is notified, because the new run takes over the parent, the
/// children and the callbacks.
pub fn finish_replaced(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
    release_all(ctx, &mut run)?;
    run.current_changed = false;
    run.finish(ctx)
}

/// Like [`finish`], and starts the run's successor in the same write. The callbacks move to the successor.
pub fn finish_with_successor(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    new_run_id: String,
    successor: NewRun,
) -> Decided<()> {
    // A cron workflow holds no place between its times, and each of its runs ends for hooks.
    let is_cron = successor.started.initiator() == ContinueAsNewInitiator::CronSchedule;
    let place = run.row.place.clone().filter(|_| !is_cron);
    cleanup::end_children(ctx, &run)?;
    release_all(ctx, &mut run)?;
    if is_cron {
        hooks::run_ended(ctx, &run.row)?;
    }
    callback::of_update::schedule_ended(ctx, &run)?;
    run.current_changed = false;
    let schedule_action = run.row.schedule_action.clone();
    run.finish(ctx)?;
    let backoff = crate::time::nanos_or_zero(successor.started.first_workflow_task_backoff.as_ref());
    let mut next = start::create(ctx, new_run_id, successor)?;
    next.row.schedule_action = schedule_action;
    concurrency::workflow::inherit(ctx, &mut next, place.as_deref())?;
    start::first_task(ctx, &mut next, backoff)?;
    next.finish(ctx)
}

/// Removes the deadlines, ready rows and buffered events of a closed run, and arms its retention.
fn release_all(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.row.run_deadline != 0 {
        start::run_deadline(run).delete(ctx.txn);
        run.row.run_deadline = 0;
    }
    task::disarm_first_task(ctx, run);
    concurrency::workflow::free(ctx, run)?;
    cleanup::disarm_all(ctx, run)?;
    update::close_all(ctx, run)?;
    buffer::drop_all(ctx, run)?;
    trouble::close(ctx, run);
    run.row.sticky = None;
    run.row.last_close_batch_event_id = run.row.next_event_id - 1;
    ctx.txn.effect(Ending::Run(run.status()).of_run(&run.row));
    retention::arm(ctx, run)
}

/// Records the termination of an open run. The caller must then call [`finish`] or one of its variants.
pub fn terminate(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    terminated: WorkflowExecutionTerminatedEventAttributes,
    extras: Extras,
) -> Decided<()> {
    end_running_task(ctx, run)?;
    run.add_with(ctx, Attributes::WorkflowExecutionTerminatedEventAttributes(terminated), extras)?;
    Ok(())
}

/// Terminates a run with the server's identity, for example because the run has exceeded a limit.
pub fn terminate_by_server(ctx: &mut Context<'_, '_>, run: &mut Run, reason: &str) -> Decided<()> {
    let terminated = WorkflowExecutionTerminatedEventAttributes {
        reason: reason.into(),
        identity: SERVER_IDENTITY.into(),
        ..Default::default()
    };
    terminate(ctx, run, terminated, Extras::default())
}

/// If the buffered events exceed a limit, fails the running workflow task and schedules a new task that delivers them.
pub fn enforce_buffer_limits(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if run.task_started() && buffer::is_over_limit(ctx, run) {
        task::fail(ctx, run, Cause::ForceCloseCommand, None, SERVER_IDENTITY, "")?;
        if ctx.has(Rule::BufferOverflowKeepsAttempt) {
            // The next task has new events, so it is no retry and gets no longer timeout.
            run.row.task_attempt = 1;
        }
        task::schedule_written(ctx, run)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::Format;
    use crate::testing::{Harness, script};
    use crate::time::SECOND;

    /// Returns the attempt and the timeout of the workflow task after five tasks that too many signals have ended.
    fn task_after_bursts(format: Format) -> (i32, i64) {
        let mut harness = Harness::default();
        harness.format = format;
        harness.limits = Some(crate::limits::Limits { buffered_events: 2, ..Default::default() });
        let lines = format!("start task-timeout=10s\n{}", "poll-workflow\nsignal\nsignal\nsignal\n".repeat(5));
        let mut task = None;
        script::run_in(harness, &lines, |harness| task = harness.run("w").and_then(|run| run.row.task));
        task.map(|task| (task.attempt, task.start_to_close)).expect("a task")
    }

    #[test]
    fn bursts_of_signals_do_not_raise_the_attempt() {
        assert_eq!(task_after_bursts(Format::V3), (1, 10 * SECOND));
        assert_eq!(task_after_bursts(Format::V2).0, 6);
    }
}
