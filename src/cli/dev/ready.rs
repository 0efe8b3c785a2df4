//! Waits until a development cluster is ready, and prints the startup banner with the cluster's addresses.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use everstep_base::tls::Connector;
use everstep_base::version;
use everstep_cluster::VOTERS_MIN;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ShardStatus};
use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::health_client::HealthClient;
use tonic::transport::{Channel, Endpoint};

use super::layout::{Layout, State, reachable};

const CHECK_INTERVAL: Duration = Duration::from_millis(25);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const VOTERS_TIMEOUT: Duration = Duration::from_secs(10);
const SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";

/// Polls the node's gRPC health service until it reports SERVING. Never times out.
pub(super) async fn serving(layout: &Layout, address: SocketAddr) {
    let connector = layout.encryption.as_ref().map(|encryption| encryption.connector.clone()).unwrap_or_default();
    while !is_serving(&connector, reachable(address)).await {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until a node accepts connections on its peer port.
pub(super) async fn listening(address: SocketAddr) {
    while tokio::net::TcpStream::connect(reachable(address)).await.is_err() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until every shard has its voters. A new cluster serves requests a moment earlier, but could not yet survive the
/// killed node that users try next.
pub(super) async fn replicated(layout: &Layout) {
    let [first, _, _, ..] = layout.configs.as_slice() else { return };
    let connector = layout.encryption.as_ref().map(|encryption| encryption.admin_connector.clone()).unwrap_or_default();
    let waiting = async {
        while has_voters(&connector, reachable(first.listen.peer)).await != Some(true) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(VOTERS_TIMEOUT, waiting).await.is_err() {
        tracing::warn!("the cluster may not survive the loss of a node yet; see `everstep cluster status`");
    }
}

/// Returns `None` if the node does not answer.
async fn has_voters(connector: &Connector, peer_address: SocketAddr) -> Option<bool> {
    let mut admin = AdminClient::new(connect(connector, peer_address).await?);
    let shards = admin.cluster_status(ClusterStatusRequest::default()).await.ok()?.into_inner().shards;
    let has_voters = |shard: &ShardStatus| shard.settled && shard.voters.len() >= VOTERS_MIN;
    Some(!shards.is_empty() && shards.iter().all(has_voters))
}

async fn connect(connector: &Connector, address: SocketAddr) -> Option<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    connector.connect(&endpoint.connect_timeout(CHECK_TIMEOUT).timeout(CHECK_TIMEOUT)).await.ok()
}

async fn is_serving(connector: &Connector, address: SocketAddr) -> bool {
    let Some(channel) = connect(connector, address).await else { return false };
    let request = HealthCheckRequest { service: SERVICE.into() };
    match HealthClient::new(channel).check(request).await {
        Ok(answer) => answer.get_ref().status() == ServingStatus::Serving,
        Err(_) => false,
    }
}

/// Prints the startup banner with all addresses. Scripts wait for this output.
pub(super) fn announce(layout: &Layout, state: &State, started: Instant) {
    let fate = if layout.is_temporary() { " (deleted at exit)" } else { "" };
    let plural = if state.nodes.len() == 1 { "" } else { "s" };
    println!(
        "Everstep {} (commit {}, data formats {}): {} node{plural}, data in {}{fate}",
        version::VERSION,
        version::commit(),
        version::own_formats(),
        state.nodes.len(),
        layout.root.display()
    );
    println!("Server:   {}", state.address);
    let scheme = if layout.encryption.is_some() { "https" } else { "http" };
    if let Some(web) = state.web {
        let prefix = layout.configs.first().map_or("", |config| config.web.prefix());
        println!("UI:       {scheme}://{web}{prefix}");
    }
    if let Some(http) = state.http {
        println!("HTTP:     {scheme}://{http}");
    }
    match state.nodes.as_slice() {
        [node] => node.metrics.iter().for_each(|metrics| println!("Metrics:  {scheme}://{metrics}/metrics")),
        nodes => {
            for node in nodes {
                let pid = node.pid.map_or_else(|| "down".into(), |pid| format!("pid {pid}"));
                let config = layout.configs.iter().find(|config| config.node_id == node.id);
                let location =
                    config.and_then(|config| Some(format!(", in {}", config.location.as_ref()?))).unwrap_or_default();
                println!("Node {}:   {pid}, API {}, peers {}{location}", node.id, node.api, node.peer);
            }
        }
    }
    println!("State:    {}", layout.state_file().display());
    if let Some(encryption) = &layout.encryption {
        print!("{}", encryption.instructions(state.address, state.admin));
    }
    println!("Ready after {:.1} s.", started.elapsed().as_secs_f64());
}
