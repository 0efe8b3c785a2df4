//! `/namespaces/{namespace}/workflows`: the workflow list, with search, counts, columns, saved views and batch
//! operations.

mod archived;
mod change_many;
mod columns;
mod confirm;
mod search;
mod start;
mod views;

use std::collections::HashMap;

use axum::Extension;
use axum::extract::{Path, Query};
use everstep_reads::attention::Attention;
use maud::{Markup, html};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CountWorkflowExecutionsResponse, ListWorkflowExecutionsRequest};
use tonic::{Code, Status};

pub(crate) use self::archived::page as archived;
pub(crate) use self::change_many::change;
use self::search::{PERIODS, Search};
pub(crate) use self::start::{form as start_form, start};
pub(crate) use self::views::save as save_view;
use super::attention;
use super::error::ErrorPage;
use super::forms::encoded;
use super::parts::{PAGE_SIZE, heading, older, page_token, workflows_link};
use crate::api::Api;
use crate::inspect::SHORT_WAIT;
use crate::page::{Page, Tab};
use crate::{User, decode};

/// Workflow statuses, in the order of their filter buttons.
const STATUSES: [&str; 8] =
    ["Running", "Completed", "Failed", "TimedOut", "Canceled", "Terminated", "ContinuedAsNew", "Paused"];
/// Sorting by a column happens in memory, and covers only this many of the newest matches.
const SORTED_MAX: usize = 5000;
const SORTED_PAGE: i32 = 1000;
/// Maximum number of rows shown in a list that is sorted by a column.
const SORTED_SHOWN: usize = 500;

/// One page of search results.
struct Found {
    workflows: Vec<WorkflowExecutionInfo>,
    next: bytes::Bytes,
    /// A hint shown above the list, for example that only the newest matches were sorted.
    note: Option<String>,
}

pub(crate) async fn page(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(search): Query<Search>,
) -> Result<Page, ErrorPage> {
    let condition = search.condition();
    let (found, counts, views, stuck) = tokio::join!(
        find(&api, &namespace, &search),
        api.counts(&namespace, &condition),
        views::load(&api, &namespace),
        api.attention(&namespace, SHORT_WAIT)
    );
    let (counts, stuck) = (counts.and_then(Result::ok), stuck.and_then(Result::ok));
    let body = match found {
        Ok(found) => html! {
            (status_buttons(&namespace, Some(&search), counts.as_deref(), stuck.as_deref()))
            (table(&api, &namespace, &search, &found, stuck.as_deref()))
        },
        // Keep the form, so that the user can correct the query.
        Err(status) if status.code() == Code::InvalidArgument => html! {
            p.note role="alert" { (status.message()) }
            p.soft { "To look for the text itself, put it in double quotes." }
        },
        Err(status) => return Err(status.into()),
    };
    let body = html! {
        (heading(html! { "Workflows" }, html! {
            (archived::button(&api, &namespace).await)
            @if api.may("StartWorkflowExecution", &namespace) {
                a.button.main href=(workflows_link(&namespace).page("start")) { "Start a workflow" }
            }
        }))
        (form(&api, &namespace, &search).await)
        (views::list(&api, &namespace, &search, &views.unwrap_or_default()))
        (body)
    };
    Ok(Page::of(&namespace, Tab::Workflows, "Workflows", body).live())
}

async fn find(api: &Api, namespace: &str, search: &Search) -> Result<Found, Status> {
    let mut request = ListWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        page_size: PAGE_SIZE,
        next_page_token: page_token(&search.page),
        query: search.list_query(),
    };
    if search.sort.is_empty() {
        let answer = api.list_workflow_executions(request).await?;
        return Ok(Found { workflows: answer.executions, next: answer.next_page_token, note: None });
    }
    request.page_size = SORTED_PAGE;
    request.next_page_token = bytes::Bytes::new();
    let mut workflows = Vec::new();
    loop {
        let answer = api.list_workflow_executions(request.clone()).await?;
        workflows.extend(answer.executions);
        request.next_page_token = answer.next_page_token;
        if request.next_page_token.is_empty() || workflows.len() >= SORTED_MAX {
            break;
        }
    }
    let note =
        (!request.next_page_token.is_empty()).then(|| format!("Sorted among the newest {} matches.", workflows.len()));
    columns::sort(&mut workflows, &search.sort);
    workflows.truncate(SORTED_SHOWN);
    Ok(Found { workflows, next: bytes::Bytes::new(), note })
}

async fn form(api: &Api, namespace: &str, search: &Search) -> Markup {
    let request =
        proto::temporal::api::operatorservice::v1::ListSearchAttributesRequest { namespace: namespace.to_owned() };
    let attributes = api.list_search_attributes(request).await.unwrap_or_default();
    let all = attributes.system_attributes.iter().chain(&attributes.custom_attributes);
    let kinds: Vec<String> = all.map(|(name, kind)| format!("{name}:{kind}")).collect();
    let chosen = columns::chosen(&search.columns);
    html! {
        form #search.search method="get" action=(workflows_link(namespace)) role="search" data-keep {
            input #query name="query" type="search" value=(search.query) aria-label="Search" autocomplete="off" spellcheck="false"
                placeholder="part of an id or type, or: WorkflowType = 'Order' AND Amount > 100" data-attributes=(kinds.join(" "));
            @for (name, value) in [("status", &search.status), ("sort", &search.sort)] {
                @if !value.is_empty() { input type="hidden" name=(name) value=(value); }
            }
            select name="within" aria-label="Started within" data-submits {
                @for (value, name) in PERIODS { option value=(value) selected[value == search.within] { (name) } }
            }
            button { "Search" }
            button type="button" popovertarget="columns" { "Columns" }
            div.dialog popover #columns role="dialog" aria-label="Columns" {
                h2 { "Columns" }
                input type="hidden" name="columns" value=(search.columns) data-join="column";
                @for (key, name) in columns::ALL.into_iter().chain(attributes.custom_attributes.keys().map(|name| (&**name, &**name))) {
                    label.check { input type="checkbox" data-part="column" value=(key) checked[chosen.contains(&key)]; " " (name) }
                }
                p.buttons { button.main { "Show" } }
            }
        }
    }
}

/// Returns a filter button for each workflow status, with its exact number of matches. `current` is the active search,
/// or `None` outside the workflow list.
pub(super) fn status_buttons(
    namespace: &str,
    current: Option<&Search>,
    counts: Option<&CountWorkflowExecutionsResponse>,
    stuck: Option<&Attention>,
) -> Markup {
    let search = current.cloned().unwrap_or_default();
    let count_of = |status: &str| {
        let groups = counts.map(|counts| counts.groups.as_slice()).unwrap_or_default();
        let group = groups.iter().find(|group| {
            group.group_values.first().is_some_and(|value| decode::value(value).as_str() == Some(status))
        });
        group.map_or(0, |group| group.count)
    };
    let with = |status: &str| Search { status: status.into(), page: String::new(), ..search.clone() }.link(namespace);
    html! {
        nav #statuses.filters aria-label="Status" {
            a #status-all href=(with("")) aria-current=[(current.is_some() && search.status.is_empty()).then_some("true")] {
                "All" @if let Some(counts) = counts { " " b { (counts.count) } }
            }
            @for status in STATUSES {
                @let count = count_of(status);
                @if count > 0 || status == search.status {
                    a id={ "status-" (status) } href=(with(status)) aria-current=[(status == search.status).then_some("true")] { (status) " " b { (count) } }
                }
            }
            @if let Some(stuck) = stuck.filter(|stuck| !stuck.groups.is_empty()) {
                a #status-stuck href=(Tab::Attention.link(namespace)) { "Needs attention " (attention::count(stuck)) }
            }
        }
    }
}

fn table(api: &Api, namespace: &str, search: &Search, found: &Found, stuck: Option<&Attention>) -> Markup {
    let chosen = columns::chosen(&search.columns);
    let may_change = api.may("StartBatchOperation", namespace);
    let groups = stuck.into_iter().flat_map(|stuck| &stuck.groups);
    let reasons: HashMap<_, _> =
        groups.flat_map(|(reason, group)| group.runs.iter().map(move |run| (&run.run_id, (reason, run)))).collect();
    html! {
        @if let Some(note) = &found.note { p.soft { (note) } }
        @if found.workflows.is_empty() {
            p.soft { "No workflows." }
        } @else {
            form #list method="post" action=(workflows_link(namespace).page("change")) data-selection {
                @if may_change { (confirm::buttons(search)) }
                div.scroll tabindex="0" { table.list.stacked {
                    thead { tr {
                        @if may_change { th.pick { input type="checkbox" data-all="run" aria-label="Select all rows"; } }
                        @for key in &chosen { th { (column_head(namespace, search, key)) } }
                    } }
                    tbody { @for info in &found.workflows {
                        @let execution = info.execution.clone().unwrap_or_default();
                        @let reason = reasons.get(&execution.run_id).filter(|_| info.close_time.is_none());
                        @let remark = html! { @if let Some((reason, run)) = reason { p.reason { (attention::reason_of(namespace, reason, Some(run))) } } };
                        tr id={ "run-" (execution.run_id) } {
                            @if may_change {
                                td.pick {
                                    input type="checkbox" name="run" value=(encoded(&change_many::row(&execution)))
                                        aria-label={ "Select " (execution.workflow_id) };
                                }
                            }
                            @for key in &chosen { (columns::cell(namespace, key, info, &remark)) }
                        }
                    } }
                } }
            }
        }
        (older(&search.link(namespace), &found.next))
    }
}

/// Returns a column's heading as a link that cycles the sort order: ascending, descending, and back to newest first.
fn column_head(namespace: &str, search: &Search, key: &str) -> Markup {
    let (sort, mark) = match search.sort.strip_prefix('-') {
        Some(now) if now == key => (String::new(), " ↓"),
        None if search.sort == key => (format!("-{key}"), " ↑"),
        _ => (key.to_owned(), ""),
    };
    let link = Search { sort, page: String::new(), ..search.clone() }.link(namespace);
    html! { a href=(link) title="Sort" { (columns::name(key)) (mark) } }
}
