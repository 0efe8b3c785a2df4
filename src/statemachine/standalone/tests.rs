//! Tests the tasks and task tokens that workers get for standalone activities.

use proto::everstep::standalone::v1::{op, Op, Start};
use proto::temporal::api::common::v1::{ActivityType, Payload, Payloads, Priority, WorkflowExecution};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::StartActivityExecutionRequest;

use crate::op::{answer, op::Kind, ActivityTaskStarted, CompleteActivity, FailActivity, Poller, Reservation};
use crate::reject::code;
use crate::testing::harness::apply_to;
use crate::testing::Harness;
use crate::time::{duration, timestamp, SECOND};
use crate::TaskType;

fn start(harness: &Harness) -> Kind {
    let payload = Payload { data: "in".into(), ..Default::default() };
    let request = StartActivityExecutionRequest {
        activity_id: "a".into(),
        request_id: "r".into(),
        activity_type: Some(ActivityType { name: "Act".into() }),
        task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
        start_to_close_timeout: Some(duration(10 * SECOND)),
        input: Some(Payloads { payloads: vec![payload] }),
        priority: Some(Priority { priority_key: 2, ..Default::default() }),
        ..Default::default()
    };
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
