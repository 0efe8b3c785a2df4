//! The command line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::cluster::Geography;
use crate::nemesis::Kind;
use crate::nemesis::plan::{self, Order, Step};
use crate::workload::Workload;
use crate::workload::sdk::Language;

/// Runs Everstep clusters under faults and checks what clients saw. Exit codes: 0 pass, 1 violation, 2 harness failure
/// (the run proves nothing).
#[derive(Parser)]
#[command(name = "jep")]
pub struct Options {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Starts a cluster, runs clients while injecting faults, checks the results, and writes a report.
    Run(Box<Run>),
    /// Runs the checkers again on the files of a run.
    Check { folder: PathBuf },
    /// Prints the faults that a run with these options would inject.
    Plan(Box<Run>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum NetMode {
    /// TCP proxies of the harness; needs no root.
    Proxy,
    /// A network namespace with nftables for each node. Needs root, and cannot delay packets.
    Netns,
}

#[derive(Args, Clone)]
pub struct Run {
    /// The `everstep` binary under test.
    #[arg(long, value_name = "PATH", default_value = "target/debug/everstep")]
    pub everstep: PathBuf,
    /// The workloads that clients run.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [
        Workload::Signals, Workload::Register, Workload::Steps, Workload::Timers, Workload::Updates,
        Workload::Accounts, Workload::Children, Workload::Chains])]
    pub workload: Vec<Workload>,
    /// Kinds of faults to choose from; `none` for none.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Kind::Kill, Kind::Pause, Kind::Isolate])]
    pub nemesis: Vec<Kind>,
    /// No faults at all.
    #[arg(long, conflicts_with = "nemesis")]
    pub calm: bool,
    /// Combine every other fault with a fault of another kind, where the two can be undone independently.
    #[arg(long)]
    pub combine: bool,
    /// Seconds of load.
    #[arg(long, default_value_t = 60)]
    pub time: u64,
    /// Inject this many faults, however long that takes. The load still lasts at least `--time`.
    #[arg(long, value_name = "NUMBER")]
    pub faults: Option<usize>,
    /// Treat slow failovers after `kill` and `restart` as violations. Needs the workload `signals`, a release build and
    /// a quiet machine.
    #[arg(long, conflicts_with = "combine")]
    pub failover_limits: bool,
    /// Seed of the fault schedule and of the clients' random choices.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    pub nodes: u64,
    #[command(flatten)]
    pub geography: Geography,
    #[arg(long, value_enum, default_value_t = NetMode::Proxy)]
    pub net: NetMode,
    /// Multiplies the pauses between the clients' operations.
    #[arg(long, default_value_t = 1.0)]
    pub pace: f64,
    /// Take snapshots and purge logs early, so that lagging followers need snapshots.
    #[arg(long)]
    pub small_logs: bool,
    /// Keep a continuous backup in a faulty store. After the run, restore this many random points in time, and recover
    /// node 1.
    #[arg(long, value_name = "NUMBER")]
    pub restores: Option<usize>,
    /// Keep a standby cluster. At the end of the load, kill all nodes, promote the standby, and compare both clusters.
    #[arg(long, conflicts_with_all = ["tls", "restores"])]
    pub disaster: bool,
    /// Start the nodes with this released binary. Under the load and the faults, upgrade them, grow to three times the nodes and
    /// twelve shards, and remove the oldest nodes again.
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["tls", "disaster"])]
    pub grow_from: Option<PathBuf>,
    /// Use mTLS on all ports.
    #[arg(long, conflicts_with_all = ["sdk", "sdk_go"])]
    pub tls: bool,
    /// A Python interpreter with the Temporal SDK installed. Adds real SDK workers and clients, one process per node.
    #[arg(long, value_name = "PYTHON")]
    pub sdk: Option<PathBuf>,
    /// The binary built from `tests/jepsen/sdk/go`. Adds Go SDK workers and clients, with or without `--sdk`.
    #[arg(long, value_name = "PROGRAM")]
    pub sdk_go: Option<PathBuf>,
    /// Connect SDK workers through a TCP load balancer, instead of each directly to its node.
    #[arg(long)]
    pub balanced: bool,
    /// The folder in which each run creates its own subfolder.
    #[arg(long, value_name = "DIR", default_value = "jepsen-runs")]
    pub out: PathBuf,
    /// Keep the nodes' data after a pass, too.
    #[arg(long)]
    pub keep: bool,
}

impl Run {
    /// The faults, in order.
    pub fn steps(&self) -> Vec<Step> {
        let kinds = self.kinds();
        let order = if self.combine { Order::Combined } else { Order::OneByOne };
        match self.faults {
            Some(number) => plan::steps(self.seed, &kinds, self.nodes, order).take(number).collect(),
            None => plan::plan(self.seed, Duration::from_secs(self.time), &kinds, self.nodes, order),
        }
    }

    /// Returns the SDKs to run, each with its interpreter or binary.
    pub fn sdks(&self) -> Vec<(Language, &Path)> {
        let python = self.sdk.as_deref().map(|python| (Language::Python, python));
        let go = self.sdk_go.as_deref().map(|program| (Language::Go, program));
        python.into_iter().chain(go).collect()
    }

    /// Returns those of `checker::all` that must compare something in this run.
    pub fn required_checkers(&self) -> Vec<&'static str> {
        let fed = |workload: &Workload| match workload {
            Workload::Signals => vec!["signals", "reads", "dates"],
            other => vec![other.name()],
        };
        let sdks = self.sdks().into_iter().map(|(language, _)| language.checker());
        self.workload.iter().flat_map(fed).chain(["closes", "lists", "digests"]).chain(sdks).collect()
    }

    pub fn kinds(&self) -> Vec<Kind> {
        if self.calm { Vec::new() } else { self.nemesis.clone() }
    }
}
