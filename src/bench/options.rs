//! Command-line options of `everstep bench`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use everstep_base::client::{KeyFlag, TlsFlags};
use everstep_base::config::duration;
use everstep_base::output::Format;

use super::load::Load;
use super::scenario::Scenario;

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    pub what: Option<What>,
    #[command(flatten)]
    pub options: Options,
    /// Output format.
    #[arg(long, value_enum, default_value_t, global = true)]
    pub output: Format,
}

#[derive(clap::Subcommand, Debug)]
pub enum What {
    /// Measure only replication and storage, with nodes inside this process.
    Raft(RaftOptions),
}

#[derive(clap::ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// Like the SDKs with their defaults: one connection, gzip, two pollers of each kind, sticky queues, eager
    /// activities, waiting for results
    Sdk,
    /// As fast as the API allows: eight connections, sixteen pollers of each kind, full histories, no waiting for
    /// results
    Raw,
}

#[derive(clap::ValueEnum, Debug, Clone, Copy)]
pub enum Shape {
    /// One activity; 32 in flight
    Hello,
    /// Five sequential activities with 1 KB payloads; 32 in flight
    Order,
    /// A hundred activities at the same time; 2 in flight
    Fanout,
    /// Ten parallel child workflows with one activity each; 4 in flight
    Children,
    /// Twenty updates, one after the other; 8 in flight
    Updates,
}

/// Pairs each `--shape` with the default that it gives a flag. `values` is in the order hello, order, fanout, children,
/// updates.
fn by_shape(values: [&'static str; 5]) -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let shapes = ["hello", "order", "fanout", "children", "updates"];
    shapes.into_iter().zip(values).map(|(shape, value)| ("shape", shape, value))
}

#[derive(clap::Args, Debug, Clone)]
pub struct Options {
    /// API addresses of the servers; clients and workers are spread over them. Repeatable, or separated by commas.
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "EVERSTEP_ADDRESS",
        default_value = "127.0.0.1:7233"
    )]
    pub address: Vec<String>,
    #[command(flatten)]
    pub tls: TlsFlags,
    #[command(flatten)]
    pub key: KeyFlag,
    /// Namespace in which the workflows run. It must exist.
    #[arg(long, default_value = "default")]
    pub namespace: String,
    /// How clients and workers behave.
    #[arg(long, value_enum, default_value = "sdk")]
    pub style: Style,
    /// A typical workflow; it sets the defaults of --scenario, --steps, --payload and --in-flight.
    #[arg(long, value_enum)]
    pub shape: Option<Shape>,
    /// Scenario that each workflow runs.
    #[arg(long, value_enum, default_value = "activities")]
    #[arg(default_value_ifs = by_shape(["activities", "activities", "parallel", "parallel-children", "updates"]))]
    pub scenario: Scenario,
    /// Number of activities, timers, signals, updates, children or markers per workflow; with 0, workflows complete at once.
    #[arg(long, default_value_t = 1, default_value_ifs = by_shape(["1", "5", "100", "10", "20"]))]
    pub steps: usize,
    /// Closed loop: number of workflows running at the same time. Several values, separated by commas, are measured one
    /// after the other. With 0, only schedules start workflows.
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "64")]
    #[arg(default_value_ifs = by_shape(["32", "32", "2", "4", "8"]))]
    pub in_flight: Vec<usize>,
    /// Use an open loop instead, with this many workflow starts per second. Latency is counted from the time at which a
    /// start was due. Several values, separated by commas, are measured one after the other.
    #[arg(long, value_name = "PER-SECOND", value_delimiter = ',')]
    pub rate: Vec<f64>,
    /// Duration of one measurement.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::parse_argument)]
    pub duration: Duration,
    /// Duration of the load before the first measurement.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = duration::parse_argument)]
    pub warm_up: Duration,
    /// Number of measurements for each load; the report shows the medians.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub runs: usize,
    /// Number of parallel polls for workflow tasks. With `--style sdk` it is rounded up to an even number, and half of them are sticky.
    /// [default: 2 for each connection or task queue; 16 with `--style raw`]
    #[arg(long, value_name = "N")]
    workflow_pollers: Option<usize>,
    /// Number of parallel polls for activity tasks. [default: as for workflow tasks]
    #[arg(long, value_name = "N")]
    activity_pollers: Option<usize>,
    /// Number of task queues over which workflows and polls are spread.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub task_queues: usize,
    /// Number of HTTP/2 connections to each address. With `--style raw` the default is 4, and the workers open the same
    /// number again.
    #[arg(long, value_name = "N", default_value_t = 1, default_value_if("style", "raw", "4"))]
    pub connections: usize,
    /// Size of each input, result and signal in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 64, default_value_ifs = by_shape(["16", "1024", "64", "64", "64"]))]
    pub payload: usize,
    /// Compress requests and accept compressed responses, even with `--style raw`. Payloads are random bytes, so they
    /// compress as badly as encrypted data.
    #[arg(long)]
    pub gzip: bool,
    /// Number of idle workflows to start before the measurement. They stay open and wait forever.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub idle: usize,
    /// Number of workflows to start before any worker polls. They complete during the measurement and are counted.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub backlog: usize,
    /// After the measurements, signal the idle workflows with a batch operation, and measure the load again while it
    /// runs.
    #[arg(long, requires = "idle")]
    pub batch: bool,
    /// Number of schedules to create before the measurement. Their start times are spread evenly over
    /// --schedule-interval, and they are deleted at the end.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub schedules: usize,
    /// Interval at which each schedule starts a workflow.
    #[arg(long, value_name = "TIME", default_value = "100m", value_parser = duration::parse_argument)]
    pub schedule_interval: Duration,
    /// Prometheus addresses of the servers, to count Raft log fsyncs (Everstep only). Repeatable, or separated by
    /// commas.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub metrics: Vec<String>,
    /// Server processes on this machine, to measure CPU, memory and disk writes. Repeatable, or separated by commas.
    #[arg(long, value_name = "PID", value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// Data directories of the servers, to measure their size on disk. Repeatable, or separated by commas.
    #[arg(long, value_name = "DIR", value_delimiter = ',')]
    pub data_dir: Vec<PathBuf>,
    /// Name of this run in the reports.
    #[arg(long, default_value = "")]
    pub label: String,
    /// Write all results to a JSON file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a report with plots to an HTML file.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

#[derive(clap::Args, Debug)]
pub struct RaftOptions {
    /// Number of nodes, all in this process.
    #[arg(long, default_value_t = 1)]
    pub nodes: u64,
    /// Number of data shards.
    #[arg(long, default_value_t = 3)]
    pub shards: u32,
    /// Number of parallel proposals. Several values, separated by commas, are measured one after the other.
    #[arg(long, value_name = "N", value_delimiter = ',', default_value = "1,64,512")]
    pub in_flight: Vec<usize>,
    /// Size of each proposal in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 300)]
    pub size: usize,
    /// Duration of one measurement.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration::parse_argument)]
    pub duration: Duration,
    /// Directory for the nodes' data, which is removed afterwards. The benchmark measures the disk that contains it.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub directory: PathBuf,
}

impl Options {
    pub(super) fn check(&self) -> anyhow::Result<()> {
        ensure!(self.runs > 0, "--runs must be at least 1");
        ensure!(self.connections > 0, "--connections must be at least 1");
        ensure!(
            self.workflow_pollers() > 0 && self.activity_pollers() > 0,
            "--workflow-pollers and --activity-pollers must be at least 1"
        );
        let pollers = self.workflow_pollers().min(self.activity_pollers());
        ensure!(
            (1..=pollers).contains(&self.task_queues),
            "--task-queues must be at least 1, with at least one poller of each kind per queue"
        );
        ensure!(
            self.schedules > 0 || self.in_flight.iter().all(|&count| count > 0),
            "--in-flight must be at least 1 without --schedules"
        );
        ensure!(self.schedule_interval.as_secs() > 0, "--schedule-interval must be at least 1s");
        ensure!(
            self.rate.iter().all(|&rate| rate > 0.0 && rate <= 1e6),
            "--rate must be more than 0 and at most 1000000"
        );
        Ok(())
    }

    pub(super) fn is_like_sdk(&self) -> bool {
        self.style == Style::Sdk
    }

    pub(super) fn workflow_pollers(&self) -> usize {
        self.workflow_pollers.unwrap_or(self.default_pollers())
    }

    pub(super) fn activity_pollers(&self) -> usize {
        self.activity_pollers.unwrap_or(self.default_pollers())
    }

    fn default_pollers(&self) -> usize {
        match self.style {
            Style::Sdk => 2 * self.task_queues.max(self.connections * self.address.len()),
            Style::Raw => 16,
        }
    }

    pub(super) fn loads(&self) -> Vec<Load> {
        match self.rate.is_empty() {
            true => self.in_flight.iter().map(|&count| Load::Closed(count)).collect(),
            false => self.rate.iter().map(|&rate| Load::Open(rate)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn style_and_shape_set_the_defaults_of_other_flags() {
        let parse = |flags: &str| Line::parse_from(["bench"].into_iter().chain(flags.split_whitespace())).options;
        let of = |options: Options| (options.connections, options.workflow_pollers(), options.steps, options.in_flight);
        assert_eq!(of(parse("")), (1, 2, 1, vec![64]));
        assert_eq!(of(parse("--style raw")), (4, 16, 1, vec![64]));
        assert_eq!(of(parse("--shape fanout --task-queues 8 --in-flight 3")), (1, 16, 100, vec![3]));
        assert_eq!(parse("--shape children").scenario, Scenario::ParallelChildren);
    }
}
