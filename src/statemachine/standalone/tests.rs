//! Tests the tasks and task tokens that workers get for standalone activities.

use proto::everstep::standalone::v1::{Op, Reset, Start, UpdateOptions, op};
use proto::temporal::api::activity::v1::ActivityOptions;
use proto::temporal::api::common::v1::{ActivityType, Payload, Payloads, Priority, RetryPolicy, WorkflowExecution};
use proto::temporal::api::failure::v1::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::{
    ResetActivityExecutionRequest, StartActivityExecutionRequest, UpdateActivityExecutionOptionsRequest,
};

use crate::op::{
    ActivityTaskStarted, CompleteActivity, FailActivity, Poller, Reservation, ReturnTask, answer, op::Kind,
};
use crate::reject::code;
use crate::retention::SPARED_AFTER_LOSS;
use crate::testing::Harness;
use crate::testing::harness::apply_to;
use crate::time::{SECOND, duration, timestamp};
use crate::{Format, TaskType, tables};

fn start(harness: &Harness) -> Kind {
    start_with(harness, |_| {})
}

fn start_with(harness: &Harness, change: impl FnOnce(&mut StartActivityExecutionRequest)) -> Kind {
    let payload = Payload { data: "in".into(), ..Default::default() };
    let mut request = StartActivityExecutionRequest {
        activity_id: "a".into(),
        request_id: "r".into(),
        activity_type: Some(ActivityType { name: "Act".into() }),
        task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
        start_to_close_timeout: Some(duration(10 * SECOND)),
        input: Some(Payloads { payloads: vec![payload] }),
        priority: Some(Priority { priority_key: 2, ..Default::default() }),
        ..Default::default()
    };
    change(&mut request);
    let start = Start { namespace: Some(harness.namespace.clone()), request: Some(request) };
    Kind::Standalone(Op { kind: Some(op::Kind::Start(start)) })
}

fn poll(harness: &mut Harness) -> ActivityTaskStarted {
    match harness.poll(TaskType::Activity, "q", "A").and_then(|answer| answer.kind) {
        Some(answer::Kind::ActivityTaskStarted(started)) => started,
        other => panic!("no task: {other:?}"),
    }
}

#[test]
fn a_worker_gets_an_activity_without_a_workflow() {
    let mut harness = Harness::default();
    let kind = start(&harness);
    harness.propose(kind);
    let ActivityTaskStarted { task, response } = poll(&mut harness);
    let (task, response) = (task.expect("a task"), response.expect("a response"));
    assert!(task.standalone);
    assert_eq!((task.workflow_id.as_str(), task.priority), ("a", 2));
    assert_eq!(response.activity_run_id, task.run_id);
    assert_eq!(response.workflow_execution, Some(WorkflowExecution::default()));
    assert_eq!(response.workflow_type, None);
    assert_eq!(response.input.expect("the input").payloads[0].data, "in");
    assert_eq!(response.scheduled_time, Some(timestamp(harness.now)));
}

#[test]
fn a_waiting_poll_gets_the_task_with_the_start() {
    let mut harness = Harness::default();
    let kind = start(&harness);
    let mut proposal = harness.proposal(kind);
    proposal.reservations = vec![Reservation {
        id: 7,
        queue: "q".into(),
        task_type: TaskType::Activity as i32,
        poller: Some(Poller { identity: "A".into(), request_id: "poll".into(), ..Default::default() }),
        namespace_id: harness.namespace.id.clone(),
        task: None,
    }];
    let answer = apply_to(&mut harness.kv, &proposal).expect("no fault").answer;
    apply_to(&mut harness.replica, &proposal).expect("no fault");
    let started = answer.reserved[0].activity_task.as_ref().expect("a task");
    assert_eq!((answer.reserved[0].id, started.task.as_ref().map(|task| task.attempt)), (7, Some(1)));
    assert_eq!(harness.ready(TaskType::Activity, "q"), None);
    let done =
        harness.propose(Kind::CompleteActivity(CompleteActivity { task: started.task.clone(), ..Default::default() }));
    assert!(matches!(done.answer.kind, Some(answer::Kind::Done(_))), "{done:?}");
}

#[test]
fn an_earlier_attempts_token_is_refused() {
    let mut harness = Harness::default();
    let kind = start(&harness);
    harness.propose(kind);
    let first = poll(&mut harness).task;
    harness.propose(Kind::FailActivity(FailActivity { task: first.clone(), ..Default::default() }));
    harness.now += SECOND;
    harness.tick();
    let second = poll(&mut harness).task;
    let mut complete = |task| {
        let op = CompleteActivity { task, ..Default::default() };
        harness.propose(Kind::CompleteActivity(op)).answer.kind
    };
    match complete(first) {
        Some(answer::Kind::Reject(reject)) => {
            assert_eq!((reject.code, reject.message.as_str()), (code::NOT_FOUND, "activity not found for ID: a"));
        }
        other => panic!("accepted: {other:?}"),
    }
    assert!(matches!(complete(second), Some(answer::Kind::Done(_))));
}

fn reset(harness: &mut Harness) {
    let request = ResetActivityExecutionRequest { activity_id: "a".into(), ..Default::default() };
    let reset = Reset { namespace: Some(harness.namespace.clone()), request: Some(request) };
    let done = harness.propose(Kind::Standalone(Op { kind: Some(op::Kind::Reset(reset)) }));
    assert!(matches!(done.answer.kind, Some(answer::Kind::Done(_))), "{done:?}");
}

#[test]
fn a_token_from_before_a_reset_is_refused_although_its_attempt_and_start_time_recur() {
    let mut harness = Harness::default();
    harness.propose(start(&harness));
    let before = poll(&mut harness).task.expect("a task");
    reset(&mut harness);
    harness.propose(Kind::FailActivity(FailActivity { task: Some(before.clone()), ..Default::default() }));
    let after = poll(&mut harness).task.expect("a task");
    assert_eq!((after.attempt, after.started_time), (before.attempt, before.started_time));
    let done = harness.propose(Kind::CompleteActivity(CompleteActivity { task: Some(before), ..Default::default() }));
    assert!(matches!(done.answer.kind, Some(answer::Kind::Reject(_))), "{done:?}");
}

#[test]
fn a_pending_reset_takes_place_when_the_task_is_returned() {
    let mut harness = Harness::default();
    harness.propose(start(&harness));
    let task = poll(&mut harness).task;
    harness.propose(Kind::FailActivity(FailActivity { task, ..Default::default() }));
    harness.now += SECOND;
    harness.tick();
    let task = poll(&mut harness).task;
    reset(&mut harness);
    harness.propose(Kind::ReturnTask(ReturnTask { task }));
    assert_eq!(poll(&mut harness).task.map(|task| task.attempt), Some(1));
}

#[test]
fn the_delay_that_a_worker_asked_for_survives_a_change_of_the_retry_policy() {
    let mut harness = Harness::default();
    harness.propose(start(&harness));
    let task = poll(&mut harness).task;
    let info = ApplicationFailureInfo { next_retry_delay: Some(duration(120 * SECOND)), ..Default::default() };
    // A failure of this size is stored without its details.
    let (message, failure_info) = ("x".repeat(100_000), Some(FailureInfo::ApplicationFailureInfo(info)));
    let failure = Some(Failure { message, failure_info, ..Default::default() });
    harness.propose(Kind::FailActivity(FailActivity { task, failure, ..Default::default() }));
    let policy = RetryPolicy { non_retryable_error_types: vec!["Fatal".into()], ..Default::default() };
    let request = UpdateActivityExecutionOptionsRequest {
        activity_id: "a".into(),
        activity_options: Some(ActivityOptions { retry_policy: Some(policy), ..Default::default() }),
        update_mask: Some(prost_types::FieldMask { paths: vec!["retry_policy".into()] }),
        ..Default::default()
    };
    let update = UpdateOptions { namespace: Some(harness.namespace.clone()), request: Some(request) };
    harness.propose(Kind::Standalone(Op { kind: Some(op::Kind::UpdateOptions(update)) }));
    harness.now += 119 * SECOND;
    harness.tick();
    assert_eq!(harness.ready(TaskType::Activity, "q"), None);
    harness.now += SECOND;
    harness.tick();
    let policy = poll(&mut harness).response.and_then(|task| task.retry_policy).expect("a policy");
    assert_eq!((policy.non_retryable_error_types.len(), policy.backoff_coefficient), (1, 2.0));
}

#[test]
fn an_eager_start_and_its_repetition_get_the_first_attempt() {
    let mut harness = Harness::default();
    let proposal = harness.proposal(start_with(&harness, |request| request.request_eager_execution = true));
    let first = apply_to(&mut harness.kv, &proposal).expect("no fault").answer.kind;
    let again = apply_to(&mut harness.kv, &proposal).expect("no fault");
    assert!(matches!(first, Some(answer::Kind::ActivityTaskStarted(_))), "{first:?}");
    assert_eq!(again.answer.kind, first);
}

#[test]
fn a_start_with_a_delay_or_in_format_2_is_not_eager() {
    for (format, delay) in [(Format::V3, SECOND), (Format::V2, 0)] {
        let mut harness = Harness::default();
        harness.format = format;
        let started = harness.propose(start_with(&harness, |request| {
            request.request_eager_execution = true;
            request.start_delay = Some(duration(delay));
        }));
        assert!(matches!(started.answer.kind, Some(answer::Kind::Standalone(_))), "{started:?}");
    }
}

#[test]
fn a_closed_activity_is_kept_for_an_hour_after_a_loss_of_entries() {
    let mut harness = Harness::default();
    harness.namespace.retention = 60 * SECOND;
    let kind = start(&harness);
    harness.propose(kind);
    let task = poll(&mut harness).task;
    harness.propose(Kind::CompleteActivity(CompleteActivity { task, ..Default::default() }));
    harness.now += SECOND;
    harness.propose(Kind::Resync(Default::default()));
    let mut is_kept_after = |time| {
        harness.now += time;
        harness.tick();
        tables::latest_standalone(&harness.kv, &harness.namespace.id, "a").expect("readable").is_some()
    };
    assert!(is_kept_after(SPARED_AFTER_LOSS - SECOND));
    assert!(!is_kept_after(2 * SECOND));
}
