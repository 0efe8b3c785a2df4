//! Lists and counts workflows.

use bytes::Bytes;
use everstep_base::token::{bad_page_token, ListPage, TokenKind};
use everstep_reads::visibility::{self, Page, PageRequest};
use everstep_reads::Decided;
use proto::temporal::api::workflowservice::v1 as service;
use statemachine::tables::List;
use statemachine::{state, Kv, Reject};
use tokio::time::Instant;

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{Frontend, Namespace, CALL_TIMEOUT};

pub async fn list(
    frontend: &Frontend,
    call: Call<service::ListWorkflowExecutionsRequest>,
) -> Result<service::ListWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::ListWorkflowExecutionsRequest { query, page_size, next_page_token, .. } = call.message;
    let (page, next_page_token) = list_page(frontend, &namespace, query, page_size, &next_page_token, deadline).await?;
    Ok(service::ListWorkflowExecutionsResponse { executions: page.executions, next_page_token })
}

pub async fn scan(
    frontend: &Frontend,
    call: Call<service::ScanWorkflowExecutionsRequest>,
) -> Result<service::ScanWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let service::ScanWorkflowExecutionsRequest { query, page_size, next_page_token, .. } = call.message;
    let (page, next_page_token) = list_page(frontend, &namespace, query, page_size, &next_page_token, deadline).await?;
    Ok(service::ScanWorkflowExecutionsResponse { executions: page.executions, next_page_token })
}

pub async fn list_open(
    frontend: &Frontend,
    call: Call<service::ListOpenWorkflowExecutionsRequest>,
) -> Result<service::ListOpenWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let after = open_token(frontend, &namespace, &call.message.next_page_token)?;
    let request = call.message;
    let page = search_shards(frontend, &namespace, deadline, move |rows, namespace, in_time| {
        let page = PageRequest { size: request.maximum_page_size, after: &after, in_time };
        visibility::list_open(rows, namespace, &request, &page)
    })
    .await?;
    let next_page_token = seal_token(frontend, &namespace, &page)?;
    Ok(service::ListOpenWorkflowExecutionsResponse { executions: page.executions, next_page_token })
}

pub async fn list_closed(
    frontend: &Frontend,
    call: Call<service::ListClosedWorkflowExecutionsRequest>,
) -> Result<service::ListClosedWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let after = open_token(frontend, &namespace, &call.message.next_page_token)?;
    let request = call.message;
    let page = search_shards(frontend, &namespace, deadline, move |rows, namespace, in_time| {
        let page = PageRequest { size: request.maximum_page_size, after: &after, in_time };
        visibility::list_closed(rows, namespace, &request, &page)
    })
    .await?;
    let next_page_token = seal_token(frontend, &namespace, &page)?;
    Ok(service::ListClosedWorkflowExecutionsResponse { executions: page.executions, next_page_token })
}

pub async fn count(
    frontend: &Frontend,
    call: Call<service::CountWorkflowExecutionsRequest>,
) -> Result<service::CountWorkflowExecutionsResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let deadline = call.until(CALL_TIMEOUT);
    let query = call.message.query;
    search_shards(frontend, &namespace, deadline, move |rows, namespace, in_time| {
        visibility::count(rows, (namespace, List::Workflows), &query, in_time)
    })
    .await
}

async fn list_page(
    frontend: &Frontend,
    namespace: &Namespace,
    query: String,
    page_size: i32,
    token: &[u8],
    deadline: Instant,
) -> Result<(Page, Bytes), ApiError> {
    let after = open_token(frontend, namespace, token)?;
    let max = frontend.config.frontend.list_page_max;
    let size = if page_size <= 0 { max } else { page_size.min(max) };
    let page = search_shards(frontend, namespace, deadline, move |rows, namespace, in_time| {
        visibility::list(rows, (namespace, List::Workflows), &query, &PageRequest { size, after: &after, in_time })
    })
    .await?;
    let next = seal_token(frontend, namespace, &page)?;
    Ok((page, next))
}

/// Checks the namespace's visibility quota, gets a linearizable read view of every data shard, and runs `search` over
/// the views on a blocking thread.
pub(super) async fn search_shards<T: Send + 'static>(
    frontend: &Frontend,
    namespace: &Namespace,
    deadline: Instant,
    search: impl FnOnce(&[&dyn Kv], &state::Namespace, &dyn Fn() -> bool) -> Decided<T> + Send + 'static,
) -> Result<T, ApiError> {
    frontend.quotas.admit_visibility(&namespace.id, Instant::now())?;
    let rows = frontend.read_all(deadline).await?;
    let namespace = namespace.clone();
    let search = move |in_time: &dyn Fn() -> bool| {
        let rows: Vec<&dyn Kv> = rows.iter().map(|rows| rows as &dyn Kv).collect();
        search(&rows, &namespace, in_time)
    };
    Ok(frontend.searches.run(deadline, search).await??)
}

pub(super) fn open_token(frontend: &Frontend, namespace: &Namespace, token: &[u8]) -> Result<Bytes, ApiError> {
    if token.is_empty() {
        return Ok(Bytes::new());
    }
    let opened: Result<ListPage, Reject> =
        frontend.tokens()?.open(TokenKind::ListPage, &namespace.id, token).map_err(bad_page_token);
    Ok(opened?.after)
}

pub(super) fn seal_token(frontend: &Frontend, namespace: &Namespace, page: &Page) -> Result<Bytes, ApiError> {
    if page.next.is_empty() {
        return Ok(Bytes::new());
    }
    let after = ListPage { after: Bytes::copy_from_slice(&page.next) };
    Ok(frontend.tokens()?.seal(TokenKind::ListPage, &namespace.id, &after))
}
