//! `everstep server --config everstep.toml`: runs one node in this process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use everstep_base::config::{Bootstrap, Config, duration};
use everstep_base::{telemetry, version};
use everstep_node as node;
use everstep_node::managed;

use super::stop::{self, Hangup};
use super::{options, start_dev};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct Args {
    /// Configuration file; `everstep config docs` describes every key.
    #[arg(long, short = 'c', value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// With an empty data directory, found a cluster without waiting for `everstep init`: for a single container, or a first try.
    /// Has no effect with `join`, or if the member file or the backup storage shows that the cluster has existed.
    #[arg(long, env = "EVERSTEP_INIT")]
    init: bool,
    #[command(flatten)]
    dynamic: options::Dynamic,
    #[command(flatten)]
    member_file: MemberFile,
    /// Stop when standard input is closed, so that the node does not outlive its supervisor.
    #[arg(long)]
    stop_on_stdin_eof: bool,
    /// Ignore the `[bootstrap]` section, so that deleted namespaces and search attributes are not created again.
    #[arg(long, hide = true)]
    skip_bootstrap: bool,
    #[command(flatten)]
    kubernetes: Kubernetes,
    #[command(subcommand)]
    command: Option<Command>,
}

/// Options for Kubernetes. They are flags rather than configuration keys because during a rollout all pods share the
/// configuration files, including pods that run an earlier version.
#[derive(clap::Args)]
struct Kubernetes {
    /// Run as a pod of the Helm chart. `join` must list all nodes. The node delays its stop while a quorum needs it, and
    /// empties a data directory that belongs to a removed node.
    #[arg(long)]
    managed: bool,
    /// Serve the readiness probe /ready at this address, without TLS.
    #[arg(long, value_name = "IP:PORT", requires = "managed")]
    probe: Option<SocketAddr>,
    /// Also serve /metrics at the --probe address. Needs `listen.metrics` in the configuration.
    #[arg(long, requires = "probe")]
    probe_metrics: bool,
    /// Maximum time to keep serving after SIGTERM while a shard would lose its quorum without this node.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration::parse_argument, requires = "managed")]
    quorum_wait: Duration,
    /// With --managed: names or peer addresses of pods that are no members and cannot answer, as after a recovery. No pod
    /// waits for them, and they refuse to start.
    #[arg(long, value_name = "PODS", value_delimiter = ',', env = "EVERSTEP_FENCED_PODS")]
    fenced_pods: Vec<String>,
    /// Region of this node. With --zone, it is the default for `location` in the configuration.
    #[arg(long, value_name = "NAME", env = "EVERSTEP_REGION")]
    region: Option<String>,
    /// Zone of this node. Without --region, its region is called `default`.
    #[arg(long, value_name = "NAME", env = "EVERSTEP_ZONE")]
    zone: Option<String>,
}

impl Kubernetes {
    /// Returns the location that the flags name. A pod's variables are empty if its machine has no such label.
    fn location(&self) -> Option<String> {
        let [region, zone] = [&self.region, &self.zone].map(|name| name.as_deref().filter(|name| !name.is_empty()));
        // A label may contain dots, but the first dot of a location ends its region.
        let region = region.map(|name| name.replace('.', "-"));
        match zone {
            Some(zone) => Some(format!("{}.{zone}", region.as_deref().unwrap_or("default"))),
            None => region,
        }
    }
}

#[derive(Subcommand)]
enum Command {
    /// Run a development server in one process, with the flags of `temporal server start-dev`.
    StartDev(Box<start_dev::Args>),
}

#[derive(clap::Args, Default)]
pub(crate) struct MemberFile {
    /// File by which a node of a cluster notices that its data directory was set back. Keep it on another disk.
    /// Default: the configuration file's name, with `.member` instead of `.toml`.
    #[arg(long, value_name = "FILE", env = "EVERSTEP_MEMBER_FILE")]
    member_file: Option<PathBuf>,
}

impl MemberFile {
    pub(crate) fn or_beside(&self, config: &Path) -> PathBuf {
        let mut beside = config.as_os_str().to_owned();
        // Several nodes may have configurations such as `everstep.1` and `everstep.2`.
        if config.extension().is_some_and(|extension| extension == "toml") {
            beside = config.with_extension("").into();
        }
        beside.push(".member");
        self.member_file.clone().unwrap_or(beside.into())
    }
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    if let Some(Command::StartDev(args)) = args.command {
        return start_dev::run(*args).await;
    }
    let file = args.config.expect("clap requires it without a subcommand");
    let mut config = Config::load(&file)?;
    let warnings = args.dynamic.apply(&mut config)?;
    config.location = config.location.or_else(|| args.kubernetes.location());
    if args.skip_bootstrap {
        config.bootstrap = Bootstrap::default();
    }
    config.validate()?;
    config.check_doors().with_context(|| file.display().to_string())?;
    telemetry::init(&config.log)?;
    log_start(&file, &config);
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let stop = stop::on_signals(Hangup::Ignored)?;
    if args.stop_on_stdin_eof {
        let stop = stop.clone();
        stop::on_stdin_eof(move || stop.cancel());
    }
    let member_file = args.member_file.or_beside(&file);
    let Kubernetes { managed, probe, probe_metrics, quorum_wait, fenced_pods, .. } = args.kubernetes;
    match managed {
        true => {
            managed::run(config, managed::Options { file, probe, probe_metrics, quorum_wait, fenced_pods }, stop).await
        }
        false => node::run(config, node::Options { file, member_file: Some(member_file), init: args.init }, stop).await,
    }
}

/// Logs the version, the data directory and the addresses, which operators look for first.
fn log_start(file: &Path, config: &Config) {
    let full = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string();
    let listen = &config.listen;
    tracing::info!(
        version = version::VERSION,
        commit = version::commit(),
        formats = version::own_formats(),
        config = full(file),
        data = full(&config.data_dir),
        cluster = config.cluster_id,
        node = config.node_id,
        location = config.location,
        api = %listen.api,
        peer = %listen.peer,
        web = listen.web.map(tracing::field::display),
        http = listen.http.map(tracing::field::display),
        metrics = listen.metrics.map(tracing::field::display),
        advertised = config.advertised_peer_address(),
        "starting"
    );
}
