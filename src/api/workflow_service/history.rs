//! Reads a run's history page by page, and waits for new events.

use std::time::Duration;

use bytes::Bytes;
use everstep_base::telemetry::requests::name_operation;
use everstep_base::token::{TokenKind, bad_page_token};
use everstep_cluster::{Consistency, Target};
use everstep_reads::history::{FromEvent, Request, Token};
use everstep_reads::requests::{GetHistory, GetHistorySize, HistoryPage};
use proto::Message;
use proto::temporal::api::enums::v1::HistoryEventFilterType;
use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, GetWorkflowExecutionHistoryResponse, GetWorkflowExecutionHistoryReverseRequest,
    GetWorkflowExecutionHistoryReverseResponse,
};
use statemachine::Reject;
use statemachine::tables::RunKey;
use tokio::time::Instant;

use super::archive;
use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::{CALL_TIMEOUT, Frontend, Namespace};
use crate::migration::gate;
use crate::quotas::LongPoll;
use crate::validate;

/// A history long poll returns an empty page this long before the client's deadline.
const TIME_BUFFER: Duration = Duration::from_secs(1);
/// After this time, a wait for a result makes sure that this replica is not cut off.
const EARLY_CLOSE_WAIT: Duration = Duration::from_secs(1);
/// Clients that display a history instead of replaying it. They get only stored events, not the events of a transient
/// workflow task.
const SHOWING_CLIENTS: [&str; 2] = ["temporal-cli", "temporal-ui"];

fn forward_request(
    frontend: &Frontend,
    call: &Call<GetWorkflowExecutionHistoryRequest>,
    namespace: &Namespace,
) -> Result<Request, ApiError> {
    let message = &call.message;
    let execution = validate::execution(message.execution.as_ref(), &frontend.settings(namespace).limits)?;
    // Only the web UI sets this extension, to begin at a given event. The UI also needs decoded events, never raw
    // batches.
    let from_event: Option<&FromEvent> = call.extensions.get();
    let mut request = Request {
        workflow_id: execution.workflow_id.clone(),
        run_id: execution.run_id.clone(),
        page_size: page_size(frontend, namespace, message.maximum_page_size),
        close_event_only: message.history_event_filter_type() == HistoryEventFilterType::CloseEvent,
        follows_next_run: call.follows_next_run,
        wait: message.wait_new_event,
        transient: !SHOWING_CLIENTS.contains(&call.client_name.as_str()),
        raw: frontend.settings(namespace).features.raw_history && from_event.is_none(),
        token: open_token(frontend, TokenKind::HistoryPage, &namespace.id, &message.next_page_token)?,
    };
    if let (None, Some(&FromEvent(event_id))) = (&request.token, from_event) {
        request.token = Some(Token { run_id: request.run_id.clone(), event_id });
    }
    Ok(request)
}

pub async fn get(
    frontend: &Frontend,
    call: Call<GetWorkflowExecutionHistoryRequest>,
) -> Result<GetWorkflowExecutionHistoryResponse, ApiError> {
    if call.message.wait_new_event {
        name_operation(&call.extensions, "PollWorkflowExecutionHistory");
    }
    let mut namespace = frontend.namespace(&call, &call.message.namespace).await?;
    if call.message.wait_new_event && namespace.migration.is_some() {
        // A client that awaits a result would give up if the run has not been imported yet.
        namespace = Box::pin(gate::await_import(frontend, &call, namespace)).await?;
    }
    let (message, mut request) = (&call.message, forward_request(frontend, &call, &namespace)?);
    let workflow_id = request.workflow_id.clone();
    let timeout = frontend.settings(&namespace).frontend.history_poll_timeout;
    let end = Instant::now() + call.remaining().map_or(timeout, |left| left.saturating_sub(TIME_BUFFER).min(timeout));
    let mut _waiting = request.wait.then(|| frontend.quotas.enter(&namespace, LongPoll::History)).transpose()?;
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &workflow_id };
    let read = |request: &Request| GetHistory {
        namespace_id: namespace.id.clone(),
        request: Some(request.clone()),
        is_reverse: false,
    };
    let closing = RunKey::new(&namespace.id, &request.workflow_id, &request.run_id);
    let first = match closing.filter(|_| request.close_event_only && request.wait && request.token.is_none()) {
        Some(run) => Consistency::AfterClose { run, until: end.min(Instant::now() + EARLY_CLOSE_WAIT) },
        None => Consistency::Linearizable,
    };
    let draining = frontend.server.draining();
    let found = tokio::select! {
    found = read_page(frontend, &call, target, read(&request), first) => found,
    () = draining.wait() => read_page(frontend, &call, target, read(&request), Consistency::Linearizable).await,
    };
    let archived = found.is_err();
    let mut found = match found {
        // SDKs skip the archive whenever they wait for a result, because Temporal cannot wait there.
        Err(error) if !message.skip_archival || message.wait_new_event => {
            Box::pin(read_archived(frontend, &call, &namespace, read(&request), error)).await?
        }
        found => found?,
    };
    // As on Temporal, the first read of a running workflow's close event waits without being asked to.
    let has_no_close = || found.raw.is_empty() && found.history.as_ref().is_none_or(|it| it.encoded_len() == 0);
    if request.close_event_only && !request.wait && request.token.is_none() && has_no_close() {
        (request.wait, _waiting) = (true, Some(frontend.quotas.enter(&namespace, LongPoll::History)?));
        found = read_page(frontend, &call, target, read(&request), Consistency::Monotonic).await?;
    }
    let mut watch = None;
    while let Some(token) = found.next.take_if(|_| found.must_wait) {
        request.token = Some(token.clone());
        if request.close_event_only && watch.is_none() {
            watch = Some(frontend.router.directory.watch_close(target, &token.run_id));
        } else if !frontend.await_change(target, &token.run_id, &mut watch, end).await {
            found.next = message.wait_new_event.then_some(token);
            break;
        }
        found = read_page(frontend, &call, target, read(&request), Consistency::Monotonic).await?;
    }
    Ok(GetWorkflowExecutionHistoryResponse {
        history: Some(found.history.unwrap_or_default()),
        raw_history: found.raw,
        next_page_token: seal_token(frontend, TokenKind::HistoryPage, &namespace.id, found.next)?,
        archived,
        propagated_nexus_serialization_context: found.serialization_context,
    })
}

/// Reads a page once it has its share of memory. A close event is usually small, and needs none.
async fn read_page<T>(
    frontend: &Frontend,
    call: &Call<T>,
    target: Target<'_>,
    read: GetHistory,
    consistency: Consistency,
) -> Result<HistoryPage, ApiError> {
    let (router, deadline) = (&frontend.router, call.until(CALL_TIMEOUT));
    if read.request.as_ref().is_some_and(|request| request.close_event_only) {
        return Ok(router.fetch(target, read, consistency, deadline).await?);
    }
    let payload_bytes = frontend.live.by_id(&read.namespace_id).limits.blob_bytes as u64;
    let size = GetHistorySize { namespace_id: read.namespace_id.clone(), request: read.request.clone(), payload_bytes };
    let bytes = router.fetch(target, size, consistency, deadline).await?.value as usize;
    let _reservation = frontend.memory.reserve_answer(call, bytes).await?;
    Ok(router.fetch(target, read, Consistency::Monotonic, deadline).await?)
}

/// Reads a page in the archive, after the shard has answered with `error`.
async fn read_archived<T>(
    frontend: &Frontend,
    call: &Call<T>,
    namespace: &Namespace,
    read: GetHistory,
    error: ApiError,
) -> Result<HistoryPage, ApiError> {
    let Request { workflow_id, run_id, token, .. } = read.request.clone().unwrap_or_default();
    let run_id = token.map_or(run_id, |token| token.run_id);
    archive::read_instead(frontend, (call, namespace), (&workflow_id, &run_id), read, error).await
}

pub async fn get_reverse(
    frontend: &Frontend,
    call: Call<GetWorkflowExecutionHistoryReverseRequest>,
) -> Result<GetWorkflowExecutionHistoryReverseResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let message = &call.message;
    let execution = validate::execution(message.execution.as_ref(), &frontend.settings(&namespace).limits)?;
    let request = Request {
        workflow_id: execution.workflow_id.clone(),
        run_id: execution.run_id.clone(),
        page_size: page_size(frontend, &namespace, message.maximum_page_size),
        close_event_only: false,
        follows_next_run: true,
        wait: false,
        transient: false,
        raw: false,
        token: open_token(frontend, TokenKind::ReverseHistoryPage, &namespace.id, &message.next_page_token)?,
    };
    let target = Target::Workflow { namespace_id: &namespace.id, workflow_id: &execution.workflow_id };
    let read = GetHistory { namespace_id: namespace.id.clone(), request: Some(request), is_reverse: true };
    let HistoryPage { history, next, .. } =
        match read_page(frontend, &call, target, read.clone(), Consistency::Linearizable).await {
            Err(error) => Box::pin(read_archived(frontend, &call, &namespace, read, error)).await?,
            Ok(page) => page,
        };
    let next_page_token = seal_token(frontend, TokenKind::ReverseHistoryPage, &namespace.id, next)?;
    Ok(GetWorkflowExecutionHistoryReverseResponse { history, next_page_token })
}

fn page_size(frontend: &Frontend, namespace: &Namespace, asked: i32) -> i32 {
    let max = frontend.settings(namespace).frontend.history_page_max;
    if asked <= 0 { max } else { asked.min(max) }
}

fn open_token(
    frontend: &Frontend,
    kind: TokenKind,
    namespace_id: &str,
    token: &[u8],
) -> Result<Option<Token>, ApiError> {
    if token.is_empty() {
        return Ok(None);
    }
    let opened: Result<Token, Reject> = frontend.tokens()?.open(kind, namespace_id, token).map_err(bad_page_token);
    Ok(Some(opened?))
}

fn seal_token(
    frontend: &Frontend,
    kind: TokenKind,
    namespace_id: &str,
    token: Option<Token>,
) -> Result<Bytes, ApiError> {
    match token {
        Some(token) => Ok(frontend.tokens()?.seal(kind, namespace_id, &token)),
        None => Ok(Bytes::new()),
    }
}
