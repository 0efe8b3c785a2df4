//! A node with an empty data directory. It writes nothing until it finds a cluster to join, or until `everstep init` asks it to
//! create or restore one, so a volume that is mounted late costs nothing.

use std::future::Future;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_base::config::Config;
use everstep_base::listener::Listener;
use everstep_cluster::lifecycle::{self, EmptyNode, Entry, InitCall, LifecycleService, Neighbours, Phase, Waiting};
use everstep_cluster::tasks::Tasks;
use everstep_storage::identity::{self, Note};
use proto::everstep::admin::v1::GreetResponse;
use proto::everstep::lifecycle::v1::{InitRequest, InitResponse, Restore};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::certificates::Certificates;
use crate::{Options, STOP_TIMEOUT, policy, stored_id};

const CONNECTIONS_MAX: usize = 256;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a node waits for its volume to be mounted, before it gives its old data up. A pod starts only with its volume.
const MOUNT_TIME: Duration = Duration::from_secs(10);
/// How long `everstep init` looks for traces of an earlier cluster, of which it only tells.
const EARLIER_TIMEOUT: Duration = Duration::from_secs(5);
const NO_CLUSTER: &str = "no cluster answers. For a new one, run `everstep init`. If this node has had data, check that its volume is \
    mounted; if the disk is new, start the other nodes, and name one in `join` unless `peers` does";
/// How many of the last lines of a restore's standard error are returned to `everstep init`.
const ERROR_LINES: usize = 5;

/// How a node enters its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// The node creates a new cluster. A pod does so as the only voter, and any other node together with its `peers`.
    Create,
    /// The node asks the nodes in `join` to admit it, unless its data directory already contains a cluster.
    Join,
    /// The node is already a member. It must not ask to join again: the response needs a leader, and after a crash the
    /// election may need this node's vote.
    Resume,
}

/// Serves the `Lifecycle` service on the peer port until this node can join or create a cluster. Returns the node id to
/// use, and how to start.
pub(super) async fn wait_for_cluster(config: &Config, options: &Options) -> anyhow::Result<(u64, Start)> {
    let ((phase, seen), (inits, requested)) = (watch::channel(Phase::Empty), mpsc::channel(1));
    let (why, nonce, since) = (watch::Sender::default(), rand::random(), Instant::now());
    let waiting = Waiting { inits, why: why.subscribe(), nonce };
    let wait = |neighbours| async move {
        Waiter { config, options, neighbours, phase, why, nonce, since }.wait(requested).await
    };
    serve_phase(config, seen, Some(waiting), wait).await?
}

/// Serves only the `Lifecycle` service on the peer port, until `work` is done.
pub(super) async fn serve_phase<F: Future>(
    config: &Config,
    phase: watch::Receiver<Phase>,
    waiting: Option<Waiting>,
    work: impl FnOnce(Neighbours) -> F,
) -> anyhow::Result<F::Output> {
    let (mut certificates, tasks) = (Certificates::read(config)?, Tasks::new());
    let (stop, cut) = (CancellationToken::new(), CancellationToken::new());
    let listener = Listener::bind("listen.peer", config.listen.peer, CONNECTIONS_MAX).await?;
    let connections = listener.with_tls(certificates.peers.clone()).cut_by(cut.clone()).into_stream();
    let server =
        tonic::transport::Server::builder().add_service(LifecycleService::server(phase, waiting, &config.data_dir));
    let mut server = tokio::spawn(server.serve_with_incoming_shutdown(connections, stop.clone().cancelled_owned()));

    let mut work = pin!(work(Neighbours::new(config, certificates.connector.clone())));
    // Most waits are short, and would only log each problem of a certificate a second time.
    let done = match timeout(MOUNT_TIME, &mut work).await {
        Ok(done) => done,
        Err(_) => {
            certificates.keep_current(&tasks);
            work.await
        }
    };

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

struct Waiter<'n> {
    config: &'n Config,
    options: &'n Options,
    neighbours: Neighbours,
    phase: watch::Sender<Phase>,
    why: watch::Sender<String>,
    nonce: u64,
    since: Instant,
}

impl Waiter<'_> {
    async fn wait(&self, mut requested: mpsc::Receiver<InitCall>) -> anyhow::Result<(u64, Start)> {
        let directory = &self.config.data_dir;
        loop {
            // The volume may have been mounted, or an operator may have run `everstep backup restore`.
            if identity::has_replicas(directory)? {
                return Ok((stored_id(self.config)?, Start::Join));
            }
            let kept = self.unused_identity()?;
            // A request to replace this node may wait for a quorum, and must not outlast the arrival of its volume.
            let is_mounted = async {
                while !identity::has_replicas(directory).is_ok_and(|has_replicas| has_replicas) {
                    sleep(RETRY_DELAY).await;
                }
            };
            let looked = tokio::select! {
                biased;
                () = is_mounted => continue,
                looked = self.look(kept.clone()) => looked,
            };
            match looked {
                Ok(_) if identity::has_replicas(directory)? => continue,
                Ok((node_id, start)) => {
                    self.phase.send_replace(Phase::Running);
                    if kept.is_none_or(|(owner, _)| owner != node_id) {
                        identity::discard(directory)?;
                    }
                    return Ok((node_id, start));
                }
                Err(why) if why != *self.why.borrow() => {
                    tracing::warn!("the data directory is empty, and this node waits: {why}");
                    self.why.send_replace(why);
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

    /// Returns the id and the incarnation of an earlier start that has ended before the node could vote.
    fn unused_identity(&self) -> anyhow::Result<Option<(u64, Vec<u8>)>> {
        let (directory, node_id) = (&self.config.data_dir, stored_id(self.config)?);
        let is_unused = Note::Started.read(directory)?.is_none() && everstep_storage::check_finished(directory).is_ok();
        Ok(identity::owner(directory)?.filter(|(owner, _)| is_unused && *owner == node_id))
    }

    /// Asks the other nodes. Returns how this one goes on, or why it has to wait.
    async fn look(&self, kept: Option<(u64, Vec<u8>)>) -> Result<(u64, Start), String> {
        let (neighbours, first_id) = (&self.neighbours, self.config.node_id);
        let (node_id, incarnation) = kept.map_or((first_id, None), |(id, incarnation)| (id, Some(incarnation.into())));
        let founders = self.config.peers.iter().map(|peer| peer.id).collect();
        match (EmptyNode { neighbours, node_id, incarnation, founders }).look().await {
            Entry::NoCluster if self.options.init && self.config.join.is_empty() => {
                self.check_first_start().await.map(|()| (first_id, Start::Create))
            }
            Entry::NoCluster => Err(NO_CLUSTER.into()),
            Entry::OtherCluster(name) => {
                Err(format!("the other nodes belong to the cluster `{name}`, not to `{}`", self.config.cluster_id))
            }
            Entry::Found => Ok((first_id, Start::Create)),
            Entry::Join(answer) => self.check_policy(&answer).map(|()| (node_id, Start::Join)),
            Entry::Replace { .. } if !self.config.joins_itself() && self.since.elapsed() < MOUNT_TIME => {
                Err("its cluster knows it with data. Unless that is mounted now, it joins again under a new id".into())
            }
            Entry::Replace { through, answer } => {
                self.check_policy(&answer)?;
                Ok((lifecycle::take_new_id(neighbours, &through, first_id, self.nonce).await?, Start::Join))
            }
        }
    }

    fn check_policy(&self, answer: &GreetResponse) -> Result<(), String> {
        let checked = policy::check_sections(self.config, &answer.policy);
        checked.map_err(|error| format!("it cannot follow the cluster's policy: {error:#}"))
    }

    async fn check_first_start(&self) -> Result<(), String> {
        let Some(why) = self.earlier_cluster().await else { return Ok(()) };
        Err(format!(
            "--init founds no cluster, because {why}. Mount the volume, or run `everstep init`, with --restore or for a new cluster"
        ))
    }

    /// Returns what suggests that this node's cluster has existed before.
    async fn earlier_cluster(&self) -> Option<String> {
        if let Some(file) = self.options.member_file.as_ref().filter(|file| file.exists()) {
            return Some(format!("{} shows that this node has had a cluster", file.display()));
        }
        let (storage, name) = (self.config.backup.storage.as_ref()?, &self.config.cluster_id);
        match everstep_backup::knows(storage, name).await {
            Ok(knows) => knows.then(|| format!("{storage} has a backup of `{name}`")),
            Err(error) => Some(format!("it is unknown whether {storage} has a backup of `{name}`: {error:#}")),
        }
    }

    async fn create(&self, request: InitRequest) -> Result<InitResponse, Status> {
        if !self.config.join.is_empty() && !self.config.joins_itself() {
            return Err(Status::failed_precondition("this node has `join`: ask a node that has `peers`, or neither"));
        }
        lifecycle::check_all_empty(&self.neighbours).await?;
        let failed = |error: anyhow::Error| Status::failed_precondition(format!("{error:#}"));
        identity::discard(&self.config.data_dir).map_err(|error| failed(error.into()))?;
        let report = match request.restore {
            Some(restore) => {
                let report = self.restore(restore).await.map_err(failed)?;
                Note::RestoredBy
                    .write(&self.config.data_dir, &request.request_id)
                    .map_err(|error| failed(error.into()))?;
                report
            }
            None => {
                let earlier = timeout(EARLIER_TIMEOUT, self.earlier_cluster()).await.ok().flatten();
                if let Some(why) = earlier.as_ref().filter(|_| request.asks_first) {
                    return Err(Status::aborted(why));
                }
                let note = earlier.map(|why| format!(", which is new and empty, although {why}")).unwrap_or_default();
                format!("node {} creates the cluster `{}`{note}", self.config.node_id, self.config.cluster_id)
            }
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
        command.arg("--config").arg(&self.options.file).args(flags(&restore));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().context("cannot run the restore")?;
        let _lifeline = child.stdin.take();
        let output = child.wait_with_output().await?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<&str> = errors.lines().collect();
        let last = lines[lines.len().saturating_sub(ERROR_LINES)..].join("\n");
        ensure!(output.status.success(), "the restore has failed ({}): {last}", output.status);
        // The further lines tell an operator to start the nodes, which run already.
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
