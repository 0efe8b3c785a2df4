//! Connects a command to a running cluster, through the peer port of one of its nodes.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use everstep_backup::Source;
use everstep_base::client::TlsFlags;
use everstep_base::config::PeerTls;
use everstep_base::tls::{self, Connector};
use everstep_cluster::lifecycle::Neighbours;
use everstep_cluster::{has_all_shards, upgraded_nodes};
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ClusterStatusResponse, GreetRequest};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval of pings during a long call, and the time in which a node has to answer each.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long to wait for one address to return the cluster's status before trying the next address.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);
/// How many of the upgraded nodes a command tries.
const UPGRADED_NODES_MAX: usize = 3;

/// A client of a node, and the status that the node has answered with.
type Answer = (AdminClient<Channel>, ClusterStatusResponse);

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

impl Nodes {
    fn connector(&self) -> anyhow::Result<Connector> {
        self.tls.connector(Some(&PeerTls::default().name))
    }

    pub(super) fn neighbours(&self) -> anyhow::Result<Neighbours> {
        Ok(Neighbours::at(self.address.clone(), self.connector()?))
    }

    /// Returns the cluster as the source of a backup.
    pub(super) fn source(&self) -> anyhow::Result<Source> {
        Ok(Source::new(self.connector()?, self.address.clone()))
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
    pub(super) async fn outlasting(mut self, leaving: u64) -> anyhow::Result<Self> {
        let (first, status) = self.first().await?;
        if status.answered_by != leaving {
            return Ok(self);
        }
        let origin = |mut client: AdminClient<Channel>| async move {
            Some(timeout(STATUS_TIMEOUT, client.greet(GreetRequest::default())).await.ok()?.ok()?.into_inner().origin)
        };
        let (own, connector) = (&origin(first).await, &self.connector()?);
        let members =
            status.nodes.into_iter().filter(|node| node.up && node.node_id != leaving).map(|node| async move {
                let its = origin(AdminClient::new(connector.connect_lazy(&endpoint(&node.peer_address).ok()?))).await?;
                (Some(its) == *own).then_some(node.peer_address)
            });
        self.address.splice(..0, futures::future::join_all(members).await.into_iter().flatten());
        Ok(self)
    }

    /// Returns the id of every node in the cluster, with an admin client for that node.
    pub(super) async fn all(&self) -> anyhow::Result<Vec<(u64, AdminClient<Channel>)>> {
        self.all_within(ANSWER_TIMEOUT).await
    }

    /// Like `all`, but the clients use `timeout` for their RPCs.
    pub(super) async fn all_within(&self, timeout: Duration) -> anyhow::Result<Vec<(u64, AdminClient<Channel>)>> {
        let connector = self.connector()?;
        let nodes = self.status().await?.nodes.into_iter();
        nodes
            .map(|node| {
                let endpoint = endpoint(&node.peer_address)?.timeout(timeout);

                Ok((node.node_id, AdminClient::new(connector.connect_lazy(&endpoint))))
            })
            .collect()
    }

    /// Returns the first node that answers, or an upgraded one that it names. A node that is starting or leaving is the last choice.
    pub(super) async fn first(&self) -> anyhow::Result<Answer> {
        self.first_within(ANSWER_TIMEOUT).await
    }

    /// Like `first`, but the client waits for `limit` in each RPC.
    pub(super) async fn first_within(&self, limit: Duration) -> anyhow::Result<Answer> {
        let connector = self.connector()?;
        let (mut failures, mut answers) = (Vec::new(), Vec::new());
        for address in &self.address {
            match ask(&connector, address, limit).await {
                Ok(answer) => answers.push(answer),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
            if answers.last().is_some_and(|(_, status)| has_all_shards(status) && !is_leaving(status)) {
                break;
            }
        }
        let best = answers.into_iter().min_by_key(|(_, status)| (!has_all_shards(status), is_leaving(status)));
        let best = best.ok_or_else(|| anyhow!("no node answers: {}", failures.join("; ")))?;
        let upgraded = if has_all_shards(&best.1) { ask_upgraded(&connector, &best.1, limit).await } else { None };
        Ok(upgraded.unwrap_or(best))
    }
}

/// Converts a node's refusal of a command into the command's error.
pub(super) fn refusal(status: Status) -> anyhow::Error {
    if let Some(cause) = tls::explain(&status) {
        return anyhow!(cause);
    }
    match status.code() {
        Code::Unimplemented => anyhow!(
            "this address lacks the command: it is another port than `--help` names, or its node runs an earlier version"
        ),
        _ if is_of_connection(&status) => {
            anyhow!("the node did not answer ({}), so it may or may not have carried out the command", status.message())
        }
        _ => anyhow!("{}", status.message()),
    }
}

/// Returns true for an error of the connection. A status that the node has sent has no source.
pub(super) fn is_of_connection(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

fn endpoint(address: &str) -> anyhow::Result<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| anyhow!("not host:port"))?;
    Ok(endpoint.connect_timeout(CONNECT_TIMEOUT).http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(KEEPALIVE))
}

async fn ask(connector: &Connector, address: &str, limit: Duration) -> anyhow::Result<Answer> {
    let answer = async {
        let channel = connector.connect(&endpoint(address)?.timeout(limit)).await;
        let channel =
            channel.map_err(|error| anyhow!(tls::explain(&error).unwrap_or_else(|| "cannot connect".into())))?;
        let mut client = AdminClient::new(channel);
        let answer = client.cluster_status(ClusterStatusRequest {}).await;
        if answer.is_err()
            && let Some(why) = Neighbours::at(Vec::new(), connector.clone()).waits_for(address).await
        {
            bail!("the node's data directory is empty, and it waits: {why}");
        }
        let status = answer.map_err(|status| anyhow!(explain(&status)))?.into_inner();
        Ok((client, status))
    };
    timeout(STATUS_TIMEOUT, answer).await.unwrap_or_else(|_| Err(anyhow!("no answer")))
}

/// Returns whether the node that has answered is being removed, or has been.
fn is_leaving(status: &ClusterStatusResponse) -> bool {
    let own = status.nodes.iter().find(|node| node.node_id == status.answered_by);
    own.is_none_or(|node| ["leaving", "removed"].contains(&node.member.as_str()))
}

/// Asks a node with a newer version than the one that has answered, which lacks its alarms and its checks of a request.
async fn ask_upgraded(connector: &Connector, status: &ClusterStatusResponse, limit: Duration) -> Option<Answer> {
    for node in upgraded_nodes(status).take(UPGRADED_NODES_MAX) {
        let Ok((client, its)) = ask(connector, &node.peer_address, limit).await else { continue };
        // Seen from here, the address may lead to another cluster. The time of the start tells the processes apart.
        let is_same = its.nodes.iter().any(|it| (it.node_id, it.started) == (its.answered_by, node.started));
        if is_same && has_all_shards(&its) {
            return Some((client, its));
        }
    }
    None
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
