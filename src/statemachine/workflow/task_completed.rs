//! Completes a workflow task: its commands become events, and the next task may follow at once.
//!
//! The commands take effect together or not at all. If a command is invalid, or the commands exceed the entry's budget,
//! their writes are rolled back and the workflow task fails instead. The worker then gets a Reject as the op's answer,
//! and the run remembers that Reject for retries of the request.

use proto::temporal::api::enums::v1::{CommandType, TimeoutType, WorkflowTaskFailedCause as Cause};
use proto::temporal::api::history::v1::WorkflowTaskCompletedEventAttributes;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::RespondWorkflowTaskCompletedRequest;

use super::commands::{self, Refused, Results, Scope};
use super::{Run, buffer, close, history_limits, problems, run, stale_cache, task};
use crate::activity::{self, EagerTarget};
use crate::deployment::{Version, route, transition, version};
use crate::op::{CompleteWorkflowTask, CompleteWorkflowTaskAnswer, NamespaceMetadata, WorkflowTaskStarted, answer};
use crate::reject::{Decided, Stop, code};
use crate::state::Sticky;
use crate::state::Worker;
use crate::state::workflow_task::Type;
use crate::text::pascal_case;
use crate::time::nanos_or_zero;
use crate::update::messages::{self, Messages};
use crate::{Context, Fault, Reject, Rule, checked, external, failure, update};

/// A speculative task is discarded only if it delivered at most this many new events, which the worker must rewind
/// (Temporal: history.discardSpeculativeWorkflowTaskMaximumEventsCount).
const DISCARDED_EVENTS_MAX: i64 = 10;
/// A history batch ends after this many bytes of commands, because the start of each activity reads its whole batch.
const BATCH_BYTES: i64 = 1 << 20;

type Request = RespondWorkflowTaskCompletedRequest;

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::CompleteWorkflowTask<'_>) -> Decided<answer::Kind> {
    let checked::CompleteWorkflowTask { task: wanted, request, namespace, .. } = op;
    let mut run = Run::load(ctx, &wanted.namespace_id, &wanted.workflow_id, &wanted.run_id)?;
    if run.seen_before(&ctx.op_id) {
        return again(ctx, &mut run);
    }
    if !run.is_open() || !task::is_running(&run, wanted) {
        return Err(Reject::workflow_task_not_found().into());
    }
    if run.row.pause.is_some() && request.force_create_new_workflow_task {
        let why = "Workflow is paused and force create new workflow task is not allowed.";
        return Err(Reject::failed_precondition(why).into());
    }
    if stale_cache::must_evict(ctx, &mut run, sticky_queue(request)) {
        return repeat_task(ctx, run, request);
    }
    commands::check_sequence(&request.commands)?;
    let (key, mark) = (run.key, ctx.mark());
    let completed = complete(ctx, run, (namespace, &op), request);
    let (cause, message, terminates) = match completed {
        Ok(_) | Err(Refused::Task { .. } | Refused::Stop(Stop::Fault(Fault::OverBudget)))
            if ctx.txn.budget.check().is_err() =>
        {
            let excess = ctx.txn.budget.excess();
            (
                Cause::RequestTooLarge,
                format!("the commands of this task take {excess}; spread them over several tasks"),
                false,
            )
        }
        Ok(answer) => return Ok(answer),
        Err(Refused::Stop(stop)) => return Err(stop),
        Err(Refused::Task { cause, message }) => (cause, message, false),
        Err(Refused::Workflow { cause, message }) => (cause, message, true),
    };
    ctx.roll_back_to(mark);
    ctx.over_limit = None;
    ctx.txn.budget.extend();
    let unchanged = run::stored(ctx, key)?;
    refuse(ctx, unchanged, request, cause, &message, terminates)
}

/// Answers a retried completion like the original request, including the workflow task and eager activities that it
/// started, if they are still running.
fn again(ctx: &Context<'_, '_>, run: &mut Run) -> Decided<answer::Kind> {
    let before = run.recent_op(&ctx.op_id).cloned().unwrap_or_default();
    if before.refused_code != 0 {
        return Ok(run::refusal_of(&before).into());
    }
    if !run.is_open() {
        return Ok(answer_of_closed());
    }
    let call_id = ctx.call_id();
    let given = run.row.task.as_ref().is_some_and(|task| task.request_id == call_id);
    Ok(answer::Kind::CompleteWorkflowTask(CompleteWorkflowTaskAnswer {
        new_task: task::started_answer(run).filter(|_| given).map(after_this_answer),
        activities: activity::start::eager_tasks(ctx, run, &call_id)?,
        reset_history_event_id: before.reset_history_event_id,
        closed: false,
    }))
}

/// Returns the answer for a run that has closed.
fn answer_of_closed() -> answer::Kind {
    answer::Kind::CompleteWorkflowTask(CompleteWorkflowTaskAnswer { closed: true, ..Default::default() })
}

/// Marks a workflow task that is returned in a completion's response as sticky. The worker has seen all earlier events,
/// so it gets only the new history.
fn after_this_answer(mut started: Box<WorkflowTaskStarted>) -> Box<WorkflowTaskStarted> {
    started.sticky = true;
    started
}

fn complete(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    (namespace, op): (&NamespaceMetadata, &CompleteWorkflowTask),
    request: &Request,
) -> Result<answer::Kind, Refused> {
    let task = run.row.task.clone().unwrap_or_default();
    let heartbeat = is_heartbeat(request);
    if heartbeat && ctx.now.saturating_sub(task.original_scheduled_time) > ctx.limits.workflow_task_heartbeat {
        return heartbeat_timeout(ctx, run);
    }
    refuse_bad_binary(op, request)?;
    task::disarm(ctx, &mut run);
    if leaves_no_trace(ctx, &run, request) {
        return discard(ctx, run, request, op.worker);
    }
    if task.r#type() == Type::Transient {
        task::write_events(ctx, &mut run)?;
    }
    set_sticky(ctx, &mut run, request);
    let completed_event_id = record_completion(ctx, &mut run, request)?;
    let closes = request
        .commands
        .last()
        .is_some_and(|command| commands::is_closing(CommandType::try_from(command.command_type).unwrap_or_default()));
    let mut results = Results { messages: Messages::new(&request.messages), ..Default::default() };
    let scope = Scope {
        namespace,
        other_namespaces: &op.other_namespaces,
        nexus_endpoints: &op.nexus_endpoints,
        completed_event_id,
        identity: &request.identity,
        eager: eager_target(ctx, request, op.worker),
        commands: &request.commands,
    };
    run.buffers_events = true;
    let mut batch_begin = run.row.history_size;
    for command in &request.commands {
        let kind = CommandType::try_from(command.command_type).unwrap_or_default();
        if commands::is_closing(kind) && buffer::has_unseen_events(ctx, &run) {
            return Err(Refused::Task { cause: Cause::UnhandledCommand, message: String::new() });
        }
        commands::execute(ctx, &mut run, command, &scope, &mut results)?;
        if ctx.has(Rule::LargeCompletions) && run.row.history_size - batch_begin > BATCH_BYTES {
            run.end_batch();
            batch_begin = run.row.history_size;
        }
    }
    run.buffers_events = false;
    run.row.close_attempted = false;
    if closes {
        if ctx.has(Rule::ClosingTaskRejectsUpdates) {
            results.messages.handle_rest(ctx, &mut run)?;
        }
        external::withdraw_after(ctx, &run, completed_event_id)?;
        return finish_closed(ctx, run, results);
    }
    results.messages.handle_rest(ctx, &mut run)?;
    if !heartbeat {
        messages::reject_unprocessed(ctx, &mut run)?;
    }
    let original = if heartbeat { task.original_scheduled_time } else { 0 };
    if run.row.buffered_events > 0 || request.force_create_new_workflow_task || results.needs_task {
        task::schedule(ctx, &mut run, original)?;
    } else if update::any_unsent(ctx, &run)? {
        // If this task's commands wrote events, the next task's events will be written anyway, so the next task is
        // normal instead of speculative.
        match run.row.next_event_id == completed_event_id + 1 {
            true => task::schedule_speculative(ctx, &mut run)?,
            false => task::schedule(ctx, &mut run, 0)?,
        }
    }
    continue_run(ctx, run, (request, op.worker), results, 0)
}

/// Fails the workflow task if the worker's binary checksum is marked as bad.
#[expect(deprecated, reason = "older SDKs send checksums")]
fn refuse_bad_binary(op: &CompleteWorkflowTask, request: &Request) -> Result<(), Refused> {
    if op.bad_binary {
        let message = format!("binary {} is marked as bad deployment", request.binary_checksum);
        return Err(Refused::task(Cause::BadBinary, message));
    }
    Ok(())
}

/// Returns whether a speculative task is discarded without any event: the worker has rejected all of the task's
/// updates, and the task delivered no new events, or so few that the worker can rewind them. A run's first task is
/// never discarded, because the worker has no earlier task to rewind to.
fn leaves_no_trace(ctx: &Context<'_, '_>, run: &Run, request: &Request) -> bool {
    let first = ctx.has(Rule::FirstTaskNeverDiscarded) && run.row.previous_started_event_id == 0;
    if first || !task::is_speculative(run) || !request.commands.is_empty() || request.force_create_new_workflow_task {
        return false;
    }
    let scheduled_event_id = run.row.task.as_ref().map(|task| task.scheduled_event_id).unwrap_or_default();
    // The number of events between the previous workflow task's Completed event and this task.
    let news = scheduled_event_id - run.row.previous_started_event_id - 2;
    let discards = request.capabilities.as_ref().is_some_and(|able| able.discard_speculative_workflow_task_with_events);
    messages::only_rejections(&request.messages) && (news == 0 || discards && news <= DISCARDED_EVENTS_MAX)
}

fn discard(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    request: &Request,
    sender: Option<Worker>,
) -> Result<answer::Kind, Refused> {
    task::drop_speculative(ctx, &mut run);
    set_sticky(ctx, &mut run, request);
    Messages::new(&request.messages).handle_rest(ctx, &mut run)?;
    messages::reject_unprocessed(ctx, &mut run)?;
    if update::any_unsent(ctx, &run)? {
        task::schedule_speculative(ctx, &mut run)?;
    }
    let rewind_to = run.row.previous_started_event_id;
    if let Some(call) = run.recent_op(&ctx.op_id) {
        call.reset_history_event_id = rewind_to;
    }
    continue_run(ctx, run, (request, sender), Results::default(), rewind_to)
}

/// Returns whether the request is a workflow task heartbeat: it only asks for a new task, because the worker needs more
/// time.
fn is_heartbeat(request: &Request) -> bool {
    request.force_create_new_workflow_task && request.commands.is_empty() && request.messages.is_empty()
}

/// Times out a task that was kept alive by heartbeats for too long.
fn heartbeat_timeout(ctx: &mut Context<'_, '_>, mut run: Run) -> Result<answer::Kind, Refused> {
    let reject = Reject::not_found("workflow task heartbeat timeout");
    run.remember_refusal(&ctx.op_id, &reject);
    task::time_out(ctx, &mut run, TimeoutType::StartToClose)?;
    run.row.sticky = None;
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)?;
    Ok(answer::Kind::Reject(*reject.0))
}

/// Refuses a completion, which makes the worker evict the run, and gives the same worker a new task.
fn repeat_task(ctx: &mut Context<'_, '_>, mut run: Run, request: &Request) -> Decided<answer::Kind> {
    let text = refusal_text(Cause::ResetStickyTaskQueue, stale_cache::MESSAGE);
    let reject = Reject::not_found(text.as_str());
    run.remember_refusal(&ctx.op_id, &reject);
    let failure = Some(failure::server(&text, false));
    task::fail(ctx, &mut run, Cause::ResetStickyTaskQueue, failure, &request.identity, "")?;
    run.row.task_attempt = 1;
    set_sticky(ctx, &mut run, request);
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)?;
    Ok(answer::Kind::Reject(*reject.0))
}

/// Returns the name of the worker's own queue. A worker without a cache has none.
fn sticky_queue(request: &Request) -> Option<&String> {
    let queue = request.sticky_attributes.as_ref()?.worker_task_queue.as_ref()?;
    Some(&queue.name).filter(|name| !name.is_empty())
}

/// Makes the run sticky if the worker names its own queue, and not sticky otherwise.
fn set_sticky(ctx: &Context<'_, '_>, run: &mut Run, request: &Request) {
    let attributes = request.sticky_attributes.as_ref();
    run.row.sticky = sticky_queue(request).map(|queue| Sticky {
        queue: queue.clone(),
        schedule_to_start: nanos_or_zero(attributes.and_then(|a| a.schedule_to_start_timeout.as_ref())),
        identity: request.identity.clone(),
        version: worker_version(ctx, request),
    });
}

fn worker_version(ctx: &Context<'_, '_>, request: &Request) -> Option<Version> {
    version::of_worker(ctx.format, request.deployment_options.as_ref())
}

#[expect(deprecated, reason = "SDKs still send checksums and version stamps")]
fn record_completion(ctx: &mut Context<'_, '_>, run: &mut Run, request: &Request) -> Decided<i64> {
    let task = run.row.task.clone().unwrap_or_default();
    let mut completed = WorkflowTaskCompletedEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        started_event_id: task.started_event_id,
        identity: request.identity.clone(),
        binary_checksum: request.binary_checksum.clone(),
        worker_version: request.worker_version_stamp.clone(),
        sdk_metadata: request.sdk_metadata.clone(),
        metering_metadata: request.metering_metadata,
        ..Default::default()
    };
    if let Some(options) = request.deployment_options.as_ref().filter(|_| ctx.has(Rule::WorkerDeployments)) {
        completed.worker_deployment_name.clone_from(&options.deployment_name);
        completed.deployment_version = worker_version(ctx, request);
        // SDKs declare no behavior when they complete a task while evicting the run, which must not unpin it.
        let earlier = run.row.versioning.as_ref().map_or(0, |info| info.behavior);
        let declared = if request.versioning_behavior == 0 { earlier } else { request.versioning_behavior };
        completed.versioning_behavior = if completed.deployment_version.is_some() { declared } else { 0 };
    }
    problems::clear(ctx, run);
    let routing = |run: &Run| (route::pinned(&run.row).cloned(), transition::is_under_way(run));
    let before = routing(run);
    let event_id = run.add(ctx, Attributes::WorkflowTaskCompletedEventAttributes(completed))?;
    if routing(run) != before {
        activity::withhold_all(ctx, run)?;
        activity::hand_out_all(ctx, run)?;
    }
    Ok(event_id)
}

fn eager_target(ctx: &Context<'_, '_>, request: &Request, sender: Option<Worker>) -> Option<EagerTarget> {
    ctx.limits.eager_activities.then(|| EagerTarget {
        identity: request.identity.clone(),
        request_id: ctx.call_id(),
        control_queue: request.worker_control_task_queue.clone(),
        worker: sender,
        version: worker_version(ctx, request),
    })
}

fn finish_closed(ctx: &mut Context<'_, '_>, run: Run, results: Results) -> Result<answer::Kind, Refused> {
    match results.successor {
        Some((new_run_id, start)) => close::finish_with_successor(ctx, run, new_run_id, start)?,
        None => close::finish(ctx, run)?,
    }
    Ok(answer_of_closed())
}

fn continue_run(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    (request, sender): (&Request, Option<Worker>),
    mut results: Results,
    reset_history_event_id: i64,
) -> Result<answer::Kind, Refused> {
    if transition::is_under_way(&run) {
        task::schedule(ctx, &mut run, 0)?;
    }
    let worker = worker_version(ctx, request);
    let inline = request.return_new_workflow_task && run.row.task.is_some() && stays_on(ctx, &run, request)?;
    if inline {
        let request_id = ctx.call_id();
        let poller =
            crate::op::Poller { request_id, identity: request.identity.clone(), worker: sender, ..Default::default() };
        task::start(ctx, &mut run, &poller, worker.as_ref())?;
    }
    history_limits::enforce(ctx, &mut run)?;
    if !run.is_open() {
        run.finish(ctx)?;
        return Ok(answer_of_closed());
    }
    if !results.scheduled.is_empty() {
        let eager = eager_target(ctx, request, sender);
        results.dispatch(ctx, &mut run, eager.as_ref())?;
    }
    let new_task = task::started_answer(&run).filter(|_| inline).map(after_this_answer);
    run.finish(ctx)?;
    Ok(answer::Kind::CompleteWorkflowTask(CompleteWorkflowTaskAnswer {
        new_task,
        activities: results.activities,
        reset_history_event_id,
        closed: false,
    }))
}

/// Returns whether the worker that completes a task may get the next one. A worker that forces a new task is still
/// running local activities, so an auto-upgrading run stays with it until they are done.
fn stays_on(ctx: &Context<'_, '_>, run: &Run, request: &Request) -> Decided<bool> {
    let worker = worker_version(ctx, request);
    let is_busy = request.force_create_new_workflow_task && route::effective(&run.row).1 == worker.as_ref();
    Ok(is_busy || route::of_workflow(ctx, &run.row)? == worker)
}

/// Fails the workflow task because its commands were refused, and terminates the run if `terminates` is set. An attempt
/// after the first usually writes nothing and is left to time out.
fn refuse(
    ctx: &mut Context<'_, '_>,
    mut run: Run,
    request: &Request,
    cause: Cause,
    message: &str,
    terminates: bool,
) -> Decided<answer::Kind> {
    let text = refusal_text(cause, message);
    let reject = Reject::new(code::INVALID_ARGUMENT, text.as_str());
    run.remember_refusal(&ctx.op_id, &reject);
    let rejected = answer::Kind::Reject(*reject.0);
    let repeated = run.row.task.as_ref().is_some_and(|task| task.attempt > 1);
    let gets_smaller =
        cause == Cause::RequestTooLarge && !run.row.sends_updates_singly && update::send_singly(ctx, &mut run);
    if repeated && !terminates && !gets_smaller && cause != Cause::UnhandledCommand {
        return Ok(rejected);
    }
    #[expect(deprecated, reason = "older SDKs send checksums")]
    let checksum = request.binary_checksum.as_str();
    if cause == Cause::BadUpdateWorkflowExecutionMessage {
        update::abort_sent(ctx, &mut run)?;
    }
    task::fail(ctx, &mut run, cause, Some(failure::server(&text, false)), &request.identity, checksum)?;
    if terminates {
        close::terminate_by_server(ctx, &mut run, &text)?;
        close::finish(ctx, run)?;
        return Ok(rejected);
    }
    run.row.close_attempted = cause == Cause::UnhandledCommand;
    task::schedule(ctx, &mut run, 0)?;
    run.finish(ctx)?;
    Ok(rejected)
}

/// Returns an error message such as `BadStartTimerAttributes: TimerId is not set …`, or only the cause's name if
/// `message` is empty.
fn refusal_text(cause: Cause, message: &str) -> String {
    let name = pascal_case(cause.as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_");
    if message.is_empty() { name } else { format!("{name}: {message}") }
}
