//! Resets a workflow: a new run begins with the history of an earlier run up to a workflow task.
//!
//! ```text
//!   base run   1 … kept │ finish … end          the open run is terminated; its buffered signals are written
//!                 │            └─ reapply ─┐
//!                 ▼ fork                   ▼
//!   new run    1 … kept │ WorkflowTaskFailed(RESET_WORKFLOW), signals, updates, results of children │ WorkflowTaskScheduled
//! ```
//!
//! The *base run* is the run being reset, and `finish` is the request's `workflow_task_finish_event_id`. The events
//! before `finish` are copied, and the new run's state is computed from them. State without events is created again:
//! activities are ready as first attempts, and timers keep their due times. Unanswered messages to other workflows are
//! resent with the same request ids, so that their targets do not act twice. A long history takes several log entries
//! (`draft`).

mod draft;
mod fork;
pub(crate) mod messages;
mod post_reset;
mod reapply;

use draft::Draft;
pub use draft::expire as expire_draft;
use proto::temporal::api::history::v1::WorkflowExecutionTerminatedEventAttributes;
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;

use super::run::{self, Extras};
use super::{Run, close, retried_calls, task};
use crate::op::{ResetWorkflowAnswer, answer};
use crate::reject::{Decided, Stop, code};
use crate::{Context, Reject, Rule, callback, checked, concurrency, state, tables};

/// Identity in the Terminated event of the open run that a reset replaces.
const IDENTITY: &str = "history-resetter";
/// Number of reset requests that a base run remembers, to recognise their retries.
const RESETS_MAX: usize = 16;

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::ResetWorkflow<'_>) -> Decided<answer::Kind> {
    let checked::ResetWorkflow { namespace, request, .. } = op;
    let execution = request.workflow_execution.clone().unwrap_or_default();
    let base = Run::load(ctx, &namespace.id, &execution.workflow_id, &execution.run_id)?;
    let current = run::find(ctx.txn, &namespace.id, &execution.workflow_id, "")?;
    if let Some(made) = existing_run_id(&base, current.as_ref(), &request.request_id) {
        return Ok(answered(made));
    }
    if execution.run_id.is_empty() && ctx.has(Rule::ResetFoundInEarlierRuns) {
        let is_made = |run: &Run| Ok(run.row.reset_request_id == request.request_id);
        if let Some(made) = retried_calls::find_earlier_run(ctx, &base, is_made)? {
            return Ok(answered(made.row.run_id));
        }
    }
    check(&base, request)?;
    let is_conditional = ctx.has(Rule::ConditionalReset) && !op.latest_run_id.is_empty();
    if is_conditional && current.as_ref().is_none_or(|current| current.row.run_id != op.latest_run_id) {
        return Err(Reject::failed_precondition("the workflow was not reset, because it has a later run now").into());
    }
    let mark = ctx.mark();
    let mut excluded = reapply::Excluded::of(request);
    excluded.failures_of_children = ctx.has(Rule::Troubles) && op.asks_failed_children;
    let draft = Draft::take(ctx, &base, request, excluded)?;
    let key = base.key;
    match reset(ctx, draft, base, current, request) {
        // The reset is rejected. If earlier entries have stored a draft, it must be deleted, so the Reject is returned
        // as an answer, which keeps that deletion.
        Err(Stop::Reject(reject)) if ctx.has(Rule::EntryBudget) => {
            ctx.roll_back_to(mark);
            if tables::reset_draft(ctx.txn, key)?.is_none() {
                return Err(reject.into());
            }
            ctx.txn.budget.extend();
            draft::discard(ctx, key)?;
            Ok(reject.into())
        }
        decided => decided,
    }
}

fn reset(
    ctx: &mut Context<'_, '_>,
    mut draft: Draft,
    mut base: Run,
    current: Option<Run>,
    request: &ResetWorkflowExecutionRequest,
) -> Decided<answer::Kind> {
    if ctx.has(Rule::EntryBudget) && !draft.advance(ctx, request)? {
        draft.store(ctx)?;
        ctx.repeat = true;
        return Ok(Reject::new(code::UNAVAILABLE, "the reset is under way; repeat the request to continue it").into());
    }
    let run_id = draft.run.row.run_id.clone();
    let place = current.as_ref().and_then(|current| current.row.place.clone());
    let terminated = current.as_ref().filter(|current| current.is_open()).map(|open| open.key);
    if let Some(open) = current.filter(|current| current.is_open() && current.key != base.key) {
        let open = terminate(ctx, open, &request.reason)?;
        close::finish_for_reset_of_another(ctx, open, &base)?;
    }
    remember(&mut base, &request.request_id, &run_id);
    let key = base.key;
    if base.is_open() {
        let base = terminate(ctx, base, &request.reason)?;
        close::finish_replaced(ctx, base)?;
    } else {
        base.finish(ctx)?;
    }
    let run = draft.complete(ctx, request)?;
    if let Some(old) = terminated.filter(|_| ctx.has(Rule::Nexus)) {
        callback::schedule_left_behind(ctx, old, &run)?;
    }
    let base = run::stored(ctx, key)?;
    start_run(ctx, run, &base, place.as_deref(), request)?;
    Ok(answered(run_id))
}

fn answered(run_id: String) -> answer::Kind {
    answer::Kind::ResetWorkflow(ResetWorkflowAnswer { run_id })
}

/// Returns the id of the run that this reset request has already created, if the request is a retry.
fn existing_run_id(base: &Run, current: Option<&Run>, request_id: &str) -> Option<String> {
    let made = current.filter(|current| current.row.reset_request_id == request_id);
    let made = made.map(|current| &current.row.run_id);
    let known = base.row.resets.iter().find(|reset| reset.request_id == request_id).map(|reset| &reset.run_id);
    made.or(known).cloned()
}

fn check(base: &Run, request: &ResetWorkflowExecutionRequest) -> Decided<()> {
    let finish = request.workflow_task_finish_event_id;
    if finish <= 1 || finish >= base.row.next_event_id {
        let text = "Workflow task finish ID must be > 1 && <= workflow last event ID.";
        return Err(Reject::invalid_argument(text).into());
    }
    if request.post_reset_operations.iter().any(|operation| operation.variant.is_none()) {
        return Err(Reject::invalid_argument("unsupported post reset operation: <nil>").into());
    }
    Ok(())
}

fn remember(base: &mut Run, request_id: &str, run_id: &str) {
    run_id.clone_into(&mut base.row.reset_run_id);
    if base.row.resets.len() >= RESETS_MAX {
        base.row.resets.remove(0);
    }
    base.row.resets.push(state::Reset { request_id: request_id.into(), run_id: run_id.into() });
}

/// Terminates the open run; the caller finishes it. The parent is not notified, because the new run takes its place.
fn terminate(ctx: &mut Context<'_, '_>, mut run: Run, reason: &str) -> Decided<Run> {
    let terminated = WorkflowExecutionTerminatedEventAttributes {
        reason: reason.into(),
        identity: IDENTITY.into(),
        ..Default::default()
    };
    close::terminate(ctx, &mut run, terminated, Extras::default())?;
    messages::withdraw(ctx, &run)?;
    Ok(run)
}

/// Starts a reset's new run once its history is complete: applies the post-reset operations, arms deadlines, resends
/// messages and schedules a workflow task.
fn start_run(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    base: &Run,
    freed: Option<&concurrency::HeldPlace>,
    request: &ResetWorkflowExecutionRequest,
) -> Decided<()> {
    run.row.reset_request_id.clone_from(&request.request_id);
    fork::copy_signal_ids(ctx, &run, base)?;
    post_reset::all(ctx, &mut run, request)?;
    concurrency::workflow::inherit_or_wait(ctx, &mut run, freed)?;
    fork::arm(ctx, &mut run)?;
    messages::repeat(ctx, &mut run, base)?;
    task::schedule(ctx, &mut run, 0)?;
    draft::refuse_oversized(ctx, &run)?;
    run.finish(ctx)
}
