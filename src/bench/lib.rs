//! `everstep bench`: a load generator with its own clients and workers, over plain gRPC, for any server with Temporal's API.
//!
//! ```text
//!   load ── StartWorkflowExecution ──► server ──► worker (polls, and answers as `scenario` decides) ── completion ──► recorder
//!    ▲ closed loop: starts the next workflow when one has completed                                                    │
//!    └ open loop: starts workflows at fixed times; latency counts from the time at which a start was due ◄─────────────┘
//! ```
//!
//! A workflow counts as completed once its client has the result. With `--style raw` no client waits for results, and a
//! workflow counts once the server has acknowledged its last workflow task. The load uses only the server's public API.
//! To report the server's cost, the benchmark also reads processes, data directories and metrics, if `--pid`, `--data-dir`
//! and `--metrics` name them.

mod batch;
mod connect;
pub mod histogram;
mod histories;
mod html;
mod load;
pub mod options;
mod process;
mod recorder;
pub mod report;
pub mod scenario;
mod schedules;
mod updates;
mod worker;

use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use everstep_base::boxed;
use everstep_base::output::Output;
pub use options::Args;
use options::Options;
use recorder::Recorder;
use report::{Level, Report, Window};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Runs the benchmark and prints its results.
#[boxed]
pub async fn run(options: Options, output: Output) -> anyhow::Result<()> {
    options.check()?;
    let clients = connect::Clients::connect(&options).await?;
    connect::wait_for_namespace(&clients.starters[0], &options.namespace).await?;
    let mut report = Report::new(&options, output)?;
    let mut empty = Vec::new();
    for load in options.loads() {
        let stop = CancellationToken::new();
        let queue = format!("bench-{}", uuid::Uuid::new_v4().simple());
        let bench = Arc::new(load::Bench::new(options.clone(), queue, &clients, Arc::new(Recorder::new())));
        let workers = prepare(&bench, output, &stop).await?;
        let starts = load::start(&bench, load, &stop);
        report::progress(&bench.recorder, "warm-up", load, options.warm_up).await;
        let mut windows = Vec::new();
        for number in 1..=options.runs {
            let name = format!("run {number}/{}", options.runs);
            let period = report::progress(&bench.recorder, &name, load, options.duration);
            windows.push(measure(&bench, period).await?.0);
        }
        if windows.iter().all(|window| window.counts.completed == 0) {
            empty.push(load.to_string());
        }
        report.add(Level { name: load.to_string(), windows })?;
        if options.batch {
            let (window, results) = measure(&bench, batch::signal_idle_workflows(&bench)).await?;
            output.step(&format!("{:>14} | {}", "batch", results?))?;
            report.add(Level { name: "meanwhile".into(), windows: vec![window] })?;
        }
        schedules::delete(&bench).await;
        stop.cancel();
        starts.await.context("the load generator failed")?;
        workers.await.context("the workers failed")?;
    }
    report.finish(&options)?;
    anyhow::ensure!(
        empty.is_empty(),
        "no workflow has completed at {}, so these figures say nothing",
        empty.join(", ")
    );
    Ok(())
}

/// Creates the backlog, the idle workflows and the schedules that the options ask for, and starts the workers.
async fn prepare(bench: &Arc<load::Bench>, output: Output, stop: &CancellationToken) -> anyhow::Result<JoinHandle<()>> {
    let options = &bench.options;
    let begun = Instant::now();
    let rate = |count: usize, begun: Instant| count as f64 / begun.elapsed().as_secs_f64();
    if options.backlog > 0 {
        let started = load::fill(bench, scenario::WORKFLOW, options.backlog).await;
        output.step(&format!(
            "{:>14} | {started} workflows waiting, {:.0} started/s",
            "backlog",
            rate(started, begun)
        ))?;
    }
    let workers = worker::start(bench, stop);
    if options.idle > 0 {
        let begun = Instant::now();
        let started = load::fill(bench, scenario::IDLE, options.idle).await;
        let rate = rate(started, begun);
        let idle = bench.wait_until_idle(started).await;
        output.step(&format!("{:>14} | {started} workflows open, {rate:.0} started/s, {idle} idle", "idle"))?;
    }
    if options.schedules > 0 {
        let begun = Instant::now();
        let created = schedules::create(bench).await;
        output.step(&format!("{:>14} | {created} created, {:.0}/s", "schedules", rate(created, begun)))?;
    }
    Ok(workers)
}

/// Measures the load while the future `period` runs. Returns the measurement and the future's output.
async fn measure<T>(bench: &load::Bench, period: impl Future<Output = T>) -> anyhow::Result<(Window, T)> {
    let before = process::Usage::of(&bench.options)?;
    bench.recorder.take();
    let output = period.await;
    let counts = bench.recorder.take();
    Ok((Window { counts, usage: process::Usage::of(&bench.options)?.since(&before) }, output))
}
