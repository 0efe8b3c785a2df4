//! Starts standalone activities: deduplicates by request id, applies the policies for an id in use, and hands the
//! first attempt to a caller that asks for it.

use proto::everstep::standalone::v1::{Answer, Definition, Execution as Row, Latest, Started, answer};
use proto::temporal::api::command::v1::ScheduleActivityTaskCommandAttributes;
use proto::temporal::api::enums::v1::{
    ActivityExecutionStatus as Status, ActivityIdConflictPolicy as Conflict, ActivityIdReusePolicy as Reuse,
};
use proto::temporal::api::errordetails::v1::ActivityExecutionAlreadyStartedFailure;
use proto::temporal::api::history::v1::ActivityTaskScheduledEventAttributes;
use proto::temporal::api::workflowservice::v1::StartActivityExecutionRequest;

use super::execution::{applied, find, is_open};
use super::{Execution, list_entry, task};
use crate::activity::owner::Owner;
use crate::activity::{deadlines, evolve, schedule, transitions};
use crate::deployment::route::Routes;
use crate::limits::Limits;
use crate::op::{self, NamespaceMetadata};
use crate::reject::{Decided, code};
use crate::tables::{self, RunKey};
use crate::time::{TIMEOUT_MAX, nanos_or_zero};
use crate::{Context, Fault, Reject, Rule, TaskType, checked, concurrency};

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::StartStandalone<'_>) -> Decided<op::answer::Kind> {
    let checked::StartStandalone { namespace, request, .. } = op;
    let latest = tables::latest_standalone(ctx.txn, &namespace.id, &request.activity_id)?.unwrap_or_default();
    if let Some(call) = applied(&latest, &ctx.op_id) {
        let eager = if call.started { eager_task(ctx, namespace, request, &call.run_id)? } else { None };
        return Ok(eager.unwrap_or_else(|| started(&call.run_id, call.started)));
    }
    if tables::namespace_here(ctx.txn, &namespace.id)?.dropped {
        return Err(Reject::namespace_not_found(&namespace.name).into());
    }
    if let Some((key, row)) = find(ctx.txn, &namespace.id, &request.activity_id, "")?
        && is_existing_wanted(&row, request)?
    {
        let mut existing = Execution::stored(ctx, key, row)?;
        existing.remember_start(&ctx.op_id, false);
        super::callbacks::on_conflict(ctx, &mut existing, request)?;
        existing.store(ctx.txn);
        return Ok(started(&existing.row.run_id, false));
    }
    start_new(ctx, namespace, request, latest)
}

fn started(run_id: &str, started: bool) -> op::answer::Kind {
    let kind = answer::Kind::Started(Started { run_id: run_id.into(), started });
    op::answer::Kind::Standalone(Answer { kind: Some(kind) })
}

/// Returns whether the first attempt goes to the caller, in the answer to its start (eager execution).
/// The caller's version is unknown, so an activity that is routed to a version is not eager.
fn is_eager(ctx: &Context<'_, '_>, namespace_id: &str, request: &StartActivityExecutionRequest) -> Decided<bool> {
    let is_allowed = ctx.has(Rule::DetailsOfTemporal132) && ctx.limits.eager_activities;
    if !is_allowed || !request.request_eager_execution || nanos_or_zero(request.start_delay.as_ref()) > 0 {
        return Ok(false);
    }
    let queue = request.task_queue.as_ref().map_or("", |queue| &queue.name);
    Ok(!concurrency::activity::is_limited(ctx, namespace_id, queue)?
        && ctx.routing(namespace_id, TaskType::Activity, queue)?.for_activity(&request.activity_id, None).is_none())
}

/// Returns the task that this request has started eagerly, if that attempt is still running.
fn eager_task(
    ctx: &Context<'_, '_>,
    namespace: &NamespaceMetadata,
    request: &StartActivityExecutionRequest,
    run_id: &str,
) -> Decided<Option<op::answer::Kind>> {
    if !request.request_eager_execution {
        return Ok(None);
    }
    let found = find(ctx.txn, &namespace.id, &request.activity_id, run_id)?;
    let Some((key, row)) = found.filter(|(_, row)| row.started_eagerly && is_open(row.status())) else {
        return Ok(None);
    };
    let execution = Execution::stored(ctx, key, row)?;
    let activity = execution.activity(ctx)?;
    let is_running = transitions::is_started(&activity) && activity.request_id == request.request_id;
    is_running.then(|| task::started(ctx, &execution, &activity)).transpose()
}

/// Applies the id conflict and reuse policies. Returns `true` to reuse the latest run, `false` to create a new run, or
/// a Reject.
fn is_existing_wanted(latest: &Row, request: &StartActivityExecutionRequest) -> Result<bool, Reject> {
    if latest.start_request_id == request.request_id {
        return Ok(true);
    }
    let refused = match (is_open(latest.status()), request.id_conflict_policy(), request.id_reuse_policy()) {
        (true, Conflict::UseExisting, _) => return Ok(true),
        (true, ..) | (false, _, Reuse::RejectDuplicate) => true,
        (false, _, Reuse::AllowDuplicateFailedOnly) => latest.status() == Status::Completed,
        (false, ..) => false,
    };
    if refused {
        let detail = ActivityExecutionAlreadyStartedFailure {
            start_request_id: latest.start_request_id.clone(),
            run_id: latest.run_id.clone(),
        };
        return Err(Reject::with_detail(code::ALREADY_EXISTS, "activity execution already started", &detail));
    }
    Ok(false)
}

fn start_new(
    ctx: &mut Context<'_, '_>,
    namespace: &NamespaceMetadata,
    request: &StartActivityExecutionRequest,
    latest: Latest,
) -> Decided<op::answer::Kind> {
    let scheduled = scheduled(request, &ctx.limits).map_err(Reject::invalid_argument)?;
    let start_delay = nanos_or_zero(request.start_delay.as_ref()).clamp(0, TIMEOUT_MAX);
    let run_id = ctx.new_id();
    let key = RunKey::new(&namespace.id, &request.activity_id, &run_id)
        .ok_or_else(|| Fault::corrupt("standalone op", "the run id is not a UUID"))?;
    let row = Row {
        namespace_id: namespace.id.clone(),
        namespace: namespace.name.clone(),
        activity_id: request.activity_id.clone(),
        run_id: run_id.clone(),
        status: Status::Running as i32,
        start_request_id: request.request_id.clone(),
        schedule_time: ctx.now,
        start_delay,
        retention: namespace.retention,
        started_eagerly: is_eager(ctx, &namespace.id, request)?,
        ..Default::default()
    };
    let mut execution = Execution::new(key, row, latest);
    execution.remember_start(&ctx.op_id, true);
    super::callbacks::attach(ctx, &mut execution, &request.completion_callbacks, &request.request_id)?;
    let first_start = ctx.now.saturating_add(start_delay);
    let mut activity = evolve::scheduled(0, &scheduled, first_start, execution.next_stamp());
    let mut reservation = None;
    if start_delay > 0 {
        activity.retry_due = first_start;
        deadlines::arm(ctx, &execution, &mut activity);
        execution.save(ctx.txn, &activity);
    } else if execution.row.started_eagerly {
        transitions::begin(ctx, &mut execution, &mut activity, &request.identity, &request.request_id);
    } else {
        reservation = schedule::offer(ctx, &mut execution, &mut activity);
    }
    let definition = Definition {
        scheduled: Some(scheduled),
        search_attributes: request.search_attributes.clone(),
        user_metadata: request.user_metadata.clone(),
        links: request.links.clone(),
        start_delay,
        serialization_context: ctx
            .kept(Rule::SerializationContextKept, &request.propagated_nexus_serialization_context),
    };
    tables::put_definition(ctx.txn, key, &definition);
    list_entry::add(ctx, &execution, &definition)?;
    if let Some(id) = reservation {
        let activity_task = Some(task::of_attempt(&execution, &activity, definition));
        ctx.reserved.push(op::ReservationAnswer { id, activity_task, ..Default::default() });
    }
    execution.finish(ctx)?;
    Ok(eager_task(ctx, namespace, request, &run_id)?.unwrap_or_else(|| started(&run_id, true)))
}

/// Returns the activity that a start request describes, with defaults filled in. The request is validated like a
/// workflow's ScheduleActivityTask command.
pub fn scheduled(
    request: &StartActivityExecutionRequest,
    limits: &Limits,
) -> Result<ActivityTaskScheduledEventAttributes, String> {
    let command = ScheduleActivityTaskCommandAttributes {
        activity_id: request.activity_id.clone(),
        activity_type: request.activity_type.clone(),
        task_queue: request.task_queue.clone(),
        header: request.header.clone(),
        input: request.input.clone(),
        schedule_to_close_timeout: request.schedule_to_close_timeout,
        schedule_to_start_timeout: request.schedule_to_start_timeout,
        start_to_close_timeout: request.start_to_close_timeout,
        heartbeat_timeout: request.heartbeat_timeout,
        retry_policy: request.retry_policy.clone(),
        priority: request.priority.clone(),
        ..Default::default()
    };
    schedule::event(&command, 0, 0, limits.activity_retries())
}
