//! Upgrades a released cluster, and lets it grow and shrink, while the faults go on.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::Cluster;
use super::operator::until_done;

const SHARDS: &str = "12";
const TIME_WITH_RELEASE: Duration = Duration::from_secs(10);

/// Makes `binary` the one that nodes start from now on, and returns the link through which they do.
pub fn install(binary: &Path, folder: &Path) -> anyhow::Result<PathBuf> {
    let (link, next) = (std::path::absolute(folder.join("everstep"))?, folder.join("everstep.next"));
    fs_err::create_dir_all(folder)?;
    fs_err::os::unix::fs::symlink(fs_err::canonicalize(binary)?, &next)?;
    fs_err::rename(next, &link)?;
    Ok(link)
}

impl Cluster {
    pub async fn grow_and_shrink(&self, binary: &Path) -> anyhow::Result<()> {
        let began = Instant::now();
        let operate = async |words: &[&str]| {
            self.operate_until_done(&[&["cluster"], words].concat(), &self.ids()).await?;
            println!("{:8.1} s  done: cluster {}", began.elapsed().as_secs_f64(), words.join(" "));
            anyhow::Ok(())
        };
        tokio::time::sleep(TIME_WITH_RELEASE).await;
        let turn = self.turn.lock().await;
        install(binary, &self.plan.folder)?;
        for node in self.ids() {
            self.terminate(node).await?;
            self.start_node(node).await?;
            operate(&["status"]).await?;
        }
        operate(&["upgrade"]).await?;
        drop(turn);
        operate(&["replicas", "voters"]).await?;
        futures::future::try_join_all((0..2 * self.plan.nodes).map(|_| self.admit())).await?;
        operate(&["shards", SHARDS, "--timeout", "3m"]).await?;
        self.until("every node has data", |status| status.nodes.iter().all(|node| node.replicas.len() > 3)).await?;
        for node in 1..=2 * self.plan.nodes {
            let turn = self.turn.lock().await;
            self.members.lock().remove(&node);
            until_done(|| self.remove_despite_doubt(node)).await?;
            println!("{:8.1} s  done: cluster remove {node}", began.elapsed().as_secs_f64());
            drop(turn);
            self.gone(node).await?;
        }
        Ok(())
    }

    /// A node cannot check the log of a release at its start, so a fault soon after the upgrade can put entries in doubt. No disk was
    /// set back, so the manual's answer is `disarm`. The checkers find any write that was lost nevertheless.
    async fn remove_despite_doubt(&self, node: u64) -> anyhow::Result<()> {
        let removed = self.operate(&["cluster", "remove", &node.to_string(), "--no-wait"], &self.ids()).await;
        if removed.as_ref().is_err_and(|error| error.to_string().contains("entries in doubt")) {
            println!("node {node} has entries in doubt: cluster disarm");
            self.operate(&["cluster", "disarm", "--yes"], &self.ids()).await?;
        }
        removed.map(drop)
    }
}
