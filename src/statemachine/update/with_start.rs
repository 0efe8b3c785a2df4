//! Update-with-start: starts a workflow unless it is running, and admits an update in the same write.
//!
//! If the start is rejected, the whole op is rejected. If an existing run rejects only the update, the op succeeds, and
//! its answer carries the update's error.

use proto::temporal::api::common::v1::link;
use proto::temporal::api::update::v1::Request;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

use super::admit;
use crate::deployment::overrides;
use crate::op::{NamespaceMetadata, StartWorkflowAnswer, UpdateWithStartAnswer, answer};
use crate::reject::{Decided, Stop};
use crate::state::update::Stage;
use crate::workflow::start::{self, Admitted, Policies};
use crate::workflow::{Run, retried_calls, run, terminate};
use crate::{Context, Reject, checked, op, tables};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::UpdateWithStart<'_>) -> Decided<answer::Kind> {
    let checked::UpdateWithStart { namespace, start: request, update: sent, .. } = op;
    let update = admit::request(sent)?;
    if let Some(answer) = known(ctx, namespace, request, update)? {
        return Ok(answer::Kind::UpdateWithStart(answer));
    }
    if let Some(run) = running_with(ctx, namespace, request, update)? {
        return Ok(answer::Kind::UpdateWithStart(update_existing(ctx, run, update)?));
    }
    let policies = Policies::of(request.workflow_id_reuse_policy(), request.workflow_id_conflict_policy());
    let answer = match start::admit(ctx, namespace, &request.workflow_id, &request.request_id, &policies)? {
        Admitted::Same(run) | Admitted::Existing(run) => update_existing(ctx, run, update)?,
        Admitted::New { replaces } => {
            let run_id = ctx.new_id();
            if let Some(old) = replaces {
                terminate::replaced(ctx, old, &run_id)?;
            }
            start_and_update(ctx, namespace, request, update, run_id)?
        }
    };
    Ok(answer::Kind::UpdateWithStart(answer))
}

/// Returns the answer without checking the workflow id policies, if the request was already applied or the update has
/// already completed.
fn known(
    ctx: &Context<'_, '_>,
    namespace: &NamespaceMetadata,
    request: &StartWorkflowExecutionRequest,
    update: &Request,
) -> Decided<Option<UpdateWithStartAnswer>> {
    let taken = retried_calls::find_run(ctx, &namespace.id, &request.workflow_id)?;
    let again = taken.is_some();
    let latest = || run::find(ctx.txn, &namespace.id, &request.workflow_id, "");
    let Some(run) = taken.map_or_else(latest, |run| Ok(Some(run)))? else { return Ok(None) };
    let row = tables::update(ctx.txn, run.key, admit::id_of(update))?;
    let completed = row.as_ref().is_some_and(|row| row.stage() == Stage::Completed);
    let start = if run.was_created_by(&ctx.op_id) {
        start::started_answer(&run)
    } else if again {
        existing_answer(&run)
    } else if completed {
        start::plain_answer(&run)
    } else {
        return Ok(None);
    };
    // A missing row means that the run admitted the update, but closed before a worker accepted it.
    let update_refused = row.is_none().then(|| *Reject::workflow_completed().0);
    let update = row.map(|row| admit::answer(&run, &row.update_id, row.number));
    Ok(Some(UpdateWithStartAnswer { start: Some(start), update, update_refused }))
}

/// Returns the workflow's open run if the update is in flight there. The request then attaches to that update, whatever
/// its workflow id policies are.
fn running_with(
    ctx: &Context<'_, '_>,
    namespace: &NamespaceMetadata,
    request: &StartWorkflowExecutionRequest,
    update: &Request,
) -> Decided<Option<Run>> {
    let Some(run) = run::find(ctx.txn, &namespace.id, &request.workflow_id, "")? else { return Ok(None) };
    let under_way = run.is_open() && run.row.updates_in_flight.iter().any(|id| id == admit::id_of(update));
    Ok(under_way.then_some(run))
}

/// Returns the start's answer when an existing run is used. As on Temporal, the answer's link has no namespace.
fn existing_answer(run: &Run) -> StartWorkflowAnswer {
    let mut start = start::started_answer(run);
    start.started = false;
    if let Some(link::Variant::WorkflowEvent(event)) = start.link.as_mut().and_then(|link| link.variant.as_mut()) {
        event.namespace.clear();
    }
    start
}

fn update_existing(ctx: &mut Context<'_, '_>, mut run: Run, update: &Request) -> Decided<UpdateWithStartAnswer> {
    let start = existing_answer(&run);
    match admit::admit(ctx, &mut run, update) {
        Ok((answer, new)) => {
            if new {
                admit::schedule_task(ctx, run)?;
            }
            Ok(UpdateWithStartAnswer { start: Some(start), update: Some(answer), update_refused: None })
        }
        Err(Stop::Reject(reject)) => {
            let update_refused: Option<op::Reject> = Some(*reject.0);
            Ok(UpdateWithStartAnswer { start: Some(start), update: None, update_refused })
        }
        Err(fault) => Err(fault),
    }
}

fn start_and_update(
    ctx: &mut Context<'_, '_>,
    namespace: &NamespaceMetadata,
    request: &StartWorkflowExecutionRequest,
    update: &Request,
    run_id: String,
) -> Decided<UpdateWithStartAnswer> {
    let (new, backoff) = start::from_request(ctx, namespace, request, &run_id)?;
    overrides::check_start(ctx, &namespace.id, &new.started)?;
    let mut run = start::create(ctx, run_id, new)?;
    let (answer, _) = admit::admit(ctx, &mut run, update)?;
    run.mark_created_by(&ctx.op_id);
    start::first_task(ctx, &mut run, backoff)?;
    let start = start::started_answer(&run);
    run.finish(ctx)?;
    Ok(UpdateWithStartAnswer { start: Some(start), update: Some(answer), update_refused: None })
}
