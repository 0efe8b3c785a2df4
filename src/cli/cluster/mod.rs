//! `everstep cluster`: shows the state of a running cluster and changes its members, through any of its nodes.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use clap::Subcommand;
use everstep_backup::Source;
use everstep_base::client::TlsFlags;
use everstep_base::config::PeerTls;
use everstep_base::output::Output;
use everstep_base::tls::{self, Connector};
use everstep_cluster::{has_all_shards, problems};
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ClusterStatusResponse, GreetRequest};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

mod audit;
mod capacity;
mod change;
mod disarm;
mod recover;
mod scrub;
mod seal;
mod status;
mod survive;
mod time_zones;
mod zoneinfo;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval of pings during a long call, and the time in which a node has to answer each.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long to wait for one address to return the cluster's status before trying the next address.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);
/// Exit code of `status` if the cluster has a problem.
pub(super) const UNHEALTHY: u8 = 2;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Show nodes, shards, leaders and replication lag, as a table or as JSON.
    ///
    /// Exit code 0: the cluster is healthy. Any one node can be stopped safely, or the cluster is configured as a
    /// single node.
    ///
    /// Exit code 1: no node responds.
    ///
    /// Exit code 2: the cluster is not healthy. A node is down, stopping or lagging, or its disk is full or stalled; a
    /// shard lacks voters or a leader; a replica has stopped, differs or is stuck at a log entry; a link between two nodes
    /// is broken or too slow; the check for a promoted standby fails; writes may be missing, or another cluster may
    /// accept writes too; the first node of a grown cluster lacks `join`; or the cluster misses its survival goal.
    ///
    /// Quarantined workflows and the age of the backup are shown, but do not affect the exit code.
    Status {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Wait until a node started with `join` in its configuration has become a member.
    Join(change::Join),
    /// Remove a node, whether it is running or down. Its replicas move to the remaining nodes.
    Remove(change::Remove),
    /// Replace a node, whether it is running or down: move its replicas to a node that has joined, then remove it.
    Replace(change::Replace),
    /// Set the loss that the cluster should survive, and the regions that its leaders prefer.
    ///
    /// The cluster then places its voters to reach the goal, and refuses to remove a node that the goal needs.
    Survive(survive::Survive),
    /// Split data shards while the cluster runs, until there are so many.
    ///
    /// Each shard pauses briefly, which clients see as latency. Shards cannot be merged again.
    Shards(capacity::Shards),
    /// Choose whether only a shard's voters store it, or all nodes.
    Replicas(capacity::Replicas),
    /// Stop all writes, so that a standby can be promoted without losing any. Reads go on.
    Seal(seal::Seal),
    /// Accept writes again after `seal`. Refused if a standby has been promoted.
    Unseal(seal::Unseal),
    /// Make a node the preferred leader of a shard.
    Transfer(change::Transfer),
    /// Switch the cluster to the newest data format that every node supports.
    ///
    /// After the switch, no node can be rolled back to an earlier version. Without this command, the cluster switches
    /// automatically once all nodes have run the new version for an hour.
    Upgrade(change::Upgrade),
    /// Print the newest audit log entries of all nodes as JSON lines. Needs `audit.file` in the nodes' configuration.
    Audit(audit::Audit),
    /// Check that each shard's replicas hold the same data, while the cluster runs. Exits with code 2 if replicas
    /// differ or cannot be read.
    Scrub(scrub::Scrub),
    /// Make a cluster of the nodes that have survived the loss of a quorum. Data that only the other nodes had is lost.
    Recover(recover::Recover),
    /// Make open workflows and schedules request again the results that they are waiting for from other shards.
    ///
    /// Run this command after a shard has lost acknowledged log entries. `recover` runs it automatically.
    Resync(change::Resync),
    /// End the alarms about log entries that may have been acknowledged, and that the cluster lacks.
    ///
    /// If a disk may have been set back, read them first with `everstep inspect DIRECTORY --truncated`.
    Disarm(disarm::Disarm),
    /// Show the version of the time zone database that schedules and cron workflows follow, or update it. Exits with
    /// code 2 while the shards have different databases.
    ///
    /// A cluster adopts the database of a newer Everstep version by itself. Use `--update` if a country changes its
    /// rules before that.
    TimeZones(time_zones::TimeZones),
    /// Skip a log entry that a majority of a shard's voters cannot apply, without waiting for unreachable nodes. Can
    /// lose data.
    ///
    /// The shard continues, and the workflow or other object that the entry was for is quarantined. Replicas skip such
    /// an entry automatically once every node that may have it responds, so try to start the missing nodes first.
    ///
    /// If a missing node has applied the entry, a client may have been told that its request succeeded. That change is
    /// then lost, along with the later changes that depend on it, and the node must be replaced. Other workflows in the
    /// shard may lose changes too; the command lists them.
    Refuse(change::Refuse),
    /// Move all shard leaderships off a node, and keep it from leading until you run `drain --undo`.
    Drain(change::Drain),
}

/// Flags for connecting to a node.
#[derive(clap::Args)]
pub(super) struct Nodes {
    /// Peer addresses of nodes, tried in order. Repeat the flag or separate addresses with commas.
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
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<ExitCode> {
    let exit_code = |is_healthy: bool| if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) };
    let result = match command {
        Command::Status { nodes } => {
            let (_, status) = nodes.first().await?;
            output.print(&status::to_table(&status), &status::to_json(&status))?;
            return Ok(exit_code(problems(&status).is_empty()));
        }
        Command::Scrub(scrub) => return scrub.run(output).await.map(exit_code),
        Command::TimeZones(zones) => return zones.run(output).await.map(exit_code),
        Command::Audit(audit) => return audit.run().await.map(|()| ExitCode::SUCCESS),
        Command::Join(join) => join.run(output).await,
        Command::Remove(remove) => remove.run(output).await,
        Command::Replace(replace) => replace.run(output).await,
        Command::Survive(survive) => survive.run(output).await,
        Command::Shards(shards) => return shards.run(output).await.map(|()| ExitCode::SUCCESS),
        Command::Replicas(replicas) => replicas.run(output).await,
        Command::Seal(seal) => seal.run().await,
        Command::Unseal(unseal) => unseal.run().await,
        Command::Transfer(transfer) => transfer.run().await,
        Command::Upgrade(upgrade) => upgrade.run().await,
        Command::Resync(resync) => resync.run().await,
        Command::Disarm(disarm) => disarm.run().await,
        Command::Refuse(refuse) => refuse.run().await,
        Command::Drain(drain) => drain.run().await,
        Command::Recover(recover) => recover.run().await,
    };
    output.result(&result?).map(|()| ExitCode::SUCCESS)
}

impl Nodes {
    /// Returns the cluster as the source of a backup.
    pub(super) fn source(&self) -> anyhow::Result<Source> {
        Ok(Source::new(self.tls.connector(Some(&PeerTls::default().name))?, self.address.clone()))
    }

    /// Connects to the first node that responds.
    pub(super) async fn any(&self) -> anyhow::Result<AdminClient<Channel>> {
        Ok(self.first().await?.0)
    }

    /// Fails if only starting nodes answer, because a command would take what they show for the whole cluster.
    pub(super) async fn status(&self) -> anyhow::Result<ClusterStatusResponse> {
        let (_, status) = self.first().await?;
        ensure!(has_all_shards(&status), "node {} is still starting; try again", status.answered_by);
        Ok(status)
    }

    /// Adds the other members' addresses if the node that answers is about to leave. Seen from here, an address may lead to another
    /// cluster, so each has to show the same origin.
    async fn outlasting(mut self, leaving: u64) -> anyhow::Result<Self> {
        let (first, status) = self.first().await?;
        if status.answered_by != leaving {
            return Ok(self);
        }
        let origin = |mut client: AdminClient<Channel>| async move {
            Some(timeout(STATUS_TIMEOUT, client.greet(GreetRequest::default())).await.ok()?.ok()?.into_inner().origin)
        };
        let (own, connector) = (&origin(first).await, &self.tls.connector(Some(&PeerTls::default().name))?);
        let members =
            status.nodes.into_iter().filter(|node| node.up && node.node_id != leaving).map(|node| async move {
                let its = origin(AdminClient::new(connector.connect_lazy(&endpoint(&node.peer_address).ok()?))).await?;
                (Some(its) == *own).then_some(node.peer_address)
            });
        self.address.splice(..0, futures::future::join_all(members).await.into_iter().flatten());
        Ok(self)
    }

    /// Returns the id of every node in the cluster, with an admin client for that node.
    async fn all(&self) -> anyhow::Result<Vec<(u64, AdminClient<Channel>)>> {
        self.all_within(ANSWER_TIMEOUT).await
    }

    /// Like `all`, but the clients use `timeout` for their RPCs.
    async fn all_within(&self, timeout: Duration) -> anyhow::Result<Vec<(u64, AdminClient<Channel>)>> {
        let connector = self.tls.connector(Some(&PeerTls::default().name))?;
        let nodes = self.status().await?.nodes.into_iter();
        nodes
            .map(|node| {
                let endpoint = endpoint(&node.peer_address)?.timeout(timeout);

                Ok((node.node_id, AdminClient::new(connector.connect_lazy(&endpoint))))
            })
            .collect()
    }

    /// Returns the first node that answers, and its status. A node that is starting is the last choice.
    pub(super) async fn first(&self) -> anyhow::Result<(AdminClient<Channel>, ClusterStatusResponse)> {
        self.first_within(ANSWER_TIMEOUT).await
    }

    /// Like `first`, but the client waits for `limit` in each RPC.
    pub(super) async fn first_within(
        &self,
        limit: Duration,
    ) -> anyhow::Result<(AdminClient<Channel>, ClusterStatusResponse)> {
        let connector = self.tls.connector(Some(&PeerTls::default().name))?;
        let (mut failures, mut starting) = (Vec::new(), None);
        for address in &self.address {
            match timeout(STATUS_TIMEOUT, ask(&connector, address, limit))
                .await
                .unwrap_or_else(|_| Err(anyhow!("no answer")))
            {
                Ok(answer) if has_all_shards(&answer.1) => return Ok(answer),
                Ok(answer) => starting = starting.or(Some(answer)),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
        }
        starting.ok_or_else(|| anyhow!("no node answers: {}", failures.join("; ")))
    }
}

/// Converts a node's refusal of a command into the command's error.
pub(super) fn refusal(status: Status) -> anyhow::Error {
    if let Some(cause) = tls::explain(&status) {
        return anyhow!(cause);
    }
    match status.code() {
        Code::Unimplemented => anyhow!("this node runs an earlier version, which does not have this command"),
        _ if is_of_connection(&status) => {
            anyhow!("the node did not answer ({}), so it may or may not have carried out the command", status.message())
        }
        _ => anyhow!("{}", status.message()),
    }
}

/// Returns true for an error of the connection. A status that the node has sent has no source.
fn is_of_connection(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

fn endpoint(address: &str) -> anyhow::Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| anyhow!("not host:port"))?;
    Ok(endpoint.connect_timeout(CONNECT_TIMEOUT).http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(KEEPALIVE))
}

async fn ask(
    connector: &Connector,
    address: &str,
    limit: Duration,
) -> anyhow::Result<(AdminClient<Channel>, ClusterStatusResponse)> {
    let channel = connector.connect(&endpoint(address)?.timeout(limit)).await;
    let channel = channel.map_err(|error| anyhow!(tls::explain(&error).unwrap_or_else(|| "cannot connect".into())))?;
    let mut client = AdminClient::new(channel);
    let answer = client.cluster_status(ClusterStatusRequest {}).await;
    let status = answer.map_err(|status| anyhow!(explain(&status)))?.into_inner();
    Ok((client, status))
}

/// Explains why a status request failed. A node's peer port always serves this RPC, so any error other than a
/// connection problem means that the address is not a peer port, or that it needs TLS.
fn explain(status: &Status) -> String {
    if let Some(cause) = tls::explain(status) {
        return cause;
    }
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded => status.message().into(),
        _ => "this is not the peer port of a node (`listen.peer` in its configuration, 7234 by default), or it uses TLS (--tls-ca)"
            .into(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_error_names_a_port_that_is_no_peer_port() {
        let pages = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = pages.local_addr().expect("it is bound").to_string();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = pages.accept().await {
                let mut preface = [0; 24];
                client.read_exact(&mut preface).await.expect("a client of HTTP/2 begins with it");
                client.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n").await.expect("written");
                client.read_to_end(&mut Vec::new()).await.ok();
            }
        });
        let error = ask(&Connector::default(), &address, ANSWER_TIMEOUT)
            .await
            .expect_err("it speaks another protocol")
            .to_string();
        assert!(error.starts_with("this is not the peer port"), "{error}");
        assert!(explain(&Status::unimplemented("")).starts_with("this is not the peer port"), "that of the API");
    }
}
