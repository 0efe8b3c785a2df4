//! Command line: parses flags, loads the configuration, sets up logging and signals, then runs a node, the supervisor
//! of `dev`, or a client of a running cluster. The server's own logic never belongs here.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use everstep_base::output::{Output, print};
use everstep_base::version;
use everstep_node as node;
use serde_json::json;

mod archive;
mod backup;
mod bench;
mod cluster;
mod concurrency;
mod config;
mod confirm;
mod connection;
pub mod dev;
mod encryption;
mod health;
mod hook;
mod ignored;
mod init;
mod inspect;
mod key;
mod migration;
mod namespace;
mod nexus;
mod nodes;
mod options;
mod quarantine;
mod server;
mod standby;
mod start_dev;
mod stop;
mod table;
mod tls;
mod trouble;

/// Version of the Temporal server that Everstep behaves like.
const TEMPORAL_SERVER: &str = "1.31.2";
/// Version of the Temporal CLI whose `server start-dev` flags are accepted.
const TEMPORAL_CLI: &str = "1.8.2";

/// Exit code of a node that was removed from its cluster (EX_CONFIG), so that systemd does not start it again.
const REMOVED: u8 = 78;

/// Durable execution that speaks Temporal's gRPC API: one binary, no database.
#[derive(Parser)]
#[command(name = "everstep", disable_version_flag = true, propagate_version = false, max_term_width = 100)]
struct Cli {
    /// Print the version.
    #[arg(long, short = 'v', short_alias = 'V', alias = "V")]
    version: bool,
    /// Exit at once when the process that has started this one is gone.
    #[arg(long, hide = true)]
    exit_on_stdin_eof: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node of a cluster, or a development server (`start-dev`).
    Server(server::Args),
    /// Create or restore a cluster on running nodes whose data directories are empty.
    ///
    /// Waits until every node in `peers`, or every pod, reports that it has no data. Changes nothing if the nodes already have a
    /// cluster.
    Init(init::Args),
    /// Run a development cluster on this machine, behind one address.
    Dev(Box<dev::Args>),
    /// Show the state of a running cluster, or change its members.
    Cluster(cluster::Args),
    /// Back up a running cluster to a directory or an S3 bucket, and restore it to a point in time.
    Backup(backup::Args),
    /// Make keys that encrypt backups and archives, and rotate them.
    Encryption(encryption::Args),
    /// Verify a namespace's archive of closed workflows, and erase or prune what it should no longer hold.
    Archive(archive::Args),
    /// Keep a second cluster up to date from the continuous backup, and switch to it.
    ///
    /// A standby answers reads and serves the web UI, but gives out no task and fires no timer until it is promoted.
    Standby(standby::Args),
    /// Move a namespace from Temporal into this cluster, with its open workflows.
    ///
    /// Run `check`, then `copy` while the source serves, then `finish`. Every step can be interrupted and run again. Exit
    /// code 1: the step failed, something was refused, or `verify` found a difference.
    Import(Box<migration::ImportArgs>),
    /// Move a namespace from this cluster to Temporal or to another Everstep cluster, with its open workflows.
    ///
    /// The steps and the exit codes are those of `import`.
    Export(Box<migration::ExportArgs>),
    /// Benchmark any server that implements Temporal's API.
    Bench(Box<everstep_bench::Args>),
    /// Inject faults into a cluster under load, and report what its clients saw.
    ///
    /// Exit code 0: nothing was lost, duplicated or rejected. Exit code 1: something was, or the cluster did not
    /// recover. Exit code 2: the test could not run, or a fault could not be injected.
    ///
    /// Ctrl-C ends the current fault and prints the report.
    Chaos(Box<everstep_chaos::Args>),
    /// Show a stopped node's stored data: Raft logs, workflow runs and table sizes.
    Inspect(inspect::Args),
    /// Exit with 0 if a node serves clients. For the health checks of containers.
    Health(health::Args),
    /// Change settings without a restart, validate a configuration file, or print the reference.
    Config(config::Args),
    /// Create, renew and rotate a cluster's CA and TLS certificates.
    Tls(tls::Args),
    /// Create, list and revoke API keys for clients.
    Key(key::Args),
    /// Show and set a namespace's quotas, and apply its retention to closed workflows.
    Namespace(namespace::Args),
    /// Limit how many workflows or activities run at once, in total and for each fairness key.
    Concurrency(concurrency::Args),
    /// Say what a workflow is waiting for, and why it is stuck.
    Explain(trouble::ExplainArgs),
    /// List the workflows that make no progress, grouped by their reasons.
    Attention(trouble::AttentionArgs),
    /// Run failed workflows again from the steps that made them fail. No completed step runs again.
    Resume(trouble::ResumeArgs),
    /// Start a workflow or call a URL when workflows end, or stay in trouble.
    Hook(hook::Args),
    /// Show and set the namespaces that may call a Nexus endpoint.
    Nexus(nexus::Args),
    /// List and release quarantined workflows, schedules, activities and batch operations.
    ///
    /// If no replica can apply a log entry, because of a bug in Everstep or because the entry exceeds
    /// `limits.entry_steps`, only the affected workflow (or schedule, activity or batch operation) is stopped: it is
    /// quarantined.
    ///
    /// You can still describe, list, read, terminate and delete a quarantined workflow. Other requests to it are
    /// rejected. Its timers, its tasks and messages from other workflows wait until you release it.
    Quarantine(quarantine::Args),
    /// Print a completion script for your shell.
    Completion {
        /// Shell to generate the script for.
        #[arg(value_enum, ignore_case = true)]
        shell: Shell,
    },
    /// Write the man pages of all commands to a directory.
    Man {
        /// Output directory, which must exist.
        folder: PathBuf,
    },
    /// Print the version.
    Version(Output),
}

/// Templates and compose files set the TLS variables to an empty string to mean "no TLS", so such a variable counts as unset.
fn without_empty_tls_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| {
        name.to_string_lossy().starts_with("EVERSTEP_TLS_")
            && std::env::var_os(name).is_some_and(|value| value.is_empty())
    };
    command
        .mut_args(|arg| if arg.get_env().is_some_and(is_empty) { arg.env(None) } else { arg })
        .mut_subcommands(without_empty_tls_variables)
}

pub fn main() -> ExitCode {
    let mut command = without_empty_tls_variables(Cli::command());
    let parsed = Cli::from_arg_matches_mut(&mut command.get_matches_mut());
    let cli = parsed.unwrap_or_else(|error| error.format(&mut command).exit());
    // A server would keep it for ever.
    drop(command);
    if cli.exit_on_stdin_eof {
        stop::on_stdin_eof(|| everstep_storage::fatal::exit(1));
    }
    let command = if cli.version { Some(Command::Version(Output::default())) } else { cli.command };
    let Some(command) = command else {
        eprintln!("everstep: missing command, such as `server` or `dev` (see --help)");
        return ExitCode::from(2);
    };
    match run(command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("everstep: {}", everstep_base::output::printable_lines(&format!("{error:#}")));
            if error.is::<node::Removed>() { ExitCode::from(REMOVED) } else { ExitCode::FAILURE }
        }
    }
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start threads")?;
    let is_node = matches!(command, Command::Server(_) | Command::Dev(_));
    let work = Box::pin(async {
        let done = match command {
            Command::Server(args) => server::run(args).await,
            Command::Init(args) => init::run(args).await,
            Command::Dev(args) => dev::run(*args).await,
            Command::Cluster(args) => return cluster::run(args).await,
            Command::Bench(args) => bench::run(*args).await,
            Command::Backup(args) => backup::run(args).await,
            Command::Encryption(args) => encryption::run(args).await,
            Command::Archive(args) => return archive::run(args).await,
            Command::Standby(args) => return standby::run(args).await,
            Command::Import(args) => return Box::pin(migration::import(*args)).await,
            Command::Export(args) => return Box::pin(migration::export(*args)).await,
            Command::Inspect(args) => inspect::run(&args),
            Command::Config(args) => return config::run(&args).await,
            Command::Health(args) => health::run(args).await,
            Command::Concurrency(args) => concurrency::run(args).await,
            Command::Explain(args) => trouble::explain(args).await,
            Command::Attention(args) => trouble::attention(args).await,
            Command::Resume(args) => trouble::resume(args).await,
            Command::Hook(args) => hook::run(args).await,
            Command::Tls(args) => tls::run(args),
            Command::Key(args) => key::run(args).await,
            Command::Namespace(args) => namespace::run(args).await,
            Command::Nexus(args) => nexus::run(args).await,
            Command::Quarantine(args) => quarantine::run(args).await,
            Command::Completion { shell } => complete(shell),
            Command::Man { folder } => {
                clap_mangen::generate_to(Cli::command(), &folder).with_context(|| folder.display().to_string())
            }
            Command::Version(output) => {
                let json = json!({ "version": version::VERSION, "commit": version::commit(), "formats": version::own_formats() });
                output.print(&format!("{}\n", version(&binary())), &json)
            }
            Command::Chaos(args) => {
                return Ok(everstep_chaos::run(*args, stop::on_signals(stop::Hangup::Stops)?).await);
            }
        };
        done.map(|()| ExitCode::SUCCESS)
    });
    let result = if is_node { runtime.block_on(work) } else { runtime.block_on(everstep_objectstore::patiently(work)) };
    runtime.shutdown_timeout(Duration::from_secs(2));
    result
}

fn complete(shell: Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), binary(), &mut script);
    print(&String::from_utf8(script)?)
}

/// Returns the file name under which this binary was invoked.
fn binary() -> String {
    let path = std::env::args_os().next().map(std::path::PathBuf::from).unwrap_or_default();
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

fn version(binary: &str) -> String {
    let own = version::VERSION;
    if binary.starts_with("temporal") {
        format!("temporal version {TEMPORAL_CLI} (Server {TEMPORAL_SERVER}, Everstep {own})")
    } else {
        let (commit, formats) = (version::commit(), version::own_formats());
        format!(
            "everstep version {own} (commit {commit}, data formats {formats}, behaves as Temporal Server {TEMPORAL_SERVER})"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_has_help() {
        fn check(command: &clap::Command) {
            for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
                assert!(argument.get_help().is_some(), "{} --{}", command.get_name(), argument.get_id());
            }
            command.get_subcommands().for_each(check);
        }
        Cli::command().debug_assert();
        check(&Cli::command());
    }

    #[test]
    fn flags_that_sdk_test_suites_pass_are_accepted() {
        let lines = [
            "temporal server start-dev --port 7000 --namespace default --ip 127.0.0.1 --log-format pretty --log-level warn \
             --dynamic-config-value frontend.enableServerVersionCheck=false --headless",
            "temporal server start-dev -n a -n b --ui-port 9000 --http-port 7243 --db-filename x.db \
             --sqlite-pragma journal_mode=WAL --search-attribute Key=Keyword --ui-codec-endpoint http://x \
             --dynamic-config-value=history.rps=7000 --metrics-port 9100 --ui-ip 127.0.0.1 -p 7233 -f y.db",
            "temporal server start-dev --headless=true --log-config=false --ui-disable-news-fetch --log-format JSON -o json \
             --env prod --env-file a --profile b --config-file c --disable-config-file --disable-config-env --color never \
             --time-format iso --command-timeout 0s --client-connect-timeout 5s --no-json-shorthand-payloads \
             --ui-asset-path d --ui-public-path /e",
            "everstep dev --nodes 3 --db DIR --port 7233 --ui-port 8233 --http-port 7243 --no-restart --namespace a",
            "everstep server --config everstep.toml --stop-on-stdin-eof",
            "everstep server --config everstep.toml --managed --probe [::]:9234 --probe-metrics --quorum-wait 86400",
            "everstep init --config everstep.toml --restore s3://backups/orders --to 2026-03-01T09:30:00Z --frozen",
            "everstep cluster replace 3 4 --no-wait --address 127.0.0.1:1",
            "everstep cluster remove 3 --timeout 90",
            "everstep cluster join 3 --timeout 2m",
            "everstep cluster transfer 2 any",
            "everstep cluster drain 2 --undo",
            "everstep cluster survive region --leaders eu-west,eu-central",
            "everstep standby promote --force --yes",
            "everstep dev --locations eu.a,us.a,ap.a --round-trip 40ms --backup DIR",
            "everstep chaos --schedule kill-leaders --seconds 30 --seed 7 --json",
            "everstep key create ci --permission default:write,orders:read --expires 90d",
            "everstep nexus allow payments orders billing",
            "everstep namespace limits orders --requests 100 --stored-bytes 20GiB",
            "everstep cluster audit --since 2h --max 50",
            "everstep cluster refuse 2 1907",
            "everstep quarantine release order-7 -n shop --discard-messages",
            "everstep quarantine release --all",
            "everstep version",
            "everstep -V",
            "everstep completion bash",
            "everstep cluster status --output json",
            "everstep cluster status --json --address 127.0.0.1:1,127.0.0.1:2 --address 127.0.0.1:3",
        ];
        for line in lines {
            if let Err(error) = Cli::try_parse_from(line.split_whitespace()) {
                panic!("{line}: {error}");
            }
        }
        for line in
            ["everstep server", "everstep dev --nodes 0", "everstep dev --search-attribute A=B", "everstep nothing"]
        {
            assert!(Cli::try_parse_from(line.split_whitespace()).is_err(), "{line}");
        }
    }

    #[test]
    fn the_version_line_depends_on_the_binary_name() {
        assert!(version("temporal-v1.8.2").starts_with("temporal version 1.8.2 (Server 1.31.2"));
        assert!(version("everstep").starts_with("everstep version "));
    }
}
