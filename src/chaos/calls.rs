//! API requests that are retried until their outcome is known, as SDKs do while a shard has no leader.

use std::error::Error;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use everstep_base::client::{ApiChannel, ApiConnector};
use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowExecution};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

use super::journal::{Entry, Journal, Operation};

pub type Client = WorkflowServiceClient<ApiChannel>;

/// How long a request is retried before it counts as failed.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Target of the load: addresses, namespace and task queue.
#[derive(Debug, Clone)]
pub struct Site {
    /// API addresses (`host:port`). A client that gets no response from one address tries the next.
    pub addresses: Vec<String>,
    pub namespace: String,
    pub queue: String,
    /// Timeout of one attempt.
    pub try_for: Duration,
    pub connector: ApiConnector,
}

/// Returns true if the status leaves the request's outcome unknown, so that the same request must be sent again.
pub fn unknown(status: &Status) -> bool {
    let codes = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled, Code::Unknown, Code::ResourceExhausted];
    codes.contains(&status.code()) || status.source().is_some()
}

/// An API client that fails over between all addresses and records its operations in the chaos run's `Journal`.
#[derive(Clone)]
pub struct Caller {
    pub site: Arc<Site>,
    clients: Arc<Vec<Client>>,
    /// Index of the client in use.
    at: Arc<AtomicUsize>,
    journal: Arc<Journal>,
}

impl Caller {
    /// Creates a caller that starts with the `nth` address, so that callers are spread over all addresses.
    pub fn new(site: &Arc<Site>, nth: usize, try_for: Duration, journal: &Arc<Journal>) -> anyhow::Result<Self> {
        let clients: Vec<Client> =
            site.addresses.iter().map(|address| site.client(address, try_for)).collect::<anyhow::Result<_>>()?;
        anyhow::ensure!(!clients.is_empty(), "no node to connect to");
        let at = Arc::new(AtomicUsize::new(nth));
        Ok(Self { site: site.clone(), clients: Arc::new(clients), at, journal: journal.clone() })
    }

    pub fn client(&self) -> Client {
        self.clients[self.at.load(Ordering::Relaxed) % self.clients.len()].clone()
    }

    pub fn next_address(&self) {
        self.at.fetch_add(1, Ordering::Relaxed);
    }

    /// Retries a request until its outcome is known, and records the operation in the `Journal`.
    pub async fn call_until_settled<T, F>(
        &self,
        operation: Operation,
        call: impl FnMut(Client) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let begun = Instant::now();
        let mut tries = 0;
        let settled = self.repeat(call, &mut tries).await;
        let gone = |status: &Status| matches!(status.code(), Code::NotFound | Code::InvalidArgument);
        let (failed, stale) = match &settled {
            Ok(_) => (false, false),
            // A worker's task may have timed out meanwhile. That is not a failure, because the server dispatches the
            // task again. An error for a start or a signal always is a failure.
            Err(status) => {
                let task = matches!(operation, Operation::WorkflowTask | Operation::Activity);
                (!(task && gone(status)), task && gone(status))
            }
        };
        if !stale {
            self.journal.record(Entry { operation, begun, ended: Instant::now(), unknown: tries, failed });
        }
        settled
    }

    /// Like `call_until_settled`, but does not record the request in the `Journal`. Used for reads.
    pub async fn read_until_settled<T, F>(&self, call: impl FnMut(Client) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.repeat(call, &mut 0).await
    }

    async fn repeat<T, F>(&self, mut call: impl FnMut(Client) -> F, unknowns: &mut u32) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let end = Instant::now() + CALL_TIMEOUT;
        loop {
            match call(self.client()).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if unknown(&status) && Instant::now() < end => {
                    *unknowns += 1;
                    self.next_address();
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(status) => return Err(status),
            }
        }
    }
}

impl Site {
    /// Returns a client that connects at its first use, and again whenever the connection is lost.
    fn client(&self, address: &str, timeout: Duration) -> anyhow::Result<Client> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        Ok(Client::new(self.connector.connect_lazy(&endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(timeout))))
    }

    pub fn task_queue(&self) -> Option<TaskQueue> {
        Some(TaskQueue { name: self.queue.clone(), ..Default::default() })
    }
}

pub fn execution(workflow_id: &str, run_id: &str) -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() })
}

pub fn number(number: u32) -> Option<Payloads> {
    let payload = Payload { data: number.to_string().into(), ..Default::default() };
    Some(Payloads { payloads: vec![payload] })
}

pub fn number_in(payloads: Option<&Payloads>) -> Option<u32> {
    std::str::from_utf8(&payloads?.payloads.first()?.data).ok()?.parse().ok()
}

pub fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}
