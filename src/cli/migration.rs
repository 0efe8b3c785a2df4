//! `everstep import` and `everstep export`: move a namespace between this cluster and another server, through their API
//! ports.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Subcommand;
use everstep_base::client::{ApiConnector, KeyFlag, TlsFlags};
use everstep_base::output::Output;
use everstep_migration::{self as migration, Concessions, Direction, FINISH_RATE, Migration, Report, Server};

use super::confirm::Confirm;

/// Requests per second to a source that is still serving.
const COPY_RATE: u32 = 500;

/// The flags of the other server, which have the same meaning for both commands.
trait Remote: clap::Args {
    const FLAG: &str;

    fn connector(&self) -> anyhow::Result<(&str, ApiConnector)>;
}

macro_rules! remote {
    ($name:ident, $flag:literal, $variable:literal) => {
        #[derive(clap::Args)]
        pub(super) struct $name {
            /// Address of the other server's gRPC API.
            #[arg(long = $flag, value_name = "HOST:PORT")]
            remote: String,
            /// Connect to it with TLS. Its other TLS flags imply this.
            #[arg(long = concat!($flag, "-tls"))]
            remote_tls: bool,
            /// Trust the CA certificates in this file (PEM) for it, instead of the operating system's.
            #[arg(long = concat!($flag, "-tls-ca"), value_name = "FILE")]
            remote_tls_ca: Option<PathBuf>,
            /// Client certificate for it (PEM).
            #[arg(long = concat!($flag, "-tls-cert"), value_name = "FILE", requires = "remote_tls_key")]
            remote_tls_cert: Option<PathBuf>,
            /// Private key of that certificate (PEM).
            #[arg(long = concat!($flag, "-tls-key"), value_name = "FILE", requires = "remote_tls_cert")]
            remote_tls_key: Option<PathBuf>,
            /// Name that its certificate must contain. Default: the host in its address.
            #[arg(long = concat!($flag, "-tls-name"), value_name = "NAME")]
            remote_tls_name: Option<String>,
            /// API key or token for it.
            #[arg(long = concat!($flag, "-api-key"), value_name = "KEY", env = $variable, hide_env_values = true)]
            remote_api_key: Option<String>,
        }

        impl Remote for $name {
            const FLAG: &str = $flag;

            fn connector(&self) -> anyhow::Result<(&str, ApiConnector)> {
                let tls = TlsFlags {
                    tls_ca: self.remote_tls_ca.clone(),
                    tls_cert: self.remote_tls_cert.clone(),
                    tls_key: self.remote_tls_key.clone(),
                    tls_name: self.remote_tls_name.clone(),
                };
                let uses_tls =
                    self.remote_tls || tls.tls_ca.is_some() || tls.tls_cert.is_some() || tls.tls_name.is_some();
                let new = if uses_tls { ApiConnector::with_tls } else { ApiConnector::new };
                Ok((&self.remote, new(&tls, &KeyFlag { api_key: self.remote_api_key.clone() })?))
            }
        }
    };
}

remote!(Source, "from", "EVERSTEP_FROM_API_KEY");
remote!(Target, "to", "EVERSTEP_TO_API_KEY");

/// This cluster, and the namespace.
#[derive(clap::Args)]
struct Own {
    /// Name of the namespace.
    #[arg(long, short)]
    namespace: String,
    /// Address of this cluster's gRPC API.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7233")]
    address: String,
    #[command(flatten)]
    tls: TlsFlags,
    #[command(flatten)]
    key: KeyFlag,
}

impl Own {
    async fn connect(&self, rate: Option<u32>) -> anyhow::Result<Server> {
        Server::connect(&self.address, &ApiConnector::new(&self.tls, &self.key)?, &self.namespace, rate).await
    }
}

#[derive(clap::Args)]
struct Servers<R: Remote> {
    #[command(flatten)]
    remote: R,
    #[command(flatten)]
    own: Own,
    /// Maximum requests per second to the source; a run takes about two. Default: 500, and 2000 for `finish` and `undo`.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Let `finish` and `undo` go on although an earlier request to Temporal was not answered. If a proxy passes that request on
    /// after its deadline, it can pause a schedule, repeat its times, or close or reopen a task queue.
    #[arg(long)]
    trust_deadlines: bool,
    /// Let `finish` and `undo` go on although an earlier one has named something as uncertain. Pass it once you have seen to that.
    /// They then also resume a schedule whose scheduler's history cannot be read.
    #[arg(long)]
    acknowledge_uncertain: bool,
    /// Let a schedule with a limit skip the times of a pause on Temporal that cannot start at once. Later times get their actions.
    #[arg(long)]
    let_schedules_skip: bool,
    /// Let `finish` and `undo` set the limits of task queues on Temporal: to close or reopen the queues of pending activities, or
    /// to export limits. Nobody else may set one meanwhile, because Temporal could lose it unnoticed.
    #[arg(long)]
    replace_queue_limits: bool,
}

impl<R: Remote> Servers<R> {
    async fn connect(&self, is_own: bool, rate: Option<u32>) -> anyhow::Result<Server> {
        let mut server = if is_own { self.own.connect(rate).await? } else { self.connect_remote(rate).await? };
        server.trusts_deadlines = self.trust_deadlines && !is_own;
        server.acknowledges_uncertain = self.acknowledge_uncertain;
        server.lets_schedules_skip = self.let_schedules_skip;
        server.replaces_queue_limits = self.replace_queue_limits;
        Ok(server)
    }

    async fn connect_remote(&self, rate: Option<u32>) -> anyhow::Result<Server> {
        let connected = async {
            let (address, connector) = self.remote.connector()?;
            Server::connect(address, &connector, &self.own.namespace, rate).await
        };
        // Errors name the flags of this cluster's connection, which have a prefix for the other server.
        connected.await.map_err(|error| {
            let (text, flag) = (format!("{error:#}"), R::FLAG);
            let hint = if text.contains("unauthorized") { format!("; see --{flag}-api-key") } else { String::new() };
            anyhow::anyhow!(
                "{}{hint}",
                text.replace("--tls", &format!("--{flag}-tls")).replace("--api-key", &format!("--{flag}-api-key"))
            )
        })
    }

    async fn source(&self, direction: Direction, default_rate: u32) -> anyhow::Result<Server> {
        self.connect(direction == Direction::Export, Some(self.rate.unwrap_or(default_rate))).await
    }

    async fn migration(&self, direction: Direction, default_rate: u32) -> anyhow::Result<std::sync::Arc<Migration>> {
        let source = self.source(direction, default_rate).await?;
        Migration::new(source, self.connect(direction == Direction::Import, None).await?, direction).await
    }
}

#[derive(Subcommand)]
enum Step<R: Remote> {
    /// List what would be moved and what would be refused. Only reads.
    Check(Servers<R>),
    /// Copy the namespace while the source serves it. Run it as often as you like.
    Copy(Servers<R>),
    /// Copy the rest, and hand the namespace over to the target.
    ///
    /// Stop the workers and clients of a Temporal source first, or point them at the target. An Everstep source is sealed
    /// by this command.
    Finish {
        #[command(flatten)]
        servers: Servers<R>,
        /// Finish although open workflows, schedules or other things are refused. They stay behind, but a
        /// schedule may move with the loss that is named.
        #[arg(long)]
        leave_refused: bool,
        /// Finish an export to Temporal although activities are running. They start again there.
        #[arg(long)]
        restart_activities: bool,
        /// Finish an export to Temporal although schedules have running workflows. Their next ones may start beside those.
        #[arg(long)]
        overlap_schedules: bool,
        /// Shorten an import's pause: take all workers of a process for stopped once one of its workflow workers has. If one
        /// goes on, its activities run on both sides.
        #[arg(long)]
        workers_stop_together: bool,
        /// Finish an import although the task queues of pending activities stay open, as before Temporal 1.31 or without
        /// --replace-queue-limits, or an attempt that needs heartbeats is running. A worker that is only too busy to poll then
        /// runs them on Temporal too.
        #[arg(long)]
        busy_workers_stopped: bool,
        /// Finish an import although activities time out during the wait for Temporal's workers.
        #[arg(long)]
        let_activities_time_out: bool,
        /// Finish although the seal does not reach a node or the continuous backup of an Everstep source. A cluster that is
        /// recovered from that node, or restored from that backup, serves the namespace beside the target.
        #[arg(long)]
        allow_partial_seal: bool,
    },
    /// Compare both sides, run by run.
    ///
    /// Exits with code 1 if they differ, or if it cannot tell whether the move has done harm.
    Verify {
        #[command(flatten)]
        servers: Servers<R>,
        /// Exit with code 0 although some runs are uncertain, such as those with an activity that is still running. They are
        /// still named.
        #[arg(long)]
        allow_uncertain: bool,
    },
    /// Delete the target's copy, and let the source go on. Possible until `finish` has handed the namespace over.
    Undo {
        #[command(flatten)]
        servers: Servers<R>,
        /// Only reopen the source, without asking the target. Workflows run twice if the target still serves them.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(clap::Args)]
pub(super) struct ImportArgs {
    #[command(subcommand)]
    command: ImportCommand,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum ImportCommand {
    #[command(flatten)]
    Step(Step<Source>),
    /// Import history files into a new namespace, in which they can be read and searched.
    Files {
        /// JSON from Temporal's CLI or Web UI, exports of Temporal Cloud, or folders with such files.
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        #[command(flatten)]
        own: Own,
    },
}

#[derive(clap::Args)]
pub(super) struct ExportArgs {
    #[command(subcommand)]
    step: Step<Target>,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn import(args: ImportArgs) -> anyhow::Result<ExitCode> {
    let report = match args.command {
        ImportCommand::Step(step) => run(step, Direction::Import).await?,
        ImportCommand::Files { paths, own } => migration::files::import(&own.connect(None).await?, &paths).await?,
    };
    print(args.output, &report)
}

pub(super) async fn export(args: ExportArgs) -> anyhow::Result<ExitCode> {
    print(args.output, &run(args.step, Direction::Export).await?)
}

async fn run<R: Remote>(step: Step<R>, direction: Direction) -> anyhow::Result<Report> {
    let done = |result: &str| Report::default().conclude(result, "");
    match step {
        Step::Check(servers) => servers.migration(direction, COPY_RATE).await?.check().await,
        Step::Copy(servers) => servers.migration(direction, COPY_RATE).await?.copy().await,
        Step::Verify { servers, allow_uncertain } => {
            servers.migration(direction, COPY_RATE).await?.verify(allow_uncertain).await
        }
        Step::Finish {
            servers,
            leave_refused,
            restart_activities,
            overlap_schedules,
            workers_stop_together,
            busy_workers_stopped,
            let_activities_time_out,
            allow_partial_seal,
        } => {
            let concessions = Concessions {
                leave_refused,
                restart_activities,
                overlap_schedules,
                workers_stop_together,
                busy_workers_stopped,
                let_activities_time_out,
                allow_partial_seal,
            };
            servers.migration(direction, FINISH_RATE).await?.finish(concessions).await
        }
        Step::Undo { servers, force: true, confirm } => {
            let source = servers.source(direction, FINISH_RATE).await?;
            confirm.ask(&format!(
                "{source} will serve {:?} again. Its workflows run twice if the target serves them too.\n",
                source.namespace
            ))?;
            migration::reopen_by_force(&source).await.map(|()| done("The source is open, and its schedules run."))
        }
        Step::Undo { servers, force: false, confirm } => {
            let advice =
                "`undo` needs both servers; `temporal operator namespace delete` removes a copy without its source";
            let migration = servers.migration(direction, FINISH_RATE).await.context(advice)?;
            let runs = migration.check_undo().await?;
            confirm.ask(&format!(
                "This deletes the namespace {:?} at the target, with all {runs} runs of workflows and all else in it, \
                 including whatever was started there.\n",
                servers.own.namespace
            ))?;
            Ok(done(match migration.undo().await? {
                true => "The copy is deleted, and the source goes on.",
                false => "The copy is deleted. The source stays closed, because it has another target.",
            }))
        }
    }
}

fn print(output: Output, report: &Report) -> anyhow::Result<ExitCode> {
    output.print(&report.text(), &serde_json::to_value(report)?)?;
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
