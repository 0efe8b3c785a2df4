//! Tests task queues' concurrency limits on three nodes, with real polls.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use proto::temporal::api::common::v1::ActivityType;
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::taskqueue::v1::{ConcurrencyLimit, TaskQueue};
use proto::temporal::api::workflowservice::v1::update_task_queue_config_request::ConcurrencyLimitUpdate;
use proto::temporal::api::workflowservice::v1::{self as service, workflow_service_client::WorkflowServiceClient};
use tonic::transport::Channel;

use crate::in_process::{configs, soon};

type Client = WorkflowServiceClient<Channel>;

async fn three_nodes(directory: &std::path::Path) -> (Vec<Node>, Vec<Client>) {
    let nodes = try_join_all(configs(directory).into_iter().map(Node::start)).await.expect("three nodes start");
    let clients = nodes.iter().map(|node| Client::connect(format!("http://{}", node.api_address())));
    let clients = try_join_all(clients).await.expect("they listen");
    (nodes, clients)
}

fn named(queue: &str) -> Option<TaskQueue> {
    Some(TaskQueue { name: queue.into(), ..Default::default() })
}

/// Limits a queue, and starts activities in it that all ask to start eagerly.
async fn fill(mut client: Client, queue: &str, concurrent_tasks: i32, activities: u32) {
    let concurrency_limit = Some(ConcurrencyLimit { concurrent_tasks });
    let request = service::UpdateTaskQueueConfigRequest {
        namespace: "default".into(),
        task_queue: queue.into(),
        task_queue_type: TaskQueueType::Activity as i32,
        update_queue_concurrency_limit: Some(ConcurrencyLimitUpdate { concurrency_limit, reason: String::new() }),
        ..Default::default()
    };
    let deadline = soon();
    while let Err(status) = client.update_task_queue_config(request.clone()).await {
        assert!(tokio::time::Instant::now() < deadline, "{status}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    for number in 0..activities {
        let request = service::StartActivityExecutionRequest {
            namespace: "default".into(),
            activity_id: format!("{queue}-{number}"),
            activity_type: Some(ActivityType { name: "charge".into() }),
            task_queue: named(queue),
            start_to_close_timeout: Some(prost_types::Duration { seconds: 600, nanos: 0 }),
            request_eager_execution: true,
            ..Default::default()
        };
        let started = client.start_activity_execution(request).await.expect("it starts");
        assert_eq!(started.into_inner().eager_activity_task, None);
    }
}

/// Returns the token of the task that a poll gets within `seconds`.
async fn poll(mut client: Client, queue: &str, seconds: u64) -> Option<Bytes> {
    let mut request = tonic::Request::new(service::PollActivityTaskQueueRequest {
        namespace: "default".into(),
        task_queue: named(queue),
        ..Default::default()
    });
    request.set_timeout(Duration::from_secs(seconds + 1));
    let task = client.poll_activity_task_queue(request).await.expect("an answer").into_inner();
    Some(task.task_token).filter(|token| !token.is_empty())
}

async fn complete(mut client: Client, task_token: Bytes) {
    let request = service::RespondActivityTaskCompletedRequest { task_token, ..Default::default() };
    client.respond_activity_task_completed(request).await.expect("it completes");
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_on_all_nodes_share_a_concurrency_limit() {
    let directory = testkit::tempdir();
    let (nodes, clients) = three_nodes(directory.path()).await;
    fill(clients[0].clone(), "payments", 4, 60).await;
    let (running, peak) = (&AtomicU32::new(0), &AtomicU32::new(0));
    let workers = clients.iter().cycle().take(12).map(|client| async move {
        for _ in 0..5 {
            let token = poll(client.clone(), "payments", 30).await.expect("a task");
            peak.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            tokio::time::sleep(Duration::from_millis(100)).await;
            running.fetch_sub(1, SeqCst);
            complete(client.clone(), token).await;
        }
    });
    join_all(workers).await;
    assert_eq!(peak.load(SeqCst), 4);
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrency_limit_holds_when_a_leader_stops() {
    let directory = testkit::tempdir();
    let (mut nodes, mut clients) = three_nodes(directory.path()).await;
    // With this many queues, every shard's leader is almost certainly the home of one.
    let queues: Vec<String> = (0..24).map(|number| format!("queue{number}")).collect();
    join_all(queues.iter().map(|queue| fill(clients[0].clone(), queue, 1, 2))).await;
    let tokens = join_all(queues.iter().map(|queue| poll(clients[0].clone(), queue, 30))).await;

    let leader = nodes[0].router().directory.leader_of(1).expect("a leader") as usize - 1;
    clients.remove(leader);
    nodes.remove(leader).shutdown().await;
    let more = join_all(queues.iter().map(|queue| poll(clients[0].clone(), queue, 6))).await;
    assert!(more.iter().all(Option::is_none), "the new home knows of the running tasks");

    join_all(tokens.into_iter().map(|token| complete(clients[1].clone(), token.expect("a task")))).await;
    let next = join_all(queues.iter().map(|queue| poll(clients[0].clone(), queue, 30))).await;
    assert!(next.iter().all(Option::is_some));
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}
