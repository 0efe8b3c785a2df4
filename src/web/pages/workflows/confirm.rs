//! The confirmation before a batch operation: counts the affected workflows and explains the effect.

use std::collections::BTreeSet;

use chrono::{DateTime, SecondsFormat};
use everstep_base::clock::now;
use everstep_reads::attention::{Group, Reason};
use everstep_reads::query::only_running;
use futures::{StreamExt, TryStreamExt, stream};
use maud::{Markup, html};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::{CountWorkflowExecutionsRequest, ListWorkflowExecutionsRequest};
use tonic::Status;

use super::change_many::{Change, executions, row};
use super::search::Search;
use crate::api::Api;
use crate::format::counted;
use crate::input::Fields;
use crate::page::{Page, Tab};
use crate::pages::forms::{arguments_area, choice, confirmation, hidden, question, submit_drastic, text_field};
use crate::pages::parts::{quoted, short_list, workflows_link};
use crate::pages::{attention, chain};

/// Number of concurrent requests that check whether the selected workflows are still open.
const DESCRIBED_TOGETHER: usize = 16;
pub(super) const NAMED_MAX: usize = 5;
/// Up to this many matches, the form carries their ids, and the operation changes no other workflow.
const FIXED_MAX: usize = 1000;
const ALL_HAVE_LATER_RUNS: &str = "Nothing was reset: each of these workflows has a later run.";
const RESET_TARGETS: [(&str, &str); 3] = [
    ("failed", "The failed step of a failed run, or else the last workflow task"),
    ("last", "The last workflow task"),
    ("first", "The beginning"),
];

/// The workflows that a change would affect.
struct Targets {
    count: i64,
    /// Description of the affected workflows, for the user.
    description: Markup,
    /// Hidden form fields that identify the affected workflows when the user confirms.
    fields: Markup,
}

/// Returns the batch operation buttons above the workflow list.
pub(super) fn buttons(search: &Search) -> Markup {
    html! {
        div.tools.many {
            (hidden("query", &search.full_query()))
            span data-selected="All matches" { "Selected rows, or else all matches" }
            @for (name, change) in [("Signal", "signal"), ("Cancel", "cancel"), ("Terminate", "terminate"), ("Reset", "reset"), ("Delete", "delete")] {
                button name="operation" value=(change) { (name) }
            }
        }
    }
}

pub(super) async fn ask(api: &Api, namespace: &str, change: Change, fields: &Fields) -> Result<Page, Status> {
    let targets = match (fields.is_set("group"), fields.is_set("run")) {
        (true, _) => group(api, namespace, fields.get("group")).await?,
        (false, true) => selected(api, namespace, change, executions(fields, "run")).await?,
        (false, false) => matches(api, namespace, change, &fields.value("query")).await?,
    };
    let to = workflows_link(namespace).page("change");
    if targets.count == 0 && change.needs_open() {
        let content = html! {
            p { "None of these workflows is running, and closed ones take no signals or other changes. A reset lets them run again." }
            form method="post" action=(to) {
                (hidden("query", &fields.value("query")))
                @for run in fields.values("run") { (hidden("run", &run)) }
                p.buttons { button name="operation" value="reset" { "Reset them instead" } }
            }
        };
        return Ok(question(namespace, Tab::Workflows, "No running workflows", content));
    }
    if targets.count == 0 {
        return Err(Status::not_found("No workflow matches any more."));
    }
    let effect = format!("{} {}", change.verb(), counted(targets.count, "workflow"));
    let content = html! {
        (targets.description)
        (explanation(change))
        (targets.fields)
        (hidden("operation", fields.get("operation")))
        (text_field("Reason", "reason", "", if change.needs_reason() { "why; required" } else { "why" }))
    };
    Ok(question(namespace, Tab::Workflows, &format!("{effect}?"), confirmation(&to, content, submit_drastic(&effect))))
}

fn explanation(change: Change) -> Markup {
    html! {
        @match change {
            Change::Signal => { (text_field("Signal", "signal", "", "as the workflows define it")) (arguments_area(None)) }
            Change::Cancel => p { "Each is asked to stop, and may clean up first. The request cannot be taken back." },
            Change::Terminate => p { "Each ends at once, without cleaning up." },
            Change::Reset => {
                p { "The steps after the chosen point run again, in a new run. A run that is open is terminated first, and a run that has a later one is left alone." }
                p { "A reset ends no children. The new run fails to start a child whose id is still running, so terminate such children first." }
                (choice("Reset to", "target", &RESET_TARGETS, "failed"))
            }
            Change::Delete => p { "Their histories are removed for good. Those that are running are terminated first. Only these runs are deleted, and no later run of the same workflow." },
            Change::Retry => p { "Their activities of this type are tried now, as a first attempt. A later attempt that is running is given up." },
        }
    }
}

/// Restricts a query to runs that started at or before `time`.
pub(super) fn started_until(query: &str, time: &str) -> String {
    match query {
        "" => format!("StartTime <= {}", quoted(time)),
        _ => format!("({query}) AND StartTime <= {}", quoted(time)),
    }
}

/// Replaces an empty search for open workflows, because a batch operation needs a query.
pub(super) fn or_every_open(query: &str) -> &str {
    if query.is_empty() { "CloseTime IS NULL" } else { query }
}

fn targeted(change: Change, query: &str) -> String {
    if change.needs_open() { only_running(query) } else { query.into() }
}

/// Counts the runs that a batch operation with this query would change.
pub(super) async fn count(api: &Api, namespace: &str, change: Change, query: &str) -> Result<i64, Status> {
    let query = targeted(change, query);
    Ok(api
        .count_workflow_executions(CountWorkflowExecutionsRequest { namespace: namespace.into(), query })
        .await?
        .count)
}

/// Returns up to [`FIXED_MAX`] matches, and whether these are all.
async fn list(api: &Api, namespace: &str, query: String) -> Result<(Vec<WorkflowExecution>, bool), Status> {
    let mut request = ListWorkflowExecutionsRequest { namespace: namespace.into(), query, ..Default::default() };
    let mut runs = Vec::new();
    loop {
        request.page_size = (FIXED_MAX - runs.len()) as i32;
        let page = api.list_workflow_executions(request.clone()).await?;
        runs.extend(page.executions.into_iter().filter_map(|info| info.execution));
        if page.next_page_token.is_empty() || runs.len() >= FIXED_MAX {
            return Ok((runs, page.next_page_token.is_empty()));
        }
        request.next_page_token = page.next_page_token;
    }
}

/// Returns the runs of a confirmation to which the change still applies. A workflow that goes on in a new run still counts as open.
pub(super) async fn remaining(
    api: &Api,
    namespace: &str,
    change: Change,
    query: &str,
    shown: &[WorkflowExecution],
) -> Result<Vec<WorkflowExecution>, Status> {
    let (listed, _) = list(api, namespace, targeted(change, query)).await?;
    let (mut runs, unlisted): (Vec<_>, Vec<_>) = shown.iter().cloned().partition(|run| listed.contains(run));
    if !change.needs_open() {
        return affected(api, namespace, change, runs).await;
    }
    runs.extend(affected(api, namespace, change, unlisted).await?);
    Ok(runs)
}

async fn matches(api: &Api, namespace: &str, change: Change, query: &str) -> Result<Targets, Status> {
    // Fix the cutoff time here, so that workflows that start while the user reads the confirmation are not affected.
    let until = DateTime::from_timestamp_nanos(now()).to_rfc3339_opts(SecondsFormat::Nanos, true);
    // Open workflows are counted without it, because their next runs stand for them.
    let limited = started_until(query, &until);
    let counted = if change.needs_open() { or_every_open(query) } else { &limited };
    let (runs, is_fixed) = list(api, namespace, targeted(change, counted)).await?;
    let count = if is_fixed { runs.len() as i64 } else { count(api, namespace, change, counted).await? };
    let fixed = Vec::from_iter(runs.iter().filter(|_| is_fixed).map(row));
    let fields = html! {
        (hidden("query", query)) (hidden("until", &until)) (hidden("count", &count.to_string()))
        @for run in &fixed { (hidden("match", run)) }
    };
    let runs = if is_fixed && change == Change::Reset { affected(api, namespace, change, runs).await? } else { runs };
    let skipped = fixed.len().saturating_sub(runs.len());
    if runs.is_empty() && skipped > 0 {
        return Err(Status::failed_precondition(ALL_HAVE_LATER_RUNS));
    }
    let count = count - skipped as i64;
    let workflows = BTreeSet::from_iter(runs.iter().map(|run| &run.workflow_id)).len();
    let which = if change.needs_open() { "All running workflows" } else { "All workflows" };
    Ok(Targets {
        count,
        description: html! {
            p { b { (which) } @if query.is_empty() { b { " of the namespace " (namespace) } "." } @else { " that match " code { (query) } } }
            ul {
                @for run in runs.iter().take(NAMED_MAX) { li { (run.workflow_id) } }
                @if count > NAMED_MAX as i64 { li { "and " (count - NAMED_MAX as i64) " more" } }
            }
            @if skipped > 0 { p { "Left out, because they have a later run: " (skipped) " of the " (fixed.len()) " matches." } }
            @if workflows < runs.len() { p { "A workflow with several matching runs is counted once for each." } }
            @if !is_fixed && !query.is_empty() { p { "A workflow that changes, and so comes to match before the operation ends, may be included too." } }
        },
        fields,
    })
}

async fn selected(
    api: &Api,
    namespace: &str,
    change: Change,
    mut runs: Vec<WorkflowExecution>,
) -> Result<Targets, Status> {
    let all = runs.len();
    runs = affected(api, namespace, change, runs).await?;
    if runs.is_empty() && change == Change::Reset {
        return Err(Status::failed_precondition(ALL_HAVE_LATER_RUNS));
    }
    let why = if change == Change::Reset { "they have a later run" } else { "closed" };
    let left = html! { @if all > runs.len() { p { "Left out, because " (why) ": " (all - runs.len()) " of the " (all) " selected." } } };
    if change.needs_open() {
        let mut seen = BTreeSet::new();
        runs.retain(|run| seen.insert(run.workflow_id.clone()));
    }
    Ok(named(&runs, left))
}

/// Keeps the runs to which a change applies. A reset leaves out a run with a later one, whose work it would repeat.
pub(super) async fn affected(
    api: &Api,
    namespace: &str,
    change: Change,
    runs: Vec<WorkflowExecution>,
) -> Result<Vec<WorkflowExecution>, Status> {
    let affected = stream::iter(runs).map(|run| async {
        let is_affected = match change {
            Change::Delete => true,
            Change::Reset => chain::latest(api, namespace, &run).await?.is_some_and(|latest| !latest.is_later),
            _ => chain::latest(api, namespace, &run).await?.is_some_and(|latest| latest.goes_on),
        };
        Ok::<_, Status>(is_affected.then_some(run))
    });
    Ok(affected.buffered(DESCRIBED_TOGETHER).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}

/// Returns the workflows that have a problem now.
async fn stuck(api: &Api, namespace: &str, key: &str) -> Result<(Reason, Group), Status> {
    let found = api.clone().find_attention(namespace.into()).await?;
    let group = found.groups.into_iter().find(|(reason, _)| attention::key(reason) == key);
    group.ok_or_else(|| Status::not_found("No workflow has this problem any more."))
}

/// Keeps the runs for which what the question said still holds.
pub(super) async fn still_meant(
    api: &Api,
    namespace: &str,
    (change, fields): (Change, &Fields),
    mut runs: Vec<WorkflowExecution>,
) -> Result<Vec<WorkflowExecution>, Status> {
    if fields.is_set("group") {
        let (_, group) = stuck(api, namespace, fields.get("group")).await?;
        runs.retain(|run| group.runs.iter().any(|stuck| stuck.run_id == run.run_id));
    }
    affected(api, namespace, change, runs).await
}

async fn group(api: &Api, namespace: &str, key: &str) -> Result<Targets, Status> {
    let (reason, group) = &stuck(api, namespace, key).await?;
    let runs = group
        .runs
        .iter()
        .map(|run| WorkflowExecution { workflow_id: run.workflow_id.clone(), run_id: run.run_id.clone() });
    let about = html! {
        p { (attention::reason_of(namespace, reason, group.runs.first())) }
        (attention::caveat(group))
        (hidden("group", key))
        @if group.count > group.runs.len() { p { "These are " (group.runs.len()) " of " (group.count) ". Do it again for the others." } }
        @if let Reason::ActivityRetries { activity_type, .. } = reason { (hidden("activity", activity_type)) }
    };
    Ok(named(&runs.collect::<Vec<_>>(), about))
}

fn named(runs: &[WorkflowExecution], remark: Markup) -> Targets {
    Targets {
        count: runs.len() as i64,
        description: html! { (remark) (short_list(runs, NAMED_MAX, |run| html! { (run.workflow_id) })) },
        fields: html! { @for run in runs { (hidden("run", &row(run))) } },
    }
}
