//! Tests the restart of a single node by the supervisor of `everstep dev`.

use std::time::Duration;

use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::health_client::HealthClient;
use proto::grpc::health::v1::HealthCheckRequest;
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use proto::temporal::api::operatorservice::v1::DeleteNamespaceRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use proto::temporal::api::workflowservice::v1::DescribeNamespaceRequest;
use tonic::Code;

use crate::dev::Cluster;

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
