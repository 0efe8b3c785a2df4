//! A client for the nodes listed in `join` or `peers`. It works before this node has a node id or any data.

use std::io::ErrorKind;
use std::time::Duration;

use everstep_base::config::Config;
use everstep_base::config::address::is_loopback;
use everstep_base::tls::Connector;
use everstep_base::transport;
use futures::future::join_all;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{GreetRequest, GreetResponse};
use proto::everstep::lifecycle::v1::lifecycle_client::LifecycleClient;
use proto::everstep::lifecycle::v1::{GetPhaseRequest, GetPhaseResponse, Phase};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

/// Timeout for connecting, and for RPCs that the other node serves from memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval and timeout of the keepalive pings during a long RPC.
const KEEPALIVE: Duration = Duration::from_secs(20);

pub struct Neighbours {
    connector: Connector,
    pub(crate) cluster_id: String,
    /// Peer address of this node.
    pub(super) own: String,
    /// Peer addresses of all nodes, this one included.
    pub(super) addresses: Vec<String>,
}

impl Neighbours {
    pub fn new(config: &Config, connector: Connector) -> Self {
        let peers = config.peers.iter().map(|peer| &peer.address);
        let (own, mut addresses) =
            (config.advertised_peer_address(), Vec::from_iter(config.join.iter().chain(peers).cloned()));
        if addresses.is_empty() {
            addresses.push(own.clone());
        }
        Self { connector, cluster_id: config.cluster_id.clone(), own, addresses }
    }

    /// For a command that knows only the addresses of some nodes.
    pub fn at(addresses: Vec<String>, connector: Connector) -> Self {
        Self { connector, cluster_id: String::new(), own: String::new(), addresses }
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &String> {
        self.addresses.iter().filter(|address| **address != self.own)
    }

    pub(super) async fn connect(&self, address: &str) -> Result<Channel, Status> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| Status::unavailable(error.to_string()))?;
        let endpoint = endpoint.http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(KEEPALIVE);
        match timeout(ANSWER_TIMEOUT, self.connector.connect(&endpoint)).await {
            Ok(Ok(channel)) => Ok(channel),
            Ok(Err(error)) => {
                let cause = anyhow::Error::from(error).root_cause().to_string();
                Err(Status::unavailable(format!("cannot connect to {address}: {cause}")))
            }
            Err(_) => Err(Status::unavailable(format!("{address} does not answer"))),
        }
    }

    /// Returns true if nothing listens at a loopback address. Elsewhere a refusal proves nothing: it may come from a firewall.
    pub(crate) async fn is_stopped(&self, address: &str) -> bool {
        let (true, Ok(uri)) = (is_loopback(address), format!("http://{address}").parse()) else { return false };
        let opened = timeout(ANSWER_TIMEOUT, transport::tcp()(uri)).await;
        matches!(opened, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }

    pub(super) async fn phase(&self, address: &str) -> Result<Phase, Status> {
        Ok(self.describe(address).await?.phase())
    }

    /// Returns what a node with an empty data directory waits for.
    pub async fn waits_for(&self, address: &str) -> Option<String> {
        Some(self.describe(address).await.ok().filter(|node| node.phase() == Phase::Empty)?.waits_for)
    }

    pub(super) async fn describe(&self, address: &str) -> Result<GetPhaseResponse, Status> {
        let mut client = LifecycleClient::new(self.connect(address).await?);
        match timeout(ANSWER_TIMEOUT, client.get_phase(GetPhaseRequest {})).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            // Version 0.2.0 has no `Lifecycle` service, so treat such a node as running.
            Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(GetPhaseResponse::default()),
            Ok(Err(_)) | Err(_) => Err(Status::unavailable(format!("{address} does not answer"))),
        }
    }

    /// Returns what the node at `address` knows about `node_id`. `None` if that node does not respond or has no
    /// cluster.
    pub(crate) async fn greet(&self, address: &str, node_id: u64) -> Option<GreetResponse> {
        self.greet_with(address, GreetRequest { node_id, ..GreetRequest::default() }).await
    }

    pub(super) async fn greet_with(&self, address: &str, request: GreetRequest) -> Option<GreetResponse> {
        self.call(address, request).await.filter(|answer| !answer.cluster_id.is_empty())
    }

    async fn call(&self, address: &str, request: GreetRequest) -> Option<GreetResponse> {
        let mut client = AdminClient::new(self.connect(address).await.ok()?).max_decoding_message_size(usize::MAX);
        Some(timeout(ANSWER_TIMEOUT, client.greet(request)).await.ok()?.ok()?.into_inner())
    }

    pub async fn until_one_has_a_cluster(self) {
        while self.greet_all(0).await.is_empty() {
            tokio::time::sleep(ANSWER_TIMEOUT).await;
        }
    }

    /// Greets all nodes concurrently. Returns the address and response of each node that belongs to a cluster.
    pub(crate) async fn greet_all(&self, node_id: u64) -> Vec<(&str, GreetResponse)> {
        self.greet_any(node_id).await.into_iter().filter(|(_, answer)| !answer.cluster_id.is_empty()).collect()
    }

    /// Likewise, but also for the nodes that are opening their data or founding a cluster.
    pub(super) async fn greet_any(&self, node_id: u64) -> Vec<(&str, GreetResponse)> {
        let request = GreetRequest { node_id, ..GreetRequest::default() };
        let answers = join_all(self.addresses.iter().map(|address| self.call(address, request.clone()))).await;
        self.addresses.iter().zip(answers).filter_map(|(address, answer)| Some((address.as_str(), answer?))).collect()
    }
}
