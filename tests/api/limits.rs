//! Tests namespace quotas. A namespace at its limit gets the ResourceExhausted errors that Temporal's clients know, and
//! other namespaces are unaffected.

use std::time::Duration;

use everstep::cluster::Target;
use proto::Message;
use proto::google::rpc;
use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowExecution};
use proto::temporal::api::enums::v1::{
    ResourceExhaustedCause as Cause, ResourceExhaustedScope as Scope, UpdateWorkflowExecutionLifecycleStage as Stage,
};
use proto::temporal::api::errordetails::v1::ResourceExhaustedFailure;
use proto::temporal::api::query::v1::WorkflowQuery;
use proto::temporal::api::update::v1::{Input, Meta, Request, UpdateRef, WaitPolicy};
use proto::temporal::api::workflowservice::v1::{
    CountWorkflowExecutionsRequest, PollWorkflowExecutionUpdateRequest, PollWorkflowTaskQueueRequest,
    QueryWorkflowRequest, RespondWorkflowTaskCompletedRequest, UpdateWorkflowExecutionRequest,
};
use statemachine::op::op::Kind;
use statemachine::op::{Op, SetNamespaceLimits};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::support::{Client, node, queue, start, start_request, terminate};

/// Returns the cause and scope in a ResourceExhausted error's details, and the cause in its metadata.
fn cause(status: &Status) -> (i32, i32, Option<String>) {
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    let detail = rpc::Status::decode(status.details()).expect("a status").details.remove(0);
    let detail = ResourceExhaustedFailure::decode(detail.value.as_slice()).expect("the detail");
    let header = status.metadata().get("x-resource-exhausted-cause").map(|value| value.to_str().expect("text").into());
    (detail.cause, detail.scope, header)
}

type LongPoll = JoinHandle<Result<(), Status>>;

/// Returns the error of the poll that reaches the server last, and the polls that are still waiting.
async fn one_refused(polls: impl IntoIterator<Item = LongPoll>) -> (Status, Vec<LongPoll>) {
    let (ended, _, waiting) = futures::future::select_all(polls).await;
    (ended.expect("no panic").expect_err("one poll too many"), waiting)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_at_its_rate_limit_does_not_slow_another() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.frontend.namespace_requests_per_second = 5).await;
    let mut client = Client::new(channel);
    let mut refused = Vec::new();
    for number in 0..40 {
        let request = start_request("other", &format!("w{number}"));
        refused.extend(client.start_workflow_execution(request).await.err());
    }
    assert!(refused.len() >= 20, "a burst of 10, then 5 a second: {}", refused.len());
    let expected = (Cause::RpsLimit as i32, Scope::Namespace as i32, Some("RpsLimit".to_owned()));
    assert!(refused.iter().all(|status| cause(status) == expected));
    for number in 0..8 {
        let begun = std::time::Instant::now();
        client.start_workflow_execution(start_request("default", &format!("w{number}"))).await.expect("it has room");
        assert!(begun.elapsed() < Duration::from_secs(2));
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_polls_and_lists_of_a_namespace_have_limits_of_their_own() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| {
        config.frontend.namespace_long_polls = 2;
        config.frontend.namespace_visibility_requests_per_second = 1;
    })
    .await;
    let client = Client::new(channel);
    let poll = |namespace: &str| {
        let mut client = client.clone();
        let namespace = namespace.to_owned();
        let request = PollWorkflowTaskQueueRequest { namespace, task_queue: queue("orders"), ..Default::default() };
        tokio::spawn(async move { client.poll_workflow_task_queue(request).await.map(|_| ()) })
    };
    let (refused, waiting) = one_refused([poll("other"), poll("other"), poll("other")]).await;
    let expected = (Cause::ConcurrentLimit as i32, Scope::Namespace as i32, Some("ConcurrentLimit".to_owned()));
    assert_eq!(cause(&refused), expected);
    assert_eq!(refused.message(), "namespace concurrent poller limit exceeded");
    let other = poll("default");
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(!other.is_finished(), "another namespace waits as it likes");
    let mut lists = client.clone();
    let count = CountWorkflowExecutionsRequest { namespace: "other".into(), ..Default::default() };
    lists.count_workflow_executions(count.clone()).await.expect("the first");
    let refused = lists.count_workflow_executions(count).await.expect_err("the second in this second");
    assert_eq!(cause(&refused).0, Cause::RpsLimit as i32);
    waiting.iter().for_each(JoinHandle::abort);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_an_update_counts_against_the_long_poll_limit() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.frontend.namespace_long_polls = 1).await;
    let client = Client::new(channel);
    start(&mut client.clone(), "other", "w").await;
    let update = || {
        let mut client = client.clone();
        let input = Input { name: "change".into(), ..Default::default() };
        let meta = Meta { update_id: "u".into(), ..Default::default() };
        let request = UpdateWorkflowExecutionRequest {
            namespace: "other".into(),
            workflow_execution: Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() }),
            request: Some(Request { meta: Some(meta), input: Some(input), ..Default::default() }),
            ..Default::default()
        };
        tokio::spawn(async move { client.update_workflow_execution(request).await.map(|_| ()) })
    };
    let soon = Duration::from_millis(300);
    let (refused, waiting) = one_refused([update(), update()]).await;
    let expected = (Cause::ConcurrentLimit as i32, Scope::Namespace as i32, Some("ConcurrentLimit".to_owned()));
    assert_eq!(cause(&refused), expected);
    let execution = Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() });
    let update_ref = Some(UpdateRef { workflow_execution: execution, update_id: "u".into() });
    let wait_policy = Some(WaitPolicy { lifecycle_stage: Stage::Completed as i32 });
    let poll =
        PollWorkflowExecutionUpdateRequest { namespace: "other".into(), update_ref, wait_policy, ..Default::default() };
    let other_kind = loop {
        let mut client = client.clone();
        match tokio::time::timeout(soon, client.poll_workflow_execution_update(poll.clone())).await {
            // The first update already counts against the limit, but the workflow may not have admitted it yet.
            Ok(Err(status)) if status.code() == tonic::Code::NotFound => continue,
            ended => break ended,
        }
    };
    assert!(other_kind.is_err(), "polls for updates are counted apart: it waits, and not {other_kind:?}");
    waiting.iter().for_each(JoinHandle::abort);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pollers_and_queues_of_a_namespace_have_limits_that_can_be_set() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| {
        config.frontend.namespace_pollers = 2;
        config.frontend.namespace_queues = 2;
    })
    .await;
    let client = Client::new(channel);
    let poll = |namespace: &str, name: &str| {
        let mut client = client.clone();
        let namespace = namespace.to_owned();
        let request = PollWorkflowTaskQueueRequest { namespace, task_queue: queue(name), ..Default::default() };
        tokio::spawn(async move { client.poll_workflow_task_queue(request).await.map(|_| ()) })
    };
    let soon = Duration::from_millis(300);
    let (refused, waiting) = one_refused([poll("other", "a"), poll("other", "a"), poll("other", "a")]).await;
    assert_eq!(cause(&refused).0, Cause::ConcurrentLimit as i32);
    let elsewhere = poll("default", "a");
    assert!(tokio::time::timeout(soon, elsewhere).await.is_err(), "another namespace has room: it waits");
    waiting.iter().for_each(|poll| poll.abort());
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_changes_namespace_quotas_at_runtime() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let set = async |limits: SetNamespaceLimits| {
        let op =
            Op { kind: Some(Kind::SetNamespaceLimits(SetNamespaceLimits { namespace: "other".into(), ..limits })) };
        let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
        node.router().propose(Target::System, op, deadline).await.expect("it is committed");
    };
    start(&mut client, "other", "a").await;
    set(SetNamespaceLimits { open_workflows: Some(2), ..Default::default() }).await;
    start(&mut client, "other", "b").await;
    let refused = client.start_workflow_execution(start_request("other", "c")).await.expect_err("there are two");
    assert_eq!(cause(&refused).0, Cause::ConcurrentLimit as i32);
    start(&mut client, "default", "c").await;

    terminate(&mut client, "other", "a").await;
    set(SetNamespaceLimits { open_workflows: Some(0), stored_bytes: Some(1), ..Default::default() }).await;
    let refused = client.start_workflow_execution(start_request("other", "c")).await.expect_err("a run is stored");
    assert_eq!(cause(&refused).0, Cause::PersistenceStorageLimit as i32);

    set(SetNamespaceLimits { stored_bytes: Some(0), request_bytes: Some(1000), ..Default::default() }).await;
    start(&mut client, "other", "c").await;
    let mut large = start_request("other", "d");
    large.input = Some(Payloads { payloads: vec![Payload { data: vec![0; 1000].into(), ..Default::default() }] });
    let refused = client.start_workflow_execution(large).await.expect_err("a large input");
    assert!(refused.message().starts_with("grpc: received message larger than max"), "{refused}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_too_many_parts_never_reaches_the_log() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let start_with = async |parts: usize| {
        let mut request = start_request("default", &format!("w{parts}"));
        request.input = Some(Payloads { payloads: vec![Payload::default(); parts] });
        Client::new(channel.clone()).start_workflow_execution(request).await
    };
    start_with(1000).await.expect("many parts are allowed");
    let refused = start_with(200_000).await.expect_err("too many are not");
    assert!(refused.code() == Code::InvalidArgument && refused.message().contains("too many parts"), "{refused}");

    let mut client = Client::new(channel);
    let poll =
        PollWorkflowTaskQueueRequest { namespace: "default".into(), task_queue: queue("orders"), ..Default::default() };
    let task_token = client.poll_workflow_task_queue(poll.clone()).await.expect("a task").into_inner().task_token;
    let commands = vec![Default::default(); 50_000];
    let request =
        RespondWorkflowTaskCompletedRequest { namespace: "default".into(), task_token, commands, ..Default::default() };
    client.respond_workflow_task_completed(request).await.expect_err("too many commands");
    let history = client.poll_workflow_task_queue(poll).await.expect("the next attempt").into_inner().history;
    assert!(format!("{:?}", history.unwrap_or_default().events[3]).contains("too many parts"));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_too_many_parts_is_refused_even_if_it_only_reads() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    for (parts, why) in [(10_000, "not found"), (200_000, "too many parts")] {
        let query_args = Some(Payloads { payloads: vec![Payload::default(); parts] });
        let request = QueryWorkflowRequest {
            namespace: "default".into(),
            execution: Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() }),
            query: Some(WorkflowQuery { query_type: "state".into(), query_args, ..Default::default() }),
            ..Default::default()
        };
        let refused = Client::new(channel.clone()).query_workflow(request).await.expect_err("there is no workflow");
        assert!(refused.message().contains(why), "{refused}");
    }
    node.shutdown().await;
}
