//! `everstep server --config everstep.toml`: runs one node in this process.

use std::path::{Path, PathBuf};

use clap::Subcommand;

use super::stop::{self, Hangup};
use super::{options, start_dev};
use crate::config::Config;
use crate::version;
use crate::{node, telemetry};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct Args {
    /// Configuration file; `everstep config docs` describes every key.
    #[arg(long, short = 'c', value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    dynamic: options::Dynamic,
    /// Stop when standard input ends, so that the node does not outlive its supervisor.
    #[arg(long)]
    stop_on_stdin_eof: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Run a development server in one process, with the flags of `temporal server start-dev`.
    StartDev(Box<start_dev::Args>),
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    if let Some(Command::StartDev(args)) = args.command {
        return start_dev::run(*args).await;
    }
    let file = args.config.expect("clap requires it without a subcommand");
    let mut config = Config::load(&file)?;
    let warnings = args.dynamic.apply(&mut config)?;
    config.validate()?;
    telemetry::init(&config.log)?;
    log_start(&file, &config);
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let stop = stop::on_signals(Hangup::Ignored)?;
    if args.stop_on_stdin_eof {
        stop::on_stdin_eof(&stop);
    }
    node::run(config, stop).await
}

/// Logs the version, the data directory and the addresses, which operators look for first.
fn log_start(file: &Path, config: &Config) {
    let full = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string();
    let listen = &config.listen;
    tracing::info!(
        version = version::VERSION,
        commit = version::COMMIT,
        formats = version::own_formats(),
        config = full(file),
        data = full(&config.data_dir),
        cluster = config.cluster_id,
        node = config.node_id,
        api = %listen.api,
        peer = %listen.peer,
        web = listen.web.map(tracing::field::display),
        http = listen.http.map(tracing::field::display),
        metrics = listen.metrics.map(tracing::field::display),
        advertised = config.advertised_peer_address(),
        "starting"
    );
}
