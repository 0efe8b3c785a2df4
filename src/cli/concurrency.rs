//! `everstep concurrency`: sets and shows a task queue's concurrency limits, through the API of any node.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use everstep_base::client::ApiChannel;
use everstep_base::output::Output;
use serde_json::{Map, Value, json};
use statemachine::concurrency::concurrency_service_client::ConcurrencyServiceClient;
use statemachine::concurrency::{
    ACTIVITIES, DescribeConcurrencyRequest, Execution, Limit, UpdateConcurrencyRequest, Usage, limits,
};
use statemachine::time::{SECOND, timestamp};

use super::config::identity;
use super::connection::Connection;
use super::nodes::refusal;
use super::table::table;

/// Longer than the server's own timeout, whose error says more.
const CALL_TIMEOUT: Duration = Duration::from_secs(75);

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Set limits. Each is a number, or `unlimited`. With 0, nothing more starts. Those that you leave out stay as they are.
    Set {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        values: Values,
        #[command(flatten)]
        queue: Queue,
    },
    /// Remove the limits of a workflow type or of the activities, or only some exceptions.
    Unset {
        #[command(flatten)]
        subject: Subject,
        /// Remove only this key's exception. Can be repeated.
        #[arg(long)]
        key: Vec<String>,
        #[command(flatten)]
        queue: Queue,
    },
    /// Show a task queue's limits, who holds a place, and who waits.
    Show {
        /// Count and list only the work with this fairness key.
        #[arg(long)]
        key: Option<String>,
        #[command(flatten)]
        queue: Queue,
    },
}

#[derive(clap::Args)]
struct Queue {
    /// Name of the task queue.
    #[arg(long, short, value_name = "NAME")]
    task_queue: String,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
struct Subject {
    /// The limits are for the queue's workflows of this type.
    #[arg(long, value_name = "TYPE", value_parser = NonEmptyStringValueParser::new())]
    workflow_type: Option<String>,
    /// The limits are for the queue's activities.
    #[arg(long)]
    activities: bool,
}

#[derive(clap::Args)]
#[group(required = true, multiple = true)]
struct Values {
    /// How many may run at once, whatever their keys.
    #[arg(long, value_name = "N", value_parser = limits::parse, allow_negative_numbers = true)]
    total: Option<u32>,
    /// How many may run at once with the same fairness key.
    #[arg(long, value_name = "N", value_parser = limits::parse, allow_negative_numbers = true)]
    per_key: Option<u32>,
    /// An exception to --per-key. Can be repeated. The empty key is that of work without a key.
    #[arg(long, value_name = "KEY=N", value_parser = exception)]
    key: Vec<(String, u32)>,
}

fn exception(text: &str) -> Result<(String, u32), String> {
    let (key, value) = text.rsplit_once('=').ok_or("write the key and its limit, such as acme=5")?;
    if key.contains(',') && key.contains('=') {
        return Err("give each key its own --key".into());
    }
    Ok((key.into(), limits::parse(value)?))
}

impl Queue {
    async fn client(&self) -> anyhow::Result<ConcurrencyServiceClient<ApiChannel>> {
        Ok(ConcurrencyServiceClient::new(self.connection.open(CALL_TIMEOUT).await?))
    }

    async fn describe(&self, key: Option<String>, limits_only: bool) -> anyhow::Result<Vec<(String, Usage)>> {
        let (namespace, task_queue) = (self.connection.namespace.clone(), self.task_queue.clone());
        let found = self
            .client()
            .await?
            .describe_concurrency(DescribeConcurrencyRequest { namespace, task_queue, key, limits_only })
            .await;
        Ok(found.map_err(refusal)?.into_inner().by_workflow_type.into_iter().collect())
    }
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<()> {
    let (queue, subject, change) = match command {
        Command::Show { key, queue } => return show(&queue.describe(key, false).await?, output),
        Command::Set { subject, values: Values { total, per_key, key }, queue } => {
            let mut keys = BTreeMap::new();
            for (key, value) in key {
                ensure!(keys.insert(key.clone(), value).is_none(), "the key {key:?} is given twice");
            }
            let set = Some(Limit { total, per_key, keys });
            (queue, subject, UpdateConcurrencyRequest { set, ..Default::default() })
        }
        Command::Unset { subject, key, queue } => (
            queue,
            subject,
            UpdateConcurrencyRequest { unset_all: key.is_empty(), unset_keys: key, ..Default::default() },
        ),
    };
    let workflow_type = subject.workflow_type.unwrap_or_default();
    // The change is sent even if this fails, so that its refusal is in the audit log.
    let all = queue.describe(None, true).await.ok();
    let before =
        all.map(|all| all.into_iter().find(|(name, _)| *name == workflow_type).and_then(|(_, usage)| usage.limit));
    let (mut client, Queue { task_queue, connection }) = (queue.client().await?, queue);
    let request = UpdateConcurrencyRequest {
        namespace: connection.namespace,
        task_queue,
        workflow_type: workflow_type.clone(),
        identity: identity(),
        ..change
    };
    let limit = client.update_concurrency(request).await.map_err(refusal)?.into_inner().limit;
    let note = match before {
        Some(before) if before == limit => "Nothing has changed.\n",
        _ => "",
    };
    let limit = limit.unwrap_or_default();
    output.print(&(limit_text(&workflow_type, &limit) + note), &limit_json(&workflow_type, &limit))
}

fn limit_text(workflow_type: &str, limit: &Limit) -> String {
    let subject = if workflow_type == ACTIVITIES {
        "Activities".into()
    } else {
        format!("Workflows of the type {workflow_type:?}")
    };
    let exceptions = limit.keys.iter().map(|(key, value)| format!("  key {key:?}: {}\n", limits::text(Some(*value))));
    format!(
        "{subject}: total {}, per key {}\n{}",
        limits::text(limit.total),
        limits::text(limit.per_key),
        String::from_iter(exceptions)
    )
}

fn limit_json(workflow_type: &str, limit: &Limit) -> Value {
    let keys = Map::from_iter(limit.keys.keys().map(|key| (key.clone(), limits::of_key(limit, key).into())));
    let workflow_type = Some(workflow_type).filter(|name| *name != ACTIVITIES);
    json!({ "workflow_type": workflow_type, "total": limit.total, "per_key": limit.per_key, "keys": keys })
}

fn show(found: &[(String, Usage)], output: Output) -> anyhow::Result<()> {
    let (mut texts, mut all) = (Vec::new(), Vec::new());
    for (workflow_type, usage) in found {
        let limit = usage.limit.clone().unwrap_or_default();
        texts.push(limit_text(workflow_type, &limit) + &usage_text(usage));
        let listed = |it: &Execution| json!({ "id": it.id, "run_id": it.run_id, "key": it.key, "since": timestamp(it.since).to_string() });
        let mut one = limit_json(workflow_type, &limit);
        (one["running"], one["waiting"], one["more_may_wait"]) =
            (usage.running.into(), usage.waiting.into(), usage.is_partial.into());
        [one["holders"], one["waiters"]] = [&usage.holders, &usage.waiters].map(|all| all.iter().map(listed).collect());
        all.push(one);
    }
    let text = if found.is_empty() { "The task queue has no concurrency limit.\n".into() } else { texts.join("\n") };
    output.print(&text, &json!({ "limits": all }))
}

fn usage_text(usage: &Usage) -> String {
    let mut rows = vec![["STATE", "KEY", "ID", "SINCE"].map(String::from).to_vec()];
    for (state, all) in [("running", &usage.holders), ("waiting", &usage.waiters)] {
        for Execution { id, key, since, .. } in all {
            let [key, id] = [key, id].map(|text| text.escape_debug().to_string());
            rows.push(vec![state.into(), key, id, timestamp(since - since % SECOND).to_string()]);
        }
    }
    let at_least = if usage.is_partial { "at least " } else { "" };
    let some = if rows.len() as u64 <= usage.running + usage.waiting { "; some of them:" } else { "" };
    let listed = if rows.len() > 1 { table(&rows) } else { String::new() };
    format!("{} running, {at_least}{} waiting{some}\n{listed}", usage.running, usage.waiting)
}
