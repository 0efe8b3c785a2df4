//! Every execution has exactly one visibility row, with the right key and status.

use std::collections::BTreeMap;

use proto::temporal::api::common::v1::SearchAttributes;
use statemachine::batch::is_running;
use statemachine::standalone::activity_status;
use statemachine::state::Run;
use statemachine::tables::{List, RunKey, VisibleKey};
use statemachine::visibility::attributes::{FAIRNESS_KEY, PRIORITY_KEY};
use statemachine::workflow::keywords::keyword_payload;

use crate::view::ShardView;
use crate::{Checked, require};

const NAME: &str = "visible_rows";

pub fn check(view: &ShardView<'_>) -> Checked {
    of_runs(view)?;
    of_others(view)
}

fn of_runs(view: &ShardView<'_>) -> Checked {
    let mut seen: BTreeMap<RunKey, usize> = BTreeMap::new();
    let workflows = view.visible.iter().filter(|(key, _)| List::of(&key.list) == List::Workflows);
    for (key, visible) in workflows {
        *seen.entry(key.run).or_default() += 1;
        let run = view.by_run.get(&key.run).and_then(|rows| rows.row.as_ref());
        let info = visible.info.clone().unwrap_or_default();
        let fits = run.is_some_and(|run| {
            let closed = run.close_time != 0;
            key.closed == closed
                && key.time == if closed { run.close_time } else { run.start_time }
                && key.list == List::Workflows.id(&run.namespace_id)
                && info.status == run.status
                && info.task_queue == run.task_queue
                && has_attributes_of(run, &info.search_attributes)
                && info.memo == run.memo
                && (!closed || info.history_length == run.next_event_id - 1)
        });
        require(fits, NAME, || format!("{key:?} {info:?} of {run:?}"))?;
    }
    let once = seen.values().all(|count| *count == 1);
    require(once && seen.len() == view.runs.len(), NAME, || {
        format!("{} rows for {} runs", view.visible.len(), view.runs.len())
    })
}

/// From format 4 on, a row also has the keys of the run's priority, and from format 5 on its troubles.
fn has_attributes_of(run: &Run, listed: &Option<SearchAttributes>) -> bool {
    let (mut with_keys, priority) =
        (run.search_attributes.clone().unwrap_or_default(), run.priority.clone().unwrap_or_default());
    let number = listed.as_ref().and_then(|it| it.indexed_fields.get(PRIORITY_KEY));
    let number = number.filter(|it| it.data == priority.priority_key.to_string()).cloned().unwrap_or_default();
    with_keys.indexed_fields.extend((priority.priority_key != 0).then(|| (PRIORITY_KEY.into(), number)));
    let key = Some(&priority.fairness_key).filter(|key| !key.is_empty());
    with_keys.indexed_fields.extend(key.map(|key| (FAIRNESS_KEY.into(), keyword_payload(key))));
    let troubles = statemachine::trouble::attributes(run);
    let is_plain = troubles.is_empty() && run.search_attributes == *listed;
    with_keys.indexed_fields.extend(troubles.into_iter().map(|(name, value)| (name.into(), value)));
    is_plain || Some(with_keys) == *listed
}

/// Checks the lists of schedules, batch operations and standalone activities.
fn of_others(view: &ShardView<'_>) -> Checked {
    let mut expected = Vec::new();
    let mut expect = |list: List, namespace_id: &str, run: RunKey, (start, close): (i64, Option<i64>)| {
        expected.push(VisibleKey {
            list: list.id(namespace_id),
            closed: close.is_some(),
            time: close.unwrap_or(start),
            run,
        });
    };
    for (key, row) in view.schedules.iter().filter(|(_, row)| row.delete_time == 0) {
        expect(List::Schedules, &row.namespace.clone().unwrap_or_default().id, *key, (row.create_time, None));
    }
    for (key, job) in view.batches.iter().filter_map(|(key, rows)| Some((key, rows.job.as_ref()?))) {
        expect(List::Batches, &job.namespace_id, *key, (job.start_time, (!is_running(job)).then_some(job.close_time)));
    }
    for (key, rows) in view.standalones.iter().filter(|(_, rows)| !rows.row.deleted) {
        let times = (rows.row.schedule_time, (!rows.is_open()).then_some(rows.row.close_time));
        expect(List::Activities, &rows.row.namespace_id, *key, times);
    }
    for (key, row) in view.operations.iter().filter(|(_, row)| !row.deleted) {
        let start = row.operation.as_ref().map_or(0, |operation| operation.scheduled_time);
        expect(List::Operations, &row.namespace_id, *key, (start, (row.close_time != 0).then_some(row.close_time)));
    }
    expected.sort_by_key(VisibleKey::encode);
    let others = || view.visible.iter().filter(|(key, _)| List::of(&key.list) != List::Workflows);
    let found: Vec<_> = others().map(|(key, _)| *key).collect();
    require(found == expected, NAME, || format!("expected {expected:?}, found {found:?}"))?;
    for (key, visible) in others() {
        let (Some(rows), Some(info)) = (view.standalones.get(&key.run), &visible.info) else { continue };
        let has_queue = rows.activities.iter().all(|activity| activity.task_queue == info.task_queue);
        let fits = has_queue && activity_status(info.status()) == rows.row.status();
        require(fits, NAME, || format!("{info:?} of {rows:?}"))?;
    }
    Ok(())
}
