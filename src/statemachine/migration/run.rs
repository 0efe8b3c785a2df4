//! Stores the copy of a run: folds its events, and adds the state that the source has described.

use proto::everstep::migration::v1::{CopiedRun, PutRun, RemoveRun, RunState};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{EventType, WorkflowTaskFailedCause as Cause};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflow::v1::CallbackInfo;
use proto::temporal::api::workflow::v1::callback_info::trigger::Variant;

use super::activities;
use super::check::{self, require};
use crate::op::NamespaceMetadata;
use crate::reject::{Decided, code};
use crate::state::{self, Imported, RequestIdInfo};
use crate::time::nanos_of_timestamp;
use crate::workflow::{Run, delete, evolve, pause_info, retention, run};
use crate::{Context, Fault, Kv, Reject, failure, tables, update, visibility};

/// Budget steps for checking and folding an event, in addition to the cost of the rows that it touches.
const EVENT_STEPS: usize = 20;

pub(super) fn put(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, op: &PutRun) -> Decided<()> {
    let mut run = load(ctx, namespace, op)?;
    let (was_open, known) = (run.is_open() || run.row.next_event_id == 1, run.row.next_event_id);
    for event in op.events.iter().skip_while(|event| (1..known).contains(&event.event_id)) {
        append(ctx, &mut run, event).map_err(check::about(event))?;
    }
    let length = run.row.next_event_id - 1;
    require(length > 0, || "the history is empty".into())?;
    if length >= known {
        run.row.imported = Some(Box::new(Imported { dormant: true, history_length: length, ..Default::default() }));
        keep_task_for_any_worker(&mut run);
    }
    require(op.history_length <= length, || format!("the history has a gap: event {} is missing", length + 1))?;
    if op.history_length == length {
        activities::describe_all(ctx, &run, &op.activities)?;
        for request_id in &op.signal_request_ids {
            check::name("request id", request_id)?;
            if !tables::signal_seen(ctx.txn, run.key, request_id)? {
                tables::put_signal_seen(ctx.txn, run.key, request_id, RequestIdInfo::default());
            }
        }
        op.state.as_ref().map_or(Ok(()), |state| describe(ctx, &mut run, state))?;
    }
    if was_open && !run.is_open() {
        update::close_all(ctx, &mut run)?;
        run.row.last_close_batch_event_id = length;
        run.row.retention = namespace.retention;
        retention::arm(ctx, &mut run)?;
    }
    store(ctx, run)
}

/// Loads the run's copy, or begins one.
fn load(ctx: &Context<'_, '_>, namespace: &NamespaceMetadata, op: &PutRun) -> Decided<Run> {
    let key = check::key_of_workflow(ctx, &namespace.id, &op.workflow_id, &op.run_id)?;
    if let Some(row) = tables::run(ctx.txn, key)? {
        let run = Run::new(key, row);
        let is_same = run.is_dormant() && run.row.namespace_id == namespace.id && run.row.workflow_id == op.workflow_id;
        let taken = || format!("a run in the namespace {:?} has this run id; delete that one first", run.row.namespace);
        require(is_same, taken)?;
        return Ok(run);
    }
    if tables::cleanup(ctx.txn, key)?.is_some() {
        return Err(Reject::new(code::UNAVAILABLE, "an earlier copy of the run is being deleted").into());
    }
    // Standalone activities keep some of their rows in the tables of runs.
    require(tables::standalone(ctx.txn, key)?.is_none(), || "an activity has this run id".into())?;
    let row = state::Run {
        namespace_id: namespace.id.clone(),
        namespace: namespace.name.clone(),
        retention: namespace.retention,
        workflow_id: op.workflow_id.clone(),
        run_id: op.run_id.clone(),
        // No request has this id, so no start is taken for a retry until the source tells the real one.
        create_request_id: format!("imported-{}", op.run_id),
        next_event_id: 1,
        ..Default::default()
    };
    Ok(Run::new(key, Box::new(row)))
}

fn append(ctx: &mut Context<'_, '_>, run: &mut Run, sent: &HistoryEvent) -> Decided<()> {
    ctx.txn.budget.spend_steps(EVENT_STEPS)?;
    let mut event = sent.clone();
    check::fill_in(&mut event, &run.row.namespace_id, &run.row.workflow_id, &run.row.run_id);
    check::before(ctx, run, &event)?;
    evolve::apply(ctx.txn, ctx.format, run, &event)?;
    match &event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => {
            let own = WorkflowExecution { workflow_id: run.row.workflow_id.clone(), run_id: run.row.run_id.clone() };
            run.row.root.get_or_insert(own);
            if a.continued_execution_run_id != run.row.run_id {
                run.row.replaced_run_id.clone_from(&a.continued_execution_run_id);
            }
        }
        Some(Attributes::WorkflowTaskFailedEventAttributes(a)) if a.cause() == Cause::ResetWorkflow => {
            (run.row.kept_event_id, run.row.last_reset_time) = (event.event_id - 1, run.row.start_time);
            run.visible_changed = true;
            if a.base_run_id != run.row.run_id {
                run.row.replaced_run_id.clone_from(&a.base_run_id);
            }
            if a.new_run_id == run.row.run_id && a.base_run_id != run.row.run_id {
                mark_as_reset(ctx, run, &a.base_run_id)?;
            }
        }
        Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) if !a.request_id.is_empty() => {
            check::name("request id", &a.request_id)?;
            let info = RequestIdInfo { event_type: event.event_type, event_id: event.event_id, buffered: false };
            tables::put_signal_seen(ctx.txn, run.key, &a.request_id, info);
        }
        _ => {}
    }
    run.push(event);
    if sent.event_type() == EventType::WorkflowTaskStarted {
        run.end_batch();
    }
    check::after(ctx, run, sent)
}

/// Links the copy of a reset's base run to the new run. If that run was closed before, the importer does not read it again.
fn mark_as_reset(ctx: &mut Context<'_, '_>, new: &Run, base_run_id: &str) -> Decided<()> {
    let base = run::find(ctx.txn, &new.row.namespace_id, &new.row.workflow_id, base_run_id)?;
    let is_unmarked =
        |base: &Run| base.row.run_id == base_run_id && base.is_dormant() && base.row.reset_run_id.is_empty();
    if let Some(mut base) = base.filter(is_unmarked) {
        base.row.reset_run_id.clone_from(&new.row.run_id);
        tables::put_run(ctx.txn, base.key, &base.row);
    }
    Ok(())
}

/// Moves the workflow task off its sticky queue, whose worker will not poll here.
fn keep_task_for_any_worker(run: &mut Run) {
    let (stamp, queue) = (run.next_stamp(), run.row.task_queue.clone());
    if let Some(task) = run.row.task.as_mut() {
        (task.stamp, task.queue, task.sticky) = (stamp, queue, false);
    }
    (run.row.first_task_deadline, run.row.first_task_withheld) = (0, false);
}

/// Stores the state that has no events.
fn describe(ctx: &mut Context<'_, '_>, run: &mut Run, state: &RunState) -> Decided<()> {
    if run.is_open() && !state.for_reading {
        check_can_go_on(ctx, run)?;
    }
    for (request_id, info) in &state.request_ids {
        check::name("request id", request_id)?;
        if info.event_type() == EventType::WorkflowExecutionStarted {
            run.row.create_request_id.clone_from(request_id);
        }
        let info = RequestIdInfo { event_type: info.event_type, event_id: info.event_id, buffered: false };
        run.row.request_ids.insert(request_id.clone(), info);
    }
    run.row.reset_run_id.clone_from(&state.reset_run_id);
    run.row.state_transitions = check::count(state.state_transitions);
    describe_callbacks(ctx, run, state)?;
    pause_info::update(ctx, run, &[])?;
    let row = &mut run.row;
    (row.first_task_deadline, row.first_task_withheld) = (0, false);
    if row.close_time == 0 && row.previous_started_event_id == 0 && row.task.is_none() && !state.has_workflow_task {
        // A child without a backoff waits until its parent has recorded the start.
        match row.parent.is_some() && row.first_run_id == row.run_id && row.execution_time == row.start_time {
            true => row.first_task_withheld = true,
            false => row.first_task_deadline = row.execution_time,
        }
    }
    let imported = row.imported.get_or_insert_default();
    (imported.digest, imported.has_workflow_task) = (state.digest, state.has_workflow_task);
    (run.current_changed, run.visible_changed) = (true, run.visible_changed || !run.is_open());
    Ok(())
}

/// Refuses an open run that depends on something which stays behind at the source.
fn check_can_go_on(ctx: &Context<'_, '_>, run: &Run) -> Decided<()> {
    let row = &run.row;
    let is_within_limits =
        row.next_event_id - 1 <= ctx.limits.history_events && row.history_size <= ctx.limits.history_bytes;
    require(is_within_limits, || "its history exceeds limits.history_events or limits.history_bytes".into())?;
    require(row.pending_nexus_operations == 0, || "it waits for a Nexus operation".into())?;
    let is_foreign = |namespace_id: &String| *namespace_id != row.namespace_id;
    require(!row.parent.iter().any(|parent| is_foreign(&parent.namespace_id)), || {
        "its parent is in another namespace".into()
    })?;
    let children = if row.pending_children > 0 { tables::children(ctx.txn, run.key)? } else { Vec::new() };
    require(!children.iter().any(|child| is_foreign(&child.namespace_id)), || {
        "it has a child in another namespace".into()
    })?;
    Ok(())
}

/// Marks the callbacks that the source has finished, so that they are not sent again.
fn describe_callbacks(ctx: &mut Context<'_, '_>, run: &Run, state: &RunState) -> Decided<()> {
    let mut done: Vec<_> = state.callbacks.iter().filter(|info| crate::callback::is_done(info.state())).collect();
    if done.is_empty() || run.row.callbacks == 0 {
        return Ok(());
    }
    for mut row in tables::callbacks(ctx.txn, run.key)? {
        ctx.txn.budget.spend_steps(done.len())?;
        let is_its = |info: &&CallbackInfo| info.callback == row.callback && update_of(info) == row.update_id;
        if let Some(info) = done.iter().position(is_its).map(|at| done.remove(at)) {
            (row.state, row.attempt) = (info.state, info.attempt);
            row.last_attempt_time = info.last_attempt_complete_time.as_ref().map_or(0, nanos_of_timestamp);
            row.last_failure = info.last_attempt_failure.as_ref().map(failure::for_retry);
            tables::put_callback(ctx.txn, run.key, &row);
        }
    }
    Ok(())
}

/// Returns the id of the update that a callback reports, which is empty if it reports the workflow's end.
pub fn update_of(callback: &CallbackInfo) -> &str {
    match callback.trigger.as_ref().and_then(|trigger| trigger.variant.as_ref()) {
        Some(Variant::UpdateWorkflowExecutionCompleted(trigger)) => &trigger.update_id,
        Some(Variant::WorkflowClosed(_)) | None => "",
    }
}

/// Stores the run without queueing its task. Runs arrive in any order, so the latest run of a workflow id is the one
/// that started last.
fn store(ctx: &mut Context<'_, '_>, mut run: Run) -> Decided<()> {
    check::row_size(ctx, &run)?;
    run.write_events(ctx)?;
    if run.visible_changed {
        visibility::write(ctx, &mut run)?;
    }
    let row = &run.row;
    let latest = tables::current(ctx.txn, &row.namespace_id, &row.workflow_id)?;
    let is_latest = latest.is_none_or(|latest| {
        latest.run_id == row.run_id || (row.start_time, run.is_open()) > (latest.start_time, latest.close_time == 0)
    });
    if is_latest {
        tables::put_current(ctx.txn, &row.namespace_id, &row.workflow_id, &run.to_current());
    }
    tables::put_run(ctx.txn, run.key, row);
    Ok(())
}

/// Deletes the copy of a run that the source no longer has, or that stays behind.
pub(super) fn remove(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, op: &RemoveRun) -> Decided<()> {
    let found = (!op.run_id.is_empty()).then(|| run::find(ctx.txn, &namespace.id, &op.workflow_id, &op.run_id));
    found.transpose()?.flatten().filter(Run::is_dormant).map_or(Ok(()), |run| delete::remove(ctx, run))
}

/// Returns how much of a run a shard has imported.
pub fn copied(kv: &dyn Kv, namespace_id: &str, execution: &WorkflowExecution) -> Result<CopiedRun, Fault> {
    let Some(run) = run::find(kv, namespace_id, &execution.workflow_id, &execution.run_id)? else {
        return Ok(CopiedRun::default());
    };
    let imported = run.row.imported.clone().unwrap_or_default();
    let activities =
        if run.is_open() && run.row.pending_activities > 0 { tables::activities(kv, run.key)? } else { Vec::new() };
    let queues = std::collections::BTreeSet::from_iter(activities.into_iter().map(|activity| activity.task_queue));
    Ok(CopiedRun {
        activity_queues: queues.into_iter().collect(),
        history_length: imported.history_length,
        last_event_time: run.row.last_event_time,
        digest: imported.digest,
        is_open: run.is_open(),
        awaits_replies: run.is_open() && run.row.pending_signals + run.row.pending_cancels > 0,
    })
}

/// Returns the request ids of a run's signals, which its events do not hold.
pub fn signal_request_ids(
    kv: &dyn Kv,
    namespace_id: &str,
    execution: &WorkflowExecution,
) -> Result<Vec<String>, Fault> {
    let run = run::find(kv, namespace_id, &execution.workflow_id, &execution.run_id)?;
    run.map_or(Ok(Vec::new()), |run| tables::signals_seen(kv, run.key))
}
