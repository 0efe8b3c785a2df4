//! `everstep quarantine`: lists and releases quarantined workflows, schedules, activities and batch operations, through
//! the peer port of any node.

use std::time::Duration;

use anyhow::{anyhow, bail};
use clap::Subcommand;
use everstep_base::output::Output;
use everstep_base::output::printable;
use futures::{StreamExt, TryStreamExt, stream};
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ListQuarantinedRequest, Quarantined, ReleaseQuarantinedRequest};
use proto::everstep::quarantine::v1::Release;
use serde_json::{Value, json};
use statemachine::quarantine::{Quarantine, Subject, SubjectKind, describe, waiting_messages};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::confirm::Confirm;
use super::nodes::{Nodes, refusal};
use super::table::table;

/// How long to wait for releases to finish.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const RELEASES_AT_ONCE: usize = 32;
/// Maximum number of characters of an id that a table shows. One long id would otherwise widen every row.
const ID_CHARS_MAX: usize = 100;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// List quarantined workflows, schedules, activities and batch operations, with the reason for each.
    List {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Resume a quarantined workflow or other object where it stopped, usually after an upgrade. Exits with code 1 if
    /// it is immediately quarantined again.
    Release {
        /// Id of the workflow, schedule, activity or batch operation.
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        id: Option<String>,
        /// Namespace of the object to release [default: default]. With --all, release only objects in this namespace.
        #[arg(long, short)]
        namespace: Option<String>,
        /// Release everything that is quarantined.
        #[arg(long)]
        all: bool,
        /// Discard the signals and other messages that workflows have sent during the quarantine. Use this if one of
        /// the messages causes the failure. Asks for confirmation.
        #[arg(long)]
        discard_messages: bool,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        nodes: Nodes,
    },
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<()> {
    match command {
        Command::List { nodes } => {
            let all = list(&mut nodes.any().await?, &ListQuarantinedRequest::default()).await?;
            let text = if all.is_empty() { "nothing is quarantined\n".into() } else { to_table(&all) };
            output.print(&text, &all.iter().map(to_json).collect())
        }
        Command::Release { id, namespace, discard_messages, confirm, nodes, .. } => {
            let mut client = nodes.any().await?;
            let name = namespace.clone().unwrap_or_else(|| "default".into());
            let request = ListQuarantinedRequest {
                namespace: name.clone(),
                id: id.clone().unwrap_or_default(),
                ..Default::default()
            };
            let mut chosen = list(&mut client, &request).await?;
            match id {
                Some(id) if id.is_empty() || chosen.is_empty() => {
                    bail!("{id:?} is not quarantined in the namespace {name:?}")
                }
                Some(_) => {}
                None => chosen.retain(|one| namespace.as_ref().is_none_or(|name| *name == one.namespace)),
            }
            if chosen.is_empty() && namespace.is_some() {
                bail!("nothing is quarantined in the namespace {name:?}");
            }
            if discard_messages {
                let messages: u64 = chosen.iter().map(|one| waiting_messages(&row(one))).sum();
                confirm.ask(&format!(
                    "This drops {messages} waiting messages, of {} quarantined in all.\n",
                    chosen.len()
                ))?;
            }
            release(&mut client, &chosen, discard_messages).await?;
            output.result(&wait_for_releases(&mut client, &request, &chosen).await?)
        }
    }
}

async fn list(client: &mut AdminClient<Channel>, request: &ListQuarantinedRequest) -> anyhow::Result<Vec<Quarantined>> {
    let (mut request, mut all) = (request.clone(), Vec::new());
    loop {
        let page = client.list_quarantined(request.clone()).await.map_err(explain)?.into_inner();
        all.extend(page.quarantined);
        if page.next_page_token.is_empty() {
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

async fn release(
    client: &mut AdminClient<Channel>,
    chosen: &[Quarantined],
    discard_messages: bool,
) -> anyhow::Result<()> {
    let release_one = |one: &Quarantined| {
        let (mut client, release) = (client.clone(), Some(Release { subject: Some(subject(one)), discard_messages }));
        let request = ReleaseQuarantinedRequest { shard: one.shard, release };
        async move {
            match client.release_quarantined(request).await {
                // NotFound means that someone else has already released the subject.
                Err(status) if status.code() != Code::NotFound => Err(explain(status)),
                Ok(_) | Err(_) => Ok(()),
            }
        }
    };
    stream::iter(chosen).map(release_one).buffer_unordered(RELEASES_AT_ONCE).try_collect().await
}

/// Waits until the released subjects have left quarantine. Fails with a table of the subjects that are still
/// quarantined, or quarantined again.
async fn wait_for_releases(
    client: &mut AdminClient<Channel>,
    request: &ListQuarantinedRequest,
    chosen: &[Quarantined],
) -> anyhow::Result<String> {
    let subjects: std::collections::HashSet<Subject> = chosen.iter().map(subject).collect();
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        // Sleep first, so that overdue timers can fire and a repeated failure shows in the list.
        sleep(CHECK_INTERVAL).await;
        let mut left = list(client, request).await?;
        left.retain(|one| subjects.contains(&subject(one)));
        if left.is_empty() {
            return Ok(match chosen {
                [one] => format!("{} is released", describe(&subject(one))),
                _ => format!("{} released", chosen.len()),
            });
        }
        if Instant::now() >= deadline || left.iter().all(|one| !row(one).releasing) {
            bail!("{} of {} still quarantined:\n{}", left.len(), chosen.len(), to_table(&left).trim_end());
        }
    }
}

fn explain(status: Status) -> anyhow::Error {
    match status.code() {
        Code::Unimplemented => anyhow!("this node runs a version without quarantine"),
        _ => refusal(status),
    }
}

fn row(one: &Quarantined) -> Quarantine {
    one.quarantine.clone().unwrap_or_default()
}

fn subject(one: &Quarantined) -> Subject {
    row(one).subject.unwrap_or_default()
}

fn kind(subject: &Subject) -> &'static str {
    match subject.kind() {
        SubjectKind::Workflow => "workflow",
        SubjectKind::Schedule => "schedule",
        SubjectKind::Activity => "activity",
        SubjectKind::Batch => "batch",
        SubjectKind::Operation => "operation",
    }
}

fn since(row: &Quarantine) -> String {
    prost_types::Timestamp { seconds: row.since / 1_000_000_000, nanos: 0 }.to_string()
}

pub(super) fn to_json(one: &Quarantined) -> Value {
    let (row, subject) = (row(one), subject(one));
    json!({
        "kind": kind(&subject),
        "namespace": one.namespace,
        "id": subject.id,
        "shard": one.shard,
        "since": since(&row),
        "op": row.op,
        "reason": row.reason,
        "waiting_messages": waiting_messages(&row),
        "releasing": row.releasing,
    })
}

pub(super) fn to_table(all: &[Quarantined]) -> String {
    let mut rows = vec![["KIND", "NAMESPACE", "ID", "SINCE", "MESSAGES", "OP", "REASON"].map(String::from).to_vec()];
    for one in all {
        let (row, subject) = (row(one), subject(one));
        let reason = if row.releasing { "(is being released)" } else { &row.reason };
        let mut id: String = subject.id.chars().take(ID_CHARS_MAX).collect();
        id.extend((id.len() < subject.id.len()).then_some('…'));
        let cells =
            [kind(&subject), &one.namespace, &id, &since(&row), &waiting_messages(&row).to_string(), &row.op, reason];
        rows.push(cells.map(printable).to_vec());
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_an_id_are_escaped() {
        let subject = Subject { id: "é\n\u{1b}[2J".into(), ..Default::default() };
        let quarantine =
            Quarantine { subject: Some(subject), op: "Tick".into(), reason: "panic".into(), ..Default::default() };
        let text = to_table(&[Quarantined { shard: 1, namespace: "shop".into(), quarantine: Some(quarantine) }]);
        assert_eq!(
            text.lines().nth(1),
            Some(r"workflow  shop       é\n\u{1b}[2J  1970-01-01T00:00:00Z  0         Tick  panic")
        );
    }
}
