//! `everstep namespace`: a namespace's quotas, through the peer port of any node, and its retention, through the API.

use std::time::Duration;

use clap::Subcommand;
use everstep_base::output::Output;
use proto::everstep::admin::v1::LimitNamespaceRequest;
use proto::everstep::op::v1::SetNamespaceLimits;
use proto::everstep::state::v1::NamespaceLimits;
use serde_json::json;
use setting::amount;
use statemachine::archive::ApplyRetentionRequest;
use statemachine::archive::archive_service_client::ArchiveServiceClient;

use super::archive::counted;
use super::confirm::Confirm;
use super::connection::Connection;
use super::nodes::{Nodes, refusal};

const CALL_TIMEOUT: Duration = Duration::from_secs(60);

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
    /// Apply a namespace's retention to the workflows that have closed under a longer one. Counts what that deletes, and asks first.
    ///
    /// By itself, a shorter retention applies only to the workflows that close later.
    // A command that deletes takes the namespace from no default and no variable.
    #[command(mut_arg("namespace", |name| name.long(None).short(None).env(None).default_value(None).required(true)))]
    ApplyRetention {
        #[command(flatten)]
        connection: Connection,
        #[command(flatten)]
        confirm: Confirm,
    },
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<()> {
    match command {
        Command::Limits { name, requests, pollers, open_workflows, stored_bytes, request_bytes, nodes } => {
            let change = SetNamespaceLimits {
                namespace: name,
                requests_per_second: requests,
                pollers,
                open_workflows,
                stored_bytes,
                request_bytes,
            };
            limit(change, &nodes, output).await
        }
        Command::ApplyRetention { connection, confirm } => apply_retention(&connection, &confirm, output).await,
    }
}

async fn apply_retention(connection: &Connection, confirm: &Confirm, output: Output) -> anyhow::Result<()> {
    let (mut service, name) = (ArchiveServiceClient::new(connection.open(CALL_TIMEOUT).await?), &connection.namespace);
    let request = ApplyRetentionRequest { namespace: name.clone(), dry_run: true, retention: 0 };
    let planned = service.apply_retention(request.clone()).await.map_err(refusal)?.into_inner();
    let retention = Duration::from_nanos(planned.retention.unsigned_abs());
    let (time, runs) = (setting::duration::format(retention), counted(planned.runs, "closed workflow"));
    let fate = if planned.is_archived { "They stay in the archive" } else { "That is for good" };
    confirm.ask(&format!(
        "This deletes {runs} of {name:?} now, because they closed over {time} ago, and the others once they are as old. {fate}.\n\
         Any that still wait for the archive stay until it has them.\n"
    ))?;
    let request = ApplyRetentionRequest { dry_run: false, retention: planned.retention, ..request };
    service.apply_retention(request).await.map_err(refusal)?;
    let json = json!({ "retention_seconds": retention.as_secs(), "runs": planned.runs });
    output.print(
        &format!("All closed workflows get the retention of {time}. Deleting {runs} in the background.\n"),
        &json,
    )
}

async fn limit(change: SetNamespaceLimits, nodes: &Nodes, output: Output) -> anyhow::Result<()> {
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
    output.print(&to_table(&limits), &json)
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
