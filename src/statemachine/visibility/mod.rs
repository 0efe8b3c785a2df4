//! Visibility rows, which list and count queries read. An execution's row is written in the same batch as its state, so
//! every acknowledged change shows in the next list.

pub mod attributes;
pub mod counts;
pub mod postings;

use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;

use crate::deployment::evolve::count_pin;
use crate::state::{Run as Row, Visible};
use crate::tables::{List, VisibleKey};
use crate::time::{duration, timestamp, timestamp_if_set};
use crate::workflow::{Run, keywords};
use crate::{Context, Fault, Rule, trouble};

/// Writes a run's visibility row. When the run closes, the row moves from the open to the closed part of the list.
pub fn write(ctx: &mut Context<'_, '_>, run: &mut Run) -> Result<(), Fault> {
    let closed = !run.is_open();
    let time = if closed { run.row.close_time } else { run.row.start_time };
    let old = stored(ctx, run)?;
    run.row.visible = true;
    run.row.visible_sort_time = time;
    count_pin(ctx.txn, run);
    let info = if ctx.has(Rule::PriorityAttributes) { listed_info(&run.row) } else { info(&run.row) };
    let new = (key(run, closed), Visible { info: Some(info) });
    change(ctx, old.as_ref(), Some(&new))?;
    Ok(())
}

/// Like [`info`], with the run's troubles, priority key and fairness key as search attributes.
pub fn listed_info(row: &Row) -> WorkflowExecutionInfo {
    let mut info = info(row);
    let mut add =
        |name: &str, value| info.search_attributes.get_or_insert_default().indexed_fields.insert(name.into(), value);
    for (name, value) in trouble::attributes(row) {
        add(name, value);
    }
    let Some(priority) = &row.priority else { return info };
    if !priority.fairness_key.is_empty() {
        add(attributes::FAIRNESS_KEY, keywords::keyword_payload(&priority.fairness_key));
    }
    if priority.priority_key != 0 {
        add(attributes::PRIORITY_KEY, keywords::payload("Int", priority.priority_key.to_string()));
    }
    info
}

/// Removes a run's visibility row.
pub fn remove(ctx: &mut Context<'_, '_>, run: &mut Run) -> Result<(), Fault> {
    let old = stored(ctx, run)?;
    run.row.visible = false;
    count_pin(ctx.txn, run);
    change(ctx, old.as_ref(), None)?;
    Ok(())
}

/// Replaces the visibility row of a schedule, batch operation or standalone activity. `old` is the current row's key,
/// if any. If `new` is `None`, the row is removed.
pub fn set(
    ctx: &mut Context<'_, '_>,
    old: Option<VisibleKey>,
    new: Option<(VisibleKey, WorkflowExecutionInfo)>,
) -> Result<(), Fault> {
    let row = old.map(|key| key.get(ctx.txn)).transpose()?.flatten();
    let new = new.map(|(key, info)| (key, Visible { info: Some(info) }));
    change(ctx, old.zip(row).as_ref(), new.as_ref())?;
    Ok(())
}

/// Returns a run's visibility row as last written.
fn stored(ctx: &Context<'_, '_>, run: &Run) -> Result<Option<(VisibleKey, Visible)>, Fault> {
    if !run.row.visible {
        return Ok(None);
    }
    // If the key's time is the start time, the row may be listed as open or closed: a run can close as it starts.
    let parts: &[bool] = match run.row.visible_sort_time == run.row.start_time {
        true => &[false, true],
        // In older formats a worker could move the start time of an open run.
        false if ctx.has(Rule::WorkerCannotClaimReset) => &[true, false],
        false => &[true],
    };
    for closed in parts {
        let key = key(run, *closed);
        if let Some(row) = key.get(ctx.txn)? {
            return Ok(Some((key, row)));
        }
    }
    Ok(None)
}

fn key(run: &Run, closed: bool) -> VisibleKey {
    let list = List::Workflows.id(&run.row.namespace_id);
    VisibleKey { list, closed, time: run.row.visible_sort_time, run: run.key }
}

/// Replaces a visibility row, and updates its postings and the counts.
fn change(
    ctx: &mut Context<'_, '_>,
    old: Option<&(VisibleKey, Visible)>,
    new: Option<&(VisibleKey, Visible)>,
) -> Result<(), Fault> {
    if let Some((key, _)) = old {
        key.delete(ctx.txn);
    }
    if let Some((key, row)) = new {
        key.put(ctx.txn, row);
    }
    if ctx.has(Rule::ListIndex) {
        postings::change(ctx.txn, old, new)?;
    }
    if ctx.has(Rule::StoredCounts) {
        counts::change(ctx.txn, old, new)?;
    }
    Ok(())
}

/// Returns the information about a run that lists show. Counts that change with every event are set only once the run
/// is closed.
pub fn info(row: &Row) -> WorkflowExecutionInfo {
    let closed = row.close_time != 0;
    WorkflowExecutionInfo {
        execution: Some(WorkflowExecution { workflow_id: row.workflow_id.clone(), run_id: row.run_id.clone() }),
        r#type: Some(WorkflowType { name: row.workflow_type.clone() }),
        start_time: Some(timestamp(row.start_time)),
        execution_time: Some(timestamp(row.execution_time)),
        close_time: timestamp_if_set(row.close_time),
        status: row.status,
        history_length: if closed { row.next_event_id - 1 } else { 0 },
        history_size_bytes: if closed { row.history_size } else { 0 },
        state_transition_count: if closed { row.state_transitions } else { 0 },
        execution_duration: closed.then(|| duration(row.close_time - row.execution_time)),
        parent_execution: row
            .parent
            .as_ref()
            .map(|parent| WorkflowExecution { workflow_id: parent.workflow_id.clone(), run_id: parent.run_id.clone() }),
        root_execution: row.root.clone(),
        memo: row.memo.clone(),
        search_attributes: crate::workflow::external_payloads::with_counts(row),
        task_queue: row.task_queue.clone(),
        ..Default::default()
    }
}
