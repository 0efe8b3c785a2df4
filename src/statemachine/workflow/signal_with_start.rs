//! Signal-with-start: signals the workflow's open run, or starts a run and signals it in the same write.

use proto::temporal::api::enums::v1::WorkflowIdConflictPolicy as Conflict;
use proto::temporal::api::history::v1::WorkflowExecutionSignaledEventAttributes;
use proto::temporal::api::workflowservice::v1::{
    SignalWithStartWorkflowExecutionRequest, StartWorkflowExecutionRequest,
};

use super::run::Extras;
use super::start::{self, Admitted, Policies};
use super::{Run, retried_calls, signal, task, terminate};
use crate::deployment::overrides;
use crate::op::{NamespaceMetadata, StartWorkflowAnswer, answer};
use crate::reject::Decided;
use crate::{Context, Rule, checked};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::SignalWithStart<'_>) -> Decided<answer::Kind> {
    let checked::SignalWithStart { namespace, request, .. } = op;
    let conflict = match request.workflow_id_conflict_policy() {
        Conflict::Unspecified => Conflict::UseExisting,
        conflict => conflict,
    };
    if let Some(run) = retried_calls::find_run(ctx, &namespace.id, &request.workflow_id)? {
        return Ok(answered(&run, run.was_created_by(&ctx.op_id)));
    }
    if let Some(run) = signaled_before(ctx, &namespace.id, request, op.sent_since)? {
        return Ok(answered(&run, run.row.create_request_id == request.request_id));
    }
    let policies = Policies::of(request.workflow_id_reuse_policy(), conflict);
    let running = super::run::find(ctx.txn, &namespace.id, &request.workflow_id, "")?.filter(Run::is_open);
    if let Some(run) = running {
        if policies.conflict != Conflict::TerminateExisting || signal::is_repeated(ctx, &run, &request.request_id)? {
            return signal_running(ctx, run, request);
        }
        let new_run_id = ctx.new_id();
        terminate::replaced(ctx, run, &new_run_id)?;
        return start_and_signal(ctx, namespace, request, new_run_id);
    }
    // No request id is passed: a closed run with the same id must not count as this start, because the caller wants a
    // running workflow.
    match start::admit(ctx, namespace, &request.workflow_id, "", &policies)? {
        Admitted::New { .. } => {
            let new_run_id = ctx.new_id();
            start_and_signal(ctx, namespace, request, new_run_id)
        }
        Admitted::Same(run) | Admitted::Existing(run) => signal_running(ctx, run, request),
    }
}

/// Returns the run that has this signal, which may have closed. An SDK repeats its request within moments. A workflow's request
/// is repeated by a new leader, however long ago it was first sent at `sent_since`.
fn signaled_before(
    ctx: &Context<'_, '_>,
    namespace_id: &str,
    request: &SignalWithStartWorkflowExecutionRequest,
    sent_since: i64,
) -> Decided<Option<Run>> {
    let is_from_workflow = sent_since != 0 && ctx.has(Rule::SystemEndpoint);
    if !is_from_workflow && !ctx.has(Rule::SignalWithStartIsRepeatable) {
        return Ok(None);
    }
    let has_it = |run: &Run| signal::is_repeated(ctx, run, &request.request_id);
    match super::run::find(ctx.txn, namespace_id, &request.workflow_id, "")? {
        Some(latest) if !has_it(&latest)? => match is_from_workflow {
            true => retried_calls::find_since(ctx, &latest, sent_since, usize::MAX, has_it),
            false => retried_calls::find_earlier_run(ctx, &latest, has_it),
        },
        latest => Ok(latest),
    }
}

fn signaled(request: &SignalWithStartWorkflowExecutionRequest) -> WorkflowExecutionSignaledEventAttributes {
    WorkflowExecutionSignaledEventAttributes {
        signal_name: request.signal_name.clone(),
        input: request.signal_input.clone(),
        identity: request.identity.clone(),
        header: request.header.clone(),
        request_id: request.request_id.clone(),
        ..Default::default()
    }
}

/// Signals an open run. Unlike a plain signal, signal-with-start ends the run's start delay, and the wait of a retry or a cron run.
fn signal_running(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    request: &SignalWithStartWorkflowExecutionRequest,
) -> Decided<answer::Kind> {
    let answer = answered(&run, false);
    run.seen_before(&ctx.op_id);
    if !signal::is_repeated(ctx, &run, &request.request_id)? {
        let extras = Extras { links: request.links.clone(), ..Default::default() };
        signal::receive(ctx, &mut run, signaled(request), extras)?;
        if !(backs_off_after_continuing(&run) && ctx.has(Rule::SignalWithStartKeepsBackoff)) {
            task::schedule(ctx, &mut run, 0)?;
        }
        run.finish(ctx)?;
    }
    Ok(answer)
}

fn backs_off_after_continuing(Run { row, .. }: &Run) -> bool {
    row.first_task_deadline != 0 && row.first_run_id != row.run_id && row.attempt == 1 && row.cron_schedule.is_empty()
}

fn answered(run: &Run, started: bool) -> answer::Kind {
    answer::Kind::StartWorkflow(StartWorkflowAnswer { started, ..start::plain_answer(run) })
}

fn start_and_signal(
    ctx: &mut Context<'_, '_>,
    namespace: &NamespaceMetadata,
    request: &SignalWithStartWorkflowExecutionRequest,
    run_id: String,
) -> Decided<answer::Kind> {
    let (new, backoff) = start::from_request(ctx, namespace, &start_request(request), &run_id)?;
    overrides::check_start(ctx, &namespace.id, &new.started)?;
    let mut run = start::create(ctx, run_id, new)?;
    run.mark_created_by(&ctx.op_id);
    let extras = Extras { links: request.links.clone(), ..Default::default() };
    signal::receive(ctx, &mut run, signaled(request), extras)?;
    start::first_task(ctx, &mut run, backoff)?;
    let answer = answered(&run, true);
    run.finish(ctx)?;
    Ok(answer)
}

fn start_request(request: &SignalWithStartWorkflowExecutionRequest) -> StartWorkflowExecutionRequest {
    let request = request.clone();
    StartWorkflowExecutionRequest {
        workflow_id: request.workflow_id,
        workflow_type: request.workflow_type,
        task_queue: request.task_queue,
        input: request.input,
        workflow_execution_timeout: request.workflow_execution_timeout,
        workflow_run_timeout: request.workflow_run_timeout,
        workflow_task_timeout: request.workflow_task_timeout,
        identity: request.identity,
        request_id: request.request_id,
        retry_policy: request.retry_policy,
        cron_schedule: request.cron_schedule,
        memo: request.memo,
        search_attributes: request.search_attributes,
        header: request.header,
        workflow_start_delay: request.workflow_start_delay,
        user_metadata: request.user_metadata,
        links: request.links,
        versioning_override: request.versioning_override,
        priority: request.priority,
        ..Default::default()
    }
}
