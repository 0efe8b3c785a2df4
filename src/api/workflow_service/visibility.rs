//! Lists and counts workflows.

use bytes::Bytes;
use everstep_base::token::{ListPage, TokenKind, bad_page_token};
use everstep_reads::requests::list_page::Filter;
use everstep_reads::requests::{self, CountMatches, Entry, ListKind, Search, scope};
use everstep_reads::visibility;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::Reject;
use tokio::time::Instant;

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace};

pub async fn list(
    frontend: &Frontend,
    call: Call<service::ListWorkflowExecutionsRequest>,
) -> Result<service::ListWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::ListWorkflowExecutionsRequest { query, page_size, next_page_token, .. } = call.message;
    let (page, next_page_token) = list_page(
        frontend,
        &namespace,
        (ListKind::Workflows, Filter::Query(query)),
        (page_size, &next_page_token),
        deadline,
    )
    .await?;
    Ok(service::ListWorkflowExecutionsResponse { executions: executions(page).collect(), next_page_token })
}

pub async fn scan(
    frontend: &Frontend,
    call: Call<service::ScanWorkflowExecutionsRequest>,
) -> Result<service::ScanWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::ScanWorkflowExecutionsRequest { query, page_size, next_page_token, .. } = call.message;
    let (page, next_page_token) = list_page(
        frontend,
        &namespace,
        (ListKind::Workflows, Filter::Query(query)),
        (page_size, &next_page_token),
        deadline,
    )
    .await?;
    Ok(service::ScanWorkflowExecutionsResponse { executions: executions(page).collect(), next_page_token })
}

pub async fn list_open(
    frontend: &Frontend,
    call: Call<service::ListOpenWorkflowExecutionsRequest>,
) -> Result<service::ListOpenWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let (position, filter) =
        ((call.message.maximum_page_size, &call.message.next_page_token), Filter::Open(call.message.clone()));
    let (page, next_page_token) =
        list_page(frontend, &namespace, (ListKind::Workflows, filter), position, deadline).await?;
    Ok(service::ListOpenWorkflowExecutionsResponse { executions: executions(page).collect(), next_page_token })
}

pub async fn list_closed(
    frontend: &Frontend,
    call: Call<service::ListClosedWorkflowExecutionsRequest>,
) -> Result<service::ListClosedWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let (position, filter) =
        ((call.message.maximum_page_size, &call.message.next_page_token), Filter::Closed(call.message.clone()));
    let (page, next_page_token) =
        list_page(frontend, &namespace, (ListKind::Workflows, filter), position, deadline).await?;
    Ok(service::ListClosedWorkflowExecutionsResponse { executions: executions(page).collect(), next_page_token })
}

pub async fn count(
    frontend: &Frontend,
    call: Call<service::CountWorkflowExecutionsRequest>,
) -> Result<service::CountWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    count_matches(frontend, &namespace, (ListKind::Workflows, call.message.query), deadline).await
}

pub(super) async fn count_matches(
    frontend: &Frontend,
    namespace: &Namespace,
    (list, query): (ListKind, String),
    deadline: Instant,
) -> Result<service::CountWorkflowExecutionsResponse, ApiError> {
    let search = CountMatches { scope: Some(scope(namespace, list)), query };
    search_shards(frontend, namespace, search, deadline).await.map(visibility::to_response)
}

/// Returns a page of a list, and the token of the next one.
pub(super) async fn list_page(
    frontend: &Frontend,
    namespace: &Namespace,
    (list, filter): (ListKind, Filter),
    (page_size, token): (i32, &Bytes),
    deadline: Instant,
) -> Result<(Vec<Entry>, Bytes), ApiError> {
    let after = open_token(frontend, namespace, token)?;
    let size = self::page_size(frontend, namespace, page_size);
    let search = requests::ListPage { scope: Some(scope(namespace, list)), size, after, filter: Some(filter) };
    let page = search_shards(frontend, namespace, search, deadline).await?;
    Ok((page.entries, seal_token(frontend, namespace, page.next)?))
}

pub(super) fn executions(page: Vec<Entry>) -> impl Iterator<Item = WorkflowExecutionInfo> {
    page.into_iter().filter_map(|entry| entry.execution)
}

/// Runs a search that counts against the namespace's visibility quota.
pub(super) async fn search_shards<S: Search>(
    frontend: &Frontend,
    namespace: &Namespace,
    search: S,
    deadline: Instant,
) -> Result<S::Output, ApiError> {
    frontend.quotas.admit_visibility(&namespace.id, Instant::now())?;
    frontend.search(search, deadline).await
}

pub(super) fn page_size(frontend: &Frontend, namespace: &Namespace, asked: i32) -> i32 {
    let max = frontend.settings(namespace).frontend.list_page_max;
    if asked <= 0 { max } else { asked.min(max) }
}

pub(super) fn open_token(frontend: &Frontend, namespace: &Namespace, token: &[u8]) -> Result<Bytes, ApiError> {
    if token.is_empty() {
        return Ok(Bytes::new());
    }
    let opened: Result<ListPage, Reject> =
        frontend.tokens()?.open(TokenKind::ListPage, &namespace.id, token).map_err(bad_page_token);
    Ok(opened?.after)
}

pub(super) fn seal_token(frontend: &Frontend, namespace: &Namespace, after: Bytes) -> Result<Bytes, ApiError> {
    if after.is_empty() {
        return Ok(after);
    }
    Ok(frontend.tokens()?.seal(TokenKind::ListPage, &namespace.id, &ListPage { after }))
}
