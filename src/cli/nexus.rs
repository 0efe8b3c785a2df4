//! `everstep nexus`: shows and sets the namespaces that may call a Nexus endpoint, through the peer port of any node.

use clap::Subcommand;
use everstep_base::output::Output;
use proto::everstep::admin::v1::{AllowCallersRequest, ListEndpointsRequest};
use proto::everstep::nexus::v1::{AllowCallers, Endpoint};
use serde_json::json;
use statemachine::nexus::endpoint::{callers_text, name, target_text};

use super::nodes::{Nodes, refusal};
use super::table::table;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// List the endpoints with their targets and the namespaces that may call them.
    List {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Replace the namespaces that may call an endpoint. From then on, requests from other namespaces fail, also those
    /// of operations that are already pending.
    Allow {
        /// Name of the endpoint.
        endpoint: String,
        /// Names of all the namespaces that may call it.
        #[arg(required_unless_present_any = ["any", "none"])]
        namespaces: Vec<String>,
        /// Let every namespace call it.
        #[arg(long, conflicts_with_all = ["namespaces", "none"])]
        any: bool,
        /// Let no namespace call it.
        #[arg(long, conflicts_with = "namespaces")]
        none: bool,
        #[command(flatten)]
        nodes: Nodes,
    },
}

pub(super) async fn run(args: Args) -> anyhow::Result<()> {
    let mut endpoints = Vec::new();
    match args.command {
        Command::List { nodes } => {
            let mut client = nodes.any().await?;
            loop {
                let after = endpoints.last().map(name).unwrap_or_default().to_owned();
                let page = client.list_endpoints(ListEndpointsRequest { after }).await.map_err(refusal)?.into_inner();
                if page.endpoints.is_empty() {
                    break;
                }
                endpoints.extend(page.endpoints);
            }
        }
        Command::Allow { endpoint, namespaces, any, nodes, .. } => {
            let callers = Some(AllowCallers { endpoint, any_caller: any, namespaces });
            let answer = nodes.any().await?.allow_callers(AllowCallersRequest { callers }).await.map_err(refusal)?;
            endpoints.extend(answer.into_inner().endpoint);
        }
    }
    print(&endpoints, args.output)
}

fn print(endpoints: &[Endpoint], output: Output) -> anyhow::Result<()> {
    let mut rows = vec![["ENDPOINT", "TARGET", "CALLERS"].map(String::from).to_vec()];
    rows.extend(endpoints.iter().map(|row| vec![name(row).into(), target_text(row), callers_text(row)]));
    let as_json = |row: &Endpoint| {
        let callers: Vec<_> = row.callers.values().collect();
        json!({ "name": name(row), "id": row.id, "target": target_text(row), "any_caller": row.any_caller, "callers": callers })
    };
    output.print(&table(&rows), &json!({ "endpoints": endpoints.iter().map(as_json).collect::<Vec<_>>() }))
}
