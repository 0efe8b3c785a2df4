//! `everstep cluster recover`: turns a cluster's last surviving node into a single-node cluster.

use std::path::PathBuf;

use anyhow::{bail, ensure, Context};
use everstep_backup::{self as backup, Succeeded};
use everstep_base::config::Config;
use everstep_cluster::Recovery;

use crate::confirm::Confirm;

#[derive(clap::Args)]
pub(super) struct Recover {
    /// Configuration file of the surviving node. The node must be stopped.
    #[arg(long, short = 'c', value_name = "FILE")]
    config: PathBuf,
    /// Recover a cluster with a standby although the backup storage cannot say whether that was promoted.
    #[arg(long)]
    ignore_storage: bool,
    #[command(flatten)]
    confirm: Confirm,
}

impl Recover {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let config = Config::load(&self.config)?;
        let node = config.node_id;
        let recovery = Recovery::open(&config.data_dir, node, &config.cluster_id)
            .with_context(|| format!("cannot recover node {node}"))?;
        ensure!(
            !recovery.lost().is_empty(),
            "node {node} is the only node of its cluster and needs no recovery: start it"
        );
        self.confirm.ask(&warning(node, recovery.lost(), &recovery.ends()))?;
        if let Some(storage) = &config.backup.storage {
            let (uuid, seal_number) = recovery.earlier();
            match backup::claim_for_recovery(storage, uuid, seal_number).await {
                Err(error) if error.is::<Succeeded>() => return Err(error),
                Err(error) if recovery.has_standby()? && !self.ignore_storage => bail!(
                    "cannot check whether the standby was promoted: {error:#}. Try again, or stop the standby and add --ignore-storage"),
Err(error) => {
                    eprintln!("warning: cannot check for a standby in the backup storage: {error:#}");
                    self.confirm.ask("If a standby was or will be promoted, both clusters will accept writes.\n")?;
                }
                Ok(()) => {}
            }
        }
        recovery.run()?;
        Ok(format!(
            "node {node} is now a cluster of its own: remove the other nodes from its `peers`, start it, and add new nodes with `join`"
        ))
    }
}

/// Returns the confirmation prompt's warning about the data that a recovery may lose.
fn warning(node: u64, lost: &[u64], ends: &[u64]) -> String {
    let lost = lost.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let ends = ends.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    format!(
        "Node {node} will continue without the nodes {lost}.\n\
         Changes that they acknowledged and node {node} has not received are lost: the newest starts, signals and results,\n\
         and more if node {node} was down or cut off before.\n\
         The other nodes can never return with their data. If one of them still has its data, compare first: the logs of node {node}\n\
         end at the entries {ends} (system shard, shard 1 and so on). Recover the node whose logs end highest.\n\
         The data gets this version's format, which earlier versions may not know.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_the_nodes_and_how_far_the_logs_go() {
        let text = warning(2, &[1, 3], &[40, 7]);
        assert!(text.contains("without the nodes 1, 3.") && text.contains("end at the entries 40, 7 "), "{text}");
    }
}
