//! Admits a new update, or attaches a request to the existing update with the same id.

use proto::temporal::api::enums::v1::ResourceExhaustedCause;
use proto::temporal::api::errordetails::v1::WorkflowNotReadyFailure;
use proto::temporal::api::update::v1::Request;
use proto::temporal::api::workflowservice::v1::UpdateWorkflowExecutionRequest;

use crate::callback::of_update;
use crate::op::{UpdateAnswer, answer};
use crate::reject::{Decided, code};
use crate::state::Update;
use crate::state::update::Stage;
use crate::workflow::{Run, run, task};
use crate::{Context, Fault, Reject, Rule, checked, tables};

/// Updates are rejected once the workflow task has reached this attempt, because the workflow is making no progress.
const FAILING_ATTEMPTS: i32 = 3;
/// New updates are rejected while reading the in-flight updates costs more than 1/16 of an entry's budget, because
/// starting and completing a workflow task reads and writes all of them.
const WAITING_UPDATES_PART: u64 = 16;

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::AdmitUpdate<'_>) -> Decided<answer::Kind> {
    let checked::AdmitUpdate { namespace, request: sent, .. } = op;
    let execution = sent.workflow_execution.clone().unwrap_or_default();
    let mut run = Run::load(ctx, &namespace.id, &execution.workflow_id, &execution.run_id)?;
    if !sent.first_execution_run_id.is_empty() && sent.first_execution_run_id != run.row.first_run_id {
        return Err(Reject::not_found("workflow execution not found").into());
    }
    let (answer, new) = admit(ctx, &mut run, request(sent)?)?;
    if new {
        schedule_task(ctx, run)?;
    }
    Ok(answer::Kind::Update(answer))
}

/// Schedules a workflow task for a newly admitted update, even during the run's start delay.
pub(super) fn schedule_task(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
    if ctx.has(Rule::UpdatesSkipStartDelay) || run.row.first_task_deadline == 0 {
        task::schedule_speculative(ctx, &mut run)?;
    }
    run.finish(ctx)
}

pub(super) fn request(sent: &UpdateWorkflowExecutionRequest) -> Decided<&Request> {
    Ok(sent.request.as_ref().ok_or_else(|| Fault::corrupt("update op", "no update"))?)
}

pub(crate) fn id_of(request: &Request) -> &str {
    request.meta.as_ref().map(|meta| meta.update_id.as_str()).unwrap_or_default()
}

/// Returns the update with the request's id, admitting it if it is new. The flag is `true` for a new update, for which
/// the caller must schedule a workflow task.
pub(super) fn admit(ctx: &mut Context<'_, '_>, run: &mut Run, request: &Request) -> Decided<(UpdateAnswer, bool)> {
    let id = id_of(request);
    let again = run.seen_before(&ctx.op_id);
    let known = tables::update(ctx.txn, run.key, id)?;
    if let Some(known) = known.filter(|row| again || !is_refused(row)) {
        let answer = answer(run, id, known.number);
        if !again && of_update::attach_later(ctx, run, known, request)? {
            run.clone().finish(ctx)?;
            *run = run::stored(ctx, run.key)?;
        }
        return Ok((answer, false));
    }
    check_admissible(ctx, run)?;
    of_update::check_room(ctx, run, 0, &request.completion_callbacks)?;
    let number = run.next_stamp();
    run.row.updates_refused.retain(|refused| refused != id);
    run.row.updates_in_flight.push(id.to_owned());
    let row = Update { update_id: id.to_owned(), number, request: Some(stored(ctx, request)), ..Default::default() };
    tables::put_update(ctx.txn, run.key, &row);
    run.updates_changed = true;
    Ok((answer(run, id, number), true))
}

/// Returns a request as the shard's format stores it.
pub(super) fn stored(ctx: &Context<'_, '_>, request: &Request) -> Request {
    let context = ctx.kept(Rule::SerializationContextKept, &request.propagated_nexus_serialization_context);
    Request { propagated_nexus_serialization_context: context, ..request.clone() }
}

pub(super) fn is_refused(row: &Update) -> bool {
    matches!(row.stage(), Stage::Rejected | Stage::Aborted)
}

pub(super) fn answer(run: &Run, update_id: &str, number: u64) -> UpdateAnswer {
    UpdateAnswer { run_id: run.row.run_id.clone(), update_id: update_id.to_owned(), number }
}

/// Returns a Reject if the run cannot admit another update.
fn check_admissible(ctx: &Context<'_, '_>, run: &Run) -> Decided<()> {
    if !run.is_open() {
        return Err(Reject::workflow_completed().into());
    }
    if run.row.pause.is_some() {
        return Err(Reject::failed_precondition("Workflow is paused. Cannot update the workflow.").into());
    }
    if run.row.close_attempted && run.task_started() {
        return Err(closing().into());
    }
    let attempt = run.row.task.as_ref().map_or(run.row.task_attempt, |task| task.attempt);
    if attempt >= FAILING_ATTEMPTS {
        return Err(
            not_ready("Unable to perform workflow execution update due to Workflow Task in failed state.").into()
        );
    }
    let in_flight = run.row.updates_in_flight.len() as i64;
    if in_flight >= ctx.limits.updates_in_flight {
        let limit = ctx.limits.updates_in_flight;
        let text = format!("limit on number of concurrent in-flight updates has been reached ({limit})");
        return Err(Reject::resource_exhausted(ResourceExhaustedCause::ConcurrentLimit, text).into());
    }
    // `run.row.updates` counts only accepted updates, so the admitted updates are added for the total limit.
    let (budget, before) = (&ctx.txn.budget, ctx.txn.budget.spent());
    let unaccepted = super::in_flight(ctx.txn, run)?.iter().filter(|row| row.stage() == Stage::Admitted).count() as i64;
    if unaccepted > 0 && budget.spent().exceeds(before.plus(budget.size().part(WAITING_UPDATES_PART))) {
        let text = "limit on the total size of in-flight updates has been reached";
        return Err(Reject::resource_exhausted(ResourceExhaustedCause::ConcurrentLimit, text).into());
    }
    if run.row.updates + unaccepted >= ctx.limits.updates_total {
        let limit = ctx.limits.updates_total;
        return Err(Reject::failed_precondition(format!(
            "limit on the total number of distinct updates in this workflow has been reached ({limit}). Make sure any \
             duplicate updates share an Update ID so the server can deduplicate them, and consider rejecting updates \
             that you aren't going to process"
        ))
        .into());
    }
    Ok(())
}

/// Returns the retryable error for an update to a run that is closing and may get a successor.
pub fn closing() -> Reject {
    busy("workflow operation can not be applied because workflow is closing")
}

fn busy(message: &str) -> Reject {
    Reject::resource_exhausted(ResourceExhaustedCause::BusyWorkflow, message)
}

pub(super) fn not_ready(message: &str) -> Reject {
    Reject::with_detail(code::FAILED_PRECONDITION, message, &WorkflowNotReadyFailure::default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Format, MemoryKv, Txn};

    /// A node of version 0.2.0 drops the field when it decodes the entry, and all replicas must store the same bytes.
    #[test]
    fn the_serialization_context_is_stored_only_from_format_3_on() {
        let sent = Request { propagated_nexus_serialization_context: Some(Default::default()), ..Default::default() };
        for (format, expected) in [(Format::V2, Request::default()), (Format::V3, sent.clone())] {
            let kv = MemoryKv::default();
            assert_eq!(stored(&Context::new(&mut Txn::new(&kv), 0, format, &Default::default()), &sent), expected);
        }
    }
}
