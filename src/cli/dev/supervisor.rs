//! Starts the nodes, restarts those that die, and stops them all at the end.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use everstep_base::config::LogFormat;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdin, Command};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::balancer;
use super::fleet::{Fleet, PortKind};
use super::layout::Layout;
use super::{Plan, ready};

const RESTART_DELAY: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(plan: Plan, mut layout: Layout, stop: CancellationToken) -> anyhow::Result<()> {
    let started = Instant::now();
    let listeners = open_listeners(&plan, &mut layout).await?;
    let fleet = Arc::new(Fleet::new(layout));
    for (listener, kind) in listeners {
        tokio::spawn(balancer::run(listener, kind, Arc::clone(&fleet), stop.clone()));
    }
    let mut nodes = JoinSet::new();
    for id in 1..=plan.nodes {
        let supervisor = NodeSupervisor {
            id,
            fleet: Arc::clone(&fleet),
            restart: plan.restart,
            follows_first: id > 1 && plan.geography.standby_of.is_some(),
            log_format: plan.config.log.format,
            stop: stop.clone(),
        };
        nodes.spawn(supervisor.run());
    }
    let announcing = tokio::spawn(announce_when_ready(Arc::clone(&fleet), started));
    let result = all_ended(&mut nodes, &stop).await;
    announcing.abort();
    result
}

async fn all_ended(nodes: &mut JoinSet<anyhow::Result<()>>, stop: &CancellationToken) -> anyhow::Result<()> {
    let mut result = Ok(());
    while let Some(ended) = nodes.join_next().await {
        let ended = ended.context("the task that supervises a node failed").and_then(|ended| ended);
        if ended.is_err() {
            // A node cannot start: stop the others rather than leave half a cluster.
            stop.cancel();
        }
        result = result.and(ended);
    }
    result
}

async fn open_listeners(plan: &Plan, layout: &mut Layout) -> anyhow::Result<Vec<(tokio::net::TcpListener, PortKind)>> {
    let ports = &plan.ports;
    let mut listeners = vec![(balancer::listen("--port", ports.api()).await?, PortKind::Api)];
    if let Some(address) = ports.web() {
        listeners.push((balancer::listen("--ui-port", address).await?, PortKind::Web));
    }
    if let Some(address) = ports.http() {
        listeners.push((balancer::listen("--http-port", address).await?, PortKind::Http));
    }
    if let Some(address) = ports.admin() {
        match balancer::listen("admin", address).await {
            Ok(listener) => listeners.push((listener, PortKind::Peer)),
            Err(_) => {
                tracing::info!(%address, "port is in use: give `everstep cluster` the --address of a node");
                layout.state.admin = None;
            }
        }
    }
    Ok(listeners)
}

async fn announce_when_ready(fleet: Arc<Fleet>, started: Instant) {
    fleet.all_serving().await;
    ready::replicated(fleet.layout()).await;
    ready::announce(fleet.layout(), &fleet.state(), started);
}

/// Supervises one node's process.
struct NodeSupervisor {
    id: u64,
    fleet: Arc<Fleet>,
    restart: bool,
    /// True if this node, when it has no data, must not start before node 1, which has the standby's data.
    follows_first: bool,
    log_format: LogFormat,
    stop: CancellationToken,
}

impl NodeSupervisor {
    async fn run(self) -> anyhow::Result<()> {
        let id = self.id;
        let mut restarts = 0;
        let mut was_ready = false;
        if self.stop.run_until_cancelled(self.wait_for_first()).await.transpose()?.is_none() {
            return Ok(());
        }
        loop {
            let mut child = self.spawn(was_ready)?;
            // Taken out of `child`, because `Child::wait` closes standard input, which would stop the node.
            let lifeline = child.stdin.take();
            let alive = self.fleet.started(id, child.id(), restarts);
            let health = tokio::spawn(watch_health(Arc::clone(&self.fleet), id, alive.clone()));
            let status = tokio::select! {
                status = child.wait() => status,
                () = self.stop.cancelled() => stop_child(id, lifeline, &mut child).await,
            };
            health.abort();
            was_ready |= health.await.is_ok();
            self.fleet.ended(id, restarts);
            let status = status.with_context(|| format!("cannot wait for node {id}"))?;
            if self.stop.is_cancelled() {
                return Ok(());
            }
            if !was_ready && status.signal().is_none() {
                bail!("node {id} ended before it was ready ({}); see its log above", describe(status));
            }
            if !self.restart {
                tracing::warn!("node {id} ended ({}) and stays down", describe(status));
                return Ok(());
            }
            tracing::warn!("node {id} ended ({}) and restarts in a second", describe(status));
            restarts += 1;
            if self.stop.run_until_cancelled(tokio::time::sleep(RESTART_DELAY)).await.is_none() {
                return Ok(());
            }
        }
    }

    async fn wait_for_first(&self) -> anyhow::Result<()> {
        let layout = self.fleet.layout();
        let own = layout.configs.iter().find(|config| config.node_id == self.id);
        if let Some((first, own)) = layout.configs.first().zip(own).filter(|_| self.follows_first)
            && !everstep_storage::identity::has_replicas(&own.data_dir)?
        {
            ready::listening(first.listen.peer).await;
        }
        Ok(())
    }

    fn spawn(&self, was_ready: bool) -> anyhow::Result<Child> {
        let binary = std::env::current_exe().context("cannot find the path of this binary")?;
        let mut command = Command::new(binary);
        command
            .arg("server")
            .arg("--config")
            .arg(self.fleet.layout().config_file(self.id))
            .args(["--init", "--stop-on-stdin-eof"]);
        // A node that restarts in a running cluster must not bring back a namespace that was deleted.
        command.args(was_ready.then_some("--skip-bootstrap"));
        // A separate process group keeps Ctrl-C from reaching the node, so the supervisor can stop it gracefully.
        command.process_group(0).kill_on_drop(true).stdin(Stdio::piped());
        let prefixed = self.log_format == LogFormat::Text;
        if prefixed {
            command.stderr(Stdio::piped());
        }
        let mut child = command.spawn().with_context(|| format!("cannot start node {}", self.id))?;
        if let Some(stderr) = child.stderr.take() {
            tokio::spawn(print_log(self.id, stderr));
        }
        Ok(child)
    }
}

/// Waits until the node is ready, then marks it as serving. The supervisor aborts this task if the process exits first.
async fn watch_health(fleet: Arc<Fleet>, id: u64, alive: CancellationToken) {
    let api = fleet.layout().configs.iter().find(|config| config.node_id == id).map(|config| config.listen.api);
    if let Some(address) = api {
        ready::serving(fleet.layout(), address).await;
        fleet.serving(id, &alive);
    }
}

/// Stops a node by closing its standard input, and kills it if it does not stop in time.
async fn stop_child(id: u64, lifeline: Option<ChildStdin>, child: &mut Child) -> std::io::Result<ExitStatus> {
    drop(lifeline);
    match tokio::time::timeout(STOP_TIMEOUT, child.wait()).await {
        Ok(status) => status,
        Err(_) => {
            tracing::warn!("node {id} did not stop in {} s and is killed", STOP_TIMEOUT.as_secs());
            child.kill().await?;
            child.wait().await
        }
    }
}

async fn print_log(id: u64, stderr: ChildStderr) {
    let mut lines = BufReader::new(stderr).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        // Keep reading even if the terminal is gone: otherwise the node would fail to write its log.
        let _unseen = writeln!(std::io::stderr(), "[node {id}] {line}");
    }
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (_, Some(signal)) => format!("signal {signal}"),
        (Some(code), None) => format!("exit code {code}"),
        (None, None) => "no exit code".into(),
    }
}
