//! Tests that a node that cannot do its work does not report itself as healthy.

use std::time::Duration;

use everstep::cluster::{Target, problems};
use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::health_client::HealthClient;
use tokio::time::{Instant, timeout};

use super::in_process::{configs, start};
use super::process::Process;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_reports_no_leader_and_does_not_serve() {
    let directory = testkit::tempdir();
    let mut nodes = try_join_all(configs(directory.path()).into_iter().map(Node::start)).await.expect("they start");
    let left = nodes.pop().expect("there are three");
    let namespace = left.namespaces().by_name("default").await.expect("it was bootstrapped");
    let mut health = HealthClient::connect(format!("http://{}", left.api_address())).await.expect("it listens");
    let mut told = health.watch(HealthCheckRequest::default()).await.expect("it is told").into_inner();
    let mut next = async || told.message().await.expect("it goes on").expect("it is told for ever").status();
    let whole = timeout(TIMEOUT, async { while next().await != ServingStatus::Serving {} }).await;
    whole.expect("it serves with the others");

    join_all(nodes.into_iter().map(Node::shutdown)).await;
    assert_eq!(timeout(TIMEOUT, next()).await.expect("it is told"), ServingStatus::NotServing);
    let status = left.server().status().await;
    assert!(status.shards.iter().all(|shard| shard.leader == 0), "{:?}", status.shards);
    assert!(problems(&status).contains(&"node 1 is down".to_owned()), "{:?}", problems(&status));
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: "order" };
    let deadline = Instant::now() + Duration::from_millis(300);
    let refused = left.router().propose(target, start(&namespace, "order"), deadline).await;
    let why = refused.expect_err("one of three decides nothing").to_string();
    assert!(why.contains("has no leader: node 1 does not answer, node 2 does not answer"), "{why}");
    left.shutdown().await;
}

/// openraft stops a Raft group permanently after any failed log read. If the node kept running, it would refuse that
/// shard's requests forever.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_read_its_log_exits() {
    let directory = testkit::tempdir();
    let mut node = Process::alone(directory.path(), &[("EVERSTEP_FAILPOINTS", "log.before_read=eio(12)")]);
    let code = node.wait(TIMEOUT).await;
    assert_eq!(code, Some(Some(1)), "{}", node.log());
    assert!(node.log().contains("failpoint log.before_read"), "{}", node.log());
}
