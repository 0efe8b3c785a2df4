//! Describes schedules, alone and in lists, and calculates their times.

use super::page::{Page, PAGE_BYTES_MAX};
use prost::Message;
use proto::everstep::schedule::v1::Action;
use proto::temporal::api::common::v1::{Memo, SearchAttributes, WorkflowExecution};
use proto::temporal::api::schedule::v1::{
    ScheduleActionResult, ScheduleInfo, ScheduleListEntry, ScheduleListInfo, ScheduleSpec,
};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    DescribeScheduleResponse, ListScheduleMatchingTimesRequest, ListScheduleMatchingTimesResponse,
};
use statemachine::reject::{code, Decided};
use statemachine::schedule::spec::{self, Next, Times};
use statemachine::schedule::{is_open, is_starting, upcoming, Schedule, PAUSED, RECENT_MAX};
use statemachine::tables::List;
use statemachine::tables::RunKey;
use statemachine::time::{nanos_of_timestamp, timestamp, timestamp_if_set};
use statemachine::{Fault, Kv, Reject};

/// Number of future times in a description.
const FUTURE_MAX: usize = 10;
/// Number of recent actions, and of future action times, in a schedule's list entry.
const LISTED_MAX: usize = 5;
/// Maximum number of calendars, of intervals and of exclusions in a schedule's list entry.
const LISTED_SPECS_MAX: usize = 10;
/// Maximum number of times that ListScheduleMatchingTimes returns.
pub const MATCHING_TIMES_MAX: usize = 1000;
/// Work limits for computing a schedule's future action times, in a description and in a list entry. They count the
/// same steps as a log entry's budget. Times that are not found within the limit are left out.
const DESCRIBED_STEPS: u64 = 2_000_000;
const LISTED_STEPS: u64 = 100_000;

/// Describes a schedule. `now` is the current time in nanoseconds.
pub fn describe(rows: &dyn Kv, namespace_id: &str, schedule_id: &str, now: i64) -> Decided<DescribeScheduleResponse> {
    let schedule = Schedule::load(rows, namespace_id, schedule_id)?;
    Ok(DescribeScheduleResponse {
        info: Some(info(&schedule, now)),
        conflict_token: schedule.row.conflict_token.to_be_bytes().to_vec().into(),
        schedule: schedule.row.schedule,
        memo: schedule.row.memo.filter(|memo| !memo.fields.is_empty()),
        search_attributes: schedule.row.search_attributes.filter(|attributes| !attributes.indexed_fields.is_empty()),
    })
}

fn info(schedule: &Schedule, now: i64) -> ScheduleInfo {
    let row = &schedule.row;
    let running = row.actions.iter().filter(|action| is_open(action) && !is_starting(action) && !action.overlapping);
    ScheduleInfo {
        action_count: row.action_count,
        missed_catchup_window: row.missed_catchup_window,
        overlap_skipped: row.overlap_skipped,
        buffer_dropped: row.buffer_dropped,
        // An action stays in the buffer until its workflow has started.
        buffer_size: (row.waiting.len() + schedule.starting()) as i64,
        running_workflows: running.map(execution).collect(),
        recent_actions: recent_actions(schedule, RECENT_MAX),
        future_action_times: upcoming(schedule, now, FUTURE_MAX, DESCRIBED_STEPS).into_iter().map(timestamp).collect(),
        create_time: timestamp_if_set(row.create_time),
        update_time: timestamp_if_set(row.update_time),
        state_size_bytes: row.encoded_len() as i64,
        ..Default::default()
    }
}

/// Returns the latest workflows that the schedule has started, the newest last.
fn recent_actions(schedule: &Schedule, max: usize) -> Vec<ScheduleActionResult> {
    let started: Vec<_> = schedule.row.actions.iter().filter(|action| !is_starting(action)).collect();
    let latest = &started[started.len().saturating_sub(max)..];
    let result = |action: &&Action| ScheduleActionResult {
        schedule_time: Some(timestamp(action.due)),
        actual_time: Some(timestamp(action.start_time)),
        start_workflow_result: Some(execution(action)),
        start_workflow_status: action.status,
    };
    latest.iter().map(result).collect()
}

fn execution(action: &Action) -> WorkflowExecution {
    WorkflowExecution { workflow_id: action.workflow_id.clone(), run_id: action.run_id.clone() }
}

/// Returns the times of a schedule after the start and until the end of a range. Fails once `may_continue` returns false.
pub fn matching_times(
    rows: &dyn Kv,
    namespace_id: &str,
    request: &ListScheduleMatchingTimesRequest,
    may_continue: &dyn Fn() -> bool,
) -> Decided<ListScheduleMatchingTimesResponse> {
    let (Some(start), Some(end)) = (&request.start_time, &request.end_time) else {
        return Err(Reject::invalid_argument("missing or invalid query").into());
    };
    let schedule = Schedule::load(rows, namespace_id, &request.schedule_id)?;
    let (mut after, end) = (nanos_of_timestamp(start), nanos_of_timestamp(end));
    let (times, mut found) = (schedule.times(), Vec::new());
    while let Some(times) = times.as_ref().filter(|_| found.len() < MATCHING_TIMES_MAX) {
        match times.search(after, &mut |none_until| none_until < end && may_continue()) {
            Next::Time(time) if time.due <= end => {
                after = time.nominal;
                found.push(timestamp(time.due));
            }
            Next::NoneUntil(time) if time < end => {
                return Err(
                    Reject::new(code::DEADLINE_EXCEEDED, "the search takes too long: ask for a shorter range").into()
                );
            }
            Next::Time(_) | Next::NoneUntil(_) | Next::Never => break,
        }
    }
    Ok(ListScheduleMatchingTimesResponse { start_time: found })
}

/// Previews a schedule spec that is not stored yet: returns its canonical form and its next action times, without
/// jitter.
pub fn preview(spec: &ScheduleSpec, now: i64) -> Result<(ScheduleSpec, Vec<i64>), Reject> {
    let spec = spec::canonical(spec).map_err(Reject::invalid_argument)?;
    let times = Times::new(&spec, "").map_err(Reject::invalid_argument)?;
    let (mut after, mut steps) = (now, 0);
    let next = || {
        let Next::Time(time) = times.search(after, &mut |_| {
            steps += times.take_steps();
            steps < DESCRIBED_STEPS
        }) else {
            return None;
        };
        after = time.nominal;
        Some(after)
    };
    let found = std::iter::from_fn(next).take(LISTED_MAX).collect();
    Ok((spec, found))
}

/// Returns the entries for a page of records. Entries are larger than records, so the page may end earlier.
pub fn list_entries(
    shards: &[&dyn Kv],
    namespace_id: &str,
    page: &mut Page,
    now: i64,
) -> Result<Vec<ScheduleListEntry>, Fault> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    let records = std::mem::take(&mut page.keys).into_iter().zip(std::mem::take(&mut page.executions));
    for (position, (key, record)) in records.enumerate() {
        let Some(entry) = list_entry(shards, key, record, now)? else { continue };
        bytes += entry.encoded_len();
        entries.push(entry);
        if bytes >= PAGE_BYTES_MAX {
            page.end_at(List::Schedules.id(namespace_id), position);
            break;
        }
    }
    Ok(entries)
}

/// Returns a schedule's list entry, which combines its visibility record with fields that change too often to be stored
/// in that record. Returns `None` if the schedule was deleted meanwhile.
fn list_entry(
    shards: &[&dyn Kv],
    key: RunKey,
    record: WorkflowExecutionInfo,
    now: i64,
) -> Result<Option<ScheduleListEntry>, Fault> {
    let mut schedule = None;
    for rows in shards {
        schedule = Schedule::stored(*rows, key)?;
        if schedule.is_some() {
            break;
        }
    }
    let Some(mut schedule) = schedule else { return Ok(None) };
    let mut attributes = record.search_attributes.unwrap_or_default();
    attributes.indexed_fields.remove(PAUSED);
    let state = schedule.state().clone();
    let info = ScheduleListInfo {
        spec: Some(listed_spec(schedule.spec())),
        workflow_type: schedule.workflow().and_then(|workflow| workflow.workflow_type.clone()),
        notes: state.notes,
        paused: state.paused,
        recent_actions: recent_actions(&schedule, LISTED_MAX),
        future_action_times: upcoming(&schedule, now, LISTED_MAX, LISTED_STEPS).into_iter().map(timestamp).collect(),
        state_size_bytes: schedule.row.encoded_len() as i64,
    };
    Ok(Some(ScheduleListEntry {
        schedule_id: schedule.row.schedule_id,
        memo: schedule.row.memo.filter(|memo: &Memo| !memo.fields.is_empty()),
        search_attributes: Some(attributes).filter(|given: &SearchAttributes| !given.indexed_fields.is_empty()),
        info: Some(info),
    }))
}

fn listed_spec(mut spec: ScheduleSpec) -> ScheduleSpec {
    spec.timezone_data = Default::default();
    spec.structured_calendar.truncate(LISTED_SPECS_MAX);
    spec.interval.truncate(LISTED_SPECS_MAX);
    spec.exclude_structured_calendar.truncate(LISTED_SPECS_MAX);
    spec
}
