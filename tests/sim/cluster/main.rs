//! Simulates clusters of whole nodes: the server's code from `node::run` down to RocksDB, on simulated time, in one thread.
//! See ../README.md.
//!
//! ```text
//!   scenarios ─► faults ─► world: what is broken now ◄── base::simulation ◄── the nodes, one runtime each (machines)
//!       └─► checks ─► operator, load, workers ── gRPC over net ──────────────► the nodes ─► bucket
//! ```
//!
//! Each seed needs a process of its own, in which mad-turmoil replaces the operating system's randomness and clocks.

mod bucket;
mod checks;
mod customers;
mod faults;
mod load;
mod machines;
mod net;
mod operator;
mod scenarios;
mod site;
mod workers;
mod world;

use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use everstep_base::simulation::Safeguard;
use mimalloc as _;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

/// Deterministic simulation of clusters of whole nodes.
#[derive(Parser)]
struct Options {
    #[command(flatten)]
    seeds: sim::seeds::Options,
    /// Runs the nodes without a safeguard, to see whether the simulation finds the fault.
    #[arg(long)]
    without: Option<Safeguard>,
}

fn main() -> ExitCode {
    let Options { seeds, without } = Options::parse();
    let name = without.and_then(|safeguard| safeguard.to_possible_value());
    let arguments = Vec::from_iter(name.map(|name| format!("--without={}", name.get_name())));
    sim::seeds::run(&seeds, &arguments, || {
        let seed = seeds.seed;
        simulate(seed, seeds.trace, without);
        let (violation, digest, summary) =
            world::with(|world| (world.violation.take(), world.digest.0, world.summary()));
        let Some(sim::Violation { invariant, what }) = violation else {
            println!("seed {seed} digest {digest:016x} ({summary})");
            return ExitCode::SUCCESS;
        };
        println!("seed {seed}: VIOLATION: {invariant}: {what} ({summary})");
        println!("repeat it with: scripts/sim cluster {seed} --trace {}", arguments.concat());
        ExitCode::FAILURE
    })
}

fn simulate(seed: u64, trace: bool, without: Option<Safeguard>) {
    std::thread::spawn(move || end_busy_loop(seed));
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    world::install(seed, trace, without);
    bucket::install(seed);
    log_nodes(trace);
    std::panic::set_hook(Box::new(|panic| world::panicked(panic.to_string())));
    // A new thread derives its seeds for hash maps and the like from this seed.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    let ended = thread.spawn(move || machines::run(scenarios::of_seed(seed))).expect("a thread starts").join();
    assert!(ended.is_ok() || world::with(|world| world.violation.is_some()));
}

/// Ends the process if a step takes a minute of real time. Simulated time stands still while a task loops without a pause.
fn end_busy_loop(seed: u64) {
    loop {
        let steps = machines::STEPS.load(Ordering::Relaxed);
        std::thread::sleep(Duration::from_secs(60));
        if machines::STEPS.load(Ordering::Relaxed) == steps {
            println!("seed {seed}: VIOLATION: progress: a task loops without a pause");
            std::process::exit(1);
        }
    }
}

/// Prints the nodes' logs in a traced run, as far as `RUST_LOG` wants them.
fn log_nodes(trace: bool) {
    let filter = EnvFilter::new(std::env::var("RUST_LOG").unwrap_or_else(|_| "everstep=info".into()));
    let stamp: fn(&mut Writer<'_>) -> std::fmt::Result =
        |line| world::with(|world| write!(line, "{:>9.3}s n{}", world.now.as_secs_f64(), world.current));
    // Built in every run, because building it draws random numbers.
    let logs = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(false)
        .log_internal_errors(false)
        .with_timer(stamp)
        .finish();
    if trace {
        tracing::subscriber::set_global_default(logs).expect("it is the first subscriber");
    }
}
