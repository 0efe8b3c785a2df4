//! The `sim` binary: runs several seeds in parallel, and prints the shortest list of steps that leads to the first
//! violation. See README.md.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use parking_lot::Mutex;
use sim::coverage::Coverage;
use sim::ops::OpName;
use sim::{Trial, shrink};
use statemachine::Format;

#[derive(Parser)]
#[command(about = "Deterministic simulation of the core")]
struct Options {
    /// The first seed.
    #[arg(default_value_t = 1)]
    seed: u64,
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Starts no more seeds after this many seconds.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Number of steps per seed.
    #[arg(long, default_value_t = 20_000)]
    steps: usize,
    /// Number of seeds to run in parallel; by default, the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Runs each seed twice and compares the digests.
    #[arg(long)]
    twice: bool,
    /// Prints everything that happens.
    #[arg(long)]
    trace: bool,
    /// Continues with the next seed after a violation, and prints one line for each.
    #[arg(long)]
    survey: bool,
    /// Prints a violation at once, without searching for a shorter list of steps.
    #[arg(long)]
    keep_whole: bool,
}

#[derive(Default)]
struct Total {
    seeds: u64,
    ops: u64,
    violations: u64,
    coverage: Coverage,
}

impl Total {
    fn print(&self, took: Duration) {
        let heads = Format::ALL.map(|format| format!("{:>20}", format!("format {}", format.number())));
        println!("{:<24}{}", "accepted / refused", heads.concat());
        for &op in OpName::ALL {
            let counts = Format::ALL.map(|format| self.coverage.count(op, format));
            let cells = counts.map(|count| format!("{:>20}", format!("{} / {}", count.accepted, count.refused)));
            println!("{:<24}{}", format!("{op:?}"), cells.concat());
        }
        let rate = self.ops as f64 / took.as_secs_f64() * 60.0;
        let (seeds, ops, seconds) = (self.seeds, self.ops, took.as_secs_f64());
        println!("{seeds} seeds, {ops} ops in {seconds:.1} s: {rate:.0} ops a minute, {} violations", self.violations);
    }
}

/// State shared by the threads.
struct Run {
    options: Options,
    next: AtomicU64,
    stop: AtomicBool,
    total: Mutex<Total>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    let started = Instant::now();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = options.jobs.unwrap_or(cores).max(1);
    if !options.keep_whole {
        std::panic::set_hook(Box::new(|_| {})); // Panics are reported as violations.
    }
    let run =
        Run { next: AtomicU64::new(options.seed), stop: AtomicBool::new(false), total: Mutex::default(), options };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| run.work(started));
        }
    });
    let total = run.total.into_inner();
    total.print(started.elapsed());
    ExitCode::from(u8::from(total.violations > 0))
}

impl Run {
    /// Runs one seed after the other until all are done, the time is over, or an invariant is violated.
    fn work(&self, started: Instant) {
        let options = &self.options;
        let end = options.seed.saturating_add(options.seeds);
        let limit = options.seconds.map(Duration::from_secs);
        while !self.stop.load(Ordering::Relaxed) && limit.is_none_or(|limit| started.elapsed() < limit) {
            let seed = self.next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return;
            }
            self.one(&Trial::of_seed(seed, options.steps));
        }
    }

    fn one(&self, trial: &Trial) {
        let options = &self.options;
        let verdict = if options.trace { trial.run_traced() } else { trial.run() };
        let twice = || !options.twice || trial.run().result.ok() == verdict.result.as_ref().ok().copied();
        let (seed, steps) = (trial.seed, trial.steps.len());
        let (said, violation, wrong) = match &verdict.result {
            Ok(digest) if twice() => (format!("seed {seed} digest {digest:016x} ({} ops)", verdict.ops), None, false),
            Ok(_) => (format!("seed {seed}: VIOLATION: the second run has another digest"), None, true),
            Err(violation) => {
                let told = format!("seed {seed}: VIOLATION after {} of {steps} steps: {violation}", verdict.steps);
                (told, Some(violation), true)
            }
        };
        let mut text = verdict.trace.iter().chain([&said]).map(String::as_str).collect::<Vec<_>>().join("\n");
        if wrong && !options.survey {
            self.stop.store(true, Ordering::Relaxed);
        }
        if let Some(violation) = violation.filter(|_| !options.survey && !options.keep_whole) {
            let (short, violation) = shrink::shrink(trial, violation);
            text += &format!("\nshortest list of steps found ({}):\n", short.steps.len());
            for line in short.run_traced().trace {
                text += &format!("  {line}\n");
            }
            text += &format!("{violation}\nrepeat it with: scripts/sim {seed} --steps {steps}");
        }
        println!("{text}");
        let mut total = self.total.lock();
        total.seeds += 1;
        total.ops += verdict.ops;
        total.violations += u64::from(wrong);
        total.coverage.add(&verdict.coverage);
    }
}
