//! The command that schedules an activity.

use proto::Message;
use proto::temporal::api::command::v1::ScheduleActivityTaskCommandAttributes;
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause as Cause;
use proto::temporal::api::history::v1::ActivityTaskScheduledEventAttributes;
use proto::temporal::api::history::v1::history_event::Attributes;

use super::options::{self, Timeouts};
use super::owner::Owner;
use super::{EagerTarget, cancel, start, texts, transitions};
use crate::op::ReservationAnswer;
use crate::state::Activity;
use crate::time::duration;
use crate::workflow::Run;
use crate::workflow::commands::{Refused, missing_attributes};
use crate::workflow::run::Extras;
use crate::{Context, Fault, Rule, concurrency, op, retry_policy, tables, task_queue};

/// An activity that has its event, and is neither ready nor started yet.
#[derive(Debug)]
pub struct Scheduled {
    event_id: i64,
    event: ActivityTaskScheduledEventAttributes,
    is_eager: bool,
}

/// Schedules an activity. The caller then passes it to [`dispatch`].
pub fn decide(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    attributes: Option<&ScheduleActivityTaskCommandAttributes>,
    extras: Extras,
    completed_event_id: i64,
) -> Result<Scheduled, Refused> {
    let bad = |message: String| Refused::task(Cause::BadScheduleActivityAttributes, message);
    let attributes = attributes.ok_or_else(|| bad(missing_attributes("ScheduleActivityTask")))?;
    options::refuse_internal_queue(ctx, run, attributes.task_queue.as_ref()).map_err(bad)?;
    let scheduled =
        event(attributes, run.row.run_timeout, completed_event_id, ctx.limits.activity_retries()).map_err(bad)?;
    check_limits(ctx, run, attributes)?;
    let scheduled_event_id =
        run.add_with(ctx, Attributes::ActivityTaskScheduledEventAttributes(scheduled.clone()), extras)?;
    Ok(Scheduled { event_id: scheduled_event_id, event: scheduled, is_eager: attributes.request_eager_execution })
}

/// Starts or queues a new activity, unless a later command has canceled it. Returns the activity task if it starts eagerly,
/// on the worker that is completing the workflow task.
pub fn dispatch(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    Scheduled { event_id, event: scheduled, is_eager }: Scheduled,
    eager: Option<&EagerTarget>,
) -> Result<Option<op::ActivityTaskStarted>, Fault> {
    let Some(mut activity) = tables::activity(ctx.txn, run.key, event_id)? else { return Ok(None) };
    let takes_along = is_eager
        && ctx.limits.eager_activities
        && run.row.pause.is_none()
        && !concurrency::activity::is_limited(ctx, &run.row.namespace_id, &activity.task_queue)?;
    if takes_along {
        task_queue::route_activity(ctx, run, &mut activity);
    }
    let takes_along = takes_along && run.is_settled_for(activity.queued_for.as_ref());
    match eager.filter(|worker| takes_along && worker.version == activity.queued_for) {
        Some(worker) => {
            activity.last_deployment_version.clone_from(&worker.version);
            cancel::note_control_queue(ctx, &mut activity, &worker.control_queue);
            activity.worker = ctx.kept(Rule::Troubles, &worker.worker);
            transitions::begin(ctx, run, &mut activity, &worker.identity, &worker.request_id);
            let mut started = start::answer(run, &activity, &scheduled);
            start::remove_retry_policy(&mut started);
            Ok(Some(started))
        }
        None => {
            if let Some(id) = offer(ctx, run, &mut activity) {
                let activity_task = Some(start::answer(run, &activity, &scheduled));
                ctx.reserved.push(ReservationAnswer { id, activity_task, ..Default::default() });
            }
            Ok(None)
        }
    }
}

/// Starts the activity for a parked poller that the proposal has reserved, or else puts the activity in the ready
/// table. Returns the id of the reservation, which the caller answers with the task.
pub fn offer(ctx: &mut Context<'_, '_>, owner: &mut impl Owner, activity: &mut Activity) -> Option<u64> {
    task_queue::route_activity(ctx, owner, activity);
    let queue = task_queue::ready_key_of_activity(owner, activity).queue;
    let is_limited = concurrency::activity::is_limited(ctx, &queue.namespace_id, &activity.task_queue);
    let must_wait =
        ctx.defer(is_limited) || owner.metadata().is_paused || !owner.is_settled_for(activity.queued_for.as_ref());
    let held = if must_wait { None } else { ctx.take_reservation(&queue) };
    let Some(held) = held else {
        transitions::make_ready(ctx, owner, activity);
        return None;
    };
    let poller = held.poller.unwrap_or_default();
    activity.last_deployment_version.clone_from(&activity.queued_for);
    cancel::note_control_queue(ctx, activity, &poller.control_queue);
    activity.worker = ctx.kept(Rule::Troubles, &poller.worker);
    transitions::begin(ctx, owner, activity, &poller.identity, &poller.request_id);
    Some(held.id)
}

/// Returns the Scheduled event with defaults filled in, or an error if the command is invalid.
#[expect(deprecated, reason = "use_workflow_build_id is still part of the event")]
pub fn event(
    command: &ScheduleActivityTaskCommandAttributes,
    run_timeout: i64,
    completed_event_id: i64,
    retries: retry_policy::Defaults,
) -> Result<ActivityTaskScheduledEventAttributes, String> {
    let queue = options::queue(command.task_queue.as_ref())?;
    let type_name = command.activity_type.as_ref().map(|kind| kind.name.as_str()).unwrap_or_default();
    options::check_name("activityId", &command.activity_id)?;
    options::check_name("activityType", type_name)?;
    let mut retry_policy = command.retry_policy.clone().unwrap_or_default();
    retry_policy::fill_in(&mut retry_policy, retries);
    retry_policy::validate(&retry_policy)?;
    options::check_priority(command.priority.as_ref()).map_err(|why| format!("invalid priorities: {why}"))?;
    let given = Timeouts::read([
        command.schedule_to_close_timeout.as_ref(),
        command.schedule_to_start_timeout.as_ref(),
        command.start_to_close_timeout.as_ref(),
        command.heartbeat_timeout.as_ref(),
    ])?;
    let timeouts = given.filled_in(run_timeout).map_err(|_| {
        format!(
            "a valid StartToClose or ScheduleToCloseTimeout is not set on ScheduleActivityTaskCommand. \
             ActivityId={} ActivityType={type_name}",
            command.activity_id
        )
    })?;
    Ok(ActivityTaskScheduledEventAttributes {
        activity_id: command.activity_id.clone(),
        activity_type: command.activity_type.clone(),
        task_queue: Some(queue),
        header: command.header.clone(),
        input: command.input.clone(),
        schedule_to_close_timeout: Some(duration(timeouts.schedule_to_close)),
        schedule_to_start_timeout: Some(duration(timeouts.schedule_to_start)),
        start_to_close_timeout: Some(duration(timeouts.start_to_close)),
        heartbeat_timeout: Some(duration(timeouts.heartbeat)),
        workflow_task_completed_event_id: completed_event_id,
        retry_policy: Some(retry_policy),
        use_workflow_build_id: command.use_workflow_build_id,
        priority: command.priority.clone(),
        session_options: None,
    })
}

fn check_limits(
    ctx: &Context<'_, '_>,
    run: &Run,
    command: &ScheduleActivityTaskCommandAttributes,
) -> Result<(), Refused> {
    if command.input.as_ref().map(Message::encoded_len).unwrap_or_default() > ctx.limits.blob_bytes {
        let cause = Cause::BadScheduleActivityAttributes;
        return Err(Refused::Workflow { cause, message: texts::INPUT_TOO_LARGE.into() });
    }
    let (pending, limit) = (run.row.pending_activities, ctx.limits.pending_activities);
    if pending >= limit {
        let message =
            format!("the number of pending activities, {pending}, has reached the per-workflow limit of {limit}");
        return Err(Refused::task(Cause::PendingActivitiesLimitExceeded, message));
    }
    let id = &command.activity_id;
    if tables::activity_by_id(ctx.txn, run.key, id)?.is_some() {
        let message =
            format!("invalid history builder state for action: add-activitytask-scheduled-event, ActivityID: {id}");
        return Err(Refused::task(Cause::ScheduleActivityDuplicateId, message));
    }
    Ok(())
}
