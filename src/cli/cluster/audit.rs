//! `everstep cluster audit`: merges the audit logs of all nodes and prints them in time order.

use std::time::Duration;

use anyhow::bail;
use chrono::{SecondsFormat, Utc};
use everstep_base::config::duration;
use proto::everstep::admin::v1::ReadAuditRequest;

use crate::nodes::Nodes;

#[derive(clap::Args)]
pub(super) struct Audit {
    /// Show only entries from this recent period, such as 2h.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration::parse)]
    since: Duration,
    /// Maximum number of entries to show. The newest are kept.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    max: u32,
    #[command(flatten)]
    nodes: Nodes,
}

impl Audit {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let since = (Utc::now() - self.since).to_rfc3339_opts(SecondsFormat::Millis, true);
        let (mut entries, mut missing) = (Vec::new(), Vec::new());
        for (node, mut client) in self.nodes.all().await? {
            match client.read_audit(ReadAuditRequest { since: since.clone(), max: self.max }).await {
                Ok(answer) => entries.extend(answer.into_inner().entries),
                Err(status) => missing.push(format!("node {node}: {}", status.message())),
            }
        }
        // Each audit entry begins with its timestamp, so sorting the text sorts by time.
        entries.sort();
        let newest = entries.len().saturating_sub(self.max as usize);
        crate::print(&entries[newest..].iter().map(|entry| format!("{entry}\n")).collect::<String>())?;
        if !missing.is_empty() {
            bail!("not all nodes have answered: {}", missing.join("; "));
        }
        Ok(())
    }
}
