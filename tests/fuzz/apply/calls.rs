//! Fuzzing steps that send the requests of clients, workers and operators.

use proto::everstep::schedule::v1 as schedule;
use proto::temporal::api::command::v1::Command;
use proto::temporal::api::enums::v1::CommandType;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use statemachine::TaskType;
use statemachine::op::op::Kind;
use statemachine::op::{CompleteWorkflowTask, Op, TaskRef};
use statemachine::tables::{self, Table};
use statemachine::text::pascal_case;
use statemachine::workflow::commands::is_closing;

use super::world::World;
use super::{Step, deployments, known, leader, validation};
use crate::input::Choices;
use crate::messages::{Generator, Known};

/// Maximum wild ops (ops with many fields and odd values) to generate in search of an op that the API accepts.
const TRIES: usize = 8;

/// Generates one of the named ops. Returns `None` if the API would refuse it.
pub fn generate(world: &World, choices: &mut Choices<'_>, known: &Known, names: &[&str]) -> Option<Kind> {
    let name = choices.of(names);
    let valid = |mut generator: Generator<'_, '_>| {
        let mut kind = generator.message_with::<Op>(name).kind.expect("the field is a kind");
        validation::check(&mut kind, world).ok().map(|()| kind)
    };
    if !choices.one_in(2) {
        return valid(Generator::new(choices, known));
    }
    // A wild op needs more random choices than a step's input has bytes, so seed a generator from the input.
    let mut random = StdRng::seed_from_u64(choices.number());
    (0..TRIES).find_map(|_| valid(Generator::wild(&mut Choices(&random.random::<[u8; 1024]>()), known)))
}

fn propose(world: &mut World, choices: &mut Choices<'_>, kind: Kind) {
    match choices.one_in(4) {
        true => world.propose_with_poll(kind, choices),
        false => drop(world.propose(kind)),
    }
}

fn call(world: &mut World, choices: &mut Choices<'_>, known: &Known, names: &[&str]) {
    if let Some(kind) = generate(world, choices, known, names) {
        propose(world, choices, kind);
    }
}

/// Runs a step with default choices, to create something for the next step to work on.
fn prepare(world: &mut World, step: Step) {
    step(world, &mut Choices(&[]));
}

/// Chooses a run. Starts a workflow first if no run is open.
fn any_run(world: &mut World, choices: &mut Choices<'_>) -> Known {
    if known::runs(world).iter().all(|run| run.close_time != 0) {
        prepare(world, start);
    }
    known::of_any_run(world, choices)
}

pub fn start(world: &mut World, choices: &mut Choices<'_>) {
    let mut known = known::in_namespace(world, &world.namespaces[usize::from(choices.one_in(8))].id);
    known.texts.insert("workflow_id", vec![world.new_id(), "a".into(), "é".into()]);
    call(world, choices, &known, &["start_workflow", "start_workflow", "signal_with_start", "update_with_start"]);
}

pub fn on_workflow(world: &mut World, choices: &mut Choices<'_>) {
    let known = any_run(world, choices);
    let names = [
        "signal_workflow",
        "request_cancel_workflow",
        "terminate_workflow",
        "pause_workflow",
        "unpause_workflow",
        "update_workflow_options",
        "reset_sticky",
        "delete_workflow",
    ];
    call(world, choices, &known, &names);
}

pub fn update(world: &mut World, choices: &mut Choices<'_>) {
    let known = any_run(world, choices);
    call(world, choices, &known, &["admit_update"]);
}

pub fn reset(world: &mut World, choices: &mut Choices<'_>) {
    let known = any_run(world, choices);
    call(world, choices, &known, &["reset_workflow"]);
}

pub fn on_activity(world: &mut World, choices: &mut Choices<'_>) {
    if known::runs(world).iter().all(|run| run.pending_activities == 0) {
        prepare(world, workflow_task);
    }
    let known = known::of_run_with_activities(world, choices);
    call(world, choices, &known, &["pause_activity", "unpause_activity", "reset_activity", "update_activity_options"]);
}

pub fn create_schedule(world: &mut World, choices: &mut Choices<'_>) {
    call(world, choices, &known::in_namespace(world, ""), &["schedule.create"]);
}

pub fn on_schedule(world: &mut World, choices: &mut Choices<'_>) {
    if !known::has_rows(world, Table::Schedule) {
        prepare(world, create_schedule);
    }
    let known = known::of_any_schedule(world, choices);
    let names = ["schedule.patch", "schedule.update", "schedule.patch", "schedule.delete"];
    let Some(mut kind) = generate(world, choices, &known, &names) else { return };
    if let Kind::Schedule(schedule::Op { kind: Some(schedule::op::Kind::Delete(op)) }) = &mut kind {
        // The API looks up the schedule's UUID before it proposes the op.
        let found = tables::schedule_by_id(&world.data.kv, &world.namespaces[0].id, &op.schedule_id);
        let Some(key) = found.expect("no fault") else { return };
        op.id = tables::id_text(&key.run);
    }
    propose(world, choices, kind);
}

pub fn start_standalone(world: &mut World, choices: &mut Choices<'_>) {
    call(world, choices, &known::in_namespace(world, ""), &["standalone.start"]);
}

pub fn on_standalone(world: &mut World, choices: &mut Choices<'_>) {
    if !known::has_rows(world, Table::Standalone) {
        prepare(world, start_standalone);
    }
    let known = known::of_any_standalone(world, choices);
    let names = [
        "standalone.update_options",
        "standalone.pause",
        "standalone.unpause",
        "standalone.reset",
        "standalone.request_cancel",
        "standalone.terminate",
        "standalone.delete",
    ];
    call(world, choices, &known, &names);
}

pub fn on_batch(world: &mut World, choices: &mut Choices<'_>) {
    let known = any_run(world, choices);
    call(world, choices, &known, &["batch.start", "batch.start", "batch.stop"]);
}

pub fn on_system(world: &mut World, choices: &mut Choices<'_>) {
    let mut known = known::in_namespace(world, "");
    let namespaces = tables::namespaces(&world.system.kv, None, 10).expect("no fault");
    known.texts.insert("namespace_id", namespaces.into_iter().map(|namespace| namespace.id).collect());
    let names: Vec<&str> = "register_namespace update_namespace deprecate_namespace delete_namespace \
        change_search_attributes update_queue_config end_sweep set_namespace_limits key.create key.revoke put_node \
        join_node remove_node finish_node drain_node place_shard settle_shard prefer_leader switch_format \
        recover_cluster restore_cluster"
        .split(' ')
        .collect();
    if let Some(kind) = generate(world, choices, &known, &names) {
        world.propose_to_system(kind);
    }
}

/// Returns a task that a worker holds, usually a task that was just started.
fn token(world: &mut World, choices: &mut Choices<'_>, task_type: TaskType) -> Option<TaskRef> {
    let is_of_type = |task: &TaskRef| task.task_type == task_type as i32;
    let is_older = choices.one_in(5);
    if !is_older && !leader::ready_tasks(world).iter().any(is_of_type) {
        prepare(world, if task_type == TaskType::Workflow { on_workflow } else { workflow_task });
    }
    let ready: Vec<_> = leader::ready_tasks(world).into_iter().filter(is_of_type).collect();
    if let Some(task) = choices.any(&ready).filter(|_| !is_older) {
        leader::start(world, task);
    }
    let tokens: Vec<_> =
        world.tokens.iter().filter(|task| is_of_type(task)).take(if is_older { 4 } else { 1 }).collect();
    choices.any(&tokens).copied().cloned()
}

pub fn workflow_task(world: &mut World, choices: &mut Choices<'_>) {
    let Some(task) = token(world, choices, TaskType::Workflow) else { return };
    let known = known::of_task(world, &task);
    let name = if choices.one_in(8) { "fail_workflow_task" } else { "complete_workflow_task" };
    let Some(mut kind) = generate(world, choices, &known, &[name]) else { return };
    if let Kind::CompleteWorkflowTask(op) = &mut kind {
        make_likely(op, choices, &known);
        if let (Some(request), Some(worker)) = (op.request.as_mut(), deployments::worker_of(&task)) {
            (request.deployment_options, request.versioning_behavior) = (Some(worker), choices.of(&[1, 2, 0]));
        }
        op.nexus_endpoints = statemachine::testing::nexus::endpoints();
        for command in op.request.iter_mut().flat_map(|request| &mut request.commands) {
            if let Some(
                proto::temporal::api::command::v1::command::Attributes::ScheduleNexusOperationCommandAttributes(sent),
            ) = &mut command.attributes
            {
                sent.endpoint = "ep".into();
            }
        }
        op.other_namespaces = world.namespaces.iter().filter(|other| other.id != task.namespace_id).cloned().collect();
    }
    propose(world, choices, kind);
}

/// Usually makes a workflow task completion look like an SDK's: it answers updates, sets command types, and puts the
/// closing command last.
fn make_likely(op: &mut CompleteWorkflowTask, choices: &mut Choices<'_>, known: &Known) {
    let Some(request) = op.request.as_mut().filter(|_| !choices.one_in(16)) else { return };
    op.bad_binary = false;
    if known.texts.get("update_id").is_some_and(|ids| !ids.is_empty()) {
        for _ in 0..choices.of(&[1, 2, 0]) {
            request.messages.push(Generator::new(choices, known).message());
        }
    }
    request.commands.iter_mut().for_each(|command| command.set_command_type(type_of(command)));
    request.commands.sort_by_key(|command| is_closing(command.command_type()));
    let closing = request.commands.iter().position(|command| is_closing(command.command_type()));
    request.commands.truncate(closing.map_or(usize::MAX, |at| at + 1));
}

/// Returns the type that fits a command's attributes, which are named after it.
fn type_of(command: &Command) -> CommandType {
    let shown = command.attributes.as_ref().map(|attributes| format!("{attributes:?}")).unwrap_or_default();
    let mut types = (1..100).filter_map(|number| CommandType::try_from(number).ok());
    let fits = |kind: &CommandType| shown.starts_with(&pascal_case(kind.as_str_name(), "COMMAND_TYPE_"));
    types.find(fits).unwrap_or(CommandType::StartTimer)
}

pub fn activity_task(world: &mut World, choices: &mut Choices<'_>) {
    let Some(mut task) = token(world, choices, TaskType::Activity) else { return };
    if choices.one_in(4) {
        // Names the activity by its id instead of a task token, as the `…ById` RPCs do.
        let TaskRef { namespace_id, workflow_id, run_id, task_type, standalone, .. } = task;
        let activity_id = if standalone { workflow_id.clone() } else { choices.of(&["a", "b"]).into() };
        task = TaskRef { namespace_id, workflow_id, run_id, task_type, standalone, activity_id, ..Default::default() };
    }
    let known = known::of_task(world, &task);
    call(world, choices, &known, &["fail_activity", "complete_activity", "heartbeat_activity", "cancel_activity"]);
}
