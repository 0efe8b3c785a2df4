//! Changes members and leaders as an operator does, through the admin service of any running node.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{
    ChangeResponse, ClusterStatusResponse, DrainNodeRequest, RemoveNodeRequest, ReplaceNodeRequest,
    TransferLeaderRequest,
};
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{Cluster, Stuck, layout};

/// Timeout for a membership change, which has to transfer every shard's log or snapshot.
const CHANGED: Duration = Duration::from_secs(90);
/// How long an admin request is retried, for example during an election.
const ASKED: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);

impl Cluster {
    /// Starts a new node, lets it join the cluster, and returns its id.
    pub async fn admit(&self) -> anyhow::Result<u64> {
        let id = self.spares.lock().pop_front().context("no spare node is left")?;
        let members: Vec<SocketAddr> = self.ids().into_iter().map(|member| self.admin(member)).collect();
        let node = &self.nodes[&id];
        let text = layout::config(id, &self.plan, &node.addresses, &members);
        fs_err::write(node.folder.join("everstep.toml"), text)?;
        self.start_node(id).await?;
        self.until(&format!("node {id} is a member"), |status| {
            status.nodes.iter().any(|node| node.node_id == id && node.up && node.member == "active")
        })
        .await?;
        self.members.lock().insert(id);
        Ok(id)
    }

    /// Replaces the member `old` with `new` permanently. If the old node is running, it exits by itself.
    pub async fn replace(&self, old: u64, new: u64) -> anyhow::Result<()> {
        self.ask(|mut admin| async move {
            admin.replace_node(ReplaceNodeRequest { node_id: old, replaced_by: new, force: true }).await
        })
        .await?;
        self.gone(old).await
    }

    /// Removes a member permanently, without a replacement.
    pub async fn remove(&self, old: u64) -> anyhow::Result<()> {
        self.ask(|mut admin| async move {
            admin.remove_node(RemoveNodeRequest { node_id: old, ..Default::default() }).await
        })
        .await?;
        self.gone(old).await
    }

    /// Waits until a leaving node is out of the cluster's member list and votes in no shard.
    pub(super) async fn gone(&self, old: u64) -> anyhow::Result<()> {
        self.until(&format!("node {old} has left"), |status| {
            let gone = status.nodes.iter().all(|node| node.node_id != old);
            gone && status.shards.iter().all(|shard| shard.settled && !shard.voters.contains(&old))
        })
        .await?;
        self.members.lock().remove(&old);
        let end = Instant::now() + ASKED;
        while self.alive().await.contains(&old) {
            ensure!(Instant::now() < end, Stuck(format!("node {old} was removed and still runs after {ASKED:?}")));
            tokio::time::sleep(PAUSE).await;
        }
        self.nodes[&old].process.lock().await.unexpected_end();
        Ok(())
    }

    /// Waits until every shard has its intended voters.
    pub async fn settled(&self) -> anyhow::Result<()> {
        self.until("every shard has its voters", |status| status.shards.iter().all(|shard| shard.settled)).await
    }

    pub async fn drain(&self, node_id: u64, undo: bool) -> anyhow::Result<()> {
        self.ask(|mut admin| async move { admin.drain_node(DrainNodeRequest { node_id, undo }).await }).await
    }

    /// Transfers the leadership of a data shard. The leader balancer may move it again afterwards.
    pub async fn transfer(&self, choice: u64) -> anyhow::Result<String> {
        let status = self.status().await.context("no node answers")?;
        let data: Vec<_> = status.shards.iter().filter(|shard| shard.shard != 0).collect();
        ensure!(!data.is_empty(), "there is no data shard");
        let shard = data[choice as usize % data.len()];
        let others: Vec<u64> = shard.voters.iter().copied().filter(|node| *node != shard.leader).collect();
        ensure!(!others.is_empty(), "shard {} has one voter only", shard.shard);
        let to = others[(choice >> 32) as usize % others.len()];
        for node_id in [to, 0] {
            let request = TransferLeaderRequest { shard: shard.shard, node_id };
            self.ask(|mut admin| async move { admin.transfer_leader(request).await }).await?;
        }
        Ok(format!("shard {} from node {} to node {to}", shard.shard, shard.leader))
    }

    /// Sends an admin request to each member in turn until it succeeds.
    async fn ask<F>(&self, call: impl Fn(AdminClient<Channel>) -> F) -> anyhow::Result<()>
    where
        F: std::future::Future<Output = Result<Response<ChangeResponse>, Status>>,
    {
        let end = Instant::now() + ASKED;
        let mut refused = String::from("no member is up");
        while Instant::now() < end {
            for node in self.ids() {
                let channel = self.admin_channel(node, ASKED);
                match call(AdminClient::new(channel)).await {
                    Ok(_done) => return Ok(()),
                    Err(status) => refused = format!("node {node}: {}: {}", status.code(), status.message()),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(Stuck(format!("not done after {ASKED:?}: {refused}")).into())
    }

    pub(super) async fn until(
        &self,
        what: &str,
        reached: impl Fn(&ClusterStatusResponse) -> bool,
    ) -> anyhow::Result<()> {
        let end = Instant::now() + CHANGED;
        loop {
            if self.status().await.is_some_and(|status| reached(&status)) {
                return Ok(());
            }
            ensure!(Instant::now() < end, Stuck(format!("not after {CHANGED:?}: {what}")));
            tokio::time::sleep(PAUSE).await;
        }
    }
}
