//! The workflow's side of a schedule: creates a scheduled workflow, stops it at the schedule's request, and reports its
//! start and end to the schedule.

use proto::everstep::schedule::v1::{Ask, Op, ReportClose, ReportStart, Start, Stop, op::Kind};
use proto::temporal::api::enums::v1::WorkflowExecutionStatus;
use proto::temporal::api::enums::v1::WorkflowIdConflictPolicy as Conflict;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{
    WorkflowExecutionCancelRequestedEventAttributes, WorkflowExecutionTerminatedEventAttributes,
};

use crate::reject::{Decided, Stop as Stopped};
use crate::workflow::run::{self, Extras};
use crate::workflow::start::{self, Admitted, Policies};
use crate::workflow::{Run, close, request_cancel};
use crate::{Context, checked, op, outbox, tables};

const CANCEL_REASON: &str = "cancelled by schedule overlap policy";
const TERMINATE_REASON: &str = "terminated by schedule overlap policy";

/// Starts the workflow and reports the run, or that the start was refused.
pub fn start(ctx: &mut Context<'_, '_>, message: &Start) -> Decided<()> {
    let before = ctx.txn.mark();
    let run_id = match create(ctx, message.try_into()?) {
        Ok(run_id) => run_id,
        Err(Stopped::Reject(_)) => {
            ctx.txn.roll_back_to(before);
            String::new()
        }
        Err(fault) => return Err(fault),
    };
    report_start(ctx, message, run_id)
}

/// Handles a discarded schedule message: a discarded start is reported to the schedule as refused.
pub fn discard(ctx: &mut Context<'_, '_>, message: &Op) -> Decided<()> {
    match &message.kind {
        Some(Kind::Start(message)) => report_start(ctx, message, String::new()),
        _ => Ok(()),
    }
}

fn report_start(ctx: &mut Context<'_, '_>, message: &Start, run_id: String) -> Decided<()> {
    let namespace_id = message.namespace.as_ref().map(|namespace| namespace.id.clone()).unwrap_or_default();
    let report = ReportStart { namespace_id, action: message.action.clone(), run_id, time: ctx.now };
    let schedule_id = message.action.as_ref().map(|action| action.schedule_id.clone()).unwrap_or_default();
    send(ctx, &report.namespace_id.clone(), &schedule_id, Kind::ReportStart(report))
}

fn send(ctx: &mut Context<'_, '_>, namespace_id: &str, schedule_id: &str, kind: Kind) -> Decided<()> {
    outbox::send(ctx, namespace_id, schedule_id, op::op::Kind::Schedule(Op { kind: Some(kind) }))?;
    Ok(())
}

/// Creates the scheduled workflow unless a retry finds it, and returns its first run's id.
fn create(ctx: &mut Context<'_, '_>, message: checked::StartScheduledWorkflow<'_>) -> Decided<String> {
    let checked::StartScheduledWorkflow { namespace, request, .. } = message;
    let policies = Policies::of(request.workflow_id_reuse_policy(), Conflict::Fail);
    match start::admit(ctx, namespace, &request.workflow_id, &request.request_id, &policies)? {
        Admitted::Same(run) | Admitted::Existing(run) => Ok(run.row.first_run_id),
        Admitted::New { .. } => {
            let run_id = ctx.new_id();
            let (new, backoff) = start::from_request(ctx, namespace, request, &run_id)?;
            let mut run = start::create(ctx, run_id.clone(), new)?;
            run.row.schedule_action.clone_from(&message.action);
            start::first_task(ctx, &mut run, backoff)?;
            run.finish(ctx)?;
            Ok(run_id)
        }
    }
}

/// Ends the open run of the workflow's chain.
pub fn stop(ctx: &mut Context<'_, '_>, message: &Stop) -> Decided<()> {
    let namespace_id = message.namespace.as_ref().map(|namespace| namespace.id.as_str()).unwrap_or_default();
    let Some(mut run) = run::find(ctx.txn, namespace_id, &message.workflow_id, "")? else { return Ok(()) };
    if !run.is_open() || run.row.first_run_id != message.first_run_id {
        return Ok(());
    }
    if !message.terminate {
        let requested = WorkflowExecutionCancelRequestedEventAttributes {
            cause: CANCEL_REASON.into(),
            identity: message.identity.clone(),
            ..Default::default()
        };
        let request_id = ctx.new_id();
        return request_cancel::receive(ctx, run, requested, &request_id, Extras::default());
    }
    let terminated = WorkflowExecutionTerminatedEventAttributes {
        reason: TERMINATE_REASON.into(),
        identity: message.identity.clone(),
        ..Default::default()
    };
    close::terminate(ctx, &mut run, terminated, Extras::default())?;
    close::finish(ctx, run)
}

/// Reports the end of a chain to the schedule that started it.
pub fn report_close(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    report_end(ctx, run, run.new_events())
}

/// Reports a scheduled workflow's state again. A workflow that this shard does not have is reported as refused or, if
/// its start was reported before, as terminated.
pub fn report_again(ctx: &mut Context<'_, '_>, message: &Ask) -> Decided<()> {
    let Ask { namespace_id, action, workflow_id, first_run_id, imported } = message.clone();
    if imported {
        adopt(ctx, message)?;
    }
    let schedule_id = action.as_ref().map(|action| action.schedule_id.clone()).unwrap_or_default();
    let latest = run::find(ctx.txn, &namespace_id, &workflow_id, "")?.filter(|run| run.row.schedule_action == action);
    let report = match latest {
        Some(run) if !run.is_open() => {
            let closing = tables::event(ctx.txn, run.key, run.row.next_event_id - 1)?;
            return report_end(ctx, &run, std::iter::once(&closing));
        }
        Some(run) => Kind::ReportStart(ReportStart {
            namespace_id,
            action,
            run_id: run.row.first_run_id,
            time: run.row.start_time,
        }),
        None if first_run_id.is_empty() => {
            Kind::ReportStart(ReportStart { namespace_id, action, ..Default::default() })
        }
        None => {
            let status = WorkflowExecutionStatus::Terminated as i32;
            Kind::ReportClose(ReportClose {
                namespace_id,
                action,
                workflow_id,
                first_run_id,
                status,
                ..Default::default()
            })
        }
    };
    send(ctx, &message.namespace_id, &schedule_id, report)
}

/// Tells the latest run of an imported workflow which action has started it.
fn adopt(ctx: &mut Context<'_, '_>, message: &Ask) -> Decided<()> {
    let latest = run::find(ctx.txn, &message.namespace_id, &message.workflow_id, "")?;
    let is_orphan = |run: &Run| run.row.first_run_id == message.first_run_id && run.row.schedule_action.is_none();
    if let Some(mut run) = latest.filter(is_orphan) {
        run.row.schedule_action.clone_from(&message.action);
        tables::put_run(ctx.txn, run.key, &run.row);
    }
    Ok(())
}

/// Reports the end of a chain of runs to its schedule, if any. `events` are the final events of the last run.
fn report_end<'e>(ctx: &mut Context<'_, '_>, run: &Run, events: impl Iterator<Item = &'e HistoryEvent>) -> Decided<()> {
    use Attributes as A;
    let Some(action) = run.row.schedule_action.clone() else { return Ok(()) };
    let schedule_id = action.schedule_id.clone();
    let mut report = ReportClose {
        namespace_id: run.row.namespace_id.clone(),
        action: Some(action),
        workflow_id: run.row.workflow_id.clone(),
        first_run_id: run.row.first_run_id.clone(),
        start_time: run.row.start_time,
        status: run.row.status,
        ..Default::default()
    };
    for event in events {
        match &event.attributes {
            Some(A::WorkflowExecutionCompletedEventAttributes(completed)) => {
                report.result.clone_from(&completed.result);
            }
            Some(A::WorkflowExecutionFailedEventAttributes(failed)) => report.failure.clone_from(&failed.failure),
            _ => {}
        }
    }
    send(ctx, &run.row.namespace_id, &schedule_id, Kind::ReportClose(report))
}
