//! Tests listing and counting workflows and workers through the API.

use proto::temporal::api::worker::v1::WorkerHeartbeat;
use proto::temporal::api::workflowservice::v1::{
    CountWorkersRequest, CountWorkflowExecutionsRequest, ListWorkersRequest, ListWorkflowExecutionsRequest,
    RecordWorkerHeartbeatRequest,
};
use statemachine::tables::postings_made;

use crate::support::{Client, node, start, terminate, until};

async fn listed(client: &mut Client, query: &str) -> Vec<String> {
    let request =
        ListWorkflowExecutionsRequest { namespace: "default".into(), query: query.into(), ..Default::default() };
    let executions = client.list_workflow_executions(request).await.expect("a page").into_inner().executions;
    executions.into_iter().filter_map(|info| info.execution).map(|execution| execution.workflow_id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_a_list_index_that_tracks_status_changes() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let is_indexed =
        |shard| node.router().directory.local(shard).is_some_and(|rows| postings_made(&rows).expect("readable").all);
    until(|| async { node.router().directory.data_shards().into_iter().all(is_indexed) }).await;

    for number in 0..6 {
        start(&mut client, "default", &format!("w{number}")).await;
    }
    terminate(&mut client, "default", "w3").await;
    assert_eq!(listed(&mut client, "WorkflowId = 'w3'").await, ["w3"]);
    assert_eq!(listed(&mut client, "ExecutionStatus = 'Terminated' AND WorkflowType = 'order'").await, ["w3"]);
    assert_eq!(listed(&mut client, "ExecutionStatus = 'Running' AND WorkflowId = 'w3'").await, [""; 0]);
    let query = "WorkflowType = 'order' GROUP BY ExecutionStatus".into();
    let request = CountWorkflowExecutionsRequest { namespace: "default".into(), query };
    let counted = client.count_workflow_executions(request).await.expect("a count").into_inner();
    let groups: Vec<i64> = counted.groups.iter().map(|group| group.count).collect();
    assert_eq!((counted.count, groups), (6, vec![5, 1]));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn system_workers_are_listed_and_counted_only_on_request() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    let on = |queue: &str| WorkerHeartbeat {
        worker_instance_key: queue.into(),
        task_queue: queue.into(),
        ..Default::default()
    };
    let (namespace, worker_heartbeat) = (|| "default".to_owned(), vec![on("orders"), on("temporal-sys-scanner")]);
    let heartbeats = RecordWorkerHeartbeatRequest { namespace: namespace(), worker_heartbeat, ..Default::default() };
    client.record_worker_heartbeat(heartbeats).await.expect("they are recorded");
    for (include_system_workers, expected) in [(false, 1), (true, 2)] {
        let count = CountWorkersRequest { namespace: namespace(), include_system_workers, ..Default::default() };
        let list = ListWorkersRequest { namespace: namespace(), include_system_workers, ..Default::default() };
        assert_eq!(client.count_workers(count).await.expect("a count").into_inner().count, expected);
        assert_eq!(client.list_workers(list).await.expect("a page").into_inner().workers.len() as i64, expected);
    }
    node.shutdown().await;
}
