//! `everstep dev`: runs a cluster on this machine. A single node runs in this process. With more nodes, this process is
//! a supervisor: it starts `everstep server` processes, restarts those that die, and forwards TCP connections to live
//! nodes.
//!
//! ```text
//!  client ──► :7233 ─┐                      ┌► node 1 (process, own ports, own directory)
//!  browser ─► :8233 ─┼─ balancer (TCP) ─────┼► node 2
//!  curl ────► :7243 ─┘                      └► node 3
//! ```
//! The nodes stop when their standard input is closed, so they never outlive the supervisor.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_backup::{self as backup, RestoreOptions};
use everstep_base::config::{Config, address, at_home, duration};
use everstep_base::telemetry;
use everstep_node as node;
use everstep_storage::identity;

use super::{options, stop};

mod balancer;
mod encryption;
mod fleet;
mod layout;
mod ready;
mod single;
mod supervisor;

use layout::Layout;

const NODES_MAX: u64 = 9;

#[derive(clap::Args)]
pub struct Args {
    /// Number of nodes. With more than one, each node runs in its own process. Default: 1, or one for each location.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    nodes: Option<u64>,
    /// Number of data shards of a new cluster. Default: 3.
    #[arg(long)]
    shards: Option<u32>,
    /// Sets `chaos_hide_replicas`.
    #[arg(long, hide = true, conflicts_with = "standby_of")]
    hide_replicas: bool,
    /// Locations of the nodes, such as eu.a,eu.b,eu.c for three zones of one region.
    #[arg(long, value_name = "REGION.ZONE", value_delimiter = ',')]
    locations: Vec<String>,
    /// Simulate this round trip between nodes in different regions, such as 40ms.
    #[arg(long, value_name = "TIME", value_parser = duration::parse, requires = "locations")]
    round_trip: Option<Duration>,
    /// Back up to this directory every second, so that a standby can follow.
    #[arg(long, value_name = "DIR")]
    backup: Option<String>,
    /// Let namespaces archive their closed workflows in this directory.
    #[arg(long, value_name = "DIR")]
    archive: Option<String>,
    /// How long a closed workflow waits before it is archived.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = duration::parse, requires = "archive")]
    archive_delay: Duration,
    /// Make a new cluster the standby of the cluster that backs up to this directory.
    #[arg(long, value_name = "DIR")]
    standby_of: Option<String>,
    /// File with the key that encrypts the backups of --backup and --standby-of, and the histories of --archive.
    #[arg(long = "key-file", value_name = "FILE")]
    key_files: Vec<PathBuf>,
    /// Keep the data in this directory. Default: a temporary directory that is deleted at exit.
    #[arg(long, value_name = "DIR")]
    db: Option<PathBuf>,
    /// IP address to listen on.
    #[arg(long, default_value = "127.0.0.1", value_parser = address::ip)]
    ip: IpAddr,
    /// Port of the gRPC API. The next port, if it is free, serves admin commands such as `everstep cluster`.
    #[arg(long, short = 'p', default_value_t = 7233)]
    port: u16,
    /// Port of the web UI. Default: --port + 1000.
    #[arg(long)]
    ui_port: Option<u16>,
    #[command(flatten)]
    web: options::Web,
    /// Disable the web UI.
    #[arg(long)]
    headless: bool,
    /// Port of the HTTP API. Default: --port + 10.
    #[arg(long)]
    http_port: Option<u16>,
    /// Use TLS on all ports, with certificates from a generated CA, and print connection instructions for clients.
    #[arg(long)]
    tls: bool,
    /// Do not restart nodes that die.
    #[arg(long)]
    no_restart: bool,
    #[command(flatten)]
    seeds: options::Seeds,
    #[command(flatten)]
    dynamic: options::Dynamic,
    #[command(flatten)]
    logs: options::Logs,
}

/// Ports that clients connect to. An absent port is not opened.
pub(super) struct FrontPorts {
    pub ip: IpAddr,
    pub web_ip: IpAddr,
    pub api: u16,
    pub web: Option<u16>,
    pub http: Option<u16>,
    /// Port for `everstep cluster`, forwarded to a node's peer port. Not opened if it collides with another configured
    /// port or is in use.
    pub admin: Option<u16>,
    /// Metrics port of a single node. In a larger cluster each node picks its own.
    pub metrics: Option<u16>,
}

impl FrontPorts {
    fn api(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.api)
    }

    fn web(&self) -> Option<SocketAddr> {
        self.web.map(|port| SocketAddr::new(self.web_ip, port))
    }

    fn http(&self) -> Option<SocketAddr> {
        self.http.map(|port| SocketAddr::new(self.ip, port))
    }

    fn admin(&self) -> Option<SocketAddr> {
        let is_unused = |port: &u16| ![self.web, self.http, self.metrics].contains(&Some(*port));
        self.admin.filter(is_unused).map(|port| SocketAddr::new(self.ip, port))
    }
}

pub(super) struct Plan {
    pub nodes: u64,
    /// Data directory. `None` means a temporary directory that is deleted at exit.
    pub directory: Option<PathBuf>,
    pub ports: FrontPorts,
    /// Settings shared by all nodes.
    pub config: Config,
    pub geography: Geography,
    pub restart: bool,
    pub tls: bool,
    /// Warnings about the flags, to be logged once logging is set up.
    pub warnings: Vec<String>,
}

/// Where the nodes pretend to be, and which cluster they follow.
#[derive(Default)]
pub(super) struct Geography {
    /// One for each node, or none.
    locations: Vec<String>,
    /// The backup storage of the primary, for a standby.
    standby_of: Option<String>,
}

/// Free disk space that a development node keeps in reserve. Smaller than a server's reserve, because a developer's
/// disk is often nearly full and the data is disposable.
const DISK_RESERVE_BYTES: u64 = 64 << 20;

/// Derives a default port by adding `distance` to `port`.
pub(super) fn above(port: u16, distance: u16) -> u16 {
    port.saturating_add(distance)
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let mut config = Config::default();
    args.seeds.apply(&mut config);
    args.web.apply(&mut config);
    args.logs.apply(&mut config);
    let warnings = args.dynamic.apply(&mut config)?;
    let ports = FrontPorts {
        ip: args.ip,
        web_ip: args.ip,
        api: args.port,
        web: (!args.headless).then(|| args.ui_port.unwrap_or(above(args.port, 1000))),
        http: Some(args.http_port.unwrap_or(above(args.port, 10))),
        admin: Some(above(args.port, 1)),
        metrics: None,
    };
    let restart = !args.no_restart;
    let directory = args.db.map(at_home).transpose().context("--db")?;
    let located = args.locations.len() as u64;
    let nodes = args.nodes.unwrap_or(located.max(1));
    ensure!(located == 0 || located == nodes, "--locations names {located} nodes, but --nodes is {nodes}");
    ensure!(nodes <= NODES_MAX, "--locations names more than {NODES_MAX} nodes");
    config.chaos_round_trip = args.round_trip.unwrap_or_default();
    config.chaos_hide_replicas = args.hide_replicas;
    config.data_shards = args.shards.unwrap_or(config.data_shards);
    config.raft.round_trip = config.chaos_round_trip;
    if let Some(storage) = args.backup {
        (config.backup.storage, config.backup.log_every) = (Some(storage), Duration::from_secs(1));
    }
    config.backup.key_files = args.key_files;
    // Otherwise the supervisor would keep restarting nodes that cannot read their keys.
    backup::Keys::read(&config.backup.key_files).context("--key-file")?;
    if let Some(storage) = args.archive {
        (config.archive.storage, config.archive.delay) = (Some(storage), args.archive_delay);
        config.archive.key_files.clone_from(&config.backup.key_files);
    }
    let geography = Geography { locations: args.locations, standby_of: args.standby_of };
    run_plan(Plan { nodes, directory, ports, config, geography, restart, tls: args.tls, warnings }).await
}

pub(super) async fn run_plan(mut plan: Plan) -> anyhow::Result<()> {
    plan.config.web.check()?;
    // Only --ip opens a development server to other machines.
    plan.config.insecure = true;
    plan.config.storage.disk_reserve_bytes = DISK_RESERVE_BYTES;
    telemetry::init(&plan.config.log)?;
    plan.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let stop = stop::on_signals(stop::Hangup::Stops)?;
    // Each forwarded connection needs two file descriptors, and the nodes inherit this process's limit.
    node::files::raise_limit();
    let layout = Layout::prepare(&plan)?;
    if let Some((primary, first)) = plan.geography.standby_of.as_deref().zip(layout.configs.first()) {
        create_standby(primary, first).await.context("--standby-of")?;
    }
    if plan.nodes == 1 { single::run(layout, stop).await } else { supervisor::run(plan, layout, stop).await }
}

/// Fills the first node's data directory from the primary's backup, unless an earlier start has filled it.
async fn create_standby(storage: &str, first: &Config) -> anyhow::Result<()> {
    if !identity::has_replicas(&first.data_dir)? {
        let options = RestoreOptions { standby: true, ..RestoreOptions::default() };
        backup::restore(&backup::open_existing(storage, backup::source_keys(&first.backup)?)?, options, first).await?;
    }
    Ok(())
}
