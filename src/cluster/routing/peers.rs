//! The other nodes: their addresses, the connections to them, and the identity check on their RPCs to this node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use everstep_base::config::location::region_of;
use everstep_base::tls::Connector;
use everstep_base::transport::{self, Settings};
use everstep_raft::{Identity, PeerDirectory};
use parking_lot::{Mutex, MutexGuard, RwLock};
use proto::everstep::peer::v1::cluster_client::ClusterClient;
use statemachine::state;
use tonic::metadata::errors::InvalidMetadataValueBytes;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::node_addresses::NodeAddresses;
use super::relay::Routes;
use super::test_delays::TestDelays;
use super::test_partition::TestPartition;

const MESSAGE_BYTES_MAX: usize = 64 << 20;
pub(super) const SETTINGS: Settings =
    Settings { connect_timeout: Duration::from_secs(2), keepalive: Duration::from_secs(2) };
/// How long a node that failed to respond is left out of `Directory::alive_nodes`.
const SUSPECT_FOR: Duration = Duration::from_secs(2);

/// The kind of traffic that a peer connection carries. Long polls and reads have a separate connection, so that they never delay
/// a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Traffic {
    Calls,
    Polls,
}

/// A connection to another node, which adds headers that identify the calling and the target node to each RPC.
pub type Peer = InterceptedService<Channel, PeerHeaders>;

/// Directory of the cluster's nodes.
pub struct Peers {
    identity: Arc<Identity>,
    /// Known nodes, with the peer addresses currently in use.
    nodes: RwLock<BTreeMap<u64, state::Node>>,
    addresses: Mutex<NodeAddresses>,
    channels: Mutex<HashMap<(u64, Traffic), (String, Channel)>>,
    /// Nodes whose last RPC failed, with the time of the failure.
    suspects: Mutex<HashMap<u64, Instant>>,
    pub(crate) test_partition: Arc<TestPartition>,
    /// `None` unless tests may delay links.
    pub(crate) test_delays: Option<Arc<TestDelays>>,
    connector: Connector,
    pub(crate) routes: Arc<Routes>,
}

impl Peers {
    /// Fails if the cluster id contains characters that are not allowed in a header.
    pub fn new(
        cluster_id: &str,
        this_node: u64,
        nodes: impl IntoIterator<Item = state::Node>,
    ) -> Result<Self, InvalidMetadataValueBytes> {
        let nodes: BTreeMap<u64, state::Node> = nodes.into_iter().map(|node| (node.node_id, node)).collect();
        let configured = nodes.values().filter(|node| node.node_id != this_node);
        let configured = configured.map(|node| (node.node_id, node.peer_address.clone()));
        Ok(Self {
            identity: Identity::new(this_node, cluster_id)?,
            addresses: Mutex::new(NodeAddresses::new(configured.collect())),
            nodes: RwLock::new(nodes),
            channels: Mutex::new(HashMap::new()),
            suspects: Mutex::new(HashMap::new()),
            test_partition: Arc::default(),
            test_delays: None,
            connector: Connector::default(),
            routes: Arc::default(),
        })
    }

    /// Opens all connections with this connector.
    pub fn with_connector(self, connector: Connector) -> Self {
        Self { connector, ..self }
    }

    /// Lets tests delay this node's links, and simulates a round trip to the nodes of other regions.
    pub fn with_test_delays(self, between_regions: Option<Duration>) -> Self {
        Self { test_delays: between_regions.map(|time| Arc::new(TestDelays::new(time))), ..self }
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    pub fn this_node(&self) -> u64 {
        self.identity.node
    }

    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Returns all known nodes, including this one, ordered by id.
    pub fn nodes(&self) -> Vec<state::Node> {
        self.nodes.read().values().cloned().collect()
    }

    pub fn node(&self, id: u64) -> Option<state::Node> {
        self.nodes.read().get(&id).cloned()
    }

    /// Updates the known nodes from the system shard's node rows. Nodes without a row have been removed and are
    /// dropped. This node's own row is ignored.
    pub(crate) fn update(&self, rows: Vec<state::Node>) {
        let this_node = self.this_node();
        let mut addresses = self.addresses();
        let mut nodes = self.nodes.write();
        if !rows.is_empty() {
            let is_member = |id| rows.iter().any(|row| row.node_id == id);
            nodes.retain(|id, _| *id == this_node || is_member(*id));
            addresses.retain(is_member);
        }
        let own = nodes.get(&this_node).map(|node| node.location.clone()).unwrap_or_default();
        for mut row in rows.into_iter().filter(|row| row.node_id != this_node) {
            if let Some(delays) = &self.test_delays {
                delays.note_region(row.node_id, region_of(&row.location) != region_of(&own));
            }
            addresses.set_stored(row.node_id, &row.peer_address);
            if let Some(address) = addresses.current(row.node_id) {
                row.peer_address = address;
                nodes.insert(row.node_id, row);
            }
        }
    }

    /// Adds the nodes listed in a join response, before this node has replicated the system shard.
    pub(crate) fn learn(&self, learned: Vec<(u64, String)>) {
        let mut nodes = self.nodes.write();
        for (node_id, peer_address) in learned {
            if node_id != self.this_node() {
                let node = state::Node { node_id, peer_address, ..Default::default() };
                nodes.entry(node_id).or_insert(node);
            }
        }
    }

    /// Returns all possible addresses of the nodes.
    pub(crate) fn addresses(&self) -> MutexGuard<'_, NodeAddresses> {
        self.addresses.lock()
    }

    /// Records the address at which a node responded, and uses it from now on.
    pub(crate) fn found(&self, node: u64, address: &str) {
        self.addresses().set_found(node, address);
        let mut nodes = self.nodes.write();
        if let Some(known) = nodes.get_mut(&node).filter(|known| known.peer_address != address) {
            tracing::info!(node, from = known.peer_address, to = address, "a node has moved to another address");
            address.clone_into(&mut known.peer_address);
        }
    }

    pub(crate) fn note_answer(&self, node: u64, answered: bool) {
        let mut suspects = self.suspects.lock();
        match answered {
            true => suspects.remove(&node),
            false => suspects.insert(node, Instant::now()),
        };
    }

    pub(crate) fn is_suspect(&self, node: u64) -> bool {
        let suspects = self.suspects.lock();
        suspects.get(&node).is_some_and(|since| since.elapsed() < SUSPECT_FOR)
    }

    /// Returns a connection to the node. It connects when first used and reconnects when it breaks.
    pub fn connection(&self, node: u64, traffic: Traffic) -> Result<Peer, Status> {
        let channel = self.channel(node, traffic, self.callable_address(node)?)?;
        Ok(InterceptedService::new(channel, self.headers(node)))
    }

    pub(super) fn callable_address(&self, node: u64) -> Result<String, Status> {
        if self.test_partition.is_cut(node) {
            return Err(Status::unavailable(format!("test partition: cut off from node {node}")));
        }
        self.address(node).ok_or_else(|| Status::unavailable(format!("the address of node {node} is unknown")))
    }

    /// Makes the next calls to a node use new connections.
    pub(crate) fn reconnect(&self, node: u64) {
        self.channels.lock().retain(|(to, _), _| *to != node);
    }

    pub(crate) fn client_on_new_connection(
        &self,
        node: u64,
        open: transport::Open,
    ) -> Result<ClusterClient<Peer>, Status> {
        let channel = transport::channel(&self.callable_address(node)?, SETTINGS, open).map_err(Status::unavailable)?;
        Ok(ClusterClient::new(InterceptedService::new(channel, self.headers(node))))
    }

    pub(super) fn direct_opener(&self, node: u64) -> transport::Open {
        match &self.test_delays {
            Some(delays) => delays.around(node, self.connector.opener()),
            None => self.connector.opener(),
        }
    }

    pub(crate) fn client(&self, node: u64) -> Result<ClusterClient<Peer>, Status> {
        self.client_for(node, Traffic::Calls)
    }

    pub(super) fn client_for(&self, node: u64, traffic: Traffic) -> Result<ClusterClient<Peer>, Status> {
        let client = ClusterClient::new(self.connection(node, traffic)?);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn channel(&self, node: u64, traffic: Traffic, address: String) -> Result<Channel, Status> {
        let mut channels = self.channels.lock();
        if let Some((connected_to, channel)) = channels.get(&(node, traffic))
            && *connected_to == address
        {
            return Ok(channel.clone());
        }
        let channel = transport::channel(&address, SETTINGS, self.opener(node));
        let channel = channel.map_err(|error| Status::unavailable(format!("node {node}: {error}")))?;
        channels.insert((node, traffic), (address, channel.clone()));
        Ok(channel)
    }

    fn headers(&self, to: u64) -> PeerHeaders {
        PeerHeaders { identity: self.identity.clone(), to }
    }

    /// Returns the interceptor that checks the identity headers of RPCs from other nodes.
    pub fn guard(&self) -> PeerGuard {
        PeerGuard { identity: self.identity.clone(), test_partition: self.test_partition.clone() }
    }
}

impl PeerDirectory for Peers {
    fn address(&self, node: u64) -> Option<String> {
        self.node(node).map(|node| node.peer_address)
    }

    fn is_cut(&self, node: u64) -> bool {
        self.test_partition.is_cut(node)
    }

    fn opener(&self, node: u64) -> transport::Open {
        let (routes, direct) = (self.routes.clone(), self.direct_opener(node));
        Arc::new(move |uri| routes.opener(node).as_ref().unwrap_or(&direct)(uri))
    }
}

/// Adds identity headers to every peer RPC: the caller's cluster and node id, and the target's node id.
#[derive(Clone)]
pub struct PeerHeaders {
    identity: Arc<Identity>,
    to: u64,
}

impl Interceptor for PeerHeaders {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.identity.sign(self.to, request.metadata_mut());
        Ok(request)
    }
}

/// The calling node, attached to every accepted request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller(pub(crate) u64);

/// Refuses RPCs from other clusters, and RPCs meant for another node that previously had this node's address.
#[derive(Clone)]
pub struct PeerGuard {
    identity: Arc<Identity>,
    test_partition: Arc<TestPartition>,
}

impl Interceptor for PeerGuard {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let from = self.identity.admit(request.metadata())?;
        if self.test_partition.is_cut(from) {
            return Err(Status::unavailable("test partition: cut off from the caller"));
        }
        request.extensions_mut().insert(Caller(from));
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: u64, address: &str) -> state::Node {
        state::Node { node_id, peer_address: address.into(), ..Default::default() }
    }

    #[tokio::test]
    async fn a_changed_address_makes_a_new_connection() {
        let peers = Peers::new("blue", 1, []).expect("a plain id");
        for address in ["127.0.0.1:1", "127.0.0.1:2"] {
            peers.update(vec![node(2, address)]);
            peers.connection(2, Traffic::Calls).expect("known");
            let channels = peers.channels.lock();
            assert_eq!(channels[&(2, Traffic::Calls)].0, address);
        }
    }

    #[test]
    fn the_configured_address_of_a_peer_stands_until_it_is_found_elsewhere() {
        let peers = Peers::new("blue", 1, [node(2, "127.0.0.1:9")]).expect("a plain id");
        let row = state::Node { api_address: "127.0.0.1:3".into(), ..node(2, "127.0.0.1:1") };
        peers.update(vec![row.clone(), node(4, "127.0.0.1:4")]);
        let known = peers.node(2).expect("known");
        assert_eq!((known.peer_address.as_str(), known.api_address.as_str()), ("127.0.0.1:9", "127.0.0.1:3"));
        assert_eq!(peers.address(4), Some("127.0.0.1:4".into()));
        peers.found(2, "127.0.0.1:1");
        assert_eq!(peers.address(2), Some("127.0.0.1:1".into()));
        peers.update(vec![row]);
        assert_eq!(peers.address(2), Some("127.0.0.1:1".into()));
    }

    #[test]
    fn a_removed_node_is_forgotten_and_a_silent_one_suspected() {
        let peers = Peers::new("blue", 1, [node(1, "127.0.0.1:1"), node(2, "127.0.0.1:2")]).expect("a plain id");
        peers.learn(vec![(1, "127.0.0.1:9".into()), (3, "127.0.0.1:3".into())]);
        assert_eq!(peers.address(1), Some("127.0.0.1:1".into()));
        peers.update(Vec::new());
        assert_eq!(peers.nodes().len(), 3, "before there is a cluster, nothing is forgotten");
        peers.update(vec![node(1, "127.0.0.1:1"), node(3, "127.0.0.1:3")]);
        assert_eq!(peers.nodes().iter().map(|node| node.node_id).collect::<Vec<_>>(), [1, 3]);
        peers.note_answer(3, false);
        assert!(peers.is_suspect(3) && !peers.is_suspect(1));
        peers.note_answer(3, true);
        assert!(!peers.is_suspect(3));
    }
}
