//! Imports damaged copies of the world's runs, schedules and so on into the namespace `other`, and wakes them.

use everstep::reads::{describe, schedules};
use prost::Message;
use prost_reflect::DynamicMessage;
use proto::everstep::migration::v1::{Op, PutRun, PutSchedule, RemoveRun, RunState, Wake, op::Kind as Change};
use proto::everstep::migration::v1::{StandaloneRef, standalone::Kind as Rows, standalone_ref};
use proto::everstep::schedule::v1::Schedule;
use proto::everstep::{batch, nexus, standalone};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use statemachine::Rule;
use statemachine::op::{Answer, answer, op::Kind};
use statemachine::tables::{self, Table};

use super::known;
use super::reads::events_of;
use super::world::World;
use crate::input::Choices;
use crate::messages::{Generator, Known, descriptor};

/// Proposes an op of the namespace's current import.
fn propose(world: &mut World, change: Change) -> Answer {
    let namespace = world.namespaces[1].clone();
    let epoch = tables::namespace_here(&world.data.kv, &namespace.id).expect("no fault").import_epoch.max(1);
    world.propose(Kind::Migration(Op { namespace: Some(namespace), epoch, kind: Some(change) }))
}

/// Sets some fields of a message to odd values, and keeps the others.
fn damage<M: Message + prost::Name + Default>(message: &mut M, path: &str, choices: &mut Choices<'_>, known: &Known) {
    let bytes = StdRng::seed_from_u64(choices.number()).random::<[u8; 1024]>();
    let mut random = Choices(&bytes);
    let mut generator =
        if choices.one_in(3) { Generator::wild(&mut random, known) } else { Generator::new(&mut random, known) };
    let odd: M = if path.is_empty() { generator.message() } else { generator.message_with(path) };
    let odd = DynamicMessage::decode(descriptor(&M::full_name()), odd.encode_to_vec().as_slice());
    let Ok(mut odd) = odd else { return };
    let fields = match path {
        "" => Some(&mut odd),
        path => odd.get_field_by_name_mut(path).and_then(|value| value.as_message_mut()),
    };
    if let Some(fields) = fields {
        let numbers: Vec<_> = fields.fields().map(|(field, _)| field.number()).collect();
        numbers.into_iter().filter(|_| !choices.one_in(4)).for_each(|number| fields.clear_field_by_number(number));
    }
    message.merge(odd.encode_to_vec().as_slice()).expect("generated messages decode");
}

fn damage_history(events: &mut Vec<HistoryEvent>, choices: &mut Choices<'_>, known: &Known) {
    let (at, other) = (choices.below(events.len()), choices.below(events.len()));
    match choices.below(8) {
        0 if at > 0 => drop(events.remove(at)),
        1 => events.insert(at + 1, events[other].clone()),
        2 => events.swap(at, other),
        3 => events.truncate(at + 1),
        4 => damage(&mut events[at], "", choices, known),
        _ => {
            let field = events[at].event_type().as_str_name().trim_start_matches("EVENT_TYPE_").to_lowercase()
                + "_event_attributes";
            if descriptor("temporal.api.history.v1.HistoryEvent").get_field_by_name(&field).is_some() {
                damage(&mut events[at], &field, choices, known);
            }
        }
    }
    events.iter_mut().zip(1..).for_each(|(event, id)| event.event_id = id);
}

pub fn import_run(world: &mut World, choices: &mut Choices<'_>) {
    let Some(run) = choices.any(&known::runs(world)).cloned() else { return };
    let kv = &world.data.kv;
    let Ok(described) = describe::describe(kv, &run.namespace_id, &run.workflow_id, &run.run_id, world.now) else {
        return;
    };
    let known = known::in_namespace(world, &world.namespaces[1].id);
    let mut state = RunState {
        digest: 1,
        has_workflow_task: run.task.is_some(),
        callbacks: described.callbacks,
        for_reading: !choices.one_in(8),
        ..Default::default()
    };
    let (mut events, mut activities) = (events_of(kv, &run), described.pending_activities);
    for event in &mut events {
        match &mut event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => a.parent_workflow_namespace_id.clear(),
            Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a)) => a.namespace_id.clear(),
            _ => {}
        }
    }
    for _ in 0..choices.below(4) {
        match (choices.below(4), activities.first_mut()) {
            (0, Some(activity)) => damage(activity, "", choices, &known),
            (1, _) => damage(&mut state, "", choices, &known),
            _ => damage_history(&mut events, choices, &known),
        }
    }
    let (workflow_id, run_id, history_length) = (run.workflow_id, run.run_id, events.len() as i64);
    let state = (!choices.one_in(8)).then_some(state);
    let put =
        PutRun { workflow_id, run_id, events, history_length, activities, signal_request_ids: vec!["a".into()], state };
    propose(world, Change::PutRun(put));
}

pub fn remove_run(world: &mut World, choices: &mut Choices<'_>) {
    if let Some(run) = choices.any(&known::runs(world)).cloned() {
        propose(world, Change::RemoveRun(RemoveRun { workflow_id: run.workflow_id, run_id: run.run_id }));
    }
}

/// The API validates a schedule's definition, so only the rest is damaged.
pub fn import_schedule(world: &mut World, choices: &mut Choices<'_>) {
    let Some(row) = choices.any(&known::rows::<Schedule>(&world.data.kv, Table::Schedule, &[])).cloned() else {
        return;
    };
    let namespace_id = row.namespace.unwrap_or_default().id;
    let Ok(mut described) = schedules::describe(&world.data.kv, &namespace_id, &row.schedule_id, world.now) else {
        return;
    };
    let known = known::of_any_run(world, choices);
    damage(described.info.get_or_insert_default(), "", choices, &known);
    let taken_until = choices.of(&[world.now, 0, i64::MIN, i64::MAX]);
    let put = PutSchedule {
        schedule_id: row.schedule_id,
        described: Some(described.into()),
        taken_until,
        handled: taken_until.saturating_neg(),
        ..Default::default()
    };
    propose(world, Change::PutSchedule(put));
}

/// Copies a standalone activity, Nexus operation or batch operation, or removes its copy.
pub fn import_standalone(world: &mut World, choices: &mut Choices<'_>) {
    use standalone_ref::Kind::{Activity, Batch, Operation};
    let kv = &world.data.kv;
    let activities = known::rows::<standalone::v1::Execution>(kv, Table::Standalone, &[0]).into_iter();
    let operations = known::rows::<nexus::v1::Execution>(kv, Table::OperationExecution, &[]).into_iter();
    let batches = known::rows::<batch::v1::Job>(kv, Table::Batch, &[0]).into_iter();
    let all: Vec<_> = (activities.map(|row| (row.namespace_id, Activity, row.activity_id, row.run_id)))
        .chain(operations.map(|row| (row.namespace_id, Operation, row.operation_id, row.run_id)))
        .chain(batches.map(|job| (job.namespace_id, Batch, job.job_id, job.run_id)))
        .collect();
    let Some((namespace_id, kind, id, run_id)) = choices.any(&all).cloned() else { return };
    let named = StandaloneRef { kind: kind as i32, id, run_id };
    let rows = statemachine::migration::standalone::rows(kv, &namespace_id, &named).expect("no fault");
    let Some(mut copy) = rows.filter(|_| !choices.one_in(6)) else {
        propose(world, Change::RemoveStandalone(named));
        return;
    };
    let known = known::in_namespace(world, &world.namespaces[1].id);
    for _ in 0..choices.below(3) {
        match copy.kind.as_mut().expect("a kind") {
            Rows::Activity(rows) => {
                let path = choices.of(&["execution", "definition", "activity", "activity", ""]);
                damage(rows.as_mut(), path, choices, &known);
            }
            Rows::Operation(rows) => damage(rows.as_mut(), choices.of(&["execution", "request"]), choices, &known),
            Rows::Batch(rows) => damage(rows.as_mut(), choices.of(&["job", "request"]), choices, &known),
        }
    }
    propose(world, Change::PutStandalone(copy));
}

/// Wakes one page, so that other steps meet runs that are still dormant.
pub fn wake(world: &mut World, choices: &mut Choices<'_>) {
    if !world.format.has(Rule::Migration) {
        return;
    }
    let page = Wake { from: std::mem::take(&mut world.wake_cursor), max: choices.of(&[100, 1, 0]), closed_since: 0 };
    match propose(world, Change::Wake(page)).kind {
        Some(answer::Kind::Sweep(swept)) => world.wake_cursor = swept.next,
        Some(answer::Kind::Reject(reject)) => assert!(
            reject.message.contains("limits.entry_") || reject.message.contains("quarantine"),
            "a refused page would come again: {reject:?}"
        ),
        other => panic!("unexpected answer {other:?}"),
    }
}
