//! `everstep chaos`: injects faults into a running cluster under load, and checks that clients lose nothing.
//!
//! ```text
//!   load ── start, signal 1..n ──► any node's API ◄── worker (plain gRPC)     every request is retried
//!   schedule (seed) ─► cluster: kill -9, SIGSTOP, SIGTERM by pid │ transfer, drain, partition by the admin API
//!   verify ── histories of every node ──► lost, duplicated or different events?
//!   journal ─► report: calls, failures, unknown outcomes and the longest pause, for each fault
//! ```
//!
//! This module reaches the server only through the API and the admin service, and never sends a signal to
//! a process that is not a node. `tests/cluster` uses the same load.

mod calls;
mod cluster;
mod journal;
mod load;
mod report;
mod schedule;
mod verify;
mod worker;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
pub use calls::Site;
use cluster::Cluster;
use everstep_base::boxed;
use everstep_base::client::{ApiConnector, KeyFlag, TlsFlags};
use everstep_base::config::PeerTls;
use everstep_base::output::Output;
pub use journal::Journal;
pub use load::{Load, Record};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use report::{End, InjectedFault, Report, Verdict};
use schedule::{FAULT_INTERVAL_MIN, Faults, Schedule};
use tokio_util::sync::CancellationToken;
pub use verify::{Violation, all as verify};
pub use worker::Worker;

/// Time without faults at the beginning and at the end of the load.
const QUIET_TIME: Duration = Duration::from_secs(2);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Exit codes of `everstep chaos`, besides 0 for success.
const VIOLATION: u8 = 1;
const COULD_NOT_RUN: u8 = 2;

/// Inject faults into a running cluster under load, and check that no acknowledged request is lost.
///
/// Exit code 0: nothing was lost, duplicated or refused. 1: something was, or the cluster did not recover. 2: the test
/// could not run, or a fault could not be injected. Ctrl-C ends the current fault and prints the report.
#[derive(clap::Args)]
pub struct Args {
    /// Peer address of any node; the other nodes are discovered from it. Repeat the flag or separate addresses with
    /// commas.
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "EVERSTEP_PEER_ADDRESS",
        default_value = "127.0.0.1:7234"
    )]
    address: Vec<String>,
    #[command(flatten)]
    tls: TlsFlags,
    #[command(flatten)]
    key: KeyFlag,
    /// Faults to inject.
    #[arg(long, value_enum, default_value = "mix")]
    schedule: Schedule,
    /// How long to keep injecting faults, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Seed for the sequence of faults. Default: a random seed, which the report shows.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of concurrent clients. Each client runs one workflow at a time.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=1000))]
    clients: u16,
    /// Existing namespace in which to run the test workflows.
    #[arg(long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    output: Output,
}

/// Runs the test and prints its report. Cancelling `stop` ends the current fault and then the test.
#[boxed]
pub async fn run(args: Args, stop: CancellationToken) -> ExitCode {
    match run_test(&args, &stop).await {
        Ok(report) => {
            match args.output.is_json() {
                true => println!("{:#}", report.json()),
                false => print!("{}", report.text()),
            }
            match report.verdict() {
                Verdict::Pass => ExitCode::SUCCESS,
                Verdict::Violation => ExitCode::from(VIOLATION),
                Verdict::Incomplete => ExitCode::from(COULD_NOT_RUN),
            }
        }
        Err(error) => {
            eprintln!("everstep chaos: {error:#}");
            ExitCode::from(COULD_NOT_RUN)
        }
    }
}

async fn run_test(args: &Args, stop: &CancellationToken) -> anyhow::Result<Report> {
    let seed = args.seed.unwrap_or_else(|| rand::random_range(1..1_000_000));
    let mut cluster = Cluster::find(&args.address, args.tls.connector(Some(&PeerTls::default().name))?).await?;
    cluster.wait_until_healthy().await.context("before the first fault")?;
    let faults = args.schedule.faults(seed, cluster.possible_faults()).map_err(anyhow::Error::msg)?;
    let site = Arc::new(Site {
        addresses: cluster.api_addresses().into_values().collect(),
        namespace: args.namespace.clone(),
        queue: format!("chaos-{}", uuid::Uuid::new_v4().simple()),
        try_for: ATTEMPT_TIMEOUT,
        connector: ApiConnector::new(&args.tls, &args.key)?,
    });
    let journal = Arc::new(Journal::default());
    let worker = Worker::start(&site, &journal)?;
    let load = Load::start(&site, usize::from(args.clients), &journal)?;
    let began = Instant::now();
    let (injected, end) = inject(&mut cluster, faults, args, seed, began, stop).await;
    tokio::time::sleep(QUIET_TIME).await;
    let records = load.stop().await;
    let ended = Instant::now();
    let full = journal.is_full();
    ensure!(!full, "too many calls to record; use fewer --seconds");
    let violations = verify::all(&records, &site, &cluster.api_addresses()).await?;
    worker.stop();
    let entries = journal.take();
    ensure!(!entries.is_empty(), "no call was answered");
    Ok(Report {
        schedule: clap::ValueEnum::to_possible_value(&args.schedule)
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default(),
        seed,
        nodes: cluster.nodes.len(),
        began,
        ended,
        workflows: records.len(),
        faults: injected,
        end,
        entries,
        violations,
    })
}

async fn inject(
    cluster: &mut Cluster,
    faults: Faults,
    args: &Args,
    seed: u64,
    began: Instant,
    stop: &CancellationToken,
) -> (Vec<InjectedFault>, End) {
    let mut random = StdRng::seed_from_u64(!seed);
    let mut injected = Vec::new();
    tokio::time::sleep(QUIET_TIME).await;
    for fault in faults {
        if stop.is_cancelled() {
            return (injected, End::Interrupted);
        }
        let from = Instant::now();
        let what = match cluster.inject(fault, random.random(), stop).await {
            Ok(what) => what,
            Err(error) => return (injected, End::NotInjected(format!("{error:#}"))),
        };
        // A process takes a moment to end after a signal.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let recovered = cluster.wait_until_healthy().await;
        if !args.output.is_json() {
            eprintln!("{:>6.1} s  {what}", (from - began).as_secs_f64());
        }
        injected.push(InjectedFault { what, from, to: Instant::now() });
        if let Err(error) = recovered {
            return (injected, End::NotRecovered(format!("{error:#}")));
        }
        tokio::select! {
            () = tokio::time::sleep(FAULT_INTERVAL_MIN) => {}
            () = stop.cancelled() => {}
        }
        if began.elapsed() >= Duration::from_secs(args.seconds) {
            break;
        }
    }
    (injected, End::Done)
}
