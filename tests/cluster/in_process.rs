//! Tests routing, linearizable reads and leadership handover on three nodes in this process, by calling their routers
//! directly.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use everstep::cluster::{Router, SYSTEM_SHARD, Target};
use everstep::config::{Config, NamespaceSeed, Peer};
use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::{RegisterNamespaceRequest, StartWorkflowExecutionRequest};
use statemachine::op::{NamespaceMetadata, Op, RegisterNamespace, StartWorkflow, answer, op::Kind};
use statemachine::{state, tables};
use testkit::free_address;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub const TIMEOUT: Duration = Duration::from_secs(20);

pub fn configs(directory: &Path) -> Vec<Config> {
    configs_of(3, directory)
}

pub fn configs_of(nodes: usize, directory: &Path) -> Vec<Config> {
    let peers: Vec<Peer> = std::iter::repeat_with(free_address)
        .take(nodes)
        .zip(1..)
        .map(|(address, id)| Peer { id, address: address.to_string() })
        .collect();
    let config = |peer: &Peer| {
        let mut config = Config {
            node_id: peer.id,
            data_dir: directory.join(peer.id.to_string()),
            peers: peers.clone(),
            ..Config::default()
        };
        config.listen.api = "127.0.0.1:0".parse().expect("an address");
        config.listen.peer = peer.address.parse().expect("an address");
        config.bootstrap.namespaces = vec![NamespaceSeed::named("default")];
        config
    };
    peers.iter().map(config).collect()
}

pub fn soon() -> Instant {
    Instant::now() + TIMEOUT
}

pub(crate) fn start(namespace: &state::Namespace, workflow_id: &str) -> Op {
    let request = StartWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType { name: "order".into() }),
        task_queue: Some(TaskQueue { name: "orders".into(), ..Default::default() }),
        request_id: format!("request of {workflow_id}"),
        ..Default::default()
    };
    let metadata = NamespaceMetadata { id: namespace.id.clone(), name: "default".into(), ..Default::default() };
    Op { kind: Some(Kind::StartWorkflow(StartWorkflow { namespace: Some(metadata), request: Some(request) })) }
}

/// Starts workflows one after the other until `stop` is cancelled. Returns their number and the longest start latency.
pub async fn starts(
    router: Arc<Router>,
    namespace: Arc<state::Namespace>,
    name: String,
    stop: CancellationToken,
) -> (u32, Duration) {
    let (mut count, mut slowest) = (0, Duration::ZERO);
    while !stop.is_cancelled() {
        let workflow_id = format!("{name}-{count}");
        let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &workflow_id };
        let begun = Instant::now();
        let committed = router.propose(target, start(&namespace, &workflow_id), soon()).await.expect("it is committed");
        assert!(matches!(committed.answer.kind, Some(answer::Kind::StartWorkflow(_))), "{:?}", committed.answer);
        slowest = slowest.max(begun.elapsed());
        count += 1;
    }
    (count, slowest)
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_return_the_same_data_and_one_stops_without_a_failed_request() {
    let directory = testkit::tempdir();
    let configs = configs(directory.path());
    let mut nodes = try_join_all(configs.into_iter().map(Node::start)).await.expect("three nodes start");

    registered_on_one_node_known_on_another(&nodes).await;
    let namespace = nodes[0].namespaces().by_name("default").await.expect("it was bootstrapped");
    started_on_one_node_read_on_another(&nodes, &namespace).await;

    let stop = CancellationToken::new();
    let leaving = nodes.pop().expect("there are three");
    let load = join_all(nodes.iter().map(|node| {
        let name = format!("load-{}", node.router().directory.this_node());
        tokio::spawn(starts(node.router().clone(), namespace.clone(), name, stop.clone()))
    }));
    let load = tokio::spawn(load);
    tokio::time::sleep(Duration::from_millis(500)).await;
    leaving.shutdown().await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    stop.cancel();
    for counted in load.await.expect("the load ends") {
        let (count, slowest) = counted.expect("no start fails");
        println!("{count} starts, the slowest took {slowest:?}");
    }

    let snapshot = nodes[0].router().read(Target::System, soon()).await.expect("a majority is left");
    assert_eq!(tables::nodes(&snapshot).expect("readable").len(), 3);
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}

async fn registered_on_one_node_known_on_another(nodes: &[Node]) {
    let request = RegisterNamespaceRequest {
        namespace: "second".into(),
        workflow_execution_retention_period: Some(prost_types::Duration { seconds: 86_400, nanos: 0 }),
        ..Default::default()
    };
    let op =
        Op { kind: Some(Kind::RegisterNamespace(RegisterNamespace { request: Some(request), archive_root: None })) };
    let committed = nodes[1].router().propose(Target::System, op, soon()).await.expect("it is committed");
    assert_eq!(committed.shard, SYSTEM_SHARD);
    for node in nodes {
        let namespace = node.namespaces().by_name("second").await.expect("known everywhere at once");
        assert_eq!(node.namespaces().by_id(&namespace.id).await.expect("by id as well"), namespace);
    }
}

async fn started_on_one_node_read_on_another(nodes: &[Node], namespace: &state::Namespace) {
    for number in 0..12 {
        let workflow_id = format!("order-{number}");
        let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &workflow_id };
        let writer = nodes[number % 3].router();
        let op = start(namespace, &workflow_id);
        let first = writer.propose(target, op.clone(), soon()).await.expect("it is committed");
        let again = nodes[(number + 1) % 3].router().propose(target, op, soon()).await.expect("it is committed");
        let run = |answer: &statemachine::op::Answer| match &answer.kind {
            Some(answer::Kind::StartWorkflow(started)) => started.run_id.clone(),
            other => panic!("{other:?}"),
        };
        assert_eq!(run(&first.answer), run(&again.answer), "the same request starts one run");
        for node in nodes {
            let rows = node.router().read(target, soon()).await.expect("a barrier passes");
            let current = tables::current(&rows, &namespace.id, &workflow_id).expect("readable").expect("it is there");
            assert_eq!(current.run_id, run(&first.answer));
        }
    }
}
