//! `/namespaces/{namespace}/attention`: the workflows that make no progress, grouped by their reason.

use axum::Extension;
use axum::extract::{Path, Query};
use everstep_reads::attention::{Attention, Group, Reason, StuckRun};
use maud::{Markup, html};
use serde::Deserialize;
use statemachine::TaskType;
use statemachine::concurrency::lane;

use super::error::ErrorPage;
use super::forms::{hidden, id_of};
use super::parts::{label, task_queue_link, workflow_link, workflows_link};
use super::payloads::failure_message;
use crate::User;
use crate::api::Api;
use crate::format::counted;
use crate::inspect::LONG_WAIT;
use crate::page::{Page, Tab};

/// Number of workflows listed per group. A page that shows a single group lists all that are known.
const LISTED: usize = 5;

#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Wanted {
    group: String,
}

/// Returns the key that identifies a group of stuck workflows in links and forms.
pub(super) fn key(reason: &Reason) -> String {
    id_of(&[&format!("{reason:?}")])
}

pub(crate) async fn page(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(wanted): Query<Wanted>,
) -> Result<Page, ErrorPage> {
    let found = api.attention(&namespace, LONG_WAIT).await.transpose()?;
    let listed = if wanted.group.is_empty() { LISTED } else { usize::MAX };
    let body = html! {
        h1 { "Needs attention" @if let Some(found) = &found { " " (count(found)) } }
        @if let Some(found) = &found {
            @if found.is_partial { p.note { "There are too many open workflows or reasons to look at all. These are among the newest." } }
            @if found.groups.is_empty() { p.soft { "No workflow task keeps failing, no activity or Nexus operation keeps retrying, every task has a worker, and nothing is quarantined." } }
            @for (reason, runs) in found.groups.iter().filter(|(reason, _)| wanted.group.is_empty() || key(reason) == wanted.group) {
                (group(&api, &namespace, reason, runs, listed))
            }
            @if !wanted.group.is_empty() { p.more { a href=(Tab::Attention.link(&namespace)) { "All reasons" } } }
        } @else { p.soft { "Still looking…" } }
    };
    Ok(Page::of(&namespace, Tab::Attention, "Needs attention", body).live())
}

/// Shows the number of workflows that need attention.
pub(super) fn count(found: &Attention) -> Markup {
    let colour = if found.groups.is_empty() { "grey" } else { "red" };
    label(colour, html! { (found.count()) @if found.is_partial { "+" } })
}

/// Describes why the workflows of a group are stuck.
pub(crate) fn reason(namespace: &str, reason: &Reason) -> Markup {
    html! {
        @match reason {
            Reason::Quarantined => "Quarantined",
            Reason::TaskFails { workflow_type, .. } => { "The workflow task of " b { (workflow_type) } " keeps failing" }
            Reason::ActivityRetries { activity_type, .. } => { "The activity " b { (activity_type) } " keeps retrying" }
            Reason::WorkerLost { activity_type } => { "The activity " b { (activity_type) } " has lost its worker" }
            Reason::OperationRetries { endpoint, pattern } => {
                "A Nexus operation at " b { (endpoint) } " does not start"
                @if pattern.is_empty() { ". No attempt has failed: it may only be waiting in a backlog or for a rate limit" }
            }
            Reason::WaitsForParent { queue, lane } => {
                "A child waits for the place of its own parent, or of an ancestor, under a concurrency limit of "
                a href=(task_queue_link(namespace, queue).with("key", lane::fairness_key(lane))) { (queue) }
            }
            Reason::NoWorker { queue, task_type, version } => {
                "No worker" @if !version.is_empty() { " of " b { (version) } } " polls " a href=(task_queue_link(namespace, queue)) { (queue) }
                @if *task_type == TaskType::Activity { " for activities" } @else { " for workflow tasks" }
            }
        }
    }
}

/// Describes why the workflows of a group are stuck, with one run's failure message as an example.
pub(super) fn reason_of(namespace: &str, common: &Reason, run: Option<&StuckRun>) -> Markup {
    html! { (reason(namespace, common)) @if let Some(message) = run.map(message).filter(|message| !message.0.is_empty()) { ": " span.red { (message) } } }
}

pub(crate) fn message(run: &StuckRun) -> Markup {
    run.message.as_ref().map(|message| failure_message(message, usize::MAX)).unwrap_or_default()
}

/// Warns if the workflows of a group may be stuck for different reasons.
pub(super) fn caveat(group: &Group) -> Markup {
    html! { @if group.is_encoded && group.count > 1 { p.soft { "Their failure messages are encoded and cannot be compared, so the causes may differ." } } }
}

fn group(api: &Api, namespace: &str, common: &Reason, group: &Group, listed: usize) -> Markup {
    let key = key(common);
    let operations: &[_] = match common {
        Reason::ActivityRetries { .. } => &[("retry", "Retry now"), ("reset", "Reset"), ("terminate", "Terminate")],
        Reason::OperationRetries { pattern, .. } if pattern.is_empty() => &[],
        Reason::TaskFails { .. } | Reason::OperationRetries { .. } | Reason::WorkerLost { .. } => {
            &[("reset", "Reset"), ("terminate", "Terminate")]
        }
        Reason::NoWorker { .. } | Reason::Quarantined | Reason::WaitsForParent { .. } => &[("terminate", "Terminate")],
    };
    html! {
        section.group id=(key) {
            div.head {
                h2 { (reason(namespace, common)) " " (label("red", counted(group.count, "workflow"))) }
                @if api.may("StartBatchOperation", namespace) {
                    form.tools id={ "change-" (key) } method="post" action=(workflows_link(namespace).page("change")) {
                        (hidden("group", &key))
                        @for (operation, name) in operations { button name="operation" value=(operation) { (name) } }
                    }
                }
            }
            (caveat(group))
            @if let Reason::NoWorker { .. } = common { p.soft { "They go on as soon as a worker has a free slot." } }
            @if let Reason::WorkerLost { .. } = common { p.soft { "The next attempt goes to another worker. A last attempt waits for its timeout." } }
            @if let Reason::WaitsForParent { .. } = common { p.soft { "If the parent waits for the child, neither goes on. Raise the limit, or give such children another type or key." } }
            table.list.stacked { tbody { @for run in group.runs.iter().take(listed) {
                tr id={ "run-" (run.run_id) } {
                    td.id { a href=(workflow_link(namespace, &run.workflow_id, &run.run_id)) { (run.workflow_id) } }
                    td.id { (run.workflow_type) }
                    td.id.red { (message(run)) }
                    td.count.soft { @if run.attempt > 0 { "attempt " (run.attempt) } }
                }
            } } }
            @if group.runs.len() > listed { p.more { a href=(Tab::Attention.link(namespace).with("group", &key)) { "Show more" } } }
            @else if group.count > group.runs.len() { p.soft { "And " (group.count - group.runs.len()) " more." } }
        }
    }
}
