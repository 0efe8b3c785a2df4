//! Tests poll reservations, which halve the number of Raft commits. If a worker is already polling, the log entry that
//! creates a task also starts it, and no separate `StartTask` entry is needed
//! (docs/internals/adr/0006-expected-polls.md).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use everstep::config::{Config, NamespaceSeed};
use everstep::node::Node;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{
    Command, CompleteWorkflowExecutionCommandAttributes, ScheduleActivityTaskCommandAttributes,
};
use proto::temporal::api::common::v1::{ActivityType, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{CommandType, EventType};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, PollActivityTaskQueueRequest, PollWorkflowTaskQueueRequest,
    PollWorkflowTaskQueueResponse, RespondActivityTaskCompletedRequest, RespondActivityTaskFailedRequest,
    RespondWorkflowTaskCompletedRequest, StartWorkflowExecutionRequest,
};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

type Client = WorkflowServiceClient<Channel>;

const PARKED: Duration = Duration::from_millis(300);
/// Namespace for the test whose polls are cancelled shortly after they are sent.
const LEAVERS: &str = "leavers";
const STARTS: usize = 50;
/// Just under the workflow task timeout of 10 s, after which a lost task would be dispatched again anyway.
const BEFORE_TIMEOUTS: Duration = Duration::from_secs(9);
/// Number of workflows in a backlog, and number of concurrent pollers that drain it.
const BACKLOG: usize = 200;
const POLLERS: usize = 8;
/// The backlog test is repeated up to this many times, because the server needs a moment to detect a busy worker,
/// especially on a slow machine.
const ROUNDS_MAX: usize = 20;

fn queue() -> Option<TaskQueue> {
    Some(TaskQueue { name: "orders".into(), ..Default::default() })
}

async fn node(directory: &std::path::Path) -> (Node, Client) {
    let mut config = Config { data_dir: directory.to_owned(), data_shards: 1, ..Config::default() };
    config.listen.api = "127.0.0.1:0".parse().expect("an address");
    config.listen.peer = "127.0.0.1:0".parse().expect("an address");
    config.bootstrap.namespaces = vec![NamespaceSeed::named("default"), NamespaceSeed::named(LEAVERS)];
    let node = Node::start(config).await.expect("a node starts");
    let client = Client::connect(format!("http://{}", node.api_address())).await.expect("it listens");
    (node, client)
}

async fn entries(node: &Node) -> u64 {
    node.server().status().await.shards.iter().filter(|shard| shard.shard > 0).map(|shard| shard.committed).sum()
}

async fn next_task(mut client: Client, namespace: String) -> PollWorkflowTaskQueueResponse {
    let request = PollWorkflowTaskQueueRequest { namespace, task_queue: queue(), ..Default::default() };
    client.poll_workflow_task_queue(request).await.expect("a task").into_inner()
}

fn poll(client: &Client, namespace: &str) -> JoinHandle<PollWorkflowTaskQueueResponse> {
    tokio::spawn(next_task(client.clone(), namespace.to_owned()))
}

async fn start(client: &mut Client, namespace: &str, workflow_id: &str) {
    let request = StartWorkflowExecutionRequest {
        namespace: namespace.into(),
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType { name: "order".into() }),
        task_queue: queue(),
        request_id: workflow_id.into(),
        ..Default::default()
    };
    client.start_workflow_execution(request).await.expect("it starts");
}

async fn complete(client: &mut Client, task: PollWorkflowTaskQueueResponse, attributes: Attributes) {
    let command_type = match attributes {
        Attributes::ScheduleActivityTaskCommandAttributes(_) => CommandType::ScheduleActivityTask,
        _ => CommandType::CompleteWorkflowExecution,
    };
    let commands =
        vec![Command { command_type: command_type as i32, attributes: Some(attributes), ..Default::default() }];
    let request = RespondWorkflowTaskCompletedRequest {
        task_token: task.task_token,
        namespace: "default".into(),
        commands,
        ..Default::default()
    };
    client.respond_workflow_task_completed(request).await.expect("it counts");
}

async fn events(client: &mut Client, workflow_id: &str) -> Vec<EventType> {
    let request = GetWorkflowExecutionHistoryRequest {
        namespace: "default".into(),
        execution: Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: String::new() }),
        ..Default::default()
    };
    let history = client.get_workflow_execution_history(request).await.expect("it is there").into_inner().history;
    history.expect("a history").events.iter().map(|event| event.event_type()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_with_one_activity_needs_four_log_entries_and_a_retry_two() {
    let directory = testkit::tempdir();
    let (node, mut client) = node(directory.path()).await;
    let first = poll(&client, "default");
    let [activity, retry] = [Duration::ZERO, PARKED / 2].map(|delay| {
        let mut client = client.clone();
        let request =
            PollActivityTaskQueueRequest { namespace: "default".into(), task_queue: queue(), ..Default::default() };
        tokio::spawn(async move {
            sleep(delay).await;
            client.poll_activity_task_queue(request).await.expect("a task").into_inner()
        })
    });
    sleep(PARKED).await;
    let before = entries(&node).await;

    start(&mut client, "default", "order-1").await;
    let task = first.await.expect("no panic");
    assert_eq!(task.history.as_ref().expect("a history").events.len(), 3);
    let second = poll(&client, "default");
    sleep(PARKED).await;
    let schedule = ScheduleActivityTaskCommandAttributes {
        activity_id: "1".into(),
        activity_type: Some(ActivityType { name: "pay".into() }),
        task_queue: queue(),
        start_to_close_timeout: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
        ..Default::default()
    };
    complete(&mut client, task, Attributes::ScheduleActivityTaskCommandAttributes(schedule)).await;
    let task_token = activity.await.expect("no panic").task_token;
    let before_failure = entries(&node).await;
    let failure = Some(Failure {
        failure_info: Some(FailureInfo::ApplicationFailureInfo(Default::default())),
        ..Default::default()
    });
    let failed =
        RespondActivityTaskFailedRequest { task_token, namespace: "default".into(), failure, ..Default::default() };
    client.respond_activity_task_failed(failed).await.expect("it counts");
    let activity = retry.await.expect("no panic");
    assert_eq!((activity.attempt, entries(&node).await - before_failure), (2, 2));
    let done = RespondActivityTaskCompletedRequest {
        task_token: activity.task_token,
        namespace: "default".into(),
        ..Default::default()
    };
    client.respond_activity_task_completed(done).await.expect("it counts");
    let task = second.await.expect("no panic");
    let close = CompleteWorkflowExecutionCommandAttributes::default();
    complete(&mut client, task, Attributes::CompleteWorkflowExecutionCommandAttributes(close)).await;

    assert_eq!(entries(&node).await - before, 4 + 2);
    assert_eq!(events(&mut client, "order-1").await.last(), Some(&EventType::WorkflowExecutionCompleted));
    node.shutdown().await;
}

/// Polls for workflow tasks and completes their workflows until none is open. Then cancels the remaining polls.
async fn work_off(client: &Client, open: usize) {
    let open = Arc::new(AtomicUsize::new(open));
    let mut pollers = JoinSet::new();
    for _ in 0..POLLERS {
        let (mut client, open) = (client.clone(), open.clone());
        pollers.spawn(async move {
            while open.load(Ordering::SeqCst) > 0 {
                let task = next_task(client.clone(), "default".to_owned()).await;
                let close = CompleteWorkflowExecutionCommandAttributes::default();
                complete(&mut client, task, Attributes::CompleteWorkflowExecutionCommandAttributes(close)).await;
                open.fetch_sub(1, Ordering::SeqCst);
            }
        });
    }
    while open.load(Ordering::SeqCst) > 0 {
        pollers.join_next().await.expect("somebody still works").expect("no panic");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn most_backlog_tasks_start_in_the_log_entry_that_completes_another_task() {
    let directory = testkit::tempdir();
    let (node, mut client) = node(directory.path()).await;
    let mut seen = Vec::new();
    for round in 0..ROUNDS_MAX {
        for number in 0..BACKLOG {
            start(&mut client, "default", &format!("order-{round}-{number}")).await;
        }
        let before = entries(&node).await;
        work_off(&client, BACKLOG).await;
        seen.push(entries(&node).await - before);
        // Without reservations, each task would need two log entries: one to start it and one to complete it.
        if seen.last().is_some_and(|&entries| entries < BACKLOG as u64 * 3 / 2) {
            return node.shutdown().await;
        }
    }
    panic!("{BACKLOG} tasks took so many log entries: {seen:?}");
}

async fn come_and_go(client: Client, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let poll = poll(&client, LEAVERS);
        sleep(Duration::from_millis(7)).await;
        poll.abort();
    }
}

/// Returns the number of workflow tasks that the server has sent to pollers, from its metrics. The client cannot count
/// them, because a response that is in flight when its poll is cancelled is lost, as with any server.
fn answered(metrics: &PrometheusHandle) -> usize {
    let text = metrics.render();
    let counts = text.lines().filter(|line| line.starts_with("poll_success{") && line.contains(LEAVERS));
    counts.filter_map(|line| line.rsplit_once(' ')).map(|(_, count)| count.parse::<usize>().expect("a count")).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_started_for_a_poller_that_has_gone_does_not_wait_for_its_timeout() {
    let directory = testkit::tempdir();
    let metrics = PrometheusBuilder::new().install_recorder().expect("the first recorder");
    let (node, mut client) = node(directory.path()).await;
    // Keep sending and cancelling polls while the workflows start.
    let stop = CancellationToken::new();
    let leaving = tokio::spawn(come_and_go(client.clone(), stop.clone()));
    let begun = Instant::now();
    for number in 0..STARTS {
        start(&mut client, LEAVERS, &format!("order-{number}")).await;
    }
    stop.cancel();
    leaving.await.expect("no panic");
    while answered(&metrics) < STARTS && begun.elapsed() < BEFORE_TIMEOUTS {
        let mut poll = poll(&client, LEAVERS);
        if timeout(Duration::from_secs(1), &mut poll).await.is_err() {
            poll.abort();
        }
    }
    assert_eq!(answered(&metrics), STARTS, "every task is given out before its timeout, and once");
    node.shutdown().await;
}
