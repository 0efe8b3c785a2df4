//! Runs `everstep dev --nodes 3` for a test, with its data in a temporary directory, and kills its nodes on request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use everstep::chaos::{Site, Violation};
use everstep::client::ApiConnector;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ClusterStatusResponse};
use serde::Deserialize;
use testkit::TempDir;
use testkit::free_address;
use tonic::transport::Endpoint;

const TIMEOUT: Duration = Duration::from_secs(60);
const CALLBACKS_ANYWHERE: &str = "callback.allowedAddresses=[{\"Pattern\":\"*\",\"AllowInsecure\":true}]";

#[derive(Deserialize)]
struct State {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: u64,
    /// The node's process id, or `None` while the node is down.
    pid: Option<u32>,
    api: SocketAddr,
    peer: SocketAddr,
}

pub struct Cluster {
    directory: TempDir,
    supervisor: Child,
    port: u16,
    kills: usize,
}

impl Cluster {
    pub async fn start() -> Self {
        let directory = testkit::tempdir();
        let log = fs_err::File::create(directory.path().join("log")).expect("a log file").into_parts().0;
        let port = free_address().port();
        let supervisor = Command::new(env!("CARGO_BIN_EXE_everstep"))
            .args(["dev", "--nodes", "3", "--headless", "--port", &port.to_string()])
            .args(["--dynamic-config-value", CALLBACKS_ANYWHERE])
            .args(["--http-port", &free_address().port().to_string(), "--db"])
            .arg(directory.path().join("db"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle of the log"))
            .stderr(log)
            .spawn()
            .expect("the server was built for this test");
        let cluster = Self { directory, supervisor, port, kills: 0 };
        cluster.await_all_up().await;
        cluster
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port))
    }

    /// Returns each node's own API address by node id, which bypasses the supervisor's shared address.
    pub fn nodes(&self) -> BTreeMap<u64, String> {
        self.state()
            .expect("dev.json while the cluster runs")
            .nodes
            .into_iter()
            .map(|node| (node.id, node.api.to_string()))
            .collect()
    }

    /// Returns the address, namespace and task queue that the load generator uses for this cluster.
    pub fn site(&self) -> Arc<Site> {
        Arc::new(Site {
            addresses: vec![self.address().to_string()],
            namespace: "default".into(),
            queue: "chaos".into(),
            try_for: Duration::from_secs(10),
            connector: ApiConnector::default(),
        })
    }

    pub fn kills(&self) -> usize {
        self.kills
    }

    /// Waits until three nodes are up and every shard has a leader among them.
    pub async fn await_all_up(&self) {
        let end = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.status().await {
                let up = status.nodes.iter().filter(|node| node.up).count();
                let led = status.shards.iter().filter(|shard| shard.leader != 0).count();
                if up == 3 && status.shards.len() > 1 && led == status.shards.len() {
                    return;
                }
            }
            assert!(Instant::now() < end, "not all nodes up after {TIMEOUT:?}\n{}", self.last_log_lines());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Sends SIGKILL to the node that leads the most shards.
    pub async fn kill_busiest(&mut self) {
        let status = self.status().await.expect("a node answers: all were up a moment ago");
        let mut led = BTreeMap::<u64, usize>::new();
        for shard in &status.shards {
            *led.entry(shard.leader).or_default() += 1;
        }
        let (&node, _) = led.iter().max_by_key(|(_, shards)| **shards).expect("there are shards");
        let state = self.state().expect("dev.json while the cluster runs");
        let victim = state.nodes.iter().find(|candidate| candidate.id == node).expect("leaders are nodes");
        kill(victim.pid.expect("it was up a moment ago"));
        self.kills += 1;
    }

    /// Kills a node and moves its configuration file away, so that the supervisor cannot restart it.
    pub fn kill_for_ever(&mut self, node: u64) {
        let config = self.database().join(format!("node-{node}.toml"));
        fs_err::rename(&config, config.with_extension("gone")).expect("the supervisor wrote it");
        let state = self.state().expect("dev.json while the cluster runs");
        let victim = state.nodes.iter().find(|candidate| candidate.id == node).expect("a node of this cluster");
        kill(victim.pid.expect("it is up"));
        self.kills += 1;
    }

    /// Returns the peer addresses of the supervisor's nodes, for `everstep cluster --address`.
    pub fn peers(&self) -> Vec<SocketAddr> {
        self.state().expect("dev.json while the cluster runs").nodes.iter().map(|node| node.peer).collect()
    }

    /// Returns the configuration file that the supervisor wrote for a node, as a template for an additional node.
    pub fn configuration(&self, node: u64) -> String {
        fs_err::read_to_string(self.database().join(format!("node-{node}.toml"))).expect("the supervisor wrote it")
    }

    pub fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    pub async fn status(&self) -> Option<ClusterStatusResponse> {
        for node in self.state()?.nodes {
            let endpoint = Endpoint::from_shared(format!("http://{}", node.peer)).expect("an address");
            let endpoint = endpoint.connect_timeout(Duration::from_secs(1)).timeout(Duration::from_secs(3));
            let Ok(channel) = endpoint.connect().await else { continue };
            if let Ok(status) = AdminClient::new(channel).cluster_status(ClusterStatusRequest {}).await {
                return Some(status.into_inner());
            }
        }
        None
    }

    fn state(&self) -> Option<State> {
        let text = fs_err::read(self.database().join("dev.json")).ok()?;
        Some(serde_json::from_slice(&text).expect("dev.json is replaced as a whole"))
    }

    fn database(&self) -> PathBuf {
        self.directory.path().join("db")
    }

    pub fn last_log_lines(&self) -> String {
        let text = fs_err::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

impl Drop for Cluster {
    /// Kills the supervisor. Its nodes exit with it.
    fn drop(&mut self) {
        let _gone_already = self.supervisor.kill();
        let _reaped = self.supervisor.wait();
    }
}

/// Formats violations, one per line.
pub fn lines(violations: &[Violation]) -> String {
    violations.iter().map(|violation| format!("{}: {}\n", violation.workflow_id, violation.what)).collect()
}

pub fn kill(pid: u32) {
    let killed = Command::new("sh").args(["-c", &format!("kill -9 {pid}")]).status();
    assert!(killed.is_ok_and(|status| status.success()), "process {pid} was not there to be killed");
}
