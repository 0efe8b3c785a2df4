//! Checks that everything the ops have stored can be read, and agrees with the histories.

use everstep::reads::visibility::{self, PageRequest};
use everstep::reads::{Decided, Stop, activities, describe, schedules};
use proto::everstep::schedule::v1::Schedule;
use proto::everstep::standalone::v1::Execution;
use proto::temporal::api::history::v1::{HistoryEvent, history_event::Attributes};
use statemachine::state::{Namespace, Run};
use statemachine::tables::{self, List, Table};
use statemachine::testing::{fold, postings};
use statemachine::time::nanos_of_timestamp;
use statemachine::{Format, MemoryKv, Rule};

use super::known::{key_of, rows, runs};
use super::world::World;

/// Older formats store an update's callbacks in its event without attaching them, so the run does not fold in a newer one.
fn has_callback_of_older_update(world: &World, run: &Run) -> bool {
    let older = world.data.log.iter().filter(|(proposal, _)| proposal.format < Format::V3.number());
    let Some(until) = older.filter_map(|(proposal, _)| Some(proposal.time_and_seed.as_ref()?.now)).max() else {
        return false;
    };
    let request_of = |event: HistoryEvent| match event.attributes? {
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) => a.accepted_request,
        Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(a) => a.request,
        _ => None,
    };
    let is_older = |event: &HistoryEvent| event.event_time.is_some_and(|time| nanos_of_timestamp(&time) <= until);
    let mut requests = events_of(&world.data.kv, run).into_iter().filter(is_older).filter_map(request_of);
    world.format.has(Rule::Nexus) && requests.any(|request| !request.completion_callbacks.is_empty())
}

pub fn check(world: &World) {
    let kv = &world.data.kv;
    for run in runs(world) {
        no_fault(describe::describe(kv, &run.namespace_id, &run.workflow_id, &run.run_id, world.now));
        let ids = events_of(kv, &run).into_iter().map(|event| event.event_id);
        assert!(ids.eq(1..run.next_event_id), "the history of {} has a gap", run.run_id);
        if has_callback_of_older_update(world, &run) {
            continue;
        }
        if let Err(shown) = fold::check_run(kv, &run) {
            // A state that contains NaN is not equal to itself, so compare the printed states instead.
            let (folded, stored) = shown.split_once("\nand stored is\n").unwrap_or_default();
            assert!(!stored.is_empty() && folded.ends_with(stored), "{shown}");
        }
    }
    for metadata in &world.namespaces {
        for schedule in rows::<Schedule>(kv, Table::Schedule, &[]) {
            no_fault(schedules::describe(kv, &metadata.id, &schedule.schedule_id, world.now));
        }
        for execution in rows::<Execution>(kv, Table::Standalone, &[0]) {
            let found = activities::resolve(kv, &metadata.id, &execution.activity_id, &execution.run_id);
            no_fault(found.and_then(|found| activities::describe(kv, found, &Default::default())));
        }
        let search_attributes = metadata.search_attributes.clone();
        let namespace = Namespace { id: metadata.id.clone(), search_attributes, ..Default::default() };
        for list in [List::Workflows, List::Schedules, List::Batches, List::Activities] {
            no_fault(visibility::list(&[kv], (&namespace, list), "", &PageRequest::new(0, &[], &|| true)));
        }
    }
    assert_eq!(postings::check(kv, true), Ok(()));
}

#[track_caller]
fn no_fault<T>(read: Decided<T>) {
    if let Err(Stop::Fault(fault)) = read {
        panic!("a Fault in a read: {fault}");
    }
}

pub fn events_of(kv: &MemoryKv, run: &Run) -> Vec<HistoryEvent> {
    let batches = tables::read_batches(kv, key_of(run), 1, i64::MAX, usize::MAX).expect("no fault");
    batches.iter().flat_map(|batch| batch.events().expect("a stored batch decodes")).collect()
}

/// Returns the events of all runs.
#[cfg(test)]
pub fn events(world: &World) -> Vec<HistoryEvent> {
    runs(world).iter().flat_map(|run| events_of(&world.data.kv, run)).collect()
}
