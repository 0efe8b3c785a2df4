//! `everstep namespace`: shows and sets a namespace's quotas, through the peer port of any node.

use clap::Subcommand;
use everstep_base::output::Output;
use proto::everstep::admin::v1::LimitNamespaceRequest;
use proto::everstep::op::v1::SetNamespaceLimits;
use proto::everstep::state::v1::NamespaceLimits;
use serde_json::json;
use setting::amount;

use super::nodes::{Nodes, refusal};

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Set a namespace's quotas and print all of them. Changes need no restart. The value 0 removes a quota.
    Limits {
        /// Name of the namespace.
        name: String,
        /// Maximum requests per second, on each node.
        #[arg(long, value_name = "N")]
        requests: Option<u32>,
        /// Maximum waiting polls on each node, counted separately for workflow tasks and activity tasks.
        #[arg(long, value_name = "N")]
        pollers: Option<u32>,
        /// Maximum number of open workflows.
        #[arg(long, value_name = "N")]
        open_workflows: Option<i64>,
        /// Maximum total history size of closed workflows, such as 20GiB.
        #[arg(long, value_name = "SIZE", value_parser = amount::parse_argument::<i64>)]
        stored_bytes: Option<i64>,
        /// Maximum size of a single request, including its payloads.
        #[arg(long, value_name = "SIZE", value_parser = amount::parse_argument::<u64>)]
        request_bytes: Option<u64>,
        #[command(flatten)]
        nodes: Nodes,
    },
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let Command::Limits { name, requests, pollers, open_workflows, stored_bytes, request_bytes, nodes } = args.command;
    let change = SetNamespaceLimits {
        namespace: name,
        requests_per_second: requests,
        pollers,
        open_workflows,
        stored_bytes,
        request_bytes,
    };
    let answer = nodes.any().await?.limit_namespace(LimitNamespaceRequest { limits: Some(change) }).await;
    let answer = answer.map_err(refusal)?.into_inner();
    let limits = answer.limits.unwrap_or_default();
    let json = json!({
        "requests": limits.requests_per_second,
        "pollers": limits.pollers,
        "open_workflows": limits.open_workflows,
        "stored_bytes": limits.stored_bytes,
        "request_bytes": limits.request_bytes,
    });
    args.output.print(&to_table(&limits), &json)
}

fn to_table(limits: &NamespaceLimits) -> String {
    let rows = [
        ("requests per second and node", u64::from(limits.requests_per_second)),
        ("pollers of each kind and node", u64::from(limits.pollers)),
        ("open workflows", limits.open_workflows.unsigned_abs()),
        ("stored bytes", limits.stored_bytes.unsigned_abs()),
        ("bytes of a request", limits.request_bytes),
    ];
    let value = |limit: u64| if limit == 0 { "no limit".into() } else { limit.to_string() };
    rows.map(|(name, limit)| format!("{name:<30}  {}\n", value(limit))).concat()
}
