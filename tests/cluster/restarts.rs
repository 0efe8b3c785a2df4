//! Tests the restart of a single node.

use std::time::Duration;

use everstep::node::Node;
use futures::future::join_all;
use proto::everstep::admin::v1::GreetRequest;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::health_client::HealthClient;
use proto::temporal::api::operatorservice::v1::DeleteNamespaceRequest;
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use proto::temporal::api::workflowservice::v1::DescribeNamespaceRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tonic::Code;

use crate::dev::Cluster;
use crate::in_process::configs_of;

pub async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    testkit::until(what, Duration::from_secs(60), holds).await;
}

pub async fn serves(address: &str) -> bool {
    let Ok(mut health) = HealthClient::connect(format!("http://{address}")).await else { return false };
    let answer = health.check(HealthCheckRequest::default()).await;
    answer.is_ok_and(|answer| answer.get_ref().status() == ServingStatus::Serving)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_namespace_stays_deleted() {
    let mut cluster = Cluster::start().await;
    until("the cluster is ready", async || cluster.last_log_lines().contains("Ready")).await;
    let address = format!("http://{}", cluster.address());
    let mut operator = OperatorServiceClient::connect(address).await.expect("it listens");
    let request = DeleteNamespaceRequest { namespace: "default".into(), ..Default::default() };
    operator.delete_namespace(request).await.expect("it exists");

    cluster.kill_busiest().await;
    until("the node has ended", async || cluster.last_log_lines().contains("restarts in a second")).await;
    for address in cluster.nodes().values() {
        until("the node serves", async || serves(address).await).await;
        let mut client = WorkflowServiceClient::connect(format!("http://{address}")).await.expect("it serves");
        let request = DescribeNamespaceRequest { namespace: "default".into(), ..Default::default() };
        assert_eq!(client.describe_namespace(request).await.err().map(|status| status.code()), Some(Code::NotFound));
    }
}

/// Otherwise its empty peers would found a cluster beside it, or refuse to start.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_data_never_answers_like_an_empty_one() {
    let directory = testkit::tempdir();
    let config = configs_of(1, directory.path()).remove(0);
    let greet_until_open = async |_| {
        let connect = async || AdminClient::connect(format!("http://{}", config.listen.peer)).await;
        let mut admin = testkit::until_ok("the node listens", Duration::from_secs(20), connect).await;
        loop {
            let its = admin.greet(GreetRequest::default()).await.expect("it answers").into_inner();
            if !its.opening {
                return its.cluster_id;
            }
        }
    };
    Node::start(config.clone()).await.expect("it starts").shutdown().await;
    for _ in 0..8 {
        let (node, named) = tokio::join!(Node::start(config.clone()), join_all((0..16).map(&greet_until_open)));
        assert_eq!(named, [config.cluster_id.as_str(); 16]);
        node.expect("it starts").shutdown().await;
    }
}
