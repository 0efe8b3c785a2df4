//! Creates standby clusters, and switches between a cluster's two sites. The nodes of the active site are the members.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::operator::until_done;
use crate::backup::Store;

impl Cluster {
    /// Empties the stopped nodes, and makes them a standby of the cluster that backs up to the run in `folder`.
    pub async fn create_standby(&self, nodes: &[u64], folder: &Path) -> anyhow::Result<()> {
        for &node in nodes {
            fs_err::remove_dir_all(self.data(node)).ok();
        }
        let (storage, config) = (Store::path(folder), self.nodes[&nodes[0]].folder.join("everstep.toml"));
        let words =
            ["standby", "create", "--storage", &storage.to_string_lossy(), "--config", &config.to_string_lossy()];
        until_done(|| self.everstep(&words)).await?;
        self.start_node(nodes[0]).await?;
        let is_standby = || async {
            let status = self.status_by(nodes[0]).await.unwrap_or_default();
            ensure!(status.standby.is_some(), "node {} is no standby", nodes[0]);
            Ok(())
        };
        until_done(is_standby).await?;
        for &node in &nodes[1..] {
            self.start_node(node).await?;
        }
        self.operate_until_done(&["cluster", "status"], nodes).await.map(drop)
    }

    /// Makes the site without members the standby of the other.
    pub async fn create_other_site(&self) -> anyhow::Result<()> {
        self.create_standby(&self.other_site(), &self.plan.folder).await
    }

    fn other_site(&self) -> Vec<u64> {
        let members = self.ids();
        self.everybody().into_iter().filter(|node| !members.contains(node)).collect()
    }

    /// Seals the active site, promotes the other, and stops the first. In two of three cases a node of either site is
    /// killed meanwhile.
    pub async fn switch(&self, choice: u64) -> anyhow::Result<String> {
        let (old, new, begun) = (self.ids(), self.other_site(), Instant::now());
        let sites = [&old[..], &new[..], &[]];
        let victim = sites[choice as usize % sites.len()].get((choice >> 8) as usize % old.len()).copied();
        let crash = async {
            let Some(node) = victim else { return Ok(()) };
            sleep(Duration::from_millis((choice >> 16) % 1500)).await;
            self.kill(node).await?;
            self.start_node(node).await
        };
        let promote = || async {
            match self.operate(&["standby", "promote"], &new).await {
                Err(error) if error.to_string().contains("this standby was promoted already") => Ok(()),
                promoted => promoted.map(drop),
            }
        };
        let switch = async {
            self.operate_until_done(&["cluster", "seal"], &old).await?;
            until_done(promote).await.map(|()| begun.elapsed())
        };
        let (took, ()) = tokio::try_join!(switch, crash)?;
        if self.operate(&["cluster", "unseal"], &old).await.is_ok() {
            self.complain(old[0], "it was unsealed after the promotion of its standby".into());
        }
        futures::future::try_join_all(old.iter().map(|&node| self.kill(node))).await?;
        *self.members.lock() = new.iter().copied().collect();
        let killed = victim.map(|node| format!(", with a kill -9 of {node}")).unwrap_or_default();
        Ok(format!("switch from {old:?} to {new:?} in {took:.1?}{killed}"))
    }
}
