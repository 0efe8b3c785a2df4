//! `everstep cluster seal` and `unseal`: stop and allow writes, for a switch to a standby.

use proto::everstep::admin::v1::SealClusterRequest;

use super::change::report;
use crate::nodes::Nodes;

#[derive(clap::Args)]
pub(super) struct Seal {
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(clap::Args)]
pub(super) struct Unseal {
    /// Unseal although a standby was, or may have been, promoted. Both clusters may then run the same workflows.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    nodes: Nodes,
}

impl Seal {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let answer = self.nodes.any().await?.seal_cluster(SealClusterRequest { undo: false, force: false }).await;
        // With a note, there is no standby to promote.
        let advice = match &answer {
            Ok(sealed) if !sealed.get_ref().note.is_empty() => "",
            _ => {
                ": run `everstep standby promote` on its standby, or `everstep cluster unseal`\n\
                 Keep it running until the promotion has succeeded, because it may still be copying its log."
            }
        };
        report(answer, &format!("the cluster is sealed{advice}"))
    }
}

impl Unseal {
    pub(super) async fn run(self) -> anyhow::Result<String> {
        let answer = self.nodes.any().await?.seal_cluster(SealClusterRequest { undo: true, force: self.force }).await;
        report(answer, "the cluster is unsealed")
    }
}
