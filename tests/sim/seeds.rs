//! Runs the seeds of a simulation that needs a process for each.

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(clap::Args)]
#[group(skip)]
pub struct Options {
    /// The first seed.
    #[arg(default_value_t = 1)]
    pub seed: u64,
    /// Number of seeds to run, each in its own process.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// Number of seeds to run in parallel; by default, the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// Runs each seed twice and compares the digests.
    #[arg(long)]
    twice: bool,
    /// Prints everything that happens.
    #[arg(long)]
    pub trace: bool,
    /// Continues with the next seed after a violation.
    #[arg(long)]
    survey: bool,
}

/// Calls `one` for a single seed. For more, runs this program again with each seed and `arguments`.
pub fn run(options: &Options, arguments: &[String], one: impl FnOnce() -> ExitCode) -> ExitCode {
    match (options.seeds, options.twice) {
        (None, false) => one(),
        (seeds, _) => many(options, seeds.unwrap_or(1), arguments),
    }
}

/// Runs each seed in its own process, several in parallel.
fn many(options: &Options, seeds: u64, arguments: &[String]) -> ExitCode {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (next, wrong) = (AtomicU64::new(options.seed), AtomicU64::new(0));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..options.jobs.unwrap_or(cores).max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= options.seed.saturating_add(seeds) {
                        return;
                    }
                    let (said, fine) = child(seed, options.twice, arguments);
                    print!("{said}");
                    if !fine {
                        wrong.fetch_add(1, Ordering::Relaxed);
                        stop.fetch_or(!options.survey, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let wrong = wrong.into_inner();
    println!("{wrong} violations");
    ExitCode::from(u8::from(wrong > 0))
}

/// Runs a seed in its own process. Returns its output, and false if an invariant was violated.
fn child(seed: u64, twice: bool, arguments: &[String]) -> (String, bool) {
    let run = || {
        let binary = std::env::current_exe()?;
        let output = Command::new(binary).arg(seed.to_string()).args(arguments).output()?;
        let mut said = String::from_utf8_lossy(&output.stdout).into_owned();
        if said.is_empty() {
            said = format!("seed {seed}: {}: {}\n", output.status, String::from_utf8_lossy(&output.stderr));
        }
        Ok::<_, std::io::Error>((said, output.status.success()))
    };
    let again = if twice { Some(run()) } else { None };
    match (run(), again) {
        (Ok((said, fine)), None) => (said, fine),
        (Ok((said, fine)), Some(Ok((second, _)))) if said == second => (said, fine),
        (Ok((said, _)), Some(Ok((second, _)))) => {
            (format!("{said}{second}seed {seed}: VIOLATION: the second run differs\n"), false)
        }
        (Err(error), _) | (_, Some(Err(error))) => (format!("seed {seed}: {error}\n"), false),
    }
}
