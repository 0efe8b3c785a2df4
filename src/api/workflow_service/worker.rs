//! Worker heartbeats and shutdown, and lists of workers.

use bytes::Bytes;
use everstep_base::token::{ListPage, TokenKind, bad_page_token};
use everstep_reads::query::WorkerQuery;
use proto::temporal::api::enums::v1::WorkerStatus;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::worker::v1::{WorkerHeartbeat, WorkerInfo, WorkerListInfo};
use proto::temporal::api::workflowservice::v1::{
    CountWorkersRequest, CountWorkersResponse, DescribeWorkerRequest, DescribeWorkerResponse, ListWorkersRequest,
    ListWorkersResponse, RecordWorkerHeartbeatRequest, RecordWorkerHeartbeatResponse, ShutdownWorkerRequest,
    ShutdownWorkerResponse,
};
use statemachine::op::Poller;
use statemachine::state::Worker;
use statemachine::time::nanos_or_zero;
use statemachine::trouble::workers;
use statemachine::{Reject, Rule};

use crate::call::Call;
use crate::errors::ApiError;
use crate::frontend::Frontend;
use crate::validate;

const LIST_PAGE_MAX: usize = 1000;
/// A worker whose task queue has this prefix is a system worker (Temporal: workers/registry_impl.go, isSystemWorker).
const SYSTEM_QUEUE_PREFIX: &str = "temporal-sys-";

/// Ends the worker's polls, so that it need not wait for them, and releases its sticky queue.
pub async fn shutdown(
    frontend: &Frontend,
    call: Call<ShutdownWorkerRequest>,
) -> Result<ShutdownWorkerResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let ShutdownWorkerRequest { sticky_task_queue, worker_instance_key, worker_heartbeat, .. } = call.message;
    frontend.matching.liveness().note_stop(workers::id(&namespace.id, &worker_instance_key));
    frontend.matching.record_workers(&namespace.id, worker_heartbeat.into_iter().collect());
    let ended =
        if frontend.settings(&namespace).features.end_polls_on_shutdown { worker_instance_key.as_str() } else { "" };
    frontend.matching.shutdown_worker(&namespace.id, &sticky_task_queue, ended).await;
    Ok(ShutdownWorkerResponse {})
}

/// Notes a call of a worker, and returns what the rows of its tasks say of it. An older SDK sends no instance key. Its `identity`,
/// if given, then stands in, but it is never presumed dead.
pub(super) fn heard(frontend: &Frontend, namespace_id: &str, instance_key: &str, identity: &str) -> Option<Worker> {
    let name = [instance_key, identity].into_iter().find(|name| !name.is_empty() && frontend.has(Rule::Troubles))?;
    frontend.matching.liveness().note_call(workers::id(namespace_id, name))
}

/// Notes how a poll has ended, also if its connection is cut.
pub(super) struct PollEnd<'f> {
    frontend: &'f Frontend,
    worker: Option<Worker>,
    pub has_task: bool,
}

impl<'f> PollEnd<'f> {
    pub fn of(frontend: &'f Frontend, poller: &Poller) -> Self {
        Self { frontend, worker: poller.worker.filter(|_| !poller.worker_instance_key.is_empty()), has_task: false }
    }
}

impl Drop for PollEnd<'_> {
    fn drop(&mut self) {
        match self.worker {
            Some(worker) if self.has_task => drop(self.frontend.matching.liveness().note_call(worker.id)),
            Some(worker) => self.frontend.matching.liveness().note_empty_poll(worker.id),
            None => {}
        }
    }
}

pub async fn record_heartbeat(
    frontend: &Frontend,
    call: Call<RecordWorkerHeartbeatRequest>,
) -> Result<RecordWorkerHeartbeatResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    record(frontend, &namespace.id, call.message.worker_heartbeat)?;
    Ok(RecordWorkerHeartbeatResponse {})
}

pub(super) fn record(
    frontend: &Frontend,
    namespace_id: &str,
    heartbeats: Vec<WorkerHeartbeat>,
) -> Result<(), ApiError> {
    for heartbeat in &heartbeats {
        let (liveness, id) = (frontend.matching.liveness(), workers::id(namespace_id, &heartbeat.worker_instance_key));
        match heartbeat.status() {
            WorkerStatus::ShuttingDown | WorkerStatus::Shutdown => liveness.note_stop(id),
            _ => liveness.note_report(id, nanos_or_zero(heartbeat.elapsed_since_last_heartbeat.as_ref())),
        }
    }
    if frontend.live.by_id(namespace_id).features.worker_heartbeats && !heartbeats.is_empty() {
        for heartbeat in &heartbeats {
            validate::length("WorkerInstanceKey", &heartbeat.worker_instance_key)?;
        }
        frontend.matching.record_workers(namespace_id, heartbeats);
    }
    Ok(())
}

pub async fn describe(
    frontend: &Frontend,
    call: Call<DescribeWorkerRequest>,
) -> Result<DescribeWorkerResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let key = &call.message.worker_instance_key;
    let found = frontend.matching.worker(&namespace.id, key).await;
    let found = found.ok_or_else(|| Reject::not_found(format!("Worker {key} not found")))?;
    Ok(DescribeWorkerResponse { worker_info: Some(WorkerInfo { worker_heartbeat: Some(found) }) })
}

/// Counts the workers that match a query.
pub async fn count(frontend: &Frontend, call: Call<CountWorkersRequest>) -> Result<CountWorkersResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let query = WorkerQuery::parse(&call.message.query)?;
    let with_system = call.message.include_system_workers;
    let (mut count, mut after) = (0, Some(String::new()));
    while let Some(from) = after.take() {
        let page = frontend.matching.workers(&namespace.id, &from).await;
        count += page.workers.iter().filter(|worker| is_wanted(worker, &query, with_system)).count() as i64;
        after = page.after;
    }
    Ok(CountWorkersResponse { count })
}

pub async fn list(frontend: &Frontend, call: Call<ListWorkersRequest>) -> Result<ListWorkersResponse, ApiError> {
    let namespace = frontend.namespace(&call, &call.message.namespace).await?;
    let ListWorkersRequest { page_size, next_page_token, query, include_system_workers: with_system, .. } =
        call.message;
    let query = WorkerQuery::parse(&query)?;
    let tokens = frontend.tokens()?;
    let after = match next_page_token.is_empty() {
        true => ListPage::default(),
        false => tokens.open(TokenKind::ListPage, &namespace.id, &next_page_token).map_err(bad_page_token)?,
    };
    let size = usize::try_from(page_size).ok().filter(|size| *size > 0).unwrap_or(LIST_PAGE_MAX).min(LIST_PAGE_MAX);
    let mut after = Some(String::from_utf8_lossy(&after.after).into_owned());
    let mut found = Vec::new();
    while let Some(from) = after.take().filter(|_| found.len() < size) {
        let page = frontend.matching.workers(&namespace.id, &from).await;
        let mut matching = page.workers.into_iter().filter(|worker| is_wanted(worker, &query, with_system)).peekable();
        found.extend(matching.by_ref().take(size - found.len()));
        after = match matching.peek() {
            Some(_) => found.last().map(|last: &WorkerHeartbeat| last.worker_instance_key.clone()),
            None => page.after,
        };
        if matching.peek().is_some() {
            break;
        }
    }
    let next_page_token = match after {
        Some(after) => tokens.seal(TokenKind::ListPage, &namespace.id, &ListPage { after: after.into(), as_of: None }),
        None => Bytes::new(),
    };
    let workers = found.iter().map(list_info).collect();
    #[expect(deprecated, reason = "older clients read the long form")]
    let response = ListWorkersResponse {
        workers_info: found.into_iter().map(|heartbeat| WorkerInfo { worker_heartbeat: Some(heartbeat) }).collect(),
        workers,
        next_page_token,
    };
    Ok(response)
}

/// Returns whether a list or a count includes a worker. System workers are included only on request.
fn is_wanted(worker: &WorkerHeartbeat, query: &WorkerQuery, with_system: bool) -> bool {
    (with_system || !worker.task_queue.starts_with(SYSTEM_QUEUE_PREFIX)) && query.matches(worker)
}

fn list_info(heartbeat: &WorkerHeartbeat) -> WorkerListInfo {
    let host = heartbeat.host_info.clone().unwrap_or_default();
    WorkerListInfo {
        worker_instance_key: heartbeat.worker_instance_key.clone(),
        worker_identity: heartbeat.worker_identity.clone(),
        task_queue: heartbeat.task_queue.clone(),
        deployment_version: heartbeat.deployment_version.clone(),
        sdk_name: heartbeat.sdk_name.clone(),
        sdk_version: heartbeat.sdk_version.clone(),
        status: heartbeat.status,
        start_time: heartbeat.start_time,
        host_name: host.host_name,
        worker_grouping_key: host.worker_grouping_key,
        process_id: host.process_id,
        plugins: heartbeat.plugins.clone(),
        drivers: heartbeat.drivers.clone(),
    }
}

pub(super) fn has_commands(frontend: &Frontend) -> bool {
    frontend.live.cluster().features.worker_commands && frontend.has(Rule::WorkerCommands)
}

/// Returns the queue on which a worker gets commands, or an empty name if it gets none.
pub(super) fn control_queue(frontend: &Frontend, sent: &str) -> String {
    match has_commands(frontend)
        && validate::task_queue(&mut Some(TaskQueue { name: sent.into(), ..Default::default() })).is_ok()
    {
        true => sent.into(),
        false => String::new(),
    }
}
