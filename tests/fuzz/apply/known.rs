//! Collects ids from the stored rows, so that generated requests refer to things that exist.

use proto::Message;
use proto::everstep::standalone::v1::Execution;
use proto::temporal::api::enums::v1::EventType;
use statemachine::MemoryKv;
use statemachine::op::TaskRef;
use statemachine::state::Run;
use statemachine::tables::{self, RunKey, Table};
use statemachine::time::SECOND;

use super::reads::events_of;
use super::world::World;
use crate::input::Choices;
use crate::messages::Known;

/// Length of the key of a run's or an entity's first row: slot, table and id.
const KEY_BYTES: usize = 2 + 1 + 16;

/// Returns the rows of a table whose keys end with `part` after the id.
pub fn rows<M: Message + Default>(kv: &MemoryKv, table: Table, part: &[u8]) -> Vec<M> {
    let rows = kv.rows.iter().filter(|(key, _)| key[2] == table as u8 && key.get(KEY_BYTES..) == Some(part));
    rows.map(|(_, value)| M::decode(value.as_slice()).expect("a stored row decodes")).collect()
}

pub fn has_rows(world: &World, table: Table) -> bool {
    world.data.kv.rows.keys().any(|key| key[2] == table as u8)
}

/// Returns all runs, the open ones first.
pub fn runs(world: &World) -> Vec<Run> {
    let mut runs: Vec<Run> = rows(&world.data.kv, Table::Run, &[]);
    runs.sort_by_key(|run| (run.close_time != 0, -run.start_time));
    runs
}

pub fn key_of(run: &Run) -> RunKey {
    RunKey::new(&run.namespace_id, &run.workflow_id, &run.run_id).expect("a stored run id is a UUID")
}

/// Returns the ids that any request in a namespace can use, without reading a row.
pub fn in_namespace(world: &World, namespace_id: &str) -> Known {
    let mut known = Known { now: world.now / SECOND, ..Default::default() };
    let metadata = world.namespaces.iter().find(|metadata| metadata.id == namespace_id).unwrap_or(&world.namespaces[0]);
    known.messages.insert("NamespaceMetadata", metadata.encode_to_vec());
    known.texts.insert("namespace_id", vec![metadata.id.clone()]);
    known.texts.insert("request_id", [vec![world.new_id(); 7], vec!["a".into()]].concat());
    known
}

/// Chooses a run and returns the ids that a request about it can use.
pub fn of_any_run(world: &World, choices: &mut Choices<'_>) -> Known {
    of_one_of(world, &runs(world), choices)
}

/// Like `of_any_run`, for a run that has activities.
pub fn of_run_with_activities(world: &World, choices: &mut Choices<'_>) -> Known {
    let runs: Vec<_> = runs(world).into_iter().filter(|run| run.pending_activities > 0).collect();
    of_one_of(world, &runs, choices)
}

fn of_one_of(world: &World, runs: &[Run], choices: &mut Choices<'_>) -> Known {
    let Some(run) = choices.any(runs) else { return in_namespace(world, "") };
    let mut known = of_run(world, run);
    known.texts.insert("workflow_id", vec![run.workflow_id.clone()]);
    known.texts.insert("run_id", vec![run.run_id.clone(), run.first_run_id.clone()]);
    let activities = tables::activities(&world.data.kv, key_of(run)).expect("no fault");
    known.texts.insert("id", activities.iter().map(|activity| activity.activity_id.clone()).collect());
    known
}

/// Returns the ids that a task's worker can use. The worker's commands may name any workflow.
pub fn of_task(world: &World, task: &TaskRef) -> Known {
    let runs = runs(world);
    let run = runs.iter().find(|run| run.run_id == task.run_id);
    let mut known = run.map_or_else(|| in_namespace(world, &task.namespace_id), |run| of_run(world, run));
    known.messages.insert("TaskRef", task.encode_to_vec());
    let workflow_ids = runs.iter().map(|run| run.workflow_id.clone());
    known.texts.insert("workflow_id", [world.new_id()].into_iter().chain(workflow_ids).collect());
    known.texts.insert("run_id", runs.iter().map(|run| run.run_id.clone()).collect());
    known.texts.insert("activity_id", vec![world.new_id(), "a".into(), "b".into(), "é".into()]);
    known.texts.insert("update_id", run.map(|run| run.updates_in_flight.clone()).unwrap_or_default());
    known
}

fn of_run(world: &World, run: &Run) -> Known {
    let (kv, key) = (&world.data.kv, key_of(run));
    let mut known = in_namespace(world, &run.namespace_id);
    known.texts.insert("first_execution_run_id", vec![run.first_run_id.clone()]);
    known.texts.insert("protocol_instance_id", run.updates_in_flight.clone());
    let timers = tables::timers(kv, key).expect("no fault").into_iter().map(|timer| timer.timer_id);
    known.texts.insert("timer_id", [world.new_id(), "a".into()].into_iter().chain(timers).collect());
    let activities = tables::activities(kv, key).expect("no fault");
    known.numbers.insert("scheduled_event_id", activities.iter().map(|activity| activity.scheduled_event_id).collect());
    let is_of_task = |kind: EventType| kind.as_str_name().starts_with("EVENT_TYPE_WORKFLOW_TASK_");
    let events = events_of(kv, run).into_iter().rev().filter(|event| is_of_task(event.event_type()));
    known.numbers.insert("workflow_task_finish_event_id", events.map(|event| event.event_id).collect());
    known
}

/// Chooses a standalone activity and returns the ids that a request about it can use.
pub fn of_any_standalone(world: &World, choices: &mut Choices<'_>) -> Known {
    let mut known = in_namespace(world, "");
    if let Some(execution) = choices.any(&rows::<Execution>(&world.data.kv, Table::Standalone, &[0])) {
        known.texts.insert("activity_id", vec![execution.activity_id.clone()]);
        known.texts.insert("run_id", vec![execution.run_id.clone()]);
    }
    known
}

/// Chooses a schedule and returns the ids that a request about it can use.
pub fn of_any_schedule(world: &World, choices: &mut Choices<'_>) -> Known {
    let mut known = in_namespace(world, "");
    let schedules = rows::<proto::everstep::schedule::v1::Schedule>(&world.data.kv, Table::Schedule, &[]);
    if let Some(schedule) = choices.any(&schedules) {
        known.texts.insert("schedule_id", vec![schedule.schedule_id.clone()]);
    }
    known
}
