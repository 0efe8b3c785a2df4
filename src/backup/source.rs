//! Client for the cluster that is being backed up. It finds the nodes through their peer ports and chooses the replicas
//! to copy from.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use everstep_base::tls::{self, Connector};
use everstep_cluster::{failover, splits};
use everstep_raft::Origin;
use parking_lot::{Mutex, MutexGuard};
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ClusterStatusResponse, GreetRequest, NodeStatus, ShardStatus};
use proto::everstep::backup::v1::source_client::SourceClient;
use proto::everstep::backup::v1::{ReadTimeRequest, ReadTimeResponse};
use statemachine::Rule;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::objects::{Description, Members};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may stay silent before the copy gives up on it. Long, because the node may have to build a snapshot
/// first.
const SILENCE_MAX: Duration = Duration::from_secs(75);
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Replicas that lag by this many entries are not used, because every log copy would wait for them to catch up.
const LAG_MAX: u64 = 100_000;
/// Maximum age of the cached cluster status.
const STATUS_AGE_MAX: Duration = Duration::from_secs(1);

/// The addresses and connector through which a backup reaches a cluster.
#[derive(Clone)]
pub struct Source {
    connector: Connector,
    addresses: Vec<String>,
}

/// The current time of a running cluster, which may differ from that of any clock.
pub struct ClusterTime {
    pub uuid: String,
    pub time: i64,
}

/// The cluster that is being backed up, with its last known status.
pub(super) struct SourceCluster {
    source: Source,
    pub(super) uuid: String,
    seen: Mutex<Seen>,
}

struct Seen {
    status: ClusterStatusResponse,
    at: Instant,
    /// When a copy last failed, by shard and node id.
    failures: BTreeMap<(u32, u64), Instant>,
}

/// A shard's replica on one node, with a client to copy from it.
pub(super) struct Replica {
    pub(super) shard: u32,
    node: u64,
    pub(super) checks_snapshots: bool,
    pub(super) client: SourceClient<Channel>,
}

impl Source {
    /// Creates a backup source from the nodes' peer addresses, given as `host:port`.
    pub fn new(connector: Connector, addresses: Vec<String>) -> Self {
        Self { connector, addresses }
    }

    pub(super) async fn cluster(&self) -> anyhow::Result<SourceCluster> {
        let (uuid, status) = self.ask_any(&self.addresses).await?;
        let seen = Mutex::new(Seen { status, at: Instant::now(), failures: BTreeMap::new() });
        Ok(SourceCluster { source: self.clone(), uuid, seen })
    }

    /// Asks one node after another. Only a node that reaches a majority of the system shard's voters can answer.
    pub async fn time(&self) -> anyhow::Result<ClusterTime> {
        let mut failures = Vec::new();
        for address in &self.addresses {
            match self.ask_time(address).await {
                Ok(time) => return Ok(time),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
        }
        bail!("{}", failures.join("; "))
    }

    async fn ask_time(&self, address: &str) -> anyhow::Result<ClusterTime> {
        let mut client = SourceClient::new(self.connect(address)?);
        match tokio::time::timeout(2 * ANSWER_TIMEOUT, client.read_time(ReadTimeRequest {}))
            .await
            .context("no answer")?
        {
            Ok(answer) => {
                let ReadTimeResponse { uuid, time } = answer.into_inner();
                Ok(ClusterTime { uuid, time })
            }
            Err(status) if status.code() == Code::Unimplemented => {
                bail!("this is not the peer port of a node of version 0.4.0 or later")
            }
            Err(status) => Err(refused(&status)),
        }
    }

    /// Returns the cluster's UUID and status from the first node that answers.
    async fn ask_any(&self, addresses: &[String]) -> anyhow::Result<(String, ClusterStatusResponse)> {
        let mut failures = Vec::new();
        for address in addresses {
            match self.ask(address).await {
                Ok(answer) => return Ok(answer),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
        }
        bail!("no node can be copied: {}", failures.join("; "))
    }

    async fn ask(&self, address: &str) -> anyhow::Result<(String, ClusterStatusResponse)> {
        let mut client = AdminClient::new(self.connect(address)?);
        let asked = async {
            let greeting = client.greet(GreetRequest::default()).await?.into_inner();
            Ok((greeting, client.cluster_status(ClusterStatusRequest {}).await?.into_inner()))
        };
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, asked).await.context("no answer")?;
        let (greeting, status) = answer.map_err(|status: Status| refused(&status))?;
        ensure!(greeting.node_id != 0, "it runs version 0.1.0, which has no backups");
        let uuid = Origin::parse(&greeting.origin).uuid.context("it does not belong to a cluster yet")?;
        ensure!(!status.frozen && !status.awaits_nodes, "it was restored, and only answers reads");
        ensure!(failover::following(&status).is_none(), "it is a standby: back up its primary");
        ensure!(everstep_cluster::has_all_shards(&status), "it is still starting");
        Ok((uuid, status))
    }

    fn connect(&self, address: &str) -> anyhow::Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| anyhow!("not host:port"))?;
        Ok(self.connector.connect_lazy(&endpoint.connect_timeout(CONNECT_TIMEOUT)))
    }
}

impl SourceCluster {
    /// Returns the contents of `cluster.json` as this version writes it.
    pub(super) fn description(&self) -> Description {
        let status = &self.seen().status;
        Description::new(status.cluster_id.clone(), splits::first_shards(status), status.splits.clone())
    }

    /// Returns whether the cluster's data format rules out nodes of a version before 0.4.0.
    pub(super) fn writes_checksums(&self) -> bool {
        self.seen().status.format >= Rule::CheckedSnapshots.since().number()
    }

    pub(super) fn members(&self) -> Members {
        self.seen().status.nodes.iter().map(|node| (node.node_id, node.peer_address.clone())).collect()
    }

    /// Returns whether the cluster still has a shard that it has split.
    pub(super) fn has_retired(&self, shard: usize) -> bool {
        self.seen().status.retired_shards.iter().any(|retired| retired.shard as usize == shard)
    }

    /// Returns a node that has a replica of the shard, and is down.
    pub(super) fn replica_down(&self, shard: usize) -> Option<u64> {
        let status = &self.seen().status;
        let shard = status.shards.iter().chain(&status.retired_shards).find(|status| status.shard as usize == shard)?;
        shard.replicas.iter().find(|replica| !replica.up).map(|replica| replica.node_id)
    }

    /// Returns whether a replica of the shard can make a snapshot that is checked for damage.
    pub(super) fn has_checking_replica(&self, shard: usize) -> bool {
        let status = &self.seen().status;
        let shard = status.shards.iter().find(|status| status.shard as usize == shard);
        let nodes = shard.map(nodes_to_copy).unwrap_or_default();
        status.nodes.iter().any(|node| nodes.contains(&node.node_id) && checks_snapshots(node))
    }

    pub(super) fn is_splitting(&self) -> bool {
        let status = &self.seen().status;
        status.planned_split.is_some() || !status.retired_shards.is_empty()
    }

    pub(super) fn splitting_shard(&self) -> Option<usize> {
        self.seen().status.planned_split.as_ref().map(|split| split.parent as usize)
    }

    /// Returns a value that grows when a shard is split, and when a split shard is dropped.
    pub(super) fn progress_of_splits(&self) -> (usize, Reverse<usize>) {
        let status = &self.seen().status;
        (status.splits.len(), Reverse(status.retired_shards.len()))
    }

    pub(super) async fn refresh_if_old(&self) -> anyhow::Result<()> {
        if self.seen().at.elapsed() >= STATUS_AGE_MAX {
            self.refresh().await?;
        }
        Ok(())
    }

    /// Returns the replicas from which a shard can be copied, in order of preference. The order stays the same until a
    /// replica fails: each replica has different RocksDB files, so switching would upload a full snapshot instead of
    /// only the new files.
    pub(super) async fn replicas(&self, shard: usize) -> anyhow::Result<Vec<Replica>> {
        self.refresh_if_old().await?;
        let (seen, shard) = (self.seen(), u32::try_from(shard)?);
        let status = seen.status.shards.iter().chain(&seen.status.retired_shards).find(|status| status.shard == shard);
        let mut nodes = status.map(nodes_to_copy).unwrap_or_default();
        ensure!(!nodes.is_empty(), "no node that is up has an up-to-date replica");
        nodes.sort_by_key(|node| seen.failures.get(&(shard, *node)));
        let replica = |node: u64| {
            let status = seen.status.nodes.iter().find(|status| status.node_id == node).context("unknown node")?;
            let client = SourceClient::new(self.source.connect(&status.peer_address)?);
            let checks_snapshots = checks_snapshots(status);
            Ok(Replica { shard, node, checks_snapshots, client: client.max_decoding_message_size(MESSAGE_BYTES_MAX) })
        };
        nodes.into_iter().map(replica).collect()
    }

    /// Returns the index at which a new log copy must start to follow the preferred replica's snapshot without a gap.
    pub(super) async fn first_entry_after_snapshot(&self, shard: usize) -> anyhow::Result<u64> {
        self.refresh().await?;
        let replicas = self.replicas(shard).await?;
        let (seen, first) = (self.seen(), replicas.first().context("it has no replica")?);
        let on_node =
            seen.status.nodes.iter().filter(|node| node.node_id == first.node).flat_map(|node| &node.replicas);
        let replica = on_node.into_iter().find(|replica| replica.shard == first.shard).context("it has no replica")?;
        Ok(if replica.snapshot > 0 { replica.snapshot } else { replica.applied } + 1)
    }

    /// Records a failed copy, which moves the replica to the end of the preference order. Returns the error message
    /// with the node's id.
    pub(super) fn failed(&self, replica: &Replica, error: &anyhow::Error) -> String {
        let Replica { shard, node, .. } = *replica;
        tracing::warn!(shard, node, error = format!("{error:#}"), "cannot copy from a node for the backup");
        self.seen().failures.insert((shard, node), Instant::now());
        format!("node {node}: {error:#}")
    }

    pub(super) async fn refresh(&self) -> anyhow::Result<()> {
        let known: Vec<String> = self.seen().status.nodes.iter().map(|node| node.peer_address.clone()).collect();
        let (uuid, status) = self.source.ask_any(&[&self.source.addresses[..], &known].concat()).await?;
        ensure!(uuid == self.uuid, "another cluster answers at its address");
        let mut seen = self.seen();
        (seen.status, seen.at) = (status, Instant::now());
        Ok(())
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }
}

impl Replica {
    pub(super) fn all_failed(failures: &[String]) -> anyhow::Error {
        anyhow!("{}", failures.join("; "))
    }
}

/// Returns the nodes with an up-to-date replica: voters first, by id.
fn nodes_to_copy(status: &ShardStatus) -> Vec<u64> {
    let mut usable: Vec<_> = status.replicas.iter().filter(|replica| replica.up && replica.lag < LAG_MAX).collect();
    usable.sort_by_key(|replica| (replica.learner, replica.applied == 0, replica.node_id));
    usable.iter().map(|replica| replica.node_id).collect()
}

/// Returns false for a version before 0.4.0, which may hash and copy a damaged file.
pub fn checks_snapshots(node: &NodeStatus) -> bool {
    node.format >= Rule::CheckedSnapshots.since().number()
}

/// Waits for a node's next message, for at most `SILENCE_MAX`.
pub(super) async fn in_time<T>(message: impl Future<Output = Result<T, Status>>) -> anyhow::Result<T> {
    tokio::time::timeout(SILENCE_MAX, message).await.context("it does not answer")?.map_err(|status| refused(&status))
}

/// Explains why a node refused to be copied.
pub(super) fn refused(status: &Status) -> anyhow::Error {
    match status.code() {
        Code::Unimplemented => anyhow!("this is not the peer port of a node with backups"),
        _ => anyhow!(tls::explain(status).unwrap_or_else(|| status.message().into())),
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::ShardReplica;

    use super::*;

    #[test]
    fn healthy_replicas_are_copied_in_a_stable_order() {
        let replica = |node_id, up, lag, learner| ShardReplica { node_id, up, lag, learner, applied: 0 };
        let of = |replicas: &[ShardReplica]| {
            nodes_to_copy(&ShardStatus { replicas: replicas.to_vec(), ..ShardStatus::default() })
        };
        assert_eq!(of(&[replica(3, true, 0, false), replica(2, true, 5, false), replica(1, true, 0, true)]), [2, 3, 1]);
        assert_eq!(of(&[replica(1, false, 0, false), replica(2, true, LAG_MAX, false)]), [0; 0]);
    }
}
