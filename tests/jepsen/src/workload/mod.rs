//! The client workloads. Each has a file here and a checker in `checker`.
//!
//! A session is one logical client, which Jepsen calls a process. It sends one request at a time, to its own node
//! first. After an unknown outcome it retries the same request on the next node, as an SDK does.

mod accounts;
mod batches;
mod chains;
mod children;
pub mod limits;
pub mod nexus;
mod register;
pub mod rollout;
mod schedules;
pub mod sdk;
mod session;
mod signals;
mod steps;
mod timers;
pub mod troubles;
mod updates;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

pub use chains::CONTINUED;
use clap::ValueEnum;
use parking_lot::Mutex;
pub use session::{Session, Tasks, start_request};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::client::{self, Client};
use crate::cluster::Cluster;
use crate::history::Recorder;
use crate::shards::Shards;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// Signals and reads on every shard through every node.
    Signals,
    /// Start, describe and terminate on few workflow ids.
    Register,
    /// Activities, answered twice, late or never.
    Steps,
    /// Timers.
    Timers,
    /// Updates.
    Updates,
    /// Transfers between accounts by signals from workflow to workflow.
    Accounts,
    /// Child workflows.
    Children,
    /// Runs that continue as new.
    Chains,
    /// Schedules.
    Schedules,
    /// Batch operations.
    Batches,
    /// Synchronous and asynchronous Nexus operations.
    Nexus,
    /// A roll-out of a worker deployment version, with 1,000 open workflows.
    Rollout,
    /// Workflows and activities under concurrency limits.
    Limits,
    /// Workers that hold activities through all faults and then die, and a hook.
    Troubles,
}

impl Workload {
    pub fn name(self) -> &'static str {
        match self {
            Self::Signals => "signals",
            Self::Register => "register",
            Self::Steps => "steps",
            Self::Timers => "timers",
            Self::Updates => "updates",
            Self::Accounts => "accounts",
            Self::Children => "children",
            Self::Chains => "chains",
            Self::Schedules => "schedules",
            Self::Batches => "batches",
            Self::Nexus => nexus::NAME,
            Self::Rollout => "rollout",
            Self::Limits => limits::NAME,
            Self::Troubles => troubles::NAME,
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::value_variants().iter().copied().find(|workload| workload.name() == name)
    }

    pub fn start(self, context: &Arc<Context>, clients: &mut JoinSet<()>) {
        match self {
            Self::Signals => signals::start(context, clients),
            Self::Register => register::start(context, clients),
            Self::Steps => steps::start(context, clients),
            Self::Timers => timers::start(context, clients),
            Self::Updates => updates::start(context, clients),
            Self::Accounts => accounts::start(context, clients),
            Self::Children => children::start(context, clients),
            Self::Chains => chains::start(context, clients),
            Self::Schedules => schedules::start(context, clients),
            Self::Batches => batches::start(context, clients),
            Self::Nexus => nexus::start(context, clients),
            Self::Rollout => rollout::start(context, clients),
            Self::Limits => limits::start(context, clients),
            Self::Troubles => troubles::start(context, clients),
        }
    }
}

/// A workflow run to include in the final reads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Known {
    pub workload: &'static str,
    pub key: String,
    pub run_id: String,
}

/// What all clients of a run share.
pub struct Context {
    pub cluster: Arc<Cluster>,
    pub recorder: Arc<Recorder>,
    /// The initial members. Each session has one of these nodes as its own.
    pub nodes: Vec<u64>,
    pub shards: Shards,
    pub stop: CancellationToken,
    pub seed: u64,
    /// Multiplies the pauses between operations.
    pub pace: f64,
    next_process: AtomicU32,
    known: Mutex<Vec<Known>>,
}

impl Context {
    pub fn new(cluster: Arc<Cluster>, recorder: Arc<Recorder>, shards: Shards, seed: u64, pace: f64) -> Arc<Self> {
        Arc::new(Self {
            nodes: cluster.ids(),
            cluster,
            recorder,
            shards,
            stop: CancellationToken::new(),
            seed,
            pace,
            next_process: AtomicU32::new(100),
            known: Mutex::default(),
        })
    }

    /// Returns a client for every node, including past and future members.
    pub fn clients(&self, deadline: Duration) -> Vec<(u64, Client)> {
        self.cluster
            .everybody()
            .into_iter()
            .map(|node| (node, client::connect(&self.cluster, node, deadline)))
            .collect()
    }

    /// A client of each member.
    pub fn members(&self, deadline: Duration) -> Vec<(u64, Client)> {
        let clients = self.clients(deadline);
        let members = self.cluster.ids();
        clients.into_iter().filter(|(node, _)| members.contains(node)).collect()
    }

    /// Returns the process number of a node's worker. Numbers below 100 are reserved for workers.
    pub fn worker_process(&self, node: u64) -> u32 {
        u32::try_from(node).unwrap_or_default()
    }

    pub fn new_process(&self) -> u32 {
        self.next_process.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a run to the final reads.
    pub fn remember(&self, workload: &'static str, key: &str, run_id: &str) {
        let known = Known { workload, key: key.into(), run_id: run_id.into() };
        self.known.lock().push(known);
    }

    pub fn known(&self) -> Vec<Known> {
        let mut known = self.known.lock().clone();
        known.sort();
        known.dedup();
        known
    }

    /// Sleeps for `pause`, scaled by `--pace`. Returns false if the run ends meanwhile.
    pub async fn pause(&self, pause: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(pause.mul_f64(self.pace)) => true,
            () = self.stop.cancelled() => false,
        }
    }
}
