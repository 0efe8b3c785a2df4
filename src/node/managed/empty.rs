//! A managed node with an empty data directory. It waits until it finds a cluster to join, or until `everstep init`
//! asks it to create or restore a cluster.

use std::future::Future;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_base::config::Config;
use everstep_base::listener::Listener;
use everstep_cluster::lifecycle::{self, InitCall, LifecycleService, Neighbours, Phase};
use everstep_cluster::tasks::Tasks;
use everstep_storage::identity;
use proto::everstep::lifecycle::v1::{InitRequest, InitResponse, Restore};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::Start;
use crate::STOP_TIMEOUT;
use crate::certificates::Certificates;

const CONNECTIONS_MAX: usize = 256;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How many of the last lines of a restore's standard error are returned to `everstep init`.
const ERROR_LINES: usize = 5;

/// Serves the `Lifecycle` service on the peer port until this node can join or create a cluster. Returns the node id to
/// use, and how to start.
pub(super) async fn wait_for_cluster(config: &Config, file: &Path) -> anyhow::Result<(u64, Start)> {
    let ((phase, seen), (inits, requested)) = (watch::channel(Phase::Empty), mpsc::channel(1));
    let find_place =
        |neighbours| async move { EmptyNode { config, file, neighbours, phase }.find_place(requested).await };
    serve_phase(config, seen, Some(inits), find_place).await?
}

/// Serves only the `Lifecycle` service on the peer port, until `work` is done.
pub(super) async fn serve_phase<F: Future>(
    config: &Config,
    phase: watch::Receiver<Phase>,
    inits: Option<mpsc::Sender<InitCall>>,
    work: impl FnOnce(Neighbours) -> F,
) -> anyhow::Result<F::Output> {
    let (mut certificates, tasks) = (Certificates::read(config)?, Tasks::new());
    certificates.keep_current(&tasks);
    let (stop, cut) = (CancellationToken::new(), CancellationToken::new());
    let listener = Listener::bind("listen.peer", config.listen.peer, CONNECTIONS_MAX).await?;
    let connections = listener.with_tls(certificates.peers.clone()).cut_by(cut.clone()).into_stream();
    let server =
        tonic::transport::Server::builder().add_service(LifecycleService::server(phase, inits, &config.data_dir));
    let mut server = tokio::spawn(server.serve_with_incoming_shutdown(connections, stop.clone().cancelled_owned()));

    let done = work(Neighbours::new(config, certificates.connector.clone())).await;

    stop.cancel();
    if timeout(STOP_TIMEOUT, &mut server).await.is_err() {
        server.abort();
        // Wait for the aborted task, which holds the peer port until it has ended.
        let _aborted = server.await;
    }
    cut.cancel();
    tasks.shutdown(STOP_TIMEOUT).await;
    Ok(done)
}

struct EmptyNode<'n> {
    config: &'n Config,
    file: &'n Path,
    neighbours: Neighbours,
    phase: watch::Sender<Phase>,
}

impl EmptyNode<'_> {
    async fn find_place(&self, mut requested: mpsc::Receiver<InitCall>) -> anyhow::Result<(u64, Start)> {
        let mut logged = String::new();
        loop {
            // An operator may have run `everstep backup restore` on the data directory while this node was waiting.
            if identity::has_replicas(&self.config.data_dir)? {
                return Ok((self.config.node_id, Start::Join));
            }
            match lifecycle::find_place(&self.neighbours, self.config.node_id).await {
                Ok(node_id) => {
                    self.phase.send_replace(Phase::Running);
                    identity::discard(&self.config.data_dir)?;
                    return Ok((node_id, Start::Join));
                }
                Err(why) if why != logged => {
                    tracing::warn!("the data directory is empty, and this node waits: {why}");
                    logged = why;
                }
                Err(_) => {}
            }
            let (request, answer) = tokio::select! {
                Some(call) = requested.recv() => call,
                () = sleep(RETRY_DELAY) => continue,
            };
            self.phase.send_replace(Phase::Creating);
            let start = if request.restore.is_some() { Start::Join } else { Start::Create };
            let created = self.create(request).await;
            let is_created = created.is_ok();
            // The cluster is created even if `everstep init` has disconnected.
            let _gone = answer.send(created);
            if is_created {
                return Ok((self.config.node_id, start));
            }
            self.phase.send_replace(Phase::Empty);
        }
    }

    async fn create(&self, request: InitRequest) -> Result<InitResponse, Status> {
        lifecycle::check_all_empty(&self.neighbours).await?;
        let failed = |error: anyhow::Error| Status::failed_precondition(format!("{error:#}"));
        identity::discard(&self.config.data_dir).map_err(|error| failed(error.into()))?;
        let report = match request.restore {
            Some(restore) => {
                let report = self.restore(restore).await.map_err(failed)?;
                identity::Note::RestoredBy
                    .write(&self.config.data_dir, &request.request_id)
                    .map_err(|error| failed(error.into()))?;
                report
            }
            None => format!("node {} creates the cluster `{}`", self.config.node_id, self.config.cluster_id),
        };
        tracing::info!("{report}");
        Ok(InitResponse { report })
    }

    /// Runs `everstep backup restore` or `everstep standby create` as a child process, which inherits this node's credentials. Returns the child's
    /// output.
    async fn restore(&self, restore: Restore) -> anyhow::Result<String> {
        tracing::info!(storage = restore.storage, "restoring a backup");
        let mut command = Command::new(std::env::current_exe().context("cannot find the path of this binary")?);
        command.arg("--exit-on-stdin-eof");
        command.args(if restore.standby { ["standby", "create"] } else { ["backup", "restore"] });
        command.arg("--config").arg(self.file).args(flags(&restore));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().context("cannot run the restore")?;
        let _lifeline = child.stdin.take();
        let output = child.wait_with_output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<&str> = errors.lines().collect();
        let last = lines[lines.len().saturating_sub(ERROR_LINES)..].join("\n");
        ensure!(output.status.success(), "the restore has failed ({}): {last}", output.status);
        // The further lines tell an operator to start the nodes, which managed nodes do by themselves.
        let printed = String::from_utf8_lossy(&output.stdout);
        Ok(format!("{last}\n{}", printed.lines().next().unwrap_or_default()).trim().to_owned())
    }
}

fn flags(restore: &Restore) -> Vec<String> {
    let values = [("storage", &restore.storage), ("to", &restore.to), ("cluster", &restore.cluster)];
    let given = values.into_iter().filter(|(_, value)| !value.is_empty());
    let switches = [("--frozen", restore.frozen), ("--continue-archive", restore.continue_archive && !restore.standby)];
    let switches = switches.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.into());
    given.map(|(flag, value)| format!("--{flag}={value}")).chain(switches).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_gets_the_flags_that_were_given() {
        let latest = Restore { storage: "/backups".into(), ..Restore::default() };
        assert_eq!(flags(&latest), ["--storage=/backups"]);
        assert_eq!(flags(&Restore { continue_archive: true, ..latest.clone() })[1], "--continue-archive");
        let chosen = Restore { to: "2026-03-01T09:30:00Z".into(), cluster: "a".into(), frozen: true, ..latest };
        assert_eq!(flags(&chosen), ["--storage=/backups", "--to=2026-03-01T09:30:00Z", "--cluster=a", "--frozen"]);
    }
}
