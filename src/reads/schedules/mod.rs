//! Describes schedules, alone and in lists, and calculates their times.

mod list;

pub use list::Search;
use proto::Message;
use proto::everstep::schedule::v1::Action;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::schedule::v1::{ScheduleActionResult, ScheduleInfo, ScheduleSpec};
use proto::temporal::api::workflowservice::v1::{
    DescribeScheduleResponse, ListScheduleMatchingTimesRequest, ListScheduleMatchingTimesResponse,
};
use statemachine::reject::{Decided, Stop, code};
use statemachine::schedule::spec::{self, Next, Times};
use statemachine::schedule::{RECENT_MAX, Schedule, is_open, is_starting, upcoming};
use statemachine::time::{nanos_of_timestamp, timestamp, timestamp_if_set};
use statemachine::time_zones::Rules;
use statemachine::{Fault, Format, Kv, Reject};

/// Number of future times in a description.
const FUTURE_MAX: usize = 10;
/// Number of recent actions, and of future action times, in a schedule's list entry.
const LISTED_MAX: usize = 5;
/// Maximum number of times that ListScheduleMatchingTimes returns.
pub const MATCHING_TIMES_MAX: usize = 1000;
/// Work limit for computing the future action times in a description, in the steps of a log entry's budget. Times that
/// are not found within the limit are left out.
const DESCRIBED_STEPS: u64 = 2_000_000;

/// Describes a schedule. `now` is the current time in nanoseconds.
pub fn describe(rows: &dyn Kv, namespace_id: &str, schedule_id: &str, now: i64) -> Decided<DescribeScheduleResponse> {
    let schedule = Schedule::load(rows, namespace_id, schedule_id)?;
    Ok(DescribeScheduleResponse {
        info: Some(info(rows, &schedule, now)?),
        conflict_token: schedule.row.conflict_token.to_be_bytes().to_vec().into(),
        schedule: schedule.row.schedule,
        memo: schedule.row.memo.filter(|memo| !memo.fields.is_empty()),
        search_attributes: schedule.row.search_attributes.filter(|attributes| !attributes.indexed_fields.is_empty()),
    })
}

fn info(rows: &dyn Kv, schedule: &Schedule, now: i64) -> Result<ScheduleInfo, Fault> {
    let row = &schedule.row;
    let future_times = upcoming(rows, schedule, now, FUTURE_MAX, DESCRIBED_STEPS)?;
    Ok(ScheduleInfo {
        action_count: row.action_count,
        missed_catchup_window: row.missed_catchup_window,
        overlap_skipped: row.overlap_skipped,
        buffer_dropped: row.buffer_dropped,
        // An action stays in the buffer until its workflow has started.
        buffer_size: (row.waiting.len() + schedule.starting()) as i64,
        running_workflows: running(schedule).map(execution).collect(),
        recent_actions: recent_actions(schedule, RECENT_MAX),
        future_action_times: future_times.into_iter().map(timestamp).collect(),
        create_time: timestamp_if_set(row.create_time),
        update_time: timestamp_if_set(row.update_time),
        state_size_bytes: row.encoded_len() as i64,
        ..Default::default()
    })
}

/// Returns the open workflows that later actions may have to wait for.
fn running(schedule: &Schedule) -> impl Iterator<Item = &Action> {
    schedule.row.actions.iter().filter(|action| is_open(action) && !is_starting(action) && !action.overlapping)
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
    let (times, mut found) = (schedule.times(Rules::of_shard(rows)?)?, Vec::new());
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

/// Like [`preview_with`], with the built-in time zones.
pub fn preview(spec: &ScheduleSpec, now: i64) -> Result<(ScheduleSpec, Vec<i64>), Reject> {
    preview_with(Rules::built_in(Format::NEWEST), spec, now).map_err(|stop| match stop {
        Stop::Reject(reject) => reject,
        Stop::Fault(fault) => Reject::new(code::INTERNAL, fault.to_string()),
    })
}

/// Previews a schedule spec that is not stored yet: returns its canonical form and its next action times, without
/// jitter.
pub fn preview_with(rules: Rules<'_>, spec: &ScheduleSpec, now: i64) -> Decided<(ScheduleSpec, Vec<i64>)> {
    let spec = spec::canonical(spec).map_err(Reject::invalid_argument)?;
    spec::check_zone(&spec, rules)?;
    let times = Times::new(&spec, "", rules)?;
    let (mut after, mut steps) = (now, 0);
    let next = || {
        let times = times.as_ref()?;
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
