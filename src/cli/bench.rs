//! `everstep bench`. Its subcommand `raft` measures replication and storage alone: nodes in this process commit proposals that carry
//! data but change nothing, heartbeats of an activity that does not exist.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use everstep_base::config::{Config, Peer};
use everstep_base::output::Output;
use everstep_bench::histogram::Histogram;
use everstep_bench::options::{Args, RaftOptions, What};
use everstep_bench::report::number;
use everstep_bench::scenario;
use everstep_cluster::{Router, Target};
use everstep_node::Node;
use futures::future::{join_all, try_join_all};
use serde_json::json;
use statemachine::op::{HeartbeatActivity, Op, TaskRef, op::Kind};
use tokio_util::sync::CancellationToken;

const WARM_UP: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for electing a leader in every shard and balancing the leaderships.
const SETTLE_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    match args.what {
        Some(What::Raft(options)) => raft(options, args.output.into()).await,
        None => everstep_bench::run(args.options, args.output.into()).await,
    }
}

async fn raft(options: RaftOptions, output: Output) -> anyhow::Result<()> {
    let directory = tempfile::tempdir_in(&options.directory).context("--directory")?;
    let configs = configs(&options, directory.path())?;
    let nodes = try_join_all(configs.into_iter().map(Node::start)).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    output.step(&format!(
        "{} nodes in one process, {} shards, {} bytes per proposal",
        options.nodes, options.shards, options.size
    ))?;
    let mut levels = Vec::new();
    for &in_flight in &options.in_flight {
        let routers: Vec<Arc<Router>> = nodes.iter().map(|node| node.router().clone()).collect();
        measure(&options, &routers, in_flight, WARM_UP).await?;
        let cpu = cpu_of_this_process()?;
        let (histogram, count) = measure(&options, &routers, in_flight, options.duration).await?;
        let cpu = cpu_of_this_process()?.saturating_sub(cpu);
        let (rate, cpu) =
            (count as f64 / options.duration.as_secs_f64(), cpu.as_secs_f64() * 1e6 / count.max(1) as f64);
        let (p50, p99, max) = (histogram.percentile(0.5), histogram.percentile(0.99), histogram.max());
        levels.push(json!({ "in_flight": in_flight, "per_second": rate, "p50_ms": p50, "p99_ms": p99, "max_ms": max, "cpu_us": cpu }));
        let [rate, p50, p99, max, cpu] = [rate, p50, p99, max, cpu].map(number);
        output.step(&format!(
            "{in_flight:>6} in flight | {rate} proposals/s | p50 {p50} ms | p99 {p99} ms | max {max} ms | CPU {cpu} us per proposal"
        ))?;
    }
    join_all(nodes.into_iter().map(Node::shutdown)).await;
    output.print("", &json!({ "levels": levels }))
}

fn configs(options: &RaftOptions, directory: &Path) -> anyhow::Result<Vec<Config>> {
    let any: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 0));
    let held: Vec<TcpListener> = (0..options.nodes).map(|_| TcpListener::bind(any)).collect::<Result<_, _>>()?;
    let mut peers = Vec::new();
    for (listener, id) in held.iter().zip(1..) {
        peers.push(Peer { id, address: listener.local_addr()?.to_string() });
    }
    let config = |peer: &Peer| -> anyhow::Result<Config> {
        let mut config = Config {
            node_id: peer.id,
            data_dir: directory.join(peer.id.to_string()),
            data_shards: options.shards,
            peers: peers.clone(),
            ..Config::default()
        };
        config.listen.api = any;
        config.listen.peer = peer.address.parse()?;
        Ok(config)
    };
    peers.iter().map(config).collect()
}

/// Proposes in a closed loop. Each proposer uses the node that leads its shard.
async fn measure(
    options: &RaftOptions,
    routers: &[Arc<Router>],
    in_flight: usize,
    duration: Duration,
) -> anyhow::Result<(Histogram, u64)> {
    let stop = CancellationToken::new();
    let count = Arc::new(AtomicU64::new(0));
    let details = scenario::payloads(options.size);
    let proposers = (0..in_flight).map(|at| {
        let shard = at as u32 % options.shards + 1;
        let leader = routers.iter().find(|router| router.directory.leads(shard)).unwrap_or(&routers[0]).clone();
        let (stop, count, details) = (stop.clone(), count.clone(), details.clone());
        tokio::spawn(async move {
            let mut histogram = Histogram::default();
            let task = Some(TaskRef { namespace_id: "none".into(), ..Default::default() });
            let op = Op {
                kind: Some(Kind::HeartbeatActivity(HeartbeatActivity {
                    task,
                    details: Some(details),
                    ..Default::default()
                })),
            };
            while !stop.is_cancelled() {
                let begun = Instant::now();
                let deadline = tokio::time::Instant::now() + PROPOSE_TIMEOUT;
                leader.propose(Target::Shard(shard), &op, deadline).await?;
                histogram.record(begun.elapsed());
                count.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, everstep_cluster::RouteError>(histogram)
        })
    });
    let proposers: Vec<_> = proposers.collect();
    tokio::time::sleep(duration).await;
    let counted = count.load(Ordering::Relaxed);
    stop.cancel();
    let mut all = Histogram::default();
    for proposer in proposers {
        all.add(&proposer.await??);
    }
    Ok((all, counted))
}

fn cpu_of_this_process() -> anyhow::Result<Duration> {
    Ok(everstep_base::platform::usage(std::process::id())?.cpu)
}
