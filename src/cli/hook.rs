//! `everstep hook`: sets, lists and tests the rules that report a namespace's ends and troubles.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Subcommand;
use everstep_base::clock::nanos;
use everstep_base::config::duration;
use everstep_base::output::Output;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use serde_json::{Value, json};
use statemachine::text::pascal_case;
use statemachine::time::{SECOND, timestamp};
use statemachine::trouble::hook::Target;
use statemachine::trouble::update_hook_request::Change;
use statemachine::trouble::{
    self, Hook, Kind, ListHooksRequest, ListHooksResponse, Start, TestHookRequest, UpdateHookRequest, hooks,
};

use super::connection::Connection;
use super::nodes::refusal;
use super::table::table;
use super::trouble::client;

#[derive(clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    output: Output,
}

#[derive(Subcommand)]
enum Command {
    /// Create or replace a hook. For a URL, prints the secret that signs its requests.
    Set {
        #[command(flatten)]
        hook: Named,
        #[command(flatten)]
        rule: Rule,
    },
    /// Remove a hook, and drop the notices that it has not delivered.
    Remove(Named),
    /// Show the hooks, and how many notices each has yet to deliver.
    List(Connection),
    /// Deliver a made-up notice now.
    Test(Named),
}

#[derive(clap::Args)]
struct Named {
    /// The name of the hook.
    name: String,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("events").required(true).multiple(true), group = clap::ArgGroup::new("target").required(true))]
struct Rule {
    /// Report workflows that end in these ways: Completed, Failed, TimedOut, Terminated, Canceled.
    #[arg(long, group = "events", value_delimiter = ',', value_parser = |text: &str| one_of(&hooks::ENDS, status_name, text))]
    status: Vec<Status>,
    /// Report these troubles: TaskFails, ActivityRetries, OperationRetries, WorkerLost, WaitsForWorker, WaitsForPlace, WaitsForRate.
    #[arg(long, group = "events", value_delimiter = ',', value_parser = |text: &str| one_of(&trouble::KINDS, trouble::name, text))]
    trouble: Vec<Kind>,
    /// How long a trouble must last.
    #[arg(long = "for", value_name = "DURATION", default_value = "5min", value_parser = duration::parse)]
    lasts: Duration,
    /// Report only workflows of this type. Can be repeated.
    #[arg(long, value_name = "TYPE")]
    workflow_type: Vec<String>,
    /// Post signed JSON to this URL, which callbacks.allowed_addresses must allow.
    #[arg(long, group = "target")]
    url: Option<String>,
    /// Start a workflow of this type, with the JSON as its argument.
    #[arg(long, group = "target", value_name = "TYPE", requires = "task_queue")]
    start: Option<String>,
    /// The task queue of that workflow.
    #[arg(long, short, value_name = "NAME", conflicts_with = "url")]
    task_queue: Option<String>,
    /// Deliver at most so many notices a second. The others wait.
    #[arg(long, value_name = "N", default_value_t = 10)]
    rate: u32,
}

fn status_name(status: Status) -> String {
    pascal_case(status.as_str_name(), "WORKFLOW_EXECUTION_STATUS_")
}

fn one_of<T: Copy>(all: &[T], name: fn(T) -> String, text: &str) -> Result<T, String> {
    let found = all.iter().copied().find(|one| name(*one).eq_ignore_ascii_case(text.trim()));
    found.ok_or_else(|| format!("choose among {}", Vec::from_iter(all.iter().copied().map(name)).join(", ")))
}

impl Rule {
    fn named(self, name: String) -> Hook {
        let start = self
            .start
            .zip(self.task_queue)
            .map(|(workflow_type, task_queue)| Target::Start(Start { workflow_type, task_queue }));
        Hook {
            name,
            statuses: self.status.into_iter().map(i32::from).collect(),
            troubles: self.trouble.into_iter().map(i32::from).collect(),
            lasts: nanos(self.lasts),
            workflow_types: self.workflow_type,
            target: self.url.map(Target::Url).or(start),
            per_second: self.rate,
            ..Default::default()
        }
    }
}

pub(super) async fn run(Args { command, output }: Args) -> anyhow::Result<()> {
    let update = async |connection: &Connection, change| {
        let request = UpdateHookRequest { namespace: connection.namespace.clone(), change: Some(change) };
        anyhow::Ok(client(connection).await?.update_hook(request).await.map_err(refusal)?.into_inner().secret)
    };
    match command {
        Command::Set { hook: Named { name, connection }, rule } => {
            let has_url = rule.url.is_some();
            let secret = update(&connection, Change::Put(rule.named(name.clone()))).await?;
            let secret = has_url.then(|| format!("whsec_{}", BASE64_STANDARD.encode(secret)));
            let signed =
                secret.as_ref().map(|secret| format!(" Its requests are signed with {secret}")).unwrap_or_default();
            output.print(&format!("The hook {name} is set.{signed}\n"), &json!({ "name": name, "secret": secret }))
        }
        Command::Remove(Named { name, connection }) => {
            update(&connection, Change::Remove(name.clone())).await?;
            output.print(&format!("The hook {name} is removed.\n"), &json!({ "name": name }))
        }
        Command::Test(Named { name, connection }) => {
            let request = TestHookRequest { namespace: connection.namespace.clone(), name };
            let id = client(&connection).await?.test_hook(request).await.map_err(refusal)?.into_inner().id;
            output.print(&format!("The target has accepted {id}.\n"), &json!({ "id": id }))
        }
        Command::List(connection) => {
            let request = ListHooksRequest { namespace: connection.namespace.clone() };
            list(&client(&connection).await?.list_hooks(request).await.map_err(refusal)?.into_inner(), output)
        }
    }
}

fn list(found: &ListHooksResponse, output: Output) -> anyhow::Result<()> {
    let mut rows =
        vec![["NAME", "REPORTS", "TYPES", "TARGET", "WAITING", "OLDEST", "LAST ERROR"].map(String::from).to_vec()];
    let mut all = Vec::new();
    for hook in &found.hooks {
        let (backlog, is_held) =
            (found.backlogs.get(&hook.name).cloned().unwrap_or_default(), found.held.contains(&hook.name));
        let (statuses, troubles) =
            (Vec::from_iter(hook.statuses().map(status_name)), Vec::from_iter(hook.troubles().map(trouble::name)));
        let (target, url, start) = match hook.target.clone() {
            Some(Target::Start(it)) => (
                format!("{} on {}", it.workflow_type, it.task_queue),
                None,
                Some(json!({ "workflow_type": it.workflow_type, "task_queue": it.task_queue })),
            ),
            Some(Target::Url(url)) => (url.clone(), Some(url), None),
            None => Default::default(),
        };
        let oldest = (backlog.count > 0).then(|| timestamp(backlog.oldest - backlog.oldest % SECOND).to_string());
        let lasts = duration::format(Duration::from_nanos(hook.lasts.unsigned_abs()));
        all.push(json!({
            "name": hook.name, "statuses": statuses, "troubles": troubles, "for": lasts, "workflow_types": hook.workflow_types,
            "url": url, "start": start, "rate": hook.per_second, "is_held": is_held,
            "waiting": backlog.count, "more_may_wait": backlog.is_partial, "oldest": oldest, "last_error": backlog.last_error,
        }));
        let reports =
            Vec::from_iter(statuses.into_iter().chain(troubles.iter().map(|name| format!("{name} for {lasts}"))));
        let error = if is_held {
            "held, because this cluster is a rehearsal; `hook set` releases it".into()
        } else {
            backlog.last_error
        };
        let waiting = format!("{}{}", backlog.count, if backlog.is_partial { "+" } else { "" });
        let types = if hook.workflow_types.is_empty() { "all".into() } else { hook.workflow_types.join(", ") };
        rows.push(vec![
            hook.name.clone(),
            reports.join(", "),
            types,
            target,
            waiting,
            oldest.unwrap_or_default(),
            error,
        ]);
    }
    let text = if all.is_empty() { "The namespace has no hooks.\n".into() } else { table(&rows) };
    output.print(&text, &json!({ "hooks": Value::from(all) }))
}
