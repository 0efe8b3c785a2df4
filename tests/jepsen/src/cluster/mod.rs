//! A cluster of real `everstep server` processes, which the harness starts, kills, pauses and restarts. The harness
//! reads their status over direct connections, which its network faults do not affect.
//!
//! ```text
//!   folder/node-1/{everstep.toml, log, data/}   folder/node-2/…   one process each
//!   clients ──► api port, through the Net      harness ──► peer port (admin), directly
//! ```

mod another;
mod geography;
mod growth;
mod layout;
mod logs;
mod members;
mod operator;
mod ordinary;
mod process;
mod standby;
pub mod status;
mod tls;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

pub use another::STRANGER;
use anyhow::Context;
pub use geography::Geography;
pub use growth::install;
pub use layout::Addresses;
use parking_lot::Mutex;
use process::Process;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::net::Net;
use crate::net::links::Links;
use crate::net::netns::Namespaces;
use crate::net::proxy::Proxy;

/// Settings of the cluster under test.
#[derive(Debug, Clone)]
pub struct Plan {
    pub everstep: PathBuf,
    pub folder: PathBuf,
    pub nodes: u64,
    /// Nodes that may join later.
    pub spares: u64,
    /// Whether the spares are a second site, which is the standby of the first.
    pub two_sites: bool,
    pub geography: Geography,
    pub netns: bool,
    /// Whether the nodes run with `clock/shim.c` preloaded, so that their clocks can be shifted.
    pub clocks: bool,
    /// The kind of file system that holds each node's data.
    pub disk: crate::disk::Kind,
    /// Whether nodes take snapshots and purge their logs early, so that lagging followers need snapshots.
    pub small_logs: bool,
    /// The nodes keep a continuous backup in the folder.
    pub backup: bool,
    pub tls: bool,
    /// Whether worker deployment versions are drained, and can be deleted, within seconds.
    pub drains_versions: bool,
}

/// An error that means the cluster failed to do something in time. It counts as a violation, not as a harness failure.
#[derive(Debug)]
pub struct Stuck(pub String);

impl std::fmt::Display for Stuck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Stuck {}

pub struct Cluster {
    plan: Plan,
    pub net: Net,
    pub tls: tls::Tls,
    /// Held during a fault, which restarts its nodes, and by others that end nodes.
    pub turn: tokio::sync::Mutex<()>,
    /// Keeps the proxies alive: a proxy stops listening when dropped.
    _proxies: Vec<Proxy>,
    /// All past, current and future members.
    nodes: BTreeMap<u64, Node>,
    members: Mutex<BTreeSet<u64>>,
    spares: Mutex<VecDeque<u64>>,
    /// Violations observed while injecting faults, as (node, description).
    complaints: Mutex<Vec<(u64, String)>>,
    /// Total simulated sleep of all machines. The host's real clock does not include it.
    slept_millis: AtomicI64,
}

struct Node {
    folder: PathBuf,
    addresses: Addresses,
    disk: Disk,
    process: tokio::sync::Mutex<Process>,
}

impl Cluster {
    /// Starts all nodes and waits until they respond.
    pub async fn start(plan: Plan) -> anyhow::Result<Arc<Self>> {
        let cluster = Self::prepare(plan).await?;
        cluster.start_all().await?;
        cluster.reach_goal().await?;
        if cluster.plan.two_sites {
            cluster.create_other_site().await?;
        }
        Ok(cluster)
    }

    /// Configures the nodes without starting them.
    pub async fn prepare(plan: Plan) -> anyhow::Result<Arc<Self>> {
        let members: BTreeSet<u64> = (1..=plan.nodes).collect();
        let spares: VecDeque<u64> = (1..=plan.spares).map(|spare| plan.nodes + spare).collect();
        let ids: Vec<u64> = members.iter().chain(&spares).copied().collect();
        if plan.clocks {
            layout::make_clocks(&plan.folder).await?;
        }
        let (net, addresses, proxies) = match plan.netns {
            true => {
                let namespaces = Namespaces::create(&ids).await?;
                let addresses = layout::in_namespaces(&ids, &namespaces);
                (Net::Netns(namespaces), addresses, Vec::new())
            }
            false => {
                let links = Arc::new(Links::with_delays(plan.geography.delays()));
                let (addresses, proxies) = layout::behind_proxies(&ids, &links).await?;
                (Net::Proxy(links), addresses, proxies)
            }
        };
        let mut nodes = BTreeMap::new();
        for (id, addresses) in addresses {
            let folder = plan.folder.join(format!("node-{id}"));
            fs_err::create_dir_all(&folder)?;
            fs_err::write(folder.join("everstep.toml"), layout::config(id, &plan, &addresses, &[]))?;
            let disk = Disk::prepare(plan.disk, &folder).with_context(|| format!("the disk of node {id}"))?;
            nodes.insert(id, Node { folder, addresses, disk, process: tokio::sync::Mutex::new(Process::new()) });
        }
        let (members, spares) = (Mutex::new(members), Mutex::new(spares));
        let (complaints, slept_millis) = (Mutex::default(), AtomicI64::new(0));
        let tls = tls::Tls::create(&plan).await?;
        Ok(Arc::new(Self {
            plan,
            net,
            tls,
            turn: Default::default(),
            _proxies: proxies,
            nodes,
            members,
            spares,
            complaints,
            slept_millis,
        }))
    }

    pub async fn start_all(&self) -> anyhow::Result<()> {
        for id in self.ids() {
            self.start_node(id).await?;
        }
        self.await_leaders(Duration::from_secs(60)).await
    }

    /// Returns the ids of the current members.
    pub fn ids(&self) -> Vec<u64> {
        self.members.lock().iter().copied().collect()
    }

    /// Returns the nodes of each region, or of each zone if there is one region.
    pub fn areas(&self) -> Vec<Vec<u64>> {
        self.plan.geography.areas()
    }

    /// Returns the ids of all past, current and future members.
    pub fn everybody(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Where clients reach a node.
    pub fn api(&self, node: u64) -> SocketAddr {
        self.nodes[&node].addresses.for_clients
    }

    /// Returns a node's direct peer address, which network faults do not affect.
    pub fn admin(&self, node: u64) -> SocketAddr {
        self.nodes[&node].addresses.peer
    }

    pub fn disk(&self, node: u64) -> &Disk {
        &self.nodes[&node].disk
    }

    /// Starts a process that is down.
    pub async fn start_node(&self, id: u64) -> anyhow::Result<()> {
        self.start_limited(id, None).await
    }

    /// Starts a stopped node, optionally with a limit on its open files.
    async fn start_limited(&self, id: u64, files: Option<u32>) -> anyhow::Result<()> {
        let node = &self.nodes[&id];
        let mut command = layout::command(id, &self.plan, &self.net, &node.folder, files);
        node.process.lock().await.start(&mut command, &node.folder).with_context(|| format!("node {id}"))
    }

    /// Sends SIGKILL to a node and waits for it to exit.
    pub async fn kill(&self, id: u64) -> anyhow::Result<()> {
        self.nodes[&id].process.lock().await.kill().await
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub async fn terminate(&self, id: u64) -> anyhow::Result<Duration> {
        let began = Instant::now();
        self.nodes[&id].process.lock().await.terminate().await.with_context(|| format!("node {id}"))?;
        Ok(began.elapsed())
    }

    pub async fn pause(&self, id: u64) -> anyhow::Result<()> {
        self.nodes[&id].process.lock().await.signal("STOP").await
    }

    pub async fn resume(&self, id: u64) -> anyhow::Result<()> {
        self.nodes[&id].process.lock().await.signal("CONT").await
    }

    /// Returns whether a node's process runs (or is paused), and is not being started or stopped.
    pub fn is_alive(&self, id: u64) -> bool {
        self.nodes[&id].process.try_lock().is_ok_and(|mut process| process.is_running())
    }

    /// Nodes whose process runs (or is paused).
    pub async fn alive(&self) -> Vec<u64> {
        let mut alive = Vec::new();
        for (&id, node) in &self.nodes {
            if node.process.lock().await.is_running() {
                alive.push(id);
            }
        }
        alive
    }

    /// Returns the nodes that exited without being asked to. Each exit is reported once.
    pub async fn unexpected_ends(&self) -> Vec<(u64, String)> {
        let mut ends = Vec::new();
        for (&id, node) in &self.nodes {
            ends.extend(node.process.lock().await.unexpected_end().map(|how| (id, how)));
        }
        ends
    }

    /// Waits for a node to exit by itself. Returns the time that took and the exit status.
    pub async fn await_end(&self, id: u64, patience: Duration) -> Option<(Duration, String)> {
        let began = Instant::now();
        while began.elapsed() < patience {
            if let Some(how) = self.nodes[&id].process.lock().await.unexpected_end() {
                return Some((began.elapsed(), how));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        None
    }

    /// Records a violation that the history checkers cannot see.
    pub fn complain(&self, node: u64, what: String) {
        self.complaints.lock().push((node, what));
    }

    pub fn complaints(&self) -> Vec<(u64, String)> {
        self.complaints.lock().clone()
    }

    pub fn data(&self, id: u64) -> PathBuf {
        self.nodes[&id].folder.join("data")
    }

    /// Returns the current length of a node's log file.
    pub fn log_end(&self, id: u64) -> u64 {
        fs_err::metadata(self.nodes[&id].folder.join("log")).map_or(0, |log| log.len())
    }

    /// Returns the lines that a node has logged since offset `from`.
    pub fn log_since(&self, id: u64, from: u64) -> Vec<String> {
        logs::since(&self.nodes[&id].folder.join("log"), from)
    }

    /// Sets the offset of a node's wall clock from the run's reference time, in milliseconds.
    pub fn set_clock(&self, id: u64, millis: i64) -> anyhow::Result<()> {
        layout::write_clock(&self.nodes[&id].folder, millis + self.slept_millis.load(Ordering::Relaxed))
    }

    /// Waits until each shard has a leader that is up and every replica is up.
    pub async fn await_leaders(&self, patience: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + patience;
        let mut seen = String::from("no node answers");
        while Instant::now() < end {
            if let Some(status) = self.status().await {
                let led = !status.shards.is_empty() && status.shards.iter().all(|shard| shard.leader != 0);
                if led && status.nodes.iter().all(|node| node.up) && status.shards.len() > 1 {
                    return Ok(());
                }
                let leaders: Vec<String> = status.shards.iter().map(|s| format!("{}: {}", s.shard, s.leader)).collect();
                let up = status.nodes.iter().filter(|node| node.up).count();
                seen = format!("{up} nodes up, leaders {}", leaders.join(", "));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(Stuck(format!("not every shard has a leader and every node is up after {patience:?}: {seen}")).into())
    }

    /// Returns the errors and panics in the nodes' logs.
    pub fn bad_log_lines(&self) -> Vec<String> {
        let lines = |(id, node): (&u64, &Node)| logs::bad_lines(*id, &node.folder.join("log"));
        self.nodes.iter().flat_map(lines).collect()
    }

    /// Stops all nodes, and keeps their data and logs.
    pub async fn stop(&self) {
        for node in self.nodes.values() {
            let _ended = node.process.lock().await.kill().await;
        }
        self.nodes.values().for_each(|node| node.disk.remove());
        if let Net::Netns(namespaces) = &self.net {
            namespaces.remove().await;
        }
    }
}
