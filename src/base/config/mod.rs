//! Settings of a node: the contents of `everstep.toml`, with defaults. The file is read once at the start.
//! Values in the system shard override the keys of `live`. `docs/config.md` is generated from here.
//!
//! ```text
//! everstep.toml --load--> Config --dynamic::apply (Temporal's keys)--> Config --validate--> the node
//! ```
//! This folder opens no other files, no sockets, and starts no threads.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use setting::amount;

pub mod address;
mod archive;
mod audit;
mod auth;
mod backup;
pub mod callbacks;
mod defaults;
mod deployments;
pub mod document;
mod doors;
pub mod dynamic;
pub mod file;
pub mod hosts;
pub mod limits;
pub mod live;
pub mod location;
mod login;
mod nexus;
pub mod policy;
mod raft;
pub mod sections;
mod storage;
mod tls;
mod traces;
mod validate;
mod web;

pub use archive::Archive;
pub use audit::Audit;
pub use auth::{Auth, Permission, Role};
pub use backup::Backup;
pub use callbacks::{AllowedAddress, Callbacks};
pub use defaults::Defaults;
pub use deployments::Deployments;
pub use file::at_home;
pub use limits::Limits;
pub use live::LiveConfig;
pub use location::Placement;
pub use login::Login;
pub use nexus::Nexus;
pub use raft::RaftConfig;
pub use sections::{Batches, Bootstrap, Features, Frontend, Log, LogFormat, NamespaceSeed, SearchAttributeKind};
pub use setting::duration;
pub use storage::StorageConfig;
pub use tls::{PeerTls, Tls};
pub use traces::Traces;
pub use web::{Theme, Web};

/// The smallest allowed `memory_bytes`. A node cannot stay within a lower limit.
pub const MEMORY_BYTES_MIN: usize = 256 << 20;

setting::section! {
    /// The contents of `everstep.toml`.
    pub struct Config: "" {
        /// Identifies the cluster: nodes with another id are refused. Choose one for each cluster and never change it.
        cluster_id: String = "everstep".into();
        /// Cluster name shown to clients.
        cluster_name: String = "active".into();
        /// This node's id: 1 or more, and unique in the cluster. Never reuse the id of a node that is gone.
        node_id: u64 = 1, min 1;
        /// Data directory, used by one process at a time. `~` is the home directory; relative paths start at the working directory.
        data_dir: PathBuf = "everstep-data".into();
        /// `host:port` at which other nodes reach this node's peer port. Default: the address in `peers`, or `listen.peer`.
        advertise: Option<String> = None;
        /// Where this node runs: `"region.zone"`, or only a region ([zones and regions](zones-and-regions.md)).
        location: Option<String> = None;
        /// Number of shards (Raft groups) that hold workflows. Applies to a new cluster; afterwards,
        /// `everstep cluster shards` splits them.
        data_shards: u32 = 3;
        /// [Memory](disk-and-files.md#memory) that this node may use, at least 256MiB. 0: the limit of its cgroup (container or systemd
        /// unit), or else the memory of the machine.
        memory_bytes: usize as "setting::amount" = 0;
        /// Let the API, the web UI and the peer port serve other machines without authentication, and accept tokens for any audience
        /// ([security](security.md)). The environment variable `EVERSTEP_INSECURE=true` does the same.
        insecure: bool = false;
        /// Allow `everstep chaos` to cut this node off from others, and to delay its links ([chaos](chaos.md)). Not for production.
        chaos: bool = false;
        /// With `chaos`: simulate this round trip to the nodes of other regions.
        chaos_round_trip: std::time::Duration as "setting::duration" = std::time::Duration::ZERO;
        /// With `chaos`: serve clients as if this node had no replicas of the data shards that it does not lead. Not for a standby.
        chaos_hide_replicas: bool = false;
        /// Peer addresses (`host:port`) of nodes in an existing cluster, which this node asks to join at its first
        /// start. Cannot be combined with `peers` ([membership](membership.md)).
        join: Vec<String> = Vec::new();
        /// The nodes with which `everstep init` founds a cluster, including this one: `[[peers]]` with `id` and `address` (peer
        /// port). Use the same list on each of them. Empty: a single-node cluster.
        peers: Vec<Peer> = Vec::new();
        listen: Listen = Listen::default();
        tls: Tls = Tls::default();
        peer_tls: PeerTls = PeerTls::default();
        auth: Auth = Auth::default();
        login: Login = Login::default();
        audit: Audit = Audit::default();
        raft: RaftConfig = RaftConfig::default();
        placement: Placement = Placement::default();
        storage: StorageConfig = StorageConfig::default();
        limits: Limits = Limits::default();
        defaults: Defaults = Defaults::default();
        frontend: Frontend = Frontend::default();
        features: Features = Features::default();
        callbacks: Callbacks = Callbacks::default();
        nexus: Nexus = Nexus::default();
        batches: Batches = Batches::default();
        deployments: Deployments = Deployments::default();
        bootstrap: Bootstrap = Bootstrap::default();
        backup: Backup = Backup::default();
        archive: Archive = Archive::default();
        log: Log = Log::default();
        traces: Traces = Traces::default();
        web: Web = Web::default();
    }
    computed {
        /// The sections of the cluster's policy about which the file says nothing.
        omitted: Vec<&'static str> = Vec::new();
    }
}

setting::section! {
    /// Addresses to listen on.
    pub struct Listen: "listen." {
        /// Address of the gRPC API for clients and workers.
        api: SocketAddr as "address::listener" = loopback(7233);
        /// Address for traffic between nodes and for `everstep cluster` commands. Keep it inside your network.
        peer: SocketAddr as "address::listener" = loopback(7234);
        /// Address of the web UI. Absent: not served.
        web: Option<SocketAddr> as "address::optional_listener" = None;
        /// Address of the [HTTP API](http-api.md), usually port 7243. Absent: not served.
        http: Option<SocketAddr> as "address::optional_listener" = None;
        /// Address of the Prometheus endpoint, `/metrics`. Absent: not served.
        metrics: Option<SocketAddr> as "address::optional_listener" = None;
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "{ id = 1, address = \"host:port\" }")]
pub struct Peer {
    pub id: u64,
    /// `host:port` of the node's peer port.
    pub address: String,
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

impl Config {
    /// Reads and checks a file. An error is one line that names the file, the key and the mistake.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        file::read(path)
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        file::parse(text)
    }

    pub fn to_toml(&self) -> anyhow::Result<String> {
        toml::to_string(self).context("cannot write the configuration as TOML")
    }

    /// Checks all values. The error names the first mistake.
    pub fn validate(&self) -> anyhow::Result<()> {
        validate::check(self)
    }

    /// Returns a warning if other nodes cannot reach the peer port.
    pub fn peer_port_warning(&self) -> Option<String> {
        let (listen, advertised) = (self.listen.peer, self.advertised_peer_address());
        let is_elsewhere = advertised.parse::<SocketAddr>().is_ok_and(|address| !address.ip().is_loopback());
        (listen.ip().is_loopback() && is_elsewhere)
            .then(|| format!("listen.peer is {listen}, so other nodes cannot reach this one at {advertised}"))
    }

    /// Returns true for a pod of the Helm chart, which has all nodes in `join`.
    pub fn joins_itself(&self) -> bool {
        self.join.contains(&self.advertised_peer_address())
    }

    /// Returns the configuration of the node that has taken this one's place under another id, after the loss of its disk.
    pub fn with_node_id(self, node_id: u64) -> Self {
        if node_id == self.node_id {
            return self;
        }
        let own = self.advertised_peer_address();
        let others = self.peers.iter().map(|peer| peer.address.clone()).filter(|address| *address != own);
        let join = self.join.iter().cloned().chain(others).collect();
        Self { node_id, advertise: Some(own), join, peers: Vec::new(), ..self }
    }

    /// Address at which other nodes reach this one.
    pub fn advertised_peer_address(&self) -> String {
        let own = self.peers.iter().find(|peer| peer.id == self.node_id);
        match (&self.advertise, own) {
            (Some(address), _) => address.clone(),
            (None, Some(peer)) => peer.address.clone(),
            (None, None) => self.listen.peer.to_string(),
        }
    }

    /// Returns the limits that the state machine enforces. They travel in each proposal, so that all replicas apply it
    /// with the same limits.
    pub fn core_limits(&self) -> statemachine::limits::Limits {
        self.limits.for_core(&self.features, &self.defaults)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_reads_back() {
        let config = Config {
            peers: vec![Peer { id: 1, address: "127.0.0.1:7234".into() }],
            bootstrap: Bootstrap { namespaces: vec![NamespaceSeed::named("default")], ..Bootstrap::default() },
            ..Config::default()
        };
        let text = config.to_toml().expect("serializes");
        assert_eq!(Config::parse(&text).expect("parses"), config);
    }

    #[test]
    fn an_unreachable_peer_port_gets_a_warning() {
        let warning = |text: &str| Config::parse(text).expect("valid").peer_port_warning().unwrap_or_default();
        let advertise = "advertise = '10.0.0.1:7234'\n";
        assert!(warning(advertise).contains("cannot reach this one at 10.0.0.1:7234"));
        assert_eq!(warning(&[advertise, "listen.peer = ':7234'"].concat()), "");
    }

    #[test]
    fn an_empty_file_is_the_defaults() {
        let omitted = policy::SECTIONS.to_vec();
        assert_eq!(Config::parse("").expect("parses"), Config { omitted, ..Config::default() });
    }
}
