//! Commands with which workers answer workflow tasks. Most of them fit the state of the run, some do not.

use proto::everstep::nexus::v1::Operation;
use proto::temporal::api::command::v1::{command::Attributes as A, *};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::{
    CommandType as Type, ContinueAsNewInitiator, ParentClosePolicy, WorkflowIdReusePolicy,
};
use proto::temporal::api::protocol::v1::Message;
use statemachine::Rule;
use statemachine::op::TaskRef;
use statemachine::state::{Activity, Child, Timer};
use statemachine::tables::{self, RunKey};
use statemachine::time::{MILLISECOND, SECOND};

use super::{nexus, updates};
use crate::invariants::signals_once;
use crate::values::Draw;
use crate::{Checked, sound};

/// The command types that do not close a run. Types listed several times are drawn more often.
const USUAL: [Type; 14] = [
    Type::ScheduleActivityTask,
    Type::ScheduleActivityTask,
    Type::ScheduleActivityTask,
    Type::RequestCancelActivityTask,
    Type::StartTimer,
    Type::StartTimer,
    Type::CancelTimer,
    Type::RecordMarker,
    Type::UpsertWorkflowSearchAttributes,
    Type::ModifyWorkflowProperties,
    Type::StartChildWorkflowExecution,
    Type::StartChildWorkflowExecution,
    Type::SignalExternalWorkflowExecution,
    Type::RequestCancelExternalWorkflowExecution,
];

const CLOSING: [Type; 5] = [
    Type::CompleteWorkflowExecution,
    Type::FailWorkflowExecution,
    Type::CancelWorkflowExecution,
    Type::ContinueAsNewWorkflowExecution,
    Type::ContinueAsNewWorkflowExecution,
];

/// What a worker knows about its run.
struct Pending {
    activities: Vec<Activity>,
    timers: Vec<Timer>,
    children: Vec<Child>,
    /// The Nexus operations that can still be canceled.
    operations: Vec<Operation>,
}

/// Returns commands and messages for a task, based on the state of the run that its worker can know.
pub fn of_task(draw: &mut Draw<'_>, task: &TaskRef) -> Checked<(Vec<Command>, Vec<Message>)> {
    let kv = &draw.world.shards[draw.world.shard_of(&task.namespace_id, &task.workflow_id)].kv;
    let key = RunKey::new(&task.namespace_id, &task.workflow_id, &task.run_id).expect("the core gave out the task");
    let pending = Pending {
        activities: sound(tables::activities(kv, key))?,
        timers: sound(tables::timers(kv, key))?,
        children: sound(tables::children(kv, key))?,
        operations: sound(tables::nexus_operations(kv, key))?
            .into_iter()
            .filter(|row| row.cancellation.is_none())
            .collect(),
    };
    let (mut commands, messages) = updates::answers(draw, &sound(tables::updates(kv, key))?);
    let count = if draw.is_odd() { 12 } else { draw.random.below(4) };
    let mut types: Vec<Type> = draw.several(count, |draw| draw.random.one_of(USUAL));
    if pending.activities.iter().any(can_be_asked) && draw.percent(40) {
        types.push(Type::RequestCancelActivityTask);
    }
    if draw.world.format().has(Rule::Nexus) {
        types.extend(draw.maybe(15, |_| Type::ScheduleNexusOperation));
        types.extend(draw.maybe(40, |_| Type::RequestCancelNexusOperation));
    }
    types.extend(draw.maybe(14, |draw| draw.random.one_of(CLOSING)));
    for kind in types {
        commands.extend(
            attributes(draw, kind, &pending)
                .map(|attributes| Command { user_metadata: draw.user_metadata(), ..command(kind, attributes) }),
        );
    }
    if draw.is_wrong() {
        let at = draw.random.index(commands.len() + 1);
        commands.insert(at, misplaced(draw, &pending));
    }
    Ok((commands, messages))
}

pub fn command(kind: Type, attributes: A) -> Command {
    Command { command_type: kind as i32, attributes: Some(attributes), ..Default::default() }
}

pub fn complete_workflow() -> Command {
    command(Type::CompleteWorkflowExecution, A::CompleteWorkflowExecutionCommandAttributes(Default::default()))
}

/// Returns a command of any type, known or not, with its own attributes, those of another type, or none.
fn misplaced(draw: &mut Draw<'_>, pending: &Pending) -> Command {
    let command_type = draw.variant::<Type>();
    let of = if draw.percent(70) { command_type } else { draw.variant::<Type>() };
    let attributes = attributes(draw, Type::try_from(of).unwrap_or_default(), pending).filter(|_| draw.percent(80));
    Command { command_type, attributes, ..Default::default() }
}

/// Returns the attributes for a command of this type, or `None` if the run has nothing that it could be about.
fn attributes(draw: &mut Draw<'_>, kind: Type, pending: &Pending) -> Option<A> {
    Some(match kind {
        Type::Unspecified => return None,
        Type::ScheduleActivityTask => A::ScheduleActivityTaskCommandAttributes(schedule_activity(draw)),
        Type::RequestCancelActivityTask => {
            A::RequestCancelActivityTaskCommandAttributes(cancel_activity(draw, pending)?)
        }
        Type::StartTimer => A::StartTimerCommandAttributes(StartTimerCommandAttributes {
            timer_id: free_id(draw),
            start_to_fire_timeout: draw
                .required(|draw| draw.duration_of([0, MILLISECOND, SECOND, 5 * SECOND, 100 * SECOND])),
        }),
        Type::CancelTimer => {
            let known = draw.random.pick(&pending.timers).map(|timer| timer.timer_id.clone());
            let timer_id = if draw.percent(10) { unchecked_id(draw) } else { known? };
            A::CancelTimerCommandAttributes(CancelTimerCommandAttributes { timer_id })
        }
        Type::RecordMarker => A::RecordMarkerCommandAttributes(RecordMarkerCommandAttributes {
            marker_name: unchecked_id(draw),
            details: draw.payloads().map(|payloads| (draw.text("data"), payloads)).into_iter().collect(),
            header: draw.header(),
            failure: draw.rarely(Draw::failure),
        }),
        Type::UpsertWorkflowSearchAttributes => {
            A::UpsertWorkflowSearchAttributesCommandAttributes(UpsertWorkflowSearchAttributesCommandAttributes {
                search_attributes: draw.required(Draw::search_attributes),
            })
        }
        Type::ModifyWorkflowProperties => {
            let upserted_memo = draw.required(Draw::memo);
            A::ModifyWorkflowPropertiesCommandAttributes(ModifyWorkflowPropertiesCommandAttributes { upserted_memo })
        }
        Type::StartChildWorkflowExecution => A::StartChildWorkflowExecutionCommandAttributes(start_child(draw)),
        Type::SignalExternalWorkflowExecution => {
            A::SignalExternalWorkflowExecutionCommandAttributes(signal_external(draw, pending))
        }
        Type::RequestCancelExternalWorkflowExecution => {
            A::RequestCancelExternalWorkflowExecutionCommandAttributes(cancel_external(draw, pending))
        }
        Type::ProtocolMessage => {
            A::ProtocolMessageCommandAttributes(ProtocolMessageCommandAttributes { message_id: draw.text("unknown") })
        }
        Type::CompleteWorkflowExecution => {
            let result = draw.payloads();
            A::CompleteWorkflowExecutionCommandAttributes(CompleteWorkflowExecutionCommandAttributes { result })
        }
        Type::FailWorkflowExecution => {
            let failure = draw.required(Draw::failure);
            A::FailWorkflowExecutionCommandAttributes(FailWorkflowExecutionCommandAttributes { failure })
        }
        Type::CancelWorkflowExecution => {
            let details = draw.payloads();
            A::CancelWorkflowExecutionCommandAttributes(CancelWorkflowExecutionCommandAttributes { details })
        }
        Type::ContinueAsNewWorkflowExecution => {
            A::ContinueAsNewWorkflowExecutionCommandAttributes(continue_as_new(draw))
        }
        Type::ScheduleNexusOperation => A::ScheduleNexusOperationCommandAttributes(nexus::schedule_command(draw)),
        Type::RequestCancelNexusOperation => {
            let known = draw.random.pick(&pending.operations).map(|row| row.scheduled_event_id);
            let scheduled_event_id = if draw.is_wrong() { draw.count(30) } else { known? };
            A::RequestCancelNexusOperationCommandAttributes(RequestCancelNexusOperationCommandAttributes {
                scheduled_event_id,
            })
        }
    })
}

fn unchecked_id(draw: &mut Draw<'_>) -> String {
    let id = draw.inner_id();
    draw.unchecked(id)
}

/// Returns an id that is usually unused. An id that is in use makes the workflow task fail.
fn free_id(draw: &mut Draw<'_>) -> String {
    if draw.percent(50) { draw.fresh("id") } else { unchecked_id(draw) }
}

fn schedule_activity(draw: &mut Draw<'_>) -> ScheduleActivityTaskCommandAttributes {
    let activity_id = free_id(draw);
    ScheduleActivityTaskCommandAttributes {
        session_options: None,
        activity_id,
        activity_type: draw.required(Draw::activity_type).flatten(),
        task_queue: draw.unchecked_queue(),
        header: draw.header(),
        input: draw.payloads(),
        schedule_to_close_timeout: draw.duration(30),
        schedule_to_start_timeout: draw.duration(30),
        start_to_close_timeout: draw.required(|draw| draw.duration_of([SECOND, 20 * SECOND, 100 * SECOND])),
        heartbeat_timeout: draw.duration(30),
        retry_policy: draw.maybe(70, Draw::retry_policy),
        request_eager_execution: draw.percent(20),
        use_workflow_build_id: draw.is_odd(),
        priority: draw.maybe(15, Draw::priority),
    }
}

/// Returns true for an activity that a worker has and that has no cancel request yet.
fn can_be_asked(activity: &Activity) -> bool {
    activity.started_time != 0 && !activity.cancel_requested
}

fn cancel_activity(draw: &mut Draw<'_>, pending: &Pending) -> Option<RequestCancelActivityTaskCommandAttributes> {
    let running = pending.activities.iter().find(|row| can_be_asked(row));
    let scheduled_event_id = match draw.is_wrong() {
        true => draw.count(30),
        false => running.filter(|_| draw.percent(80)).or(draw.random.pick(&pending.activities))?.scheduled_event_id,
    };
    Some(RequestCancelActivityTaskCommandAttributes { scheduled_event_id })
}

/// Returns the name of the namespace of another workflow. Empty means the worker's own.
fn namespace(draw: &mut Draw<'_>) -> String {
    match draw.percent(30) {
        true => String::new(),
        false => {
            let name = draw.world.namespace(draw.random).name;
            draw.unchecked(name)
        }
    }
}

#[expect(deprecated, reason = "the namespace field is still sent")]
fn start_child(draw: &mut Draw<'_>) -> StartChildWorkflowExecutionCommandAttributes {
    let workflow_id = draw.workflow_id();
    // Half of the children get a separate workflow id, which is seldom in use.
    let workflow_id = if draw.percent(50) { workflow_id } else { format!("c{}", draw.random.below(6)) };
    let cron = draw.maybe(8, Draw::cron).unwrap_or_default();
    StartChildWorkflowExecutionCommandAttributes {
        namespace: namespace(draw),
        workflow_id: draw.unchecked(workflow_id),
        workflow_type: draw.required(Draw::workflow_type).flatten(),
        task_queue: draw.queue_of_new_run(),
        input: draw.payloads(),
        workflow_execution_timeout: draw.execution_timeout(&cron),
        workflow_run_timeout: draw.duration(20),
        workflow_task_timeout: draw.duration(10),
        parent_close_policy: draw.variant::<ParentClosePolicy>(),
        control: draw.rarely(|draw| draw.text("control")).unwrap_or_default(),
        workflow_id_reuse_policy: draw.variant::<WorkflowIdReusePolicy>(),
        retry_policy: draw.maybe(20, Draw::retry_policy),
        cron_schedule: cron,
        header: draw.header(),
        memo: draw.maybe(10, Draw::memo),
        search_attributes: draw.maybe(10, Draw::search_attributes),
        inherit_build_id: draw.is_odd(),
        priority: draw.maybe(10, Draw::priority),
        versioning_override: draw.rarely(Draw::versioning_override),
    }
}

/// Returns the target of a signal or cancel request: a child, or any workflow, possibly the sender itself.
fn other(draw: &mut Draw<'_>, pending: &Pending) -> WorkflowExecution {
    let (workflow_id, run_id) = match draw.random.pick(&pending.children).filter(|_| draw.percent(40)) {
        Some(child) => (child.workflow_id.clone(), draw.maybe(50, |_| child.run_id.clone())),
        None => (draw.workflow_id(), draw.rarely(Draw::unknown_run_id)),
    };
    WorkflowExecution { workflow_id: draw.unchecked(workflow_id), run_id: draw.unchecked(run_id.unwrap_or_default()) }
}

#[expect(deprecated, reason = "the namespace field is still sent")]
fn signal_external(draw: &mut Draw<'_>, pending: &Pending) -> SignalExternalWorkflowExecutionCommandAttributes {
    let name = draw.fresh(signals_once::EXTERNAL);
    SignalExternalWorkflowExecutionCommandAttributes {
        namespace: namespace(draw),
        execution: draw.required(|draw| other(draw, pending)),
        signal_name: draw.unchecked(name),
        input: draw.payloads(),
        control: draw.rarely(|draw| draw.text("control")).unwrap_or_default(),
        child_workflow_only: draw.percent(20),
        header: draw.header(),
    }
}

#[expect(deprecated, reason = "the namespace field is still sent")]
fn cancel_external(draw: &mut Draw<'_>, pending: &Pending) -> RequestCancelExternalWorkflowExecutionCommandAttributes {
    let WorkflowExecution { workflow_id, run_id } = other(draw, pending);
    RequestCancelExternalWorkflowExecutionCommandAttributes {
        namespace: namespace(draw),
        workflow_id,
        run_id,
        control: draw.rarely(|draw| draw.text("control")).unwrap_or_default(),
        child_workflow_only: draw.percent(20),
        reason: draw.text("why"),
    }
}

fn continue_as_new(draw: &mut Draw<'_>) -> ContinueAsNewWorkflowExecutionCommandAttributes {
    ContinueAsNewWorkflowExecutionCommandAttributes {
        workflow_type: draw.maybe(50, Draw::workflow_type).flatten(),
        task_queue: draw.queue_of_new_run(),
        input: draw.payloads(),
        workflow_run_timeout: draw.duration(20),
        workflow_task_timeout: draw.duration(10),
        backoff_start_interval: draw.duration(20),
        retry_policy: draw.maybe(20, Draw::retry_policy),
        initiator: draw.maybe(10, Draw::variant::<ContinueAsNewInitiator>).unwrap_or_default(),
        failure: draw.rarely(Draw::failure),
        last_completion_result: draw.rarely(Draw::payloads).flatten(),
        cron_schedule: draw.maybe(8, Draw::cron).unwrap_or_default(),
        header: draw.header(),
        memo: draw.maybe(10, Draw::memo),
        search_attributes: draw.maybe(10, Draw::search_attributes),
        ..Default::default()
    }
}
