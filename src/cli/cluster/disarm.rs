//! `everstep cluster disarm`: ends the alarm about replaced entries.

use anyhow::Context;
use proto::everstep::admin::v1::DisarmRequest;

use super::{refusal, Nodes};
use crate::confirm::Confirm;

#[derive(clap::Args)]
pub(super) struct Disarm {
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    nodes: Nodes,
}

impl Disarm {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let mut alarmed = self.nodes.status().await?.nodes;
        alarmed.retain(|node| node.entries_in_doubt > 0);
        if !alarmed.is_empty() {
            let counts = alarmed.iter().map(|node| format!("  node {}: {}\n", node.node_id, node.entries_in_doubt));
            self.confirm.ask(&format!(
                "Entries in doubt:\n{}Continue only if no disk was set back, or if you have repeated the requests that the \
                 cluster lacks.\nThe entries are then deleted once they are seven days old.\n",
                String::from_iter(counts)
            ))?;
        }
        for (id, mut client) in self.nodes.all().await? {
            if let Some(node) = alarmed.iter().find(|node| node.node_id == id) {
                let disarmed = client.disarm(DisarmRequest { entries: node.entries_in_doubt }).await;
                disarmed.map_err(refusal).with_context(|| format!("node {id}"))?;
            }
        }
        Ok("no node that answers has entries in doubt".into())
    }
}
