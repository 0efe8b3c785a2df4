//! `everstep server start-dev`: accepts the flags of `temporal server start-dev`, so that SDKs can run this binary
//! through a link named `temporal`.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Context;
use everstep_base::config::{Config, address, at_home};

use super::dev::{self, FrontPorts, Plan};
use super::ignored::Ignored;
use super::options;

/// If a flag is repeated, the last value wins, as in the Temporal CLI.
#[derive(clap::Args)]
#[command(args_override_self = true)]
pub(super) struct Args {
    /// Port of the gRPC API.
    #[arg(long, short = 'p', default_value_t = 7233)]
    port: u16,
    /// IP address to listen on.
    #[arg(long, default_value = "127.0.0.1", value_parser = address::ip)]
    ip: IpAddr,
    /// Port of the HTTP API. Default: no HTTP API.
    #[arg(long)]
    http_port: Option<u16>,
    /// Port of the web UI. Default: --port + 1000.
    #[arg(long)]
    ui_port: Option<u16>,
    /// IP address of the web UI. Default: the value of --ip.
    #[arg(long, value_parser = address::ip)]
    ui_ip: Option<IpAddr>,
    #[command(flatten)]
    web: options::Web,
    /// Disable the web UI.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = false)]
    headless: bool,
    /// Port of the Prometheus metrics endpoint. Default: any free port.
    #[arg(long)]
    metrics_port: Option<u16>,
    /// Keep the data in the directory FILE.everstep. Default: a temporary directory that is deleted at exit.
    #[arg(long, short = 'f', value_name = "FILE")]
    db_filename: Option<PathBuf>,
    #[command(flatten)]
    seeds: options::Seeds,
    #[command(flatten)]
    dynamic: options::Dynamic,
    #[command(flatten)]
    logs: options::Logs,
    #[command(flatten)]
    ignored: Ignored,
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let mut config = Config::default();
    args.seeds.apply(&mut config);
    args.web.apply(&mut config);
    args.logs.apply(&mut config);
    let mut warnings = args.dynamic.apply(&mut config)?;
    warnings.extend(args.ignored.warnings);
    let ports = FrontPorts {
        ip: args.ip,
        web_ip: args.ui_ip.unwrap_or(args.ip),
        api: args.port,
        web: (!args.headless).then(|| args.ui_port.unwrap_or(dev::above(args.port, 1000))),
        http: args.http_port,
        admin: None,
        metrics: args.metrics_port,
    };
    let directory = args.db_filename.map(|mut path| {
        path.as_mut_os_string().push(".everstep");
        at_home(path)
    });
    let directory = directory.transpose().context("--db-filename")?;
    dev::run_plan(Plan {
        nodes: 1,
        directory,
        ports,
        config,
        geography: Default::default(),
        restart: false,
        tls: false,
        warnings,
    })
    .await
}
