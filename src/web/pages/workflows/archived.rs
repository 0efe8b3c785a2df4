//! `/namespaces/{namespace}/archival`: the list of archived workflows. The address is that of Temporal's UI.

use axum::Extension;
use axum::extract::{Path, Query};
use maud::html;
use proto::temporal::api::workflowservice::v1::{DescribeNamespaceRequest, ListArchivedWorkflowExecutionsRequest};
use statemachine::archive::settings::has_uri;
use tonic::Code;

use super::columns;
use super::search::Search;
use crate::User;
use crate::api::Api;
use crate::link::Link;
use crate::page::{Page, Tab};
use crate::pages::error::ErrorPage;
use crate::pages::parts::{PAGE_SIZE, next_page, page_token};

const COLUMNS: [&str; 6] = ["status", "id", "type", "queue", "close", "duration"];

fn link(namespace: &str) -> Link {
    Link::to(&["namespaces", namespace, "archival"])
}

/// Returns the link to the same search in the namespace's archive, if it has one.
pub(super) async fn search_link(api: &Api, namespace: &str, search: &Search) -> Option<Link> {
    let request =
        DescribeNamespaceRequest { namespace: namespace.into(), weak_consistency: true, ..Default::default() };
    let config = api.describe_namespace(request).await.unwrap_or_default().config.unwrap_or_default();
    // The archive's page has only the search field.
    let is_filtered = !search.status.is_empty() || !search.within.is_empty();
    has_uri(&config)
        .then(|| link(namespace).with("query", &if is_filtered { search.full_query() } else { search.query.clone() }))
}

pub(crate) async fn page(
    Extension(api): User,
    Path(namespace): Path<String>,
    Query(search): Query<Search>,
) -> Result<Page, ErrorPage> {
    let request = ListArchivedWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        next_page_token: page_token(&search.page),
        query: search.list_query(),
    };
    let found = match api.list_archived_workflow_executions(request).await {
        Ok(found) => html! {
            @if !found.executions.is_empty() {
                div.scroll tabindex="0" { table.list.stacked {
                    thead { tr { @for key in COLUMNS { th { (columns::name(key)) } } } }
                    tbody { @for info in &found.executions {
                        tr { @for key in COLUMNS { (columns::cell(&namespace, key, info, &html! {})) } }
                    } }
                } }
            } @else if found.next_page_token.is_empty() {
                p.soft { "No archived workflows." }
            } @else {
                p.soft { "No match so far. Look at older workflows, or narrow the search by CloseTime or WorkflowId." }
            }
            (next_page(&link(&namespace).with("query", &search.query), &found.next_page_token))
        },
        // Keep the form, so that the user can correct or narrow the query.
        Err(status) if matches!(status.code(), Code::InvalidArgument | Code::DeadlineExceeded) => {
            html! { p.note role="alert" { (status.message()) } }
        }
        Err(status) => return Err(status.into()),
    };
    let body = html! {
        h1 { "Archived workflows" }
        form #search.search method="get" action=(link(&namespace)) role="search" {
            input name="query" type="search" value=(search.query) aria-label="Search" spellcheck="false"
                placeholder="part of an id or type, or: WorkflowId = 'order-7'";
            button { "Search" }
        }
        (found)
    };
    Ok(Page::of(&namespace, Tab::Workflows, "Archived workflows", body))
}
