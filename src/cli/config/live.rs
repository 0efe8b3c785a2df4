//! `everstep config list`, `set` and `unset`, through the peer port of any node.

use anyhow::{bail, ensure};
use clap::builder::NonEmptyStringValueParser;
use everstep_base::output::Output;
use proto::everstep::admin::v1::{
    ChangeSettingsRequest, ListSettingsRequest, PlanSettingsRequest, Setting, SettingChange,
};
use serde_json::json;
use tonic::Code;

use crate::confirm::Confirm;
use crate::nodes::{Nodes, refusal};
use crate::table::table;

/// How often a change is planned again because another has come first.
const ATTEMPTS: usize = 20;

#[derive(clap::Args)]
struct Scope {
    /// Name of a namespace. Default: the whole cluster.
    #[arg(long, short, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    namespace: Option<String>,
}

#[derive(clap::Args)]
pub(super) struct List {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    output: Output,
}

impl List {
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        let request = ListSettingsRequest { namespace: self.scope.namespace.clone().unwrap_or_default() };
        let listed = self.nodes.any().await?.list_settings(request).await.map_err(refusal)?.into_inner();
        let (mut rows, mut all) = (vec![["KEY", "VALUE", "SOURCE", ""].map(String::from).to_vec()], Vec::new());
        for Setting { namespace, key, value, source, other_nodes } in listed.settings {
            let value = value.unwrap_or_default();
            let time = (value.time != 0).then(|| everstep_backup::format_time(value.time));
            all.push(json!({ "namespace": namespace, "key": key, "value": value.text, "source": source, "author": value.author, "time": time, "other_nodes": other_nodes }));
            let author = time.map(|time| format!("by {} at {time}", value.author.escape_debug()));
            let remarks =
                Vec::from_iter(other_nodes.iter().map(|(node, text)| format!("node {node} has {text}")).chain(author));
            let source = if source == "namespace" { format!("namespace {}", namespace.escape_debug()) } else { source };
            rows.push(vec![key, value.text, source, remarks.join(", ")]);
        }
        self.output.print(&(table(&rows) + &lines(&listed.notes)), &json!({ "settings": all, "notes": listed.notes }))
    }
}

pub(super) fn lines(notes: &[String]) -> String {
    notes.iter().map(|note| ["note: ", note, "\n"].concat()).collect()
}

/// The flags of all commands that change settings.
#[derive(clap::Args)]
pub(super) struct Changing {
    /// Only check the change, and say what it would do.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    nodes: Nodes,
    #[command(flatten)]
    pub output: Output,
}

impl Changing {
    /// Makes all the changes or none, and returns notes about them.
    pub(super) async fn change(&self, changes: &[SettingChange], may_be_unknown: bool) -> anyhow::Result<Vec<String>> {
        let mut admin = self.nodes.any().await?;
        for _ in 0..ATTEMPTS {
            let plan = admin
                .plan_settings(PlanSettingsRequest { changes: changes.into() })
                .await
                .map_err(refusal)?
                .into_inner();
            let mut notes = plan.notes;
            for name in plan.unknown_namespaces {
                ensure!(
                    may_be_unknown,
                    "there is no namespace {name:?}; if you will create or import it, add --before-creation"
                );
                notes.push(format!(
                    "the namespace {name:?} does not exist yet; it gets its settings when it is created or imported"
                ));
            }
            if self.dry_run {
                return Ok([notes, plan.dangers, vec!["this was a dry run, and nothing was changed".into()]].concat());
            }
            if !plan.dangers.is_empty() {
                self.confirm.ask(&(plan.dangers.join("\n") + "\n"))?;
            }
            let request =
                ChangeSettingsRequest { changes: changes.into(), version: plan.version, identity: identity() };
            let done = match admin.change_settings(request).await {
                Err(status) if status.code() == Code::Aborted => continue,
                answer => answer.map_err(refusal)?.into_inner(),
            };
            ensure!(
                done.behind.is_empty(),
                "the change is stored, but has not yet reached {}: see `everstep cluster status`",
                done.behind.join(", ")
            );
            notes.extend(
                done.nodes_down.iter().map(|node| format!("node {node} is down, and gets the change when it is back")),
            );
            return Ok(notes);
        }
        bail!("the settings keep changing; nothing was changed by this command")
    }

    async fn change_one(
        &self,
        scope: &Scope,
        key: &str,
        value: Option<&String>,
        may_be_unknown: bool,
    ) -> anyhow::Result<()> {
        let change = SettingChange {
            namespace: scope.namespace.clone().unwrap_or_default(),
            key: key.into(),
            value: value.cloned(),
        };
        let notes = self.change(&[change], may_be_unknown).await?;
        let verb = if self.dry_run { "would be" } else { "is" };
        let whom = scope.namespace.as_ref().map_or("the cluster".into(), |name| format!("the namespace {name:?}"));
        let text = format!("{key} {verb} {} for {whom}\n{}", value.map_or("unset", |value| value), lines(&notes));
        self.output.print(&text, &json!({ "namespace": scope.namespace, "key": key, "value": value, "dry_run": self.dry_run, "notes": notes }))
    }
}

pub(crate) fn identity() -> String {
    let user = std::env::var("USER").unwrap_or_else(|_| format!("uid {}", rustix::process::getuid().as_raw()));
    format!("{user}@{}", rustix::system::uname().nodename().to_string_lossy())
}

#[derive(clap::Args)]
pub(super) struct Set {
    /// Key, such as limits.blob_bytes.
    key: String,
    /// Value as in the file, such as 3MiB, 30s, 5000 or true.
    #[arg(allow_negative_numbers = true)]
    value: String,
    #[command(flatten)]
    scope: Scope,
    /// Store the value for a namespace that will be created or imported later.
    #[arg(long, requires = "namespace")]
    before_creation: bool,
    #[command(flatten)]
    changing: Changing,
}

impl Set {
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        self.changing.change_one(&self.scope, &self.key, Some(&self.value), self.before_creation).await
    }
}

#[derive(clap::Args)]
pub(super) struct Unset {
    /// Key, such as limits.blob_bytes.
    key: String,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    changing: Changing,
}

impl Unset {
    pub(super) async fn run(&self) -> anyhow::Result<()> {
        self.changing.change_one(&self.scope, &self.key, None, false).await
    }
}
