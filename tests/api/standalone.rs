//! Tests the standalone activity features that the golden scenarios cannot cover, because Temporal 1.31 lacks them.

use std::time::Duration;

use proto::temporal::api::activity::v1::ActivityExecutionInfo;
use proto::temporal::api::activity::v1::activity_execution_outcome::Value;
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{Command, ScheduleActivityTaskCommandAttributes};
use proto::temporal::api::common::v1::{
    ActivityType, Callback, Payload, Payloads, RetryPolicy, WorkflowExecution, callback, link,
};
use proto::temporal::api::enums::v1::{ActivityExecutionStatus, CommandType, PendingActivityState, RetryState};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::workflowservice::v1 as service;
use tonic::Code;

use crate::support::{Client, node, queue, start};

fn start_request(activity_id: &str) -> service::StartActivityExecutionRequest {
    service::StartActivityExecutionRequest {
        namespace: "default".into(),
        activity_id: activity_id.into(),
        activity_type: Some(ActivityType { name: "charge".into() }),
        task_queue: queue("payments"),
        start_to_close_timeout: Some(seconds(10)),
        ..Default::default()
    }
}

fn seconds(seconds: i64) -> prost_types::Duration {
    prost_types::Duration { seconds, nanos: 0 }
}

fn describe_request(activity_id: &str) -> service::DescribeActivityExecutionRequest {
    service::DescribeActivityExecutionRequest {
        namespace: "default".into(),
        activity_id: activity_id.into(),
        ..Default::default()
    }
}

async fn describe(client: &mut Client, activity_id: &str) -> ActivityExecutionInfo {
    let described = client.describe_activity_execution(describe_request(activity_id)).await;
    described.expect("it exists").into_inner().info.expect("always sent")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_worker_gets_the_activity_and_a_waiting_caller_its_outcome() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let poll = service::PollActivityTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("payments"),
        ..Default::default()
    };
    let mut worker = client.clone();
    let polling = tokio::spawn(async move { worker.poll_activity_task_queue(poll).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let started = client.start_activity_execution(start_request("pay")).await.expect("it starts").into_inner();
    let task = polling.await.expect("no panic").expect("a task").into_inner();
    assert_eq!((task.activity_id.as_str(), &task.activity_run_id), ("pay", &started.run_id));

    let outcome = service::PollActivityExecutionRequest {
        namespace: "default".into(),
        activity_id: "pay".into(),
        ..Default::default()
    };
    let mut caller = client.clone();
    let waiting = tokio::spawn(async move { caller.poll_activity_execution(outcome).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let done = service::RespondActivityTaskCompletedRequest { task_token: task.task_token, ..Default::default() };
    client.respond_activity_task_completed(done).await.expect("it completes");
    let outcome = waiting.await.expect("no panic").expect("an outcome").into_inner().outcome.expect("it has closed");
    assert!(matches!(outcome.value, Some(Value::Result(_))), "without a result there is an empty one: {outcome:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_rpc_pauses_workflow_activities_and_standalone_activities() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    start(&mut client, "default", "order").await;
    schedule_activity(&mut client, "ship").await;
    let later = service::StartActivityExecutionRequest { start_delay: Some(seconds(60)), ..start_request("ship") };
    client.start_activity_execution(later).await.expect("it starts");
    let info = describe(&mut client, "ship").await;
    assert_eq!((info.start_delay, info.execution_time), (Some(seconds(60)), info.next_attempt_schedule_time));

    for workflow_id in ["order", ""] {
        let pause = service::PauseActivityExecutionRequest {
            namespace: "default".into(),
            workflow_id: workflow_id.into(),
            activity_id: "ship".into(),
            ..Default::default()
        };
        client.pause_activity_execution(pause).await.expect("it pauses");
    }
    let info = describe(&mut client, "ship").await;
    assert_eq!((info.status(), info.run_state()), (ActivityExecutionStatus::Paused, PendingActivityState::Paused));
    let execution = Some(WorkflowExecution { workflow_id: "order".into(), run_id: String::new() });
    let request = service::DescribeWorkflowExecutionRequest { namespace: "default".into(), execution };
    let described = client.describe_workflow_execution(request).await.expect("it exists").into_inner();
    assert!(described.pending_activities[0].paused);
    node.shutdown().await;
}

/// Completes the first task of the workflow `order` with the command to schedule an activity.
async fn schedule_activity(client: &mut Client, activity_id: &str) {
    let poll = service::PollWorkflowTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("orders"),
        ..Default::default()
    };
    let task = client.poll_workflow_task_queue(poll).await.expect("a task").into_inner();
    let attributes = ScheduleActivityTaskCommandAttributes {
        activity_id: activity_id.into(),
        activity_type: Some(ActivityType { name: "ship".into() }),
        task_queue: queue("shipping"),
        start_to_close_timeout: Some(seconds(10)),
        ..Default::default()
    };
    let command = Command {
        command_type: CommandType::ScheduleActivityTask as i32,
        attributes: Some(Attributes::ScheduleActivityTaskCommandAttributes(attributes)),
        ..Default::default()
    };
    let completed = service::RespondWorkflowTaskCompletedRequest {
        task_token: task.task_token,
        commands: vec![command],
        ..Default::default()
    };
    client.respond_workflow_task_completed(completed).await.expect("it completes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_with_a_negative_delay_or_a_callback_without_a_url_is_refused() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let late = service::StartActivityExecutionRequest { start_delay: Some(seconds(-1)), ..start_request("a") };
    let called = service::StartActivityExecutionRequest {
        completion_callbacks: vec![Callback {
            variant: Some(callback::Variant::Nexus(Default::default())),
            links: Vec::new(),
        }],
        ..start_request("a")
    };
    for (request, why) in [(late, "negative duration"), (called, "invalid url")] {
        let refused = client.start_activity_execution(request).await.expect_err("refused");
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert!(refused.message().contains(why), "{}", refused.message());
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_description_follows_an_eager_activity_through_a_retry_to_its_failure() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let policy = RetryPolicy { initial_interval: Some(seconds(2)), maximum_attempts: 2, ..Default::default() };
    let request = service::StartActivityExecutionRequest {
        request_eager_execution: true,
        retry_policy: Some(policy),
        ..start_request("a")
    };
    let started = client.start_activity_execution(request).await.expect("it starts").into_inner();
    let link = link::Activity { namespace: "default".into(), activity_id: "a".into(), run_id: started.run_id };
    assert_eq!(started.link.and_then(|link| link.variant), Some(link::Variant::Activity(link)));
    let task_token = started.eager_activity_task.expect("the first attempt").task_token;
    let beat = service::RecordActivityTaskHeartbeatRequest { task_token, ..Default::default() };
    client.record_activity_task_heartbeat(beat).await.expect("the attempt is running");

    let checkpoint = Some(Payloads { payloads: vec![Payload { data: "half".into(), ..Default::default() }] });
    let fail = |identity: &str| service::RespondActivityTaskFailedByIdRequest {
        namespace: "default".into(),
        activity_id: "a".into(),
        identity: identity.into(),
        failure: Some(Failure { message: identity.into(), ..Default::default() }),
        last_heartbeat_details: checkpoint.clone(),
        ..Default::default()
    };
    client.respond_activity_task_failed_by_id(fail("one")).await.expect("it fails");
    let info = describe(&mut client, "a").await;
    assert!(info.eager_execution_accepted && info.next_attempt_schedule_time.is_some(), "{info:?}");
    assert_eq!((info.total_heartbeat_count, info.current_retry_interval), (2, Some(seconds(2))));
    assert_eq!((&info.heartbeat_details, info.execution_time), (&checkpoint, info.schedule_time));
    // Only a client that is too old to ask for the details gets them unasked.
    for (name, version, is_old) in
        [("temporal-cli", "1.8.0", true), ("temporal-java", "1.38.0", true), ("temporal-java", "1.39.0", false)]
    {
        let mut request = tonic::Request::new(describe_request("a"));
        request.metadata_mut().insert("client-name", name.parse().expect("text"));
        request.metadata_mut().insert("client-version", version.parse().expect("text"));
        let described = client.describe_activity_execution(request).await.expect("it exists").into_inner();
        let info = described.info.expect("always sent");
        assert_eq!([info.heartbeat_details.is_some(), info.last_failure.is_some()], [is_old; 2], "{name} {version}");
    }

    let (namespace, task_queue) = ("default".into(), queue("payments"));
    let poll = service::PollActivityTaskQueueRequest { namespace, task_queue, ..Default::default() };
    let retry = client.poll_activity_task_queue(poll).await.expect("the retry").into_inner();
    assert_eq!((retry.attempt, &retry.heartbeat_details), (2, &checkpoint));
    let info = describe(&mut client, "a").await;
    assert_eq!((info.next_attempt_schedule_time, info.current_retry_interval), (None, None));

    client.respond_activity_task_failed_by_id(fail("two")).await.expect("it fails");
    let everything = service::DescribeActivityExecutionRequest {
        include_outcome: true,
        include_heartbeat_details: true,
        include_last_failure: true,
        ..describe_request("a")
    };
    let described = client.describe_activity_execution(everything).await.expect("it exists").into_inner();
    assert_eq!(described.outcome.expect("it has closed").retry_state(), RetryState::MaximumAttemptsReached);
    let info = described.info.expect("always sent");
    assert_eq!((info.last_worker_identity.as_str(), &info.heartbeat_details), ("two", &checkpoint));
    assert_eq!(info.last_failure.expect("asked for").message, "two");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_long_poll_token_of_another_activity_is_refused() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    client.start_activity_execution(start_request("a")).await.expect("it starts");
    let run_id = client.start_activity_execution(start_request("b")).await.expect("it starts").into_inner().run_id;
    let described = client.describe_activity_execution(describe_request("a")).await.expect("it exists");
    let long_poll_token = described.into_inner().long_poll_token;
    let request = service::DescribeActivityExecutionRequest { run_id, long_poll_token, ..describe_request("b") };
    let refused = client.describe_activity_execution(request).await.expect_err("refused");
    assert_eq!(refused.message(), "long poll token does not match execution");
    node.shutdown().await;
}
