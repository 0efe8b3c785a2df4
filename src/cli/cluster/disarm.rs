//! `everstep cluster disarm`: ends the alarms about writes that the cluster may lack.

use anyhow::Context;
use everstep_cluster::removed_with_writes;
use proto::everstep::admin::v1::DisarmRequest;

use crate::confirm::Confirm;
use crate::nodes::{Nodes, refusal};

#[derive(clap::Args)]
pub(super) struct Disarm {
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    nodes: Nodes,
}

impl Disarm {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let status = self.nodes.status().await?;
        let replaced = status.nodes.iter().filter(|node| node.entries_in_doubt > 0);
        let counts = replaced.map(|node| format!("  node {}: {}\n", node.node_id, node.entries_in_doubt));
        let removed = removed_with_writes(&status).into_iter().map(|node| format!("  on the removed node {node}\n"));
        let alarms = String::from_iter(counts.chain(removed));
        if !alarms.is_empty() {
            self.confirm.ask(&format!(
                "Entries in doubt:\n{alarms}Continue only if no disk was set back, or if you have repeated the requests that the \
                 cluster lacks.\nThe members then delete their entries in doubt once they are seven days old.\n"
            ))?;
        }
        for (id, mut client) in self.nodes.all().await? {
            let Some(node) = status.nodes.iter().find(|node| node.node_id == id) else { continue };
            let request =
                DisarmRequest { entries: node.entries_in_doubt, removed_with_writes: node.removed_with_writes.clone() };
            if request != DisarmRequest::default() {
                client.disarm(request).await.map_err(refusal).with_context(|| format!("node {id}"))?;
            }
        }
        Ok("no node that answers has entries in doubt".into())
    }
}
