//! A schedule's actions: sends the messages that start and stop its workflows, and records the workflows' reports.

use chrono::{DateTime, SecondsFormat, Utc};
use proto::everstep::schedule::v1::op::Kind;
use proto::everstep::schedule::v1::{
    Action, ActionRef, Ask, Op, ReportClose, ReportStart, Start, Stop, Suspension, WaitingStart,
};
use proto::temporal::api::enums::v1::{
    IndexedValueType as Type, WorkflowExecutionStatus as Status, WorkflowIdReusePolicy as Reuse,
};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

use super::entity::{is_open, is_starting, payload};
use super::overlap::Ending;
use super::{Schedule, advance};
use crate::reject::Decided;
use crate::time::SECOND;
use crate::{Context, ScheduleEvent, op, outbox, retry_policy};

/// Records a new action, and sends the message that starts its workflow.
pub fn start(
    ctx: &mut Context<'_, '_>,
    schedule: &mut Schedule,
    start: &WaitingStart,
    overlapping: bool,
) -> Decided<()> {
    let Some(workflow) = schedule.workflow().cloned() else { return Ok(()) };
    let request = request(ctx, schedule, workflow, start, overlapping);
    let workflow_id = request.workflow_id.clone();
    schedule.row.last_action += 1;
    let number = schedule.row.last_action;
    let message = Start {
        namespace: schedule.row.namespace.clone(),
        action: Some(reference(schedule, number, overlapping)),
        request: Some(request),
    };
    let outbox_id = send(ctx, schedule, &workflow_id, Kind::Start(message))?;
    let action = Action {
        number,
        workflow_id,
        due: start.due,
        overlapping,
        manual: start.manual,
        outbox_id,
        ..Default::default()
    };
    schedule.row.actions.push(action);
    Ok(())
}

fn reference(schedule: &Schedule, number: u64, overlapping: bool) -> ActionRef {
    let (schedule_id, id) = (schedule.row.schedule_id.clone(), crate::tables::id_text(&schedule.key.run));
    ActionRef { schedule_id, id, number, overlapping }
}

/// Asks for a new report about each workflow that the schedule considers open.
pub fn ask_again(ctx: &mut Context<'_, '_>, schedule: &Schedule) -> Decided<()> {
    for action in schedule.row.actions.iter().filter(|action| is_open(action)) {
        let ask = Ask {
            namespace_id: schedule.namespace_id().into(),
            action: Some(reference(schedule, action.number, action.overlapping)),
            workflow_id: action.workflow_id.clone(),
            first_run_id: action.run_id.clone(),
            imported: schedule.row.taken_until != 0,
        };
        send(ctx, schedule, &action.workflow_id, Kind::Ask(ask))?;
    }
    Ok(())
}

fn send(ctx: &mut Context<'_, '_>, schedule: &Schedule, workflow_id: &str, kind: Kind) -> Decided<u64> {
    let message = op::op::Kind::Schedule(Op { kind: Some(kind) });
    outbox::send(ctx, schedule.namespace_id(), workflow_id, message)
}

/// Returns the request that starts the workflow. Its id ends with the nominal time, unless the schedule keeps the
/// original id.
fn request(
    ctx: &mut Context<'_, '_>,
    schedule: &Schedule,
    workflow: NewWorkflowExecutionInfo,
    start: &WaitingStart,
    overlapping: bool,
) -> StartWorkflowExecutionRequest {
    let time = DateTime::<Utc>::from_timestamp(start.nominal.div_euclid(SECOND), 0).unwrap_or_default();
    let time = time.to_rfc3339_opts(SecondsFormat::Secs, true);
    let keeps_id = schedule.policies().keep_original_workflow_id;
    let workflow_id = if keeps_id { workflow.workflow_id } else { format!("{}-{time}", workflow.workflow_id) };
    // If the id lacks the nominal time, all the schedule's workflows share one id, so reuse must be allowed.
    let reuse = if start.manual || keeps_id { Reuse::AllowDuplicate } else { Reuse::RejectDuplicate };
    let mut retry_policy = workflow.retry_policy;
    if let Some(policy) = &mut retry_policy {
        retry_policy::fill_in(policy, ctx.limits.workflow_retries());
    }
    let mut search_attributes = workflow.search_attributes.unwrap_or_default();
    search_attributes.indexed_fields.extend([
        ("TemporalScheduledStartTime".to_owned(), payload(Type::Datetime, &time.into())),
        ("TemporalScheduledById".to_owned(), payload(Type::Keyword, &schedule.row.schedule_id.as_str().into())),
    ]);
    let last = (!overlapping).then_some(&schedule.row);
    StartWorkflowExecutionRequest {
        namespace: schedule.namespace().into(),
        workflow_id,
        workflow_type: workflow.workflow_type,
        task_queue: workflow.task_queue,
        input: workflow.input,
        workflow_execution_timeout: workflow.workflow_execution_timeout,
        workflow_run_timeout: workflow.workflow_run_timeout,
        workflow_task_timeout: workflow.workflow_task_timeout,
        identity: identity(schedule),
        request_id: ctx.new_id(),
        workflow_id_reuse_policy: reuse as i32,
        retry_policy,
        memo: workflow.memo,
        search_attributes: Some(search_attributes),
        header: workflow.header,
        last_completion_result: last.and_then(|row| row.last_result.clone()),
        continued_failure: last.and_then(|row| row.last_failure.clone()),
        user_metadata: workflow.user_metadata,
        versioning_override: workflow.versioning_override,
        priority: workflow.priority,
        ..Default::default()
    }
}

fn identity(schedule: &Schedule) -> String {
    format!("temporal-scheduler-{}-{}", schedule.namespace(), schedule.row.schedule_id)
}

/// Cancels or terminates the running workflows that a later action must not overlap. The request is sent again while
/// the action waits, because the workflow may still have been starting, or may have continued as new.
pub fn end_running(ctx: &mut Context<'_, '_>, schedule: &Schedule, ending: Ending) -> Decided<()> {
    let is_running = |action: &&Action| is_open(action) && !is_starting(action) && !action.overlapping;
    for action in schedule.row.actions.iter().filter(is_running) {
        let stop = Stop {
            namespace: schedule.row.namespace.clone(),
            workflow_id: action.workflow_id.clone(),
            first_run_id: action.run_id.clone(),
            identity: identity(schedule),
            terminate: ending == Ending::Terminate,
        };
        send(ctx, schedule, &action.workflow_id, Kind::Stop(stop))?;
    }
    Ok(())
}

/// Records that a workflow was started or refused.
pub fn started(ctx: &mut Context<'_, '_>, report: &ReportStart) -> Decided<()> {
    let reference = report.action.clone().unwrap_or_default();
    let Some(mut schedule) = Schedule::of_action(ctx.txn, &report.namespace_id, &reference)? else { return Ok(()) };
    // The workflow's close report may have arrived before this start report.
    let starting = |action: &Action| action.number == reference.number && is_starting(action);
    let Some(at) = schedule.row.actions.iter().position(starting) else { return Ok(()) };
    if report.run_id.is_empty() {
        schedule.row.actions.remove(at);
    } else {
        record_start(ctx, &mut schedule, at, &report.run_id, report.time);
    }
    schedule.forget_actions();
    advance::advance(ctx, schedule)
}

fn record_start(ctx: &mut Context<'_, '_>, schedule: &mut Schedule, at: usize, run_id: &str, time: i64) {
    let Some(action) = schedule.row.actions.get_mut(at) else { return };
    action.run_id = run_id.into();
    action.start_time = time;
    action.status = Status::Running as i32;
    action.outbox_id = 0;
    // Manual actions never count as late: backfills are due in the past, and triggers have no planned time.
    let late = if action.manual { 0 } else { time.saturating_sub(action.due).max(0) };
    schedule.row.action_count += 1;
    schedule.row.last_event_time = ctx.now;
    schedule.count(ctx, ScheduleEvent::Started { late });
}

/// Records that the last run of a workflow's chain has closed.
pub fn closed(ctx: &mut Context<'_, '_>, report: &ReportClose) -> Decided<()> {
    let reference = report.action.clone().unwrap_or_default();
    let Some(mut schedule) = Schedule::of_action(ctx.txn, &report.namespace_id, &reference)? else { return Ok(()) };
    match schedule.row.actions.iter().enumerate().find(|(_, action)| action.number == reference.number) {
        // A closed workflow that was reset reports its end again.
        Some((_, action)) if !is_open(action) => return Ok(()),
        Some((at, action)) => {
            if is_starting(action) {
                record_start(ctx, &mut schedule, at, &report.first_run_id, report.start_time);
            }
            if let Some(action) = schedule.row.actions.get_mut(at) {
                action.status = report.status;
            }
        }
        // The schedule forgets overlapping workflows once enough newer workflows have started.
        None if reference.overlapping => {}
        None => return Ok(()),
    }
    schedule.row.last_event_time = ctx.now;
    if !reference.overlapping {
        record_outcome(&mut schedule, report);
    }
    pause_on_failure(ctx, &mut schedule, report)?;
    schedule.forget_actions();
    advance::advance(ctx, schedule)
}

/// Stores a workflow's result or failure, to pass to the schedule's next workflow. A failure keeps the last result.
fn record_outcome(schedule: &mut Schedule, report: &ReportClose) {
    match report.status() {
        Status::Completed => {
            schedule.row.last_result.clone_from(&report.result);
            schedule.row.last_failure = None;
        }
        Status::Failed => schedule.row.last_failure.clone_from(&report.failure),
        _ => {}
    }
}

fn pause_on_failure(ctx: &mut Context<'_, '_>, schedule: &mut Schedule, report: &ReportClose) -> Decided<()> {
    let workflow_id = &report.workflow_id;
    let notes = match report.status() {
        Status::Failed => {
            let message = report.failure.as_ref().map(|failure| failure.message.as_str()).unwrap_or_default();
            format!("paused due to workflow failure: {workflow_id}: {message}")
        }
        Status::TimedOut => format!("paused due to workflow timeout: {workflow_id}"),
        _ => return Ok(()),
    };
    if !schedule.policies().pause_on_failure {
        return Ok(());
    }
    if let Some(suspension) = schedule.row.suspension.as_mut().filter(|suspension| !suspension.paused) {
        *suspension = Suspension { paused: true, notes };
    } else if !schedule.is_paused() {
        schedule.state().paused = true;
        schedule.state().notes = notes;
        schedule.row.conflict_token += 1;
        schedule.write_visible(ctx)?;
    }
    Ok(())
}
