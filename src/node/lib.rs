//! A node: builds all components in dependency order, and shuts them down. This is the only file that knows them all.
//!
//! Startup order: listeners, directory, matching, effects, stores, router, peer server, and bootstrap, which starts the
//! Raft groups. Only then does the API report that it is serving.
//!
//! Shutdown order: report "not serving", end long polls and transfer leaderships, then stop the API, complete the
//! backup if a quorum ends, and stop the background tasks, the Raft groups, the peer server and the stores.

mod api_keys;
mod certificates;
mod empty;
pub mod files;
pub mod managed;
mod memory;
mod pages;
mod peer_server;
mod policy;
mod start;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use everstep_api::{self as api, ApiParts, Frontend};
use everstep_archive::{Archive, CurrentArchive};
use everstep_backup::{self as backup, Keys};
use everstep_base::audit::AuditLog;
use everstep_base::config::{Config, NamespaceSeed};
use everstep_base::listener::Listener;
use everstep_base::telemetry::traces;
use everstep_base::tls::Connector;
use everstep_base::{boxed, telemetry};
use everstep_batches::Batches;
use everstep_cluster::last_copy::{Held, complete_backup};
use everstep_cluster::lifecycle::Phase;
use everstep_cluster::tasks::{Fatal, Tasks};
use everstep_cluster::{
    AdminService, Bootstrap, Directory, Namespaces, NodeMetadata, Peers, Router, RouterOptions, SYSTEM_SHARD, Server,
    balance, bootstrap, drain,
};
use everstep_effects::{
    CallbackSender, DispatcherParts, EffectDispatcher, LEADERSHIPS_MAX, LeaderContext, NexusSender, PollerReservations,
    QueryRegistry, QueueHomes, ReadyTaskSource, TASK_REQUESTS_MAX, TaskProposer, count_running_tasks, lead_shards,
    listen_to_workers, report_backlogs,
};
use everstep_matching::{self as matching, Matching};
use everstep_raft::{Groups, Identity, RaftOptions};
use everstep_storage::{self as storage, StorageConfig};
use everstep_web as web;
use futures::{FutureExt, TryFutureExt};
use proto::temporal::api::workflowservice::v1::RegisterNamespaceRequest;
use statemachine::state;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::certificates::Certificates;
pub use self::certificates::neighbours;
use self::files::Files;
use self::peer_server::PeerServer;
use self::policy::Follower;
pub use self::start::{Options, Removed, run, stored_id};

/// Maximum time for transferring leaderships at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for stopping background tasks, and for closing the stores.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A running node.
pub struct Node {
    backend: Backend,
    namespaces: Arc<Namespaces>,
    serving: watch::Sender<bool>,
    phase: watch::Sender<Phase>,
    stop_api: CancellationToken,
    api: JoinHandle<()>,
    peer_server: PeerServer,
    traces: Option<traces::Exporter>,
    api_address: SocketAddr,
    http_address: Option<SocketAddr>,
}

impl Node {
    /// Starts a node, and founds its cluster if there is none. Returns when it takes part in that and serves the API.
    #[boxed]
    pub async fn start(config: Config) -> anyhow::Result<Self> {
        let plan = plan(&config);
        Self::start_with(config, plan).await
    }

    async fn start_with(config: Config, plan: Bootstrap) -> anyhow::Result<Self> {
        if let Some(warning) = config.peer_port_warning() {
            tracing::warn!("{warning}");
        }
        let memory::Shares { storage, api: api_memory, replicas_max } = memory::Shares::claim(&config);
        let config = Arc::new(Config { storage, ..config });
        let to_nexus_servers = config.nexus.callback_url.as_ref().map_or(0, |_| config.nexus.concurrent);
        let files = Files::claim(config.callbacks.concurrent + to_nexus_servers)?;
        let mut certificates = Certificates::read(&config)?;
        backup::open_own(&config.backup)?;
        let source_keys = backup::source_keys(&config.backup)?;
        let traces = traces::Exporter::start(&config.traces, config.node_id)?;
        let listeners = Listeners::bind(&config, files, &certificates).await?;
        let metadata = listeners.metadata(&config, storage::state_stores_max(files.tables).min(replicas_max as u64))?;
        let backend = Backend::open(&config, files, api_memory, metadata, certificates.connector.clone()).await?;
        certificates.keep_current(&backend.tasks);
        let audit = AuditLog::open(&config.audit, config.node_id)?;
        let phase = watch::Sender::new(Phase::Running);
        let policy = backend.follower(config.node_id);
        let admin = Arc::new(AdminService::new(
            backend.server.clone(),
            audit.clone(),
            policy.switch.clone(),
            policy::try_policy,
        ));
        let peer_server = PeerServer::start(&backend, listeners.peer, &admin, audit.clone(), phase.subscribe());

        let namespaces = Arc::new(Namespaces::new(backend.router.clone()));
        let (serving, seen) = watch::channel(false);
        let stop_api = CancellationToken::new();
        let parts = ApiParts {
            router: backend.router.clone(),
            server: backend.server.clone(),
            namespaces: namespaces.clone(),
            matching: backend.matching.clone(),
            archive: backend.archive.clone(),
            config: config.clone(),
            memory: Arc::new(everstep_api::Memory::new(api_memory)),
            authentication: policy.authentication.clone(),
            audit,
        };
        let frontend = Arc::new(Frontend::new(parts.clone()));
        backend.nexus.set_system_handler(Arc::<Frontend>::downgrade(&frontend));
        serve_operators(&frontend, files, &parts, admin, &certificates, &stop_api).await?;
        let api_address = listeners.api.local_addr()?;
        let http_address = listeners.http.as_ref().map(Listener::local_addr).transpose()?;
        let served = api::serve(parts, frontend, listeners.api, listeners.http, seen, stop_api.clone());
        let tasks = backend.tasks.clone();
        let api =
            tokio::spawn(served.unwrap_or_else(move |error| tasks.fail(format!("the API server ended: {error}"))));

        let started = tokio::select! {
            started = backend.start(&plan, &policy, source_keys) => started,
            why = backend.tasks.failed() => Err(anyhow!(why)),
        };
        if let Err(error) = started {
            stop_api.cancel();
            drop((namespaces, policy));
            backend.shutdown(peer_server, Default::default()).await;
            return Err(error);
        }
        warn_about_data_shards(&config, &backend.router);

        namespaces.open();
        spawn_serving_tasks(&config, &backend);
        serving.send_replace(true);
        let format = backend.router.directory.format().number();
        tracing::info!(node = config.node_id, api = %api_address, format, "serving");
        Ok(Self { backend, namespaces, serving, phase, stop_api, api, peer_server, traces, api_address, http_address })
    }

    pub fn router(&self) -> &Arc<Router> {
        &self.backend.router
    }

    pub fn server(&self) -> &Arc<Server> {
        &self.backend.server
    }

    pub fn namespaces(&self) -> &Arc<Namespaces> {
        &self.namespaces
    }

    pub fn matching(&self) -> &Matching {
        &self.backend.matching
    }

    pub fn api_address(&self) -> SocketAddr {
        self.api_address
    }

    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Waits until the node cannot continue. Returns the reason.
    pub async fn failed(&self) -> Fatal {
        self.backend.tasks.failed().await
    }

    /// Shuts the node down gracefully: transfers its leaderships to other nodes before it stops serving. Afterwards the
    /// data directory can be opened again, unless the caller still holds a component, such as the router.
    pub async fn shutdown(self) {
        tracing::info!("stopping");
        self.phase.send_replace(Phase::Stopping);
        self.serving.send_replace(false);
        tokio::join!(self.backend.matching.drain(), drain(&self.backend.server, DRAIN_TIMEOUT));
        self.stop_api.cancel();
        if self.api.await.is_err() {
            tracing::warn!("the API server panicked during shutdown");
        }
        drop(self.namespaces);
        let held = complete_backup(&self.backend.server).await;
        self.backend.shutdown(self.peer_server, held).await;
        if let Some(traces) = self.traces {
            storage::blocking::spawn(move || traces.stop(STOP_TIMEOUT)).await.ok();
        }
        tracing::info!("stopped");
    }
}

/// Starts the background tasks that only a node that serves needs.
fn spawn_serving_tasks(config: &Config, Backend { tasks, homes, matching, server, router, .. }: &Backend) {
    homes.follow(tasks, matching);
    tasks.spawn("stand-ins", homes.clone().stand_in(server.alarms(), matching.clone()));
    tasks.spawn("balance", balance(server.clone()));
    if config.listen.metrics.is_some() {
        tasks.spawn("backlogs", report_backlogs(router.clone(), matching.clone()));
    }
}

/// Warns if `data_shards` differs from the existing cluster's first shard count.
fn warn_about_data_shards(config: &Config, router: &Router) {
    let Some(cluster) = router.directory.cluster() else { return };
    let (wanted, kept) = (config.data_shards, cluster.data_shards);
    if wanted != kept && wanted != Config::default().data_shards {
        tracing::warn!(
            "data_shards = {wanted} is ignored: this cluster was created with {kept} data shards; `everstep \
                 cluster shards` splits them"
        );
    }
}

/// Listeners of the node. They are bound first, so that a port in use is reported before any store is opened.
struct Listeners {
    api: Listener,
    http: Option<Listener>,
    peer: Listener,
}

impl Listeners {
    async fn bind(config: &Config, files: Files, certificates: &Certificates) -> anyhow::Result<Self> {
        let api = Listener::bind("listen.api", config.listen.api, files.clients).await?;
        let peer = Listener::bind("listen.peer", config.listen.peer, files.peers).await?;
        let http = match config.listen.http {
            Some(address) => Some(Listener::bind("listen.http", address, files.http).await?),
            None => None,
        };
        let for_clients = |listener: Listener| listener.with_tls(certificates.clients.clone());
        Ok(Self { api: for_clients(api), http: http.map(for_clients), peer: peer.with_tls(certificates.peers.clone()) })
    }

    /// Builds this node's metadata. If the configuration asks for port 0, uses the port that was actually bound.
    fn metadata(&self, config: &Config, replicas_max: u64) -> anyhow::Result<NodeMetadata> {
        let bound = |listener: &Listener| listener.local_addr().map(|address| address.to_string()).unwrap_or_default();
        let advertised = config.advertised_peer_address();
        let peer_address = if advertised.ends_with(":0") { bound(&self.peer) } else { advertised };
        let reachable = |address: SocketAddr| reachable_address(address, &peer_address);
        let node = state::Node {
            node_id: config.node_id,
            api_address: self.api.local_addr().map(reachable).unwrap_or_default(),
            web_address: config.listen.web.map(reachable).unwrap_or_default(),
            location: config.location.clone().unwrap_or_default(),
            peer_address,
        };
        let incarnation = storage::identify(&config.data_dir, config.node_id, rand::random())
            .with_context(|| format!("data_dir: cannot use {}", config.data_dir.display()))?;
        let others = config.peers.iter().filter(|peer| peer.id != config.node_id).count();
        let others = if config.joins_itself() { config.join.len() - 1 } else { others };
        let (started, configured_nodes) = (everstep_base::clock::now(), u32::try_from(others + 1).unwrap_or(u32::MAX));
        let (chaos, placement) = (config.chaos, config.placement.clone());
        Ok(NodeMetadata {
            started,
            incarnation: incarnation.into(),
            data_dir: config.data_dir.clone(),
            chaos,
            configured_nodes,
            replicas_max: u32::try_from(replicas_max).unwrap_or(u32::MAX),
            names_no_member: others == 0 && config.join.is_empty(),
            node,
            placement,
        })
    }
}

/// Returns the address at which other machines reach a listener. For a wildcard address, uses the peer address's host.
fn reachable_address(address: SocketAddr, peer_address: &str) -> String {
    match peer_address.rsplit_once(':') {
        Some((host, _)) if address.ip().is_unspecified() => format!("{host}:{}", address.port()),
        _ => address.to_string(),
    }
}

/// The node's components below the API layer.
struct Backend {
    groups: Arc<Groups>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    server: Arc<Server>,
    matching: Matching,
    archive: Arc<CurrentArchive>,
    dispatcher: Arc<EffectDispatcher>,
    homes: Arc<QueueHomes>,
    nexus: Arc<NexusSender>,
    tasks: Tasks,
}

impl Backend {
    /// Builds the components in dependency order.
    ///
    /// The dependencies form a cycle: effects lead to proposals, proposals need the router, the router needs the Raft
    /// groups, and the groups produce the effects. The channels `led` and `requests` break the cycle. Their senders
    /// exist before the router does, and their receivers go to tasks that hold the router.
    async fn open(
        config: &Config,
        files: Files,
        memory_bytes: usize,
        metadata: NodeMetadata,
        connector: Connector,
    ) -> anyhow::Result<Self> {
        let (tasks, archive_storage) = (Tasks::new(), Archive::open_storage(&config.archive)?);
        let peers = Peers::new(&config.cluster_id, config.node_id, known_nodes(config, &metadata))
            .context("cluster_id: must be printable")?;
        let peers =
            Arc::new(peers.with_connector(connector).with_test_delays(config.chaos.then_some(config.chaos_round_trip)));
        let directory = Directory::new(peers.clone(), everstep_base::config::LiveConfig::new(config.clone()));
        if config.backup.storage.is_some() {
            directory.set_unchecked(true);
        }
        if config.chaos_hide_replicas {
            directory.hide_replicas();
        }
        let queries = QueryRegistry::new(directory.clone(), config.limits.buffered_queries);
        let homes = QueueHomes::new(directory.clone());
        let (requests, requested) = mpsc::channel(TASK_REQUESTS_MAX);
        let source = ReadyTaskSource::new(directory.clone(), requests);
        let matching = Matching::start(homes.clone(), Arc::new(source), matching_limits(config));
        let (led, newly_led) = mpsc::channel(LEADERSHIPS_MAX);
        let dispatcher = EffectDispatcher::new(DispatcherParts {
            tasks: tasks.clone(),
            directory: directory.clone(),
            queries: queries.clone(),
            matching: matching.clone(),
            led,
        });
        let options = raft_options(config, files, peers.identity().clone());
        let groups = Groups::open(options, dispatcher.clone(), peers.clone())
            .await
            .inspect_err(|_| matching.stop())
            .with_context(|| format!("data_dir: cannot open {}", config.data_dir.display()))?;
        let options = RouterOptions {
            groups: groups.clone(),
            tasks: tasks.clone(),

            hooks: queries,
            reservations: PollerReservations::new(directory.clone(), matching.clone()),
            directory,
        };
        let server = Server::new(options, metadata).inspect_err(|_| matching.stop())?;
        let router = server.router.clone();
        tasks.spawn("proposals of matching", TaskProposer::new(router.clone(), tasks.clone()).run(requested));
        tasks.spawn("counts of running tasks", count_running_tasks(router.clone(), matching.clone()));
        tasks.spawn("signs of workers", listen_to_workers(router.clone(), matching.clone(), server.alarms()));
        let processed = Batches::new(router.clone(), config.batches.clone());
        let batches = Arc::new(move |shard, changed| processed.clone().process(shard, changed).boxed());
        let archive = CurrentArchive::new(server.clone(), archive_storage, config.archive.delay, memory_bytes);
        let (uploading, config) = (archive.clone(), Arc::new(config.clone()));
        let callbacks = CallbackSender::new(router.clone(), config.clone());
        let nexus = NexusSender::new(router.clone(), matching.clone(), config.clone());
        let context = LeaderContext {
            router: router.clone(),
            alarms: server.alarms(),
            matching: matching.clone(),
            callbacks,
            nexus: nexus.clone(),
            batches,
            archive: Arc::new(move |shard, flushed| uploading.clone().upload(shard, flushed).boxed()),
            config,
        };
        tasks.spawn("leaderships", lead_shards(context, tasks.clone(), newly_led));
        Ok(Self { groups, peers, router, server, matching, archive, dispatcher, homes, nexus, tasks })
    }

    fn follower(&self, node_id: u64) -> Arc<Follower> {
        let own = self.peers.node(node_id).unwrap_or_default();
        let source = backup::Source::new(self.peers.connector().clone(), vec![own.peer_address]);
        Follower::new(self.server.clone(), self.tasks.clone(), source, self.archive.clone())
    }

    /// Stops all parts and waits until the stores are closed, which happens when their last user is dropped.
    async fn shutdown(self, peer_server: PeerServer, held: Held) {
        self.tasks.shutdown(STOP_TIMEOUT).await;
        self.groups.shutdown().await;
        held.release(&self.server).await;
        peer_server.shutdown().await;
        self.matching.stop();
        let databases = self.groups.resources().databases.clone();
        drop(self);
        if timeout(STOP_TIMEOUT, databases.closed()).await.is_err() {
            tracing::debug!("the stores are still in use; they close with the process");
        }
    }

    /// Starts the shards, and the background tasks that follow a primary's backup and keep this cluster's own up to date. If a
    /// standby was promoted while this cluster was down, seals the cluster first, so that it acknowledges no write.
    async fn start(&self, plan: &Bootstrap, policy: &Arc<Follower>, source_keys: Keys) -> anyhow::Result<()> {
        self.tasks
            .spawn("shards from the backup", backup::rebuild_own_shards(self.server.clone(), source_keys.clone()));
        let is_new = !self.groups.has_data(SYSTEM_SHARD);
        let on_open = || {
            self.dispatcher.configure_all();
            policy.follow_stored();
        };
        bootstrap(&self.server, plan, &on_open).await?;
        self.matching.open();
        self.tasks.spawn("standby", backup::follow(self.server.clone(), source_keys));
        policy.start(is_new).await
    }
}

fn matching_limits(config: &Config) -> matching::Limits {
    matching::Limits::with_namespace_limits(config.frontend.namespace_queues, config.frontend.namespace_pollers)
}

fn raft_options(config: &Config, files: Files, identity: Arc<Identity>) -> RaftOptions {
    RaftOptions {
        identity,
        data_dir: config.data_dir.clone(),
        raft: config.raft.clone(),
        storage: StorageConfig {
            disk_reserve_bytes: storage::reserve_on(&config.data_dir, config.storage.disk_reserve_bytes),
            table_files: files.tables,
            log_tails: u64::from(config.data_shards) + 1,
            background_jobs: storage::background_jobs(std::thread::available_parallelism().map_or(1, usize::from)),
            ..config.storage.clone()
        },
        binary: everstep_raft::Binary::of_build(&format!(
            "{} {}",
            everstep_base::version::VERSION,
            everstep_base::version::commit()
        )),
    }
}

/// Returns this node and the configured peers.
fn known_nodes(config: &Config, metadata: &NodeMetadata) -> Vec<state::Node> {
    let others = config.peers.iter().filter(|peer| peer.id != config.node_id);
    let others =
        others.map(|peer| state::Node { node_id: peer.id, peer_address: peer.address.clone(), ..Default::default() });
    std::iter::once(metadata.node.clone()).chain(others).collect()
}

fn plan(config: &Config) -> Bootstrap {
    let first: BTreeSet<u64> = config.peers.iter().map(|peer| peer.id).chain([config.node_id]).collect();
    let voters = if config.join.is_empty() { first } else { BTreeSet::new() };
    let attributes = &config.bootstrap.search_attributes;
    let mut seeds = config.bootstrap.namespaces.clone();
    if seeds.is_empty() && !attributes.is_empty() {
        // Search attributes configured without a namespace belong to the `default` namespace.
        seeds.push(NamespaceSeed::named("default"));
    }
    let namespaces = seeds.into_iter().map(|seed| RegisterNamespaceRequest {
        namespace: seed.name,
        workflow_execution_retention_period: seed.retention.try_into().ok(),
        ..Default::default()
    });
    Bootstrap {
        cluster_id: config.cluster_id.clone(),
        data_dir: config.data_dir.clone(),
        member_file: None,
        data_shards: config.data_shards,
        voters,
        join: config.join.clone(),
        pods: Vec::new(),
        namespaces: namespaces.collect(),
        search_attributes: attributes
            .iter()
            .map(|(name, kind)| (name.clone(), kind.indexed_value_type() as i32))
            .collect(),
    }
}

/// Starts the configured listeners for metrics and the web UI.
async fn serve_operators(
    frontend: &Arc<Frontend>,
    files: Files,
    parts: &ApiParts,
    admin: Arc<AdminService>,
    certificates: &Certificates,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let config = &parts.config;
    let bind = async |name, address| -> anyhow::Result<Listener> {
        Ok(Listener::bind(name, address, files.operators).await?.with_tls(certificates.clients.clone()))
    };
    if let Some(address) = config.listen.metrics {
        let listener = bind("listen.metrics", address).await?;
        telemetry::exporter::serve(listener, stop.clone())?;
    }
    let services = pages::services(parts, frontend.clone(), admin, stop);
    if let Some(address) = config.listen.web {
        let listener = bind("listen.web", address).await?;
        web::serve(listener, services, config.web.clone(), stop.clone());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_address_is_advertised_with_the_peer_host() {
        let reached_at = |listens: &str, peer: &str| reachable_address(listens.parse().expect("an address"), peer);
        assert_eq!(reached_at("0.0.0.0:7233", "10.0.0.2:7234"), "10.0.0.2:7233");
        assert_eq!(reached_at("[::]:7233", "[fd00::2]:7234"), "[fd00::2]:7233");
        assert_eq!(reached_at("0.0.0.0:7233", "orders-2:7234"), "orders-2:7233");
        assert_eq!(reached_at("127.0.0.1:7233", "10.0.0.2:7234"), "127.0.0.1:7233");
    }
}
