//! Reads the cluster status that the nodes report: leaders, terms and applied indexes.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusRequest, ClusterStatusResponse};
use tonic::transport::Channel;

use super::Cluster;

const TIMEOUT: Duration = Duration::from_millis(1500);

impl Cluster {
    /// Merges the status from all running nodes. For each shard, the report with the highest term wins.
    pub async fn status(&self) -> Option<ClusterStatusResponse> {
        let asked = self.ids().into_iter().map(|id| self.status_by(id));
        let answers: Vec<_> = futures::future::join_all(asked).await.into_iter().flatten().collect();
        let mut answers = answers.into_iter();
        let mut best = answers.next()?;
        for other in answers {
            if other.nodes.iter().filter(|node| node.up).count() > best.nodes.iter().filter(|node| node.up).count() {
                best.nodes.clone_from(&other.nodes);
            }
            if other.splits.len() > best.splits.len() {
                best.splits = other.splits;
            }
            for shard in other.shards {
                match best.shards.iter_mut().find(|known| known.shard == shard.shard) {
                    Some(known) if (shard.term, shard.leader != 0) > (known.term, known.leader != 0) => *known = shard,
                    Some(_) => {}
                    None => best.shards.push(shard),
                }
            }
        }
        best.shards.retain(|shard| best.splits.iter().all(|split| split.parent != shard.shard));
        Some(best)
    }

    pub(super) async fn status_by(&self, node: u64) -> Option<ClusterStatusResponse> {
        let channel = self.admin_channel(node, TIMEOUT);
        let answer = AdminClient::new(channel).cluster_status(ClusterStatusRequest {}).await;
        answer.ok().map(tonic::Response::into_inner)
    }

    /// Returns true if another member reports this node as up.
    pub async fn takes_part(&self, node: u64) -> bool {
        for other in self.ids().into_iter().filter(|&other| other != node) {
            if let Some(status) = self.status_by(other).await {
                return status.nodes.iter().any(|seen| seen.node_id == node && seen.up);
            }
        }
        false
    }

    /// Returns a connection to a node's admin service.
    pub fn admin_channel(&self, node: u64, patience: Duration) -> Channel {
        let endpoint = self.tls.peer(self.admin(node));
        endpoint.connect_timeout(TIMEOUT).timeout(patience).connect_lazy()
    }

    /// Shard → leader, without the shards that have none.
    pub async fn leaders(&self) -> BTreeMap<u32, u64> {
        let shards = self.status().await.map(|status| status.shards).unwrap_or_default();
        shards.iter().filter(|shard| shard.leader != 0).map(|shard| (shard.shard, shard.leader)).collect()
    }
}
