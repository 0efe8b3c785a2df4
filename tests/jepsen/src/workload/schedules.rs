//! Workload `schedules`: schedules that act every one to three seconds. Each is created with an end time, so the
//! checker knows every time at which it must act.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Overlap;
use proto::temporal::api::schedule::v1::{
    IntervalSpec, Schedule, ScheduleAction, SchedulePolicies, ScheduleSpec, schedule_action::Action,
};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{
    CreateScheduleRequest, DeleteScheduleRequest, DescribeScheduleRequest, DescribeScheduleResponse,
};
use rand::RngExt;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::{Context, Session};
use crate::client::{self, NAMESPACE};

const AT_ONCE_EACH_NODE: usize = 6;
/// Time after a schedule's end within which it must have taken all its actions, however long faults delayed it.
const FINISH: Duration = Duration::from_secs(35);
/// The shortest catch-up window that a schedule can have, in seconds.
const SHORT_WINDOW: u64 = 10;

pub fn start(context: &Arc<Context>, clients: &mut JoinSet<()>) {
    for &node in &context.nodes {
        for _ in 0..AT_ONCE_EACH_NODE {
            clients.spawn(run(Session::new(context, "schedules", node)));
        }
    }
}

async fn run(mut session: Session) {
    for number in 0.. {
        if session.context.stop.is_cancelled() {
            return;
        }
        let key = format!("schedules-{}-{number}", session.process);
        let life = Duration::from_secs(session.random.random_range(8..20));
        if create(&mut session, &key, life).await {
            sleep(life).await;
            describe_when_done(&session, &key).await;
            delete(&session, &key).await;
        }
    }
}

/// Creates a schedule. Returns true if it is known to exist.
async fn create(session: &mut Session, key: &str, life: Duration) -> bool {
    let every = session.random.random_range(1..=3);
    let window = if session.random.random_bool(0.3) { SHORT_WINDOW } else { 0 };
    let overlap = if session.random.random_bool(0.3) { Overlap::BufferAll } else { Overlap::AllowAll };
    let end = (now(&session.context) + life).as_secs();
    let seconds = |seconds| client::duration(Duration::from_secs(seconds));
    let interval = IntervalSpec { interval: seconds(every), phase: None };
    let start = NewWorkflowExecutionInfo {
        workflow_id: key.into(),
        workflow_type: Some(WorkflowType { name: "Timers".into() }),
        task_queue: client::queue(),
        input: client::payloads(&json!({ "millis": [session.random.random_range(20..500)] })),
        workflow_task_timeout: seconds(3),
        ..NewWorkflowExecutionInfo::default()
    };
    let schedule = Schedule {
        spec: Some(ScheduleSpec {
            interval: vec![interval],
            end_time: Some(prost_types::Timestamp { seconds: end as i64, nanos: 0 }),
            jitter: client::duration(Duration::from_millis(session.random.random_range(0..300))),
            ..ScheduleSpec::default()
        }),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(start)) }),
        policies: Some(SchedulePolicies {
            overlap_policy: overlap.into(),
            catchup_window: if window == 0 { None } else { seconds(window) },
            ..SchedulePolicies::default()
        }),
        state: None,
    };
    let request = CreateScheduleRequest {
        namespace: NAMESPACE.into(),
        schedule_id: key.into(),
        schedule: Some(schedule),
        request_id: Uuid::new_v4().to_string(),
        ..CreateScheduleRequest::default()
    };
    let input = json!({ "every": every, "end": end, "window": window, "overlap": overlap.as_str_name() });
    let call = |mut client: client::Client| {
        let request = request.clone();
        async move { client.create_schedule(request).await }
    };
    session.until_known("create", key, input, |_| Value::Null, call).await.is_ok()
}

/// Describes a schedule repeatedly until it has no actions left. The last response is recorded in the history.
async fn describe_when_done(session: &Session, key: &str) {
    let request = DescribeScheduleRequest { namespace: NAMESPACE.into(), schedule_id: key.into() };
    let output = |answer: &DescribeScheduleResponse| {
        let info = answer.info.clone().unwrap_or_default();
        let left = info.future_action_times.len() as i64 + info.buffer_size + info.running_workflows.len() as i64;
        json!({ "actions": info.action_count, "missed": info.missed_catchup_window, "left": left })
    };
    let end = Instant::now() + FINISH;
    while Instant::now() < end {
        let call = |mut client: client::Client| {
            let request = request.clone();
            async move { client.describe_schedule(request).await }
        };
        let described = session.until_known("describe", key, Value::Null, output, call).await;
        if described.is_ok_and(|answer| output(&answer)["left"] == 0) {
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn delete(session: &Session, key: &str) {
    let request = DeleteScheduleRequest { namespace: NAMESPACE.into(), schedule_id: key.into(), ..Default::default() };
    let call = |mut client: client::Client| {
        let request = request.clone();
        async move { client.delete_schedule(request).await }
    };
    // A retry may find that the first attempt has deleted the schedule.
    let _recorded = session.until_known("delete", key, Value::Null, |_| Value::Null, call).await;
}

/// Returns the time since the epoch on the cluster's clocks, including simulated sleeps.
fn now(context: &Context) -> Duration {
    let slept = context.recorder.sleeps().iter().map(|sleep| sleep.nanos).sum();
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + Duration::from_nanos(slept)
}
