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
use proto::temporal::api::enums::v1::IndexedValueType;
use proto::temporal::api::operatorservice::v1::{ListSearchAttributesRequest, ListSearchAttributesResponse};
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CountWorkflowExecutionsResponse, ListWorkflowExecutionsRequest};
use tonic::Code;

pub(crate) use self::archived::page as archived;
pub(crate) use self::change_many::change;
use self::search::{PERIODS, Search};
pub(crate) use self::start::{form as start_form, start};
pub(crate) use self::views::save as save_view;
use super::attention;
use super::error::ErrorPage;
use super::forms::encoded;
use super::parts::{PAGE_SIZE, heading, next_page, page_token, workflows_link};
use crate::api::Api;
use crate::inspect::SHORT_WAIT;
use crate::page::{Page, Tab};
use crate::{User, decode};

/// Workflow statuses, in the order of their filter buttons.
const STATUSES: [&str; 8] =
    ["Running", "Completed", "Failed", "TimedOut", "Canceled", "Terminated", "ContinuedAsNew", "Paused"];

pub(crate) async fn page(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(search): Query<Search>,
) -> Result<Page, ErrorPage> {
    let condition = search.condition();
    let list = ListWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        next_page_token: page_token(&search.page),
        query: search.list_query(),
    };
    let (found, attributes, archive, counts, views, stuck) = tokio::join!(
        api.list_workflow_executions(list),
        api.list_search_attributes(ListSearchAttributesRequest { namespace: namespace.clone() }),
        archived::search_link(&api, &namespace, &search),
        api.counts(&namespace, &condition),
        views::load(&api, &namespace),
        api.attention(&namespace, SHORT_WAIT)
    );
    let (counts, stuck) = (counts.and_then(Result::ok), stuck.and_then(Result::ok));
    let attributes = attributes.unwrap_or_default();
    let body = match found {
        Ok(found) => html! {
            (status_buttons(&namespace, Some(&search), counts.as_deref(), stuck.as_deref()))
            @if found.executions.is_empty() {
                p.soft { "No workflows." @if let Some(archive) = &archive { " " a href=(archive) { "Search the archive" } } }
            } @else { (table(&api, &namespace, (&search, &attributes), &found.executions, stuck.as_deref())) }
            (next_page(&search.link(&namespace), &found.next_page_token))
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
            @if let Some(archive) = &archive { a #archive.button href=(archive) { "Archive" } }
            @if api.may("StartWorkflowExecution", &namespace) {
                a.button.main href=(workflows_link(&namespace).page("start")) { "Start a workflow" }
            }
        }))
        (form(&namespace, &search, &attributes))
        (views::list(&api, &namespace, &search, &views.unwrap_or_default()))
        (body)
    };
    Ok(Page::of(&namespace, Tab::Workflows, "Workflows", body).live())
}

fn form(namespace: &str, search: &Search, attributes: &ListSearchAttributesResponse) -> Markup {
    let all = attributes.system_attributes.iter().chain(&attributes.custom_attributes);
    let kinds: Vec<String> = all.map(|(name, kind)| format!("{name}:{kind}")).collect();
    let chosen = columns::chosen(&search.columns);
    html! {
        form #search.search method="get" action=(workflows_link(namespace)) role="search" data-keep {
            input #query name="query" type="search" value=(search.query) aria-label="Search" spellcheck="false"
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
                @for (key, name) in columns::ALL.into_iter().map(|(key, name, _)| (key, name)).chain(attributes.custom_attributes.keys().map(|name| (&**name, &**name))) {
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

fn table(
    api: &Api,
    namespace: &str,
    (search, attributes): (&Search, &ListSearchAttributesResponse),
    workflows: &[WorkflowExecutionInfo],
    stuck: Option<&Attention>,
) -> Markup {
    let chosen = columns::chosen(&search.columns);
    let may_change = api.may("StartBatchOperation", namespace);
    let unsorted = [IndexedValueType::Text, IndexedValueType::KeywordList].map(i32::from);
    let can_sort = |key: &str| attributes.custom_attributes.get(key).is_none_or(|kind| !unsorted.contains(kind));
    let groups = stuck.into_iter().flat_map(|stuck| &stuck.groups);
    let reasons: HashMap<_, _> =
        groups.flat_map(|(reason, group)| group.runs.iter().map(move |run| (&run.run_id, (reason, run)))).collect();
    html! {
        form #list method="post" action=(workflows_link(namespace).page("change")) data-selection {
            @if may_change { (confirm::buttons(search)) }
            div.scroll tabindex="0" { table.list.stacked {
                thead { tr {
                    @if may_change { th.pick { input type="checkbox" data-all="run" aria-label="Select all rows"; } }
                    @for key in &chosen { th { @if can_sort(key) { (column_head(namespace, search, key)) } @else { (key) } } }
                } }
                tbody { @for info in workflows {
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
}

/// Returns a column's heading as a link that cycles the sort order: ascending, descending, and back to newest first.
fn column_head(namespace: &str, search: &Search, key: &str) -> Markup {
    let (sort, mark) = match search.sort.strip_prefix('-') {
        Some(now) if now == key => (String::new(), " ↓"),
        None if search.sort == key => (format!("-{key}"), " ↑"),
        _ => (key.to_owned(), ""),
    };
    html! { a href=(search.sorted(sort).link(namespace)) title="Sort" { (columns::name(key)) (mark) } }
}
