//! Checks that folding a run's history through `evolve` gives its stored state again.

use proto::Message;
use proto::temporal::api::history::v1::HistoryEvent;

use crate::state::update::Stage;
use crate::state::workflow_task::Type;
use crate::state::{Activity, Callback, Child, Run as Row, Timer, Update};
use crate::tables::{self, Table};
use crate::workflow::{Run, evolve, pause_info, problems};
use crate::{MemoryKv, Txn};

/// The part of a run's state that its history determines: the run row and pending entities, without eventless state.
#[derive(Debug, PartialEq)]
pub struct Folded {
    row: Row,
    activities: Vec<Activity>,
    /// Scheduled event that each activity id refers to.
    activity_ids: Vec<Option<i64>>,
    timers: Vec<Timer>,
    children: Vec<Child>,
    externals: Vec<i64>,
    updates: Vec<Update>,
    callbacks: Vec<Callback>,
    /// Request id, token and cancel event of each pending Nexus operation.
    operations: Vec<(String, String, Option<i64>)>,
}

/// Returns an error if any run of the store differs from the fold of its history.
pub fn check(kv: &MemoryKv) -> Result<(), String> {
    for (key, value) in &kv.rows {
        if key.get(2) == Some(&(Table::Run as u8)) && key[..2] != [0xff, 0xff] {
            compare(kv, &Row::decode(value.as_slice()).expect("a run row"), false)?;
        }
    }
    Ok(())
}

/// Returns an error if the run with this row differs from the fold of its history. The shard may have changed its
/// format during the run. Older formats give a versioning override no effect and delete a memo field that is updated to
/// JSON null, so an override's effects are ignored, and such a field may be missing.
pub fn check_run(kv: &MemoryKv, row: &Row) -> Result<(), String> {
    compare(kv, row, true)
}

fn compare(kv: &MemoryKv, row: &Row, spans_formats: bool) -> Result<(), String> {
    if row.buffered_events > 0 {
        return Ok(()); // Buffered events have changed the state, but are not in the history yet.
    }
    let key = tables::RunKey::new(&row.namespace_id, &row.workflow_id, &row.run_id).expect("ids");
    let blank = Row {
        namespace_id: row.namespace_id.clone(),
        namespace: row.namespace.clone(),
        run_id: row.run_id.clone(),
        ..Default::default()
    };
    let batches = tables::read_batches(kv, key, 1, i64::MAX, usize::MAX).expect("no fault");
    let events: Vec<_> = batches.iter().flat_map(|batch| batch.events().expect("events")).collect();
    let (folded, again) = of_events(tables::shard_row(kv).expect("no fault").format, key, blank, &events)?;
    let (mut stored, mut again) = (project(kv, key, row.clone()), project(&folded, key, again));
    if spans_formats && events.iter().any(has_override) {
        remove_versioning(&mut stored.row);
        remove_versioning(&mut again.row);
    }
    if let Some((again, stored)) = again.row.memo.as_mut().zip(stored.row.memo.as_ref()).filter(|_| spans_formats) {
        again.fields.retain(|name, value| !evolve::is_null(value) || stored.fields.contains_key(name));
    }
    // Also compare as text, because a NaN float does not equal itself.
    if again == stored || format!("{again:?}") == format!("{stored:?}") {
        return Ok(());
    }
    let id = &stored.row.workflow_id;
    Err(format!("{id}: the history folds to\n{again:?}\nand stored is\n{stored:?}"))
}

fn has_override(event: &HistoryEvent) -> bool {
    use proto::temporal::api::history::v1::history_event::Attributes;
    match &event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => a.versioning_override.is_some(),
        Some(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(a)) => a.versioning_override.is_some(),
        _ => false,
    }
}

fn remove_versioning(row: &mut Row) {
    (row.versioning, row.worker_deployment_name) = Default::default();
    let fields = &mut row.search_attributes.get_or_insert_default().indexed_fields;
    fields.retain(|name, _| name != "BuildIds" && !name.starts_with("TemporalWork"));
}

/// Computes the rows and the run row from a history. `blank` identifies the run.
pub fn of_events(
    format: crate::Format,
    key: tables::RunKey,
    blank: Row,
    events: &[HistoryEvent],
) -> Result<(MemoryKv, Row), String> {
    let mut folded = MemoryKv::default();
    let mut run = Run::new(key, Box::new(Row { next_event_id: 1, ..blank }));
    let mut txn = Txn::new(&folded);
    for event in events {
        evolve::apply(&mut txn, format, &mut run, event)
            .map_err(|fault| format!("event {}: {fault}", event.event_id))?;
        run.push(event.clone());
    }
    let writes = txn.into_writes();
    folded.write(writes);
    Ok((folded, *run.row))
}

/// Removes all state without events, as listed in the documentation of `evolve`.
fn project(kv: &MemoryKv, key: tables::RunKey, row: Row) -> Folded {
    let mut row = project_row(row);
    let children = tables::children(kv, key).expect("no fault");
    let externals = tables::externals(kv, key).expect("no fault");
    let mut activities = tables::activities(kv, key).expect("no fault");
    // Ignore unstarted activities that the closing workflow task canceled: they have ended, but no event can record
    // that after the run's last event.
    let (all, last_task) = (activities.len(), row.previous_started_event_id);
    activities.retain(|activity| row.close_time == 0 || activity.cancel_event_id <= last_task);
    row.pending_activities -= (all - activities.len()) as i32;
    let by_id = |activity: &Activity| tables::activity_by_id(kv, key, &activity.activity_id).expect("no fault");
    Folded {
        row,
        activity_ids: activities.iter().map(by_id).collect(),
        activities: activities
            .into_iter()
            .map(|activity| Activity {
                scheduled_event_id: activity.scheduled_event_id,
                activity_id: activity.activity_id,
                activity_type: activity.activity_type,
                cancel_requested: activity.cancel_requested,
                scheduled_time: activity.scheduled_time,
                ..Default::default()
            })
            .collect(),
        timers: tables::timers(kv, key).expect("no fault"),
        children: children
            .into_iter()
            .map(|child| Child { outbox_id: 0, request_id: String::new(), ..child })
            .collect(),
        externals: externals.into_iter().map(|row| row.initiated_event_id).collect(),
        updates: tables::updates(kv, key)
            .expect("no fault")
            .into_iter()
            .filter(|update| matches!(update.stage(), Stage::Accepted | Stage::Completed))
            .map(|update| Update { number: 0, ..update })
            .collect(),
        operations: tables::nexus_operations(kv, key)
            .expect("no fault")
            .into_iter()
            .map(|row| (row.request_id, row.operation_token, row.cancellation.map(|asked| asked.requested_event_id)))
            .collect(),
        callbacks: tables::callbacks(kv, key)
            .expect("no fault")
            .into_iter()
            .map(|row| Callback {
                number: row.number,
                callback: row.callback,
                request_id: row.request_id,
                registration_time: row.registration_time,
                ..Default::default()
            })
            .collect(),
    }
}

fn project_row(mut row: Row) -> Row {
    let closed = row.close_time != 0;
    if let Some(attributes) = row.search_attributes.as_mut() {
        attributes.indexed_fields.remove(problems::ATTRIBUTE);
        attributes.indexed_fields.remove(pause_info::ATTRIBUTE);
    }
    Row {
        updates_in_flight: Vec::new(),
        sends_updates_singly: false,
        updates_refused: Vec::new(),
        task: row.task.filter(|task| task.attempt <= 1 && task.r#type() != Type::Speculative && !closed).map(|task| {
            crate::state::WorkflowTask {
                scheduled_event_id: task.scheduled_event_id,
                started_event_id: if task.is_start_unwritten { 0 } else { task.started_event_id },
                attempt: task.attempt,
                ..Default::default()
            }
        }),
        task_attempt: 0,
        problem_tasks: 0,
        last_task_failure_category: String::new(),
        last_task_failure_cause: String::new(),
        sticky: None,
        root: None,
        retention: 0,
        retention_deadline: 0,
        is_for_archive: false,
        lacks_serialization_context: false,
        troubles: Vec::new(),
        failure_type: String::new(),
        run_deadline: 0,
        first_task_deadline: 0,
        create_request_id: String::new(),
        request_ids: Default::default(),
        recent_ops: Vec::new(),
        replaced_run_id: String::new(),
        next_stamp: 0,
        first_buffered: 0,
        state_transitions: 0,
        last_batch_event_id: 0,
        last_close_batch_event_id: 0,
        close_attempted: false,
        evicted_caches: None,
        first_task_withheld: false,
        place: None,
        awaits_place: false,
        cancel_request_id: String::new(),
        last_started_identity: String::new(),
        visible: false,
        visible_sort_time: 0,
        reset_points: None,
        reset_run_id: String::new(),
        reset_request_id: String::new(),
        resets: Vec::new(),
        last_reset_time: 0,
        kept_event_id: 0,
        schedule_action: None,
        counted_pin: None,
        notified_target: None,
        declined_target: None,
        imported: None,
        versioning: row
            .versioning
            .map(|mut info| {
                (info.version_transition, info.revision_number) = (None, 0);
                info
            })
            .filter(|info| **info != Default::default()),
        ..row
    }
}
