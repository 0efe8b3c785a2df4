//! Tests quarantine by injecting panics into the state machine. A log entry that fails on every replica must only
//! quarantine its workflow, and an entry that fails on one node must only stop that node.

use std::collections::BTreeMap;
use std::future::Future;
use std::process::Command as Program;
use std::sync::Arc;
use std::time::Duration;

use everstep::chaos::{Journal, Load, Site, Worker, verify};
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::*;
use proto::temporal::api::common::v1::{WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::{CommandType, EventType};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use proto::temporal::api::workflowservice::v1::*;
use serde_json::Value;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::in_process::configs_of;
use super::process::Process;
use super::{LANES, dev};

const TIMEOUT: Duration = Duration::from_secs(30);
const PLANTED: [(&str, &str); 1] =
    [("EVERSTEP_PLANTED_PANICS", "CompleteWorkflowTask:command*;Tick:timer*;Deliver:delivery*;SignalWorkflow:signal*")];

struct Cluster {
    nodes: Vec<Process>,
    peers: Vec<String>,
    _directory: testkit::TempDir,
}

/// Retries `attempt` until it returns `Some`. Panics after `TIMEOUT`.
async fn until<T, F: Future<Output = Option<T>>>(what: &str, attempt: impl Fn() -> F) -> T {
    testkit::until_ok(what, TIMEOUT, async || attempt().await.ok_or(())).await
}

impl Cluster {
    /// Starts three nodes with one data shard, and injects the panics into the nodes in `planted_in`.
    async fn start(planted_in: &[u64]) -> Self {
        Self::with_nodes(3, planted_in).await
    }

    async fn with_nodes(count: usize, planted_in: &[u64]) -> Self {
        let directory = testkit::tempdir();
        let configs = configs_of(count, directory.path());
        let peers = configs.iter().map(|config| config.listen.peer.to_string()).collect();
        let nodes = configs.into_iter().map(|mut config| {
            config.data_shards = 1;
            let environment = if planted_in.contains(&config.node_id) { &PLANTED[..] } else { &[] };
            Process::with_peer_port(config, directory.path(), environment)
        });
        let cluster = Self { nodes: nodes.collect(), peers, _directory: directory };
        cluster.await_healthy().await;
        cluster
    }

    /// Runs an `everstep` command against the cluster. Returns its output, as `Err` if the command failed.
    fn run(&self, line: &str) -> Result<String, String> {
        let mut program = Program::new(env!("CARGO_BIN_EXE_everstep"));
        let output =
            program.args(line.split(' ')).args(["--address", &self.peers.join(",")]).output().expect("it runs");
        let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn status(&self) -> Value {
        let (Ok(text) | Err(text)) = self.run("cluster status --json");
        serde_json::from_str(&text).unwrap_or_default()
    }

    async fn await_healthy(&self) {
        let serves = async |node: usize| self.client(node).get_cluster_info(GetClusterInfoRequest {}).await.is_ok();
        until("the cluster is healthy", async || {
            let status = self.status();
            let is_healthy = status["problems"] == Value::Array(Vec::new()) && status["shards"][1].is_object();
            (is_healthy && serves(0).await && serves(1).await && serves(2).await).then_some(())
        })
        .await;
    }

    /// Pauses node 3 once the leader streams to it. A shard does not wait for a node that cannot have the failed entry.
    async fn pause_third_node(&self) {
        let has_caught_up = async || (self.status()["shards"][1]["replicas"][2]["lag"] == 0).then_some(());
        until("node 3 has caught up", has_caught_up).await;
        self.nodes[2].signal("STOP");
    }

    fn quarantined(&self) -> Option<Vec<String>> {
        let all: Vec<Value> = serde_json::from_str(&self.run("quarantine list --json").ok()?).expect("JSON");
        Some(all.iter().map(|one| format!("{} {}", one["id"], one["op"]).replace('"', "")).collect())
    }

    fn client(&self, node: usize) -> Client {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.nodes[node].api)).expect("an address");
        WorkflowServiceClient::new(endpoint.timeout(TIMEOUT).connect_lazy())
    }
}

type Client = WorkflowServiceClient<Channel>;

fn execution(id: &str) -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: id.into(), run_id: String::new() })
}

/// Starts a workflow on a queue of its own.
async fn start(client: &Client, id: &str) {
    let request = StartWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_id: id.into(),
        workflow_type: Some(WorkflowType { name: "T".into() }),
        task_queue: Some(TaskQueue { name: id.into(), ..Default::default() }),
        request_id: id.into(),
        ..Default::default()
    };
    until("a start", async || client.clone().start_workflow_execution(request.clone()).await.ok()).await;
}

/// Starts a workflow and completes its first workflow task with one command.
async fn start_with(client: &Client, id: &str, kind: CommandType, attributes: Attributes) -> Result<(), Status> {
    start(client, id).await;
    let task_queue = Some(TaskQueue { name: id.into(), ..Default::default() });
    let poll = PollWorkflowTaskQueueRequest { namespace: "default".into(), task_queue, ..Default::default() };
    let task_token = client.clone().poll_workflow_task_queue(poll).await?.into_inner().task_token;
    let commands = vec![Command { command_type: kind as i32, attributes: Some(attributes), ..Default::default() }];
    let request =
        RespondWorkflowTaskCompletedRequest { namespace: "default".into(), task_token, commands, ..Default::default() };
    client.clone().respond_workflow_task_completed(request).await.map(drop)
}

async fn signal(client: &Client, id: &str) -> Result<(), Status> {
    let request = SignalWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_execution: execution(id),
        signal_name: "s".into(),
        ..Default::default()
    };
    client.clone().signal_workflow_execution(request).await.map(drop)
}

async fn count_events(client: &Client, id: &str, kind: EventType) -> usize {
    let request = GetWorkflowExecutionHistoryRequest {
        namespace: "default".into(),
        execution: execution(id),
        ..Default::default()
    };
    let answer =
        until("a history", async || client.clone().get_workflow_execution_history(request.clone()).await.ok()).await;
    answer.into_inner().history.unwrap_or_default().events.iter().filter(|event| event.event_type() == kind).count()
}

/// Triggers the injected panics with a workflow command, a timer and a signal between workflows, and waits until the
/// three workflows are quarantined.
async fn poison(cluster: &Cluster, client: &Client, round: u32) {
    let start_to_fire_timeout = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let timer = Attributes::StartTimerCommandAttributes(StartTimerCommandAttributes {
        timer_id: "t".into(),
        start_to_fire_timeout,
    });
    let refused = start_with(client, &format!("command{round}"), CommandType::StartTimer, timer.clone()).await;
    let refused = refused.expect_err("the command fails");
    assert!(refused.code() == Code::FailedPrecondition && refused.message().contains("is quarantined"), "{refused}");
    start_with(client, &format!("timer{round}"), CommandType::StartTimer, timer).await.expect("the timer starts");
    let target = format!("delivery{round}");
    start(client, &target).await;
    let message = Attributes::SignalExternalWorkflowExecutionCommandAttributes(
        SignalExternalWorkflowExecutionCommandAttributes {
            execution: execution(&target),
            signal_name: "s".into(),
            ..Default::default()
        },
    );
    let sent =
        start_with(client, &format!("sender{round}"), CommandType::SignalExternalWorkflowExecution, message).await;
    sent.expect("the sender is healthy");
    let expected =
        [format!("command{round} CompleteWorkflowTask"), format!("timer{round} Tick"), format!("{target} Deliver")];
    until("three quarantines", async || {
        cluster.quarantined().filter(|all| expected.iter().all(|one| all.contains(one)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_fails_everywhere_quarantines_only_its_workflow() {
    let mut cluster = Cluster::start(&[1, 2, 3]).await;
    let apis: BTreeMap<u64, String> = cluster.nodes.iter().map(|node| (node.id, node.api.to_string())).collect();
    let site = Arc::new(Site {
        addresses: apis.values().cloned().collect(),
        namespace: "default".into(),
        queue: "chaos".into(),
        try_for: Duration::from_secs(10),
        connector: Default::default(),
    });
    let journal = Arc::new(Journal::default());
    let worker = Worker::start(&site, &journal).expect("an address");
    let load = Load::start(&site, LANES, &journal).expect("an address");
    poison(&cluster, &cluster.client(0), 1).await;

    let leader = cluster.status()["shards"][1]["leader"].as_u64().expect("a leader") as usize - 1;
    cluster.nodes[leader].kill();
    let client = cluster.client((leader + 1) % 3);
    poison(&cluster, &client, 2).await;
    cluster.nodes[leader].restart(&PLANTED);
    cluster.await_healthy().await;
    assert_eq!(cluster.status()["quarantined_count"], 6);
    let records = load.stop().await;
    let faults = verify(&records, &site, &apis).await.expect("histories can be read");
    assert!(faults.is_empty() && !records.is_empty(), "{}", dev::lines(&faults));
    worker.stop();
    println!("longest call of another workflow: {:?}", journal.take().iter().map(|call| call.took()).max());

    let again = cluster.run("quarantine release timer1").expect_err("the bug is still there");
    assert!(again.contains("1 of 1 still quarantined"), "{again}");
    for node in 0..3 {
        cluster.nodes[node].signal("TERM");
        assert_eq!(cluster.nodes[node].wait(TIMEOUT).await, Some(Some(0)));
        cluster.nodes[node].restart(&[]);
        cluster.await_healthy().await;
    }
    assert_eq!(cluster.run("quarantine release --all"), Ok("6 released\n".into()));
    for round in 1..=2 {
        assert_eq!(count_events(&client, &format!("timer{round}"), EventType::TimerFired).await, 1);
        assert_eq!(count_events(&client, &format!("delivery{round}"), EventType::WorkflowExecutionSignaled).await, 1);
        signal(&client, &format!("command{round}")).await.expect("it takes calls again");
    }
    cluster.run("cluster scrub").expect("the replicas are equal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_fails_on_one_node_stops_only_that_node() {
    let mut cluster = Cluster::start(&[3]).await;
    let client = cluster.client(0);
    cluster.run("cluster transfer 1 3").expect("the faulty node leads");
    start(&client, "signal").await;
    signal(&client, "signal").await.expect("the next leader answers");
    assert_eq!(cluster.nodes[2].wait(TIMEOUT).await, Some(Some(1)));
    assert!(cluster.nodes[2].log().contains("has applied: panic: a planted panic"), "{}", cluster.nodes[2].log());
    assert_eq!(until("a list", async || cluster.quarantined()).await, [""; 0]);
    cluster.nodes[2].restart(&[]);
    cluster.await_healthy().await;
    assert_eq!(count_events(&cluster.client(2), "signal", EventType::WorkflowExecutionSignaled).await, 1);
    cluster.run("cluster scrub").expect("the replicas are equal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_can_refuse_a_failed_entry_while_a_replica_is_unreachable() {
    let mut cluster = Cluster::start(&[1, 2, 3]).await;
    let client = cluster.client(0);
    cluster.run("cluster transfer 1 1").expect("node 1 leads");
    start(&client, "signal").await;
    cluster.pause_third_node().await;
    let signaled = tokio::spawn(async move { signal(&client, "signal").await });
    let failed_on = |cluster: &Cluster, node: usize| {
        let failed = cluster.status()["nodes"][node]["replicas"][1]["failed_entry"].clone();
        failed["index"].as_u64().filter(|_| failed["waits_for"] == "node 3 does not answer")
    };
    let index = until("the shard waits", async || failed_on(&cluster, 0)).await;

    cluster.nodes[1].kill();
    cluster.nodes[1].restart(&PLANTED);
    until("the restarted node waits too", async || failed_on(&cluster, 1)).await;
    let namespaces = async || cluster.client(1).list_namespaces(ListNamespacesRequest::default()).await.ok();
    until("it serves its other shard", namespaces).await;

    cluster.run(&format!("cluster refuse --yes 1 {}", index + 1)).expect_err("that is another entry");
    cluster.run(&format!("cluster refuse --yes 1 {index}")).expect("a majority has failed");
    signaled.await.expect("no panic").expect_err("the signal is not applied");
    cluster.nodes[2].signal("CONT");
    cluster.await_healthy().await;
    assert_eq!(cluster.quarantined(), Some(vec!["signal SignalWorkflow".to_owned()]));
    cluster.run("cluster scrub").expect("the replicas are equal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusing_a_tick_lists_the_affected_workflows() {
    let cluster = Cluster::start(&[1, 2, 3]).await;
    let client = cluster.client(0);
    cluster.run("cluster transfer 1 1").expect("node 1 leads");
    start(&client, "untouched").await;
    cluster.pause_third_node().await;
    let timeout = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let timer = StartTimerCommandAttributes { timer_id: "t".into(), start_to_fire_timeout: timeout };
    let timer = Attributes::StartTimerCommandAttributes(timer);
    start_with(&client, "timer", CommandType::StartTimer, timer).await.expect("two nodes suffice");
    let failed = async || cluster.status()["nodes"][0]["replicas"][1]["failed_entry"]["index"].as_u64();
    let index = until("the shard waits", failed).await;
    let said =
        until("the entry is refused", async || cluster.run(&format!("cluster refuse --yes 1 {index}")).ok()).await;
    assert!(said.contains("workflow \"timer\" in namespace") && !said.contains("untouched"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_fail_on_an_entry_wait_while_they_are_the_majority() {
    let mut cluster = Cluster::start(&[1, 2]).await;
    let client = cluster.client(2);
    cluster.run("cluster transfer 1 3").expect("the healthy node leads");
    start(&client, "signal").await;
    signal(&client, "signal").await.expect("the leader applies it");
    let waits = |cluster: &Cluster, node: usize| {
        let failed = cluster.status()["nodes"][node]["replicas"][1]["failed_entry"].clone();
        failed["waits_for"].as_str().is_some_and(|why| why.starts_with("node 3 has applied it"))
    };
    until("the others wait", async || (waits(&cluster, 0) && waits(&cluster, 1)).then_some(())).await;
    start(&client, "another").await;

    cluster.nodes[0].kill();
    cluster.nodes[0].restart(&[]);
    assert_eq!(cluster.nodes[1].wait(TIMEOUT).await, Some(Some(1)), "a majority can do without it now");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_fail_on_an_entry_wait_while_another_shard_needs_them() {
    let mut cluster = Cluster::with_nodes(5, &[1, 2, 3, 4, 5]).await;
    let three_voters = async || {
        let voters: Vec<usize> = serde_json::from_value(cluster.status()["shards"][1]["voters"].clone()).ok()?;
        (voters.len() == 3).then_some(voters)
    };
    let voters = until("the data shard has three voters", three_voters).await;
    cluster.run("cluster replicas all").expect("the other nodes apply the entry too");
    for &fixed in &voters[..2] {
        cluster.await_healthy().await;
        cluster.nodes[fixed - 1].kill();
        cluster.nodes[fixed - 1].restart(&[]);
    }
    cluster.await_healthy().await;
    let client = cluster.client(voters[0] - 1);
    start(&client, "signal").await;
    signal(&client, "signal").await.expect("two of the three voters apply it");
    let others: Vec<usize> = (0..5).filter(|node| !voters[..2].contains(&(node + 1))).collect();
    let waits = |node: &usize| {
        let failed = cluster.status()["nodes"][*node]["replicas"][1]["failed_entry"].clone();
        failed["waits_for"].as_str().is_some_and(|why| why.contains("has applied it, but too few nodes"))
    };
    until("the others wait, because the system shard has five voters", async || others.iter().all(waits).then_some(()))
        .await;

    cluster.nodes[others[0]].kill();
    cluster.nodes[others[0]].restart(&[]);
    for &node in &others[1..] {
        assert_eq!(cluster.nodes[node].wait(TIMEOUT).await, Some(Some(1)), "every shard can do without it now");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_applied_a_refused_entry_exits() {
    let mut cluster = Cluster::start(&[1, 2]).await;
    let client = cluster.client(2);
    cluster.run("cluster transfer 1 3").expect("the healthy node leads");
    start(&client, "signal").await;
    signal(&client, "signal").await.expect("the leader applies it");
    let failed_on = |node: usize| cluster.status()["nodes"][node]["replicas"][1]["failed_entry"]["index"].as_u64();
    let index = until("the others wait", async || failed_on(0).and(failed_on(1))).await;

    cluster.nodes[2].signal("STOP");
    until("the entry is refused", async || cluster.run(&format!("cluster refuse --yes 1 {index}")).ok()).await;
    cluster.nodes[2].signal("CONT");
    assert_eq!(cluster.nodes[2].wait(TIMEOUT).await, Some(Some(1)));
    // A peer RPC that began before SIGSTOP may have timed out, so the node may have learned of the refusal from only
    // one of its two peers. Accept either message.
    let reasons = ["an entry that the others have refused", "an entry that another node has refused"];
    let log = cluster.nodes[2].log();
    assert!(reasons.iter().any(|reason| log.contains(reason)), "{log}");
}
