//! `everstep bench --schedules`: creates and deletes schedules that start benchmark workflows.

use std::future::Future;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use prost_types::Timestamp;
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{IntervalSpec, Schedule, ScheduleAction, SchedulePolicies, ScheduleSpec};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CreateScheduleRequest, DeleteScheduleRequest};
use tonic::Status;

use super::load::Bench;
use super::scenario::{self, task_queue};

/// Number of concurrent requests that create or delete schedules.
const PARALLEL_CALLS: usize = 64;
/// Schedules expire after this long, so that an interrupted benchmark does not leave them running forever.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Creates the schedules, with their start times spread evenly over the interval. Returns how many were created.
pub(super) async fn create(bench: &Bench) -> usize {
    let interval = bench.options.schedule_interval.as_secs();
    let end = SystemTime::now() + LIFETIME;
    each(bench, "create schedule", |number| async move {
        let phase = (number as u128 * u128::from(interval) / bench.options.schedules as u128) as i64;
        let spec = ScheduleSpec {
            interval: vec![IntervalSpec { interval: Some(seconds(interval as i64)), phase: Some(seconds(phase)) }],
            end_time: Some(end.into()),
            ..Default::default()
        };
        let workflow = NewWorkflowExecutionInfo {
            workflow_id: schedule_id(bench, number),
            workflow_type: Some(WorkflowType { name: scenario::WORKFLOW.into() }),
            task_queue: Some(task_queue(&bench.queue(number))),
            input: Some(bench.plan.payloads.clone()),
            ..Default::default()
        };
        let schedule = Schedule {
            spec: Some(spec),
            action: Some(ScheduleAction { action: Some(Action::StartWorkflow(workflow)) }),
            policies: Some(SchedulePolicies {
                overlap_policy: ScheduleOverlapPolicy::AllowAll.into(),
                ..Default::default()
            }),
            state: None,
        };
        let request = CreateScheduleRequest {
            namespace: bench.options.namespace.clone(),
            schedule_id: schedule_id(bench, number),
            schedule: Some(schedule),
            identity: "everstep-bench".into(),
            request_id: schedule_id(bench, number),
            ..Default::default()
        };
        bench.client().create_schedule(request).await.map(drop)
    })
    .await
}

pub(super) async fn delete(bench: &Bench) {
    each(bench, "delete schedule", |number| async move {
        let request = DeleteScheduleRequest {
            namespace: bench.options.namespace.clone(),
            schedule_id: schedule_id(bench, number),
            identity: "everstep-bench".into(),
        };
        bench.client().delete_schedule(request).await.map(drop)
    })
    .await;
}

/// Sends one request per schedule, and records failures under `name`. Returns how many requests succeeded.
async fn each<F: Future<Output = Result<(), Status>>>(bench: &Bench, name: &str, call: impl Fn(usize) -> F) -> usize {
    let results = futures::stream::iter(0..bench.options.schedules).map(call).buffer_unordered(PARALLEL_CALLS);
    let count = |successes, result: Result<(), Status>| async move {
        match result {
            Ok(()) => successes + 1,
            Err(status) => {
                bench.recorder.failed(name, &status);
                successes
            }
        }
    };
    results.fold(0, count).await
}

/// Returns the time at which a schedule was due to start the workflow with this history, or `None` if no schedule
/// started it.
pub(super) fn nominal_time(events: &[HistoryEvent]) -> Option<SystemTime> {
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &events.first()?.attributes else {
        return None;
    };
    let value = started.search_attributes.as_ref()?.indexed_fields.get("TemporalScheduledStartTime")?;
    let text: String = serde_json::from_slice(&value.data).ok()?;
    SystemTime::try_from(text.parse::<Timestamp>().ok()?).ok()
}

fn schedule_id(bench: &Bench, number: usize) -> String {
    format!("{}-schedule-{number}", bench.plan.queue)
}

fn seconds(seconds: i64) -> prost_types::Duration {
    prost_types::Duration { seconds, nanos: 0 }
}
