//! Lists and counts workflows.

use bytes::Bytes;
use everstep_base::kept;
use everstep_base::token::{ListPage, TokenKind, bad_page_token};
use everstep_reads::requests::list_page::Filter;
use everstep_reads::requests::{self, CountMatches, Entry, ListKind, Search, scope};
use everstep_reads::unsent::Unsent;
use everstep_reads::visibility;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::time::HOUR;
use tokio::time::Instant;

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace};

/// For this long after a list's first page, the runs that close keep their positions. Each page among the open runs reads all
/// of them.
const AS_OF_TIME_MAX: i64 = HOUR / 4;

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
    let ListPage { after, as_of } = open_token(frontend, namespace, token)?;
    let (size, scope) = (self::page_size(frontend, namespace, page_size), scope(namespace, list));
    let directory = &frontend.router.directory;
    let as_of = match token.is_empty() {
        true => Some(directory.data_shards().into_iter().map(|shard| directory.time(shard)).fold(scope.now, i64::max)),
        false => as_of.filter(|time| scope.now.saturating_sub(*time) < AS_OF_TIME_MAX),
    };
    let query = if let Filter::Query(query) = &filter { query.as_bytes() } else { &[] };
    let parts = [namespace.id.as_bytes(), &[list as u8], query, &as_of.unwrap_or_default().to_be_bytes()];
    let id_after = |after: &[u8]| kept::list_id(&[&parts[..], &[after]].concat());
    let mut rest = match frontend.kept_lists.take(id_after(&after)) {
        Some(kept) => kept,
        None => {
            let (ahead_bytes, filter) =
                (Unsent::ahead_bytes(frontend.kept_lists.list_bytes_max()), Some(filter.clone()));
            let search = requests::ListPage { scope: Some(scope), size, after, filter, as_of, ahead_bytes };
            search_shards(frontend, namespace, search, deadline).await?.into()
        }
    };
    let (entries, next) = rest.take_page(size);
    if let bytes @ 1.. = rest.memory_bytes() {
        frontend.kept_lists.keep(id_after(&next), rest, bytes);
    }
    Ok((entries, seal_token(frontend, namespace, ListPage { after: next, as_of })?))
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

pub(super) fn open_token(frontend: &Frontend, namespace: &Namespace, token: &[u8]) -> Result<ListPage, ApiError> {
    if token.is_empty() {
        return Ok(ListPage::default());
    }
    Ok(frontend.tokens()?.open(TokenKind::ListPage, &namespace.id, token).map_err(bad_page_token)?)
}

pub(super) fn seal_token(frontend: &Frontend, namespace: &Namespace, page: ListPage) -> Result<Bytes, ApiError> {
    if page.after.is_empty() {
        return Ok(Bytes::new());
    }
    Ok(frontend.tokens()?.seal(TokenKind::ListPage, &namespace.id, &page))
}
