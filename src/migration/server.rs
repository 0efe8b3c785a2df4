//! A connection to one namespace of a server with Temporal's API. Requests keep to a rate, and are repeated while the
//! server is unavailable or limits them.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{anyhow, Context};
use everstep_base::client::{ApiChannel, ApiConnector, CLUSTER_HEADER, MIGRATION_CLIENT, OTHER_CLUSTER, TIME_HEADER};
use everstep_base::rate_limit::Pacer;
use parking_lot::Mutex;
use prost::Name;
use proto::everstep::archive::v1 as archive;
use proto::everstep::migration::v1::op::Kind;
use proto::everstep::migration::v1::{CopiedRun, Op};
use proto::everstep::migration_service::v1 as own;
use proto::temporal::api::common::v1::{Callback, WorkflowExecution};
use proto::temporal::api::operatorservice::v1 as operator;
use proto::temporal::api::workflowservice::v1 as api;
use proto::temporal::server::api::adminservice::v1 as admin;
use proto::Message;
use statemachine::{concurrency, state, Rule};
use tokio::time::{sleep, timeout, Instant};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

use crate::condition::{Condition, LIFETIME};
use crate::version::Version;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request is repeated, and the longest pause between two attempts.
const PATIENCE: Duration = Duration::from_secs(120);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long broken connections are put up with until a server has answered once, because a flag may be wrong.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);
/// Attempts for an internal error, which may be caused by the request.
const INTERNAL_ATTEMPTS: u32 = 4;
/// Shortest time between two notes that the server is being waited for.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 128 << 20;
const READS_OF_ITEMS: &[&str] = &[
    "DescribeActivityExecution",
    "DescribeBatchOperation",
    "DescribeNexusOperationExecution",
    "DescribeSchedule",
    "DescribeWorkflowExecution",
    "GetWorkflowExecutionHistory",
];
/// How the names of the RPCs begin that change nothing.
const READ_PREFIXES: &[&str] = &["Count", "Describe", "Get", "List", "Query"];
/// Those of the changes that would do harm if they came late. An Everstep target refuses a late `Import` by itself.
const URGENT_PREFIXES: &[&str] = &["ChangeMigration", "Create", "Patch", "Resume", "Suspend", "Update"];
pub const LIST_PAGE: i32 = 1000;

/// The request of a unary RPC, whose name is the request's without `Request`.
pub trait Rpc: Message + Name + Clone + 'static {
    const SERVICE: &'static str;
    type Response: Message + Default + 'static;
}

macro_rules! rpcs {
    ($module:ident::$service:ident: $($request:ident -> $response:ident,)*) => {$(
        impl Rpc for $module::$request {
            const SERVICE: &'static str = $module::$service::SERVICE_NAME;
            type Response = $module::$response;
        }
    )*};
}

rpcs! { api::workflow_service_server:
    CountWorkflowExecutionsRequest -> CountWorkflowExecutionsResponse,
    CreateScheduleRequest -> CreateScheduleResponse,
    DescribeActivityExecutionRequest -> DescribeActivityExecutionResponse,
    DescribeBatchOperationRequest -> DescribeBatchOperationResponse,
    DescribeNamespaceRequest -> DescribeNamespaceResponse,
    DescribeNexusOperationExecutionRequest -> DescribeNexusOperationExecutionResponse,
    DescribeScheduleRequest -> DescribeScheduleResponse,
    DescribeTaskQueueRequest -> DescribeTaskQueueResponse,
    DescribeWorkerDeploymentRequest -> DescribeWorkerDeploymentResponse,
    DescribeWorkerDeploymentVersionRequest -> DescribeWorkerDeploymentVersionResponse,
    DescribeWorkflowExecutionRequest -> DescribeWorkflowExecutionResponse,
    GetSystemInfoRequest -> GetSystemInfoResponse,
    GetWorkerBuildIdCompatibilityRequest -> GetWorkerBuildIdCompatibilityResponse,
    GetWorkerVersioningRulesRequest -> GetWorkerVersioningRulesResponse,
    GetWorkflowExecutionHistoryRequest -> GetWorkflowExecutionHistoryResponse,
    ListActivityExecutionsRequest -> ListActivityExecutionsResponse,
    ListBatchOperationsRequest -> ListBatchOperationsResponse,
    ListClosedWorkflowExecutionsRequest -> ListClosedWorkflowExecutionsResponse,
    ListNexusOperationExecutionsRequest -> ListNexusOperationExecutionsResponse,
    ListOpenWorkflowExecutionsRequest -> ListOpenWorkflowExecutionsResponse,
    ListScheduleMatchingTimesRequest -> ListScheduleMatchingTimesResponse,
    ListSchedulesRequest -> ListSchedulesResponse,
    ListWorkerDeploymentsRequest -> ListWorkerDeploymentsResponse,
    ListWorkflowExecutionsRequest -> ListWorkflowExecutionsResponse,
    ListWorkflowRulesRequest -> ListWorkflowRulesResponse,
    PatchScheduleRequest -> PatchScheduleResponse,
    PollActivityTaskQueueRequest -> PollActivityTaskQueueResponse,
    QueryWorkflowRequest -> QueryWorkflowResponse,
    RegisterNamespaceRequest -> RegisterNamespaceResponse,
    RequestCancelWorkflowExecutionRequest -> RequestCancelWorkflowExecutionResponse,
    ResetStickyTaskQueueRequest -> ResetStickyTaskQueueResponse,
    SetWorkerDeploymentCurrentVersionRequest -> SetWorkerDeploymentCurrentVersionResponse,
    SetWorkerDeploymentRampingVersionRequest -> SetWorkerDeploymentRampingVersionResponse,
    TerminateWorkflowExecutionRequest -> TerminateWorkflowExecutionResponse,
    UpdateNamespaceRequest -> UpdateNamespaceResponse,
    UpdateScheduleRequest -> UpdateScheduleResponse,
    UpdateTaskQueueConfigRequest -> UpdateTaskQueueConfigResponse,
}
rpcs! { operator::operator_service_server:
    AddSearchAttributesRequest -> AddSearchAttributesResponse,
    CreateNexusEndpointRequest -> CreateNexusEndpointResponse,
    DeleteNamespaceRequest -> DeleteNamespaceResponse,
    ListNexusEndpointsRequest -> ListNexusEndpointsResponse,
    ListSearchAttributesRequest -> ListSearchAttributesResponse,
}
rpcs! { admin::admin_service_server:
    DescribeMutableStateRequest -> DescribeMutableStateResponse,
    ImportWorkflowExecutionRequest -> ImportWorkflowExecutionResponse,
}
rpcs! { concurrency::concurrency_service_server:
    DescribeConcurrencyRequest -> DescribeConcurrencyResponse,
    UpdateConcurrencyRequest -> UpdateConcurrencyResponse,
}
rpcs! { own::migration_service_server:
    ChangeMigrationRequest -> ChangeMigrationResponse,
    GetCopiesRequest -> GetCopiesResponse,
    GetMigrationRequest -> GetMigrationResponse,
    GetStandaloneRequest -> GetStandaloneResponse,
    ImportRequest -> ImportResponse,
    ResumeScheduleRequest -> ResumeScheduleResponse,
    SuspendScheduleRequest -> SuspendScheduleResponse,
}

rpcs! { archive::archive_service_server:
    FlushArchiveRequest -> FlushArchiveResponse,
}

/// A request that has failed for good.
#[derive(Debug, thiserror::Error)]
#[error("{method} at {address}: {}", text(status))]
pub struct Failed {
    address: String,
    method: &'static str,
    pub status: Status,
}

fn text(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(cause) => std::iter::successors(Some(cause), |cause| cause.source()).last().unwrap_or(cause).to_string(),
        None => format!("{} ({:?})", status.message(), status.code()),
    }
}

impl Failed {
    /// Returns whether the run, schedule or deployment that the request names does not exist, although its namespace does.
    pub fn is_missing(&self) -> bool {
        self.status.code() == Code::NotFound && !self.status.message().starts_with("Namespace ")
    }

    /// Returns whether the server lacks the feature, or keeps it from this caller.
    pub fn is_not_offered(&self) -> bool {
        matches!(self.status.code(), Code::Unimplemented | Code::PermissionDenied)
    }

    /// Returns whether the failure concerns this request's item alone, so that the others can go on.
    pub fn is_about_item(&self) -> bool {
        use Code::{AlreadyExists, DataLoss, Internal, InvalidArgument, OutOfRange, Unimplemented};
        matches!(self.status.code(), InvalidArgument | AlreadyExists | OutOfRange | Unimplemented | Internal | DataLoss)
            || is_too_large(&self.status)
            || (READS_OF_ITEMS.contains(&self.method)
                && (self.is_failed_precondition() || self.status.code() == Code::PermissionDenied))
    }

    /// Returns whether this request's precondition has failed, and not that of the whole command.
    pub fn is_failed_precondition(&self) -> bool {
        self.status.code() == Code::FailedPrecondition && self.status.message() != OTHER_CLUSTER
    }

    pub fn with_status(self, status: Status) -> Self {
        Self { status, ..self }
    }
}

fn is_too_large(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message().contains("larger than max")
}

/// Clones share the connection and its rate.
#[derive(Clone)]
pub struct Server {
    address: String,
    pub namespace: String,
    channel: ApiChannel,
    pacer: Arc<Pacer>,
    last_note: Arc<Mutex<Instant>>,
    has_answered: Arc<AtomicBool>,
    /// The UUID of the Everstep cluster that has answered first. No other accepts this command's requests.
    cluster: Arc<OnceLock<AsciiMetadataValue>>,
    /// Checked before each attempt to change something.
    conditions: Vec<Condition>,
    /// Number of such attempts whose outcome is unknown.
    unanswered: Arc<AtomicUsize>,
    /// The least by which the clock of an Everstep cluster is ahead of this machine's, or `i64::MIN` if it has not told.
    clock_lead: Arc<AtomicI64>,
    /// The data format of an Everstep cluster. Version 0.3.0 tells 0.
    format: Option<u32>,
    pub version: Version,
    /// False for Temporal's standard visibility, which cannot count, and knows hardly any queries.
    pub has_queries: bool,
    /// The optional RPCs that this caller may not use.
    denied: Arc<Mutex<BTreeSet<&'static str>>>,
}

impl fmt::Display for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.address)
    }
}

impl Server {
    /// Connects to `HOST:PORT`, and finds out what the server is. `rate` limits the requests per second.
    pub async fn connect(
        address: &str,
        connector: &ApiConnector,
        namespace: &str,
        rate: Option<u32>,
    ) -> anyhow::Result<Self> {
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).ok().filter(|endpoint| endpoint.uri().port().is_some());
        let endpoint = endpoint.with_context(|| format!("{address:?} is no address of the form HOST:PORT"))?;
        let endpoint = endpoint.http2_adaptive_window(true).tcp_keepalive(Some(REQUEST_TIMEOUT));
        let connected = timeout(CONNECT_TIMEOUT, connector.connect(&endpoint)).await.map_err(|_| anyhow!("no answer"));
        let channel = connected
            .and_then(|channel| Ok(channel?))
            .map_err(|error| anyhow!("cannot connect to {address}: {}", error.root_cause()))?;
        let pacer = rate.map_or_else(Pacer::unlimited, |rate| Pacer::per_second(rate.into()));
        let server = Self {
            address: address.into(),
            namespace: namespace.into(),
            channel,
            pacer: Arc::new(pacer),
            last_note: Arc::new(Mutex::new(Instant::now())),
            has_answered: Arc::default(),
            cluster: Arc::default(),
            conditions: Vec::new(),
            unanswered: Arc::default(),
            clock_lead: Arc::new(AtomicI64::new(i64::MIN)),
            format: None,
            version: Version::default(),
            has_queries: true,
            denied: Arc::default(),
        };
        let exists = server.describe_namespace().await?.is_some();
        if let format @ Some(_) = server.read_format().await? {
            return Ok(Self { format, ..server });
        }
        let version =
            Version(server.call_if_possible(api::GetSystemInfoRequest {}).await?.unwrap_or_default().server_version);
        let has_queries =
            !exists || !version.is_before(Version::ONLY_ADVANCED_VISIBILITY) || server.can_count().await?;
        Ok(Self { version, has_queries, ..server })
    }

    /// Returns a clone that sends changes only while the condition holds.
    pub(crate) fn only_while(&self, condition: Condition) -> Self {
        let mut server = self.clone();
        server.conditions.push(condition);
        server
    }

    pub(crate) fn unpaced(&self) -> Self {
        Self { pacer: Arc::new(Pacer::unlimited()), ..self.clone() }
    }

    /// Returns whether a change with a condition may still be under way.
    pub(crate) fn has_unanswered(&self) -> bool {
        self.unanswered.load(Relaxed) > 0
    }

    /// Sends a request once.
    pub async fn call_once<R: Rpc>(&self, message: R, mut limit: Duration) -> Result<R::Response, Failed> {
        self.pacer.take(1.0).await;
        let method = everstep_base::audit::method_of::<R>();
        let is_one_of = |prefixes: &[&str]| prefixes.iter().any(|prefix| method.starts_with(prefix));
        let is_urgent = !self.conditions.is_empty() && is_one_of(URGENT_PREFIXES);
        let path = format!("/{}/{method}", R::SERVICE).try_into().expect("names of services and methods are ASCII");
        let mut grpc = tonic::client::Grpc::new(self.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let no_answer = || Status::deadline_exceeded("no answer");
        let sent = async {
            let ready = timeout(limit, grpc.ready()).await.map_err(|_| no_answer())?;
            ready.map_err(|error| Status::unavailable(error.to_string()))?;
            let checked = Condition::require_all(if is_one_of(READ_PREFIXES) { &[] } else { &self.conditions }).await?;
            let (mut request, lead) = (self.request(message), self.clock_lead.load(Relaxed));
            if is_urgent {
                limit = LIFETIME;
                self.unanswered.fetch_add(1, Relaxed);
                if lead != i64::MIN {
                    let until = checked.saturating_add(lead).saturating_add(LIFETIME.as_nanos() as i64);
                    request.metadata_mut().insert(TIME_HEADER, until.into());
                }
            }
            request.set_timeout(limit);
            let answer = timeout(limit, grpc.unary(request, path, proto::codec::Codec::<R, R::Response>::default()));
            let answer = answer.await.unwrap_or_else(|_| Err(no_answer()));
            let may_follow = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled, Code::Unknown];
            if is_urgent && !answer.as_ref().is_err_and(|status| may_follow.contains(&status.code())) {
                self.unanswered.fetch_sub(1, Relaxed);
            }
            answer
        };
        let response = sent.await.map_err(|status| Failed { address: self.address.clone(), method, status })?;
        if let Some(cluster) = response.metadata().get(CLUSTER_HEADER) {
            self.cluster.get_or_init(|| cluster.clone());
        }
        if let Some(time) =
            response.metadata().get(TIME_HEADER).and_then(|time| time.to_str().ok()?.parse::<i64>().ok())
        {
            self.clock_lead.fetch_max(time.saturating_sub(crate::now()), Relaxed);
        }
        Ok(response.into_inner())
    }

    fn request<R>(&self, message: R) -> Request<R> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("client-name", AsciiMetadataValue::from_static(MIGRATION_CLIENT));
        // Temporal Cloud routes requests with an API key by this header.
        if let Ok(namespace) = self.namespace.parse() {
            request.metadata_mut().insert("temporal-namespace", namespace);
        }
        if let Some(cluster) = self.cluster.get() {
            request.metadata_mut().insert(CLUSTER_HEADER, cluster.clone());
        }
        request
    }

    /// Sends a request until it is answered or refused, or until the server has been away for too long.
    pub async fn call<R: Rpc>(&self, message: R) -> Result<R::Response, Failed> {
        use Code::{Aborted, Cancelled, DeadlineExceeded, Internal, ResourceExhausted, Unavailable, Unknown};
        let (began, mut backoff) = (Instant::now(), Duration::from_millis(50));
        for attempt in 1.. {
            let failed = match self.call_once(message.clone(), REQUEST_TIMEOUT).await {
                Ok(response) => {
                    self.has_answered.store(true, Relaxed);
                    return Ok(response);
                }
                Err(failed) => failed,
            };
            let may_pass = match failed.status.code() {
                Unavailable | ResourceExhausted | DeadlineExceeded | Cancelled | Aborted | Unknown => {
                    !is_too_large(&failed.status)
                }
                Internal => attempt < INTERNAL_ATTEMPTS,
                _ => false,
            };
            let is_reached = self.has_answered.load(Relaxed) || std::error::Error::source(&failed.status).is_none();
            if !may_pass || began.elapsed() >= if is_reached { PATIENCE } else { FIRST_PATIENCE } {
                return Err(failed);
            }
            if attempt > 3 {
                self.note_waiting(&failed);
            }
            sleep(backoff.mul_f64(rand::random_range(0.5..1.0))).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        unreachable!("the patience ends first")
    }

    fn note_waiting(&self, failed: &Failed) {
        let mut last = self.last_note.lock();
        if last.elapsed() >= NOTE_INTERVAL {
            *last = Instant::now();
            eprintln!("waiting: {failed}");
        }
    }

    /// Like [`Self::call`], but returns `None` if the item that the request names does not exist.
    pub async fn find<R: Rpc>(&self, message: R) -> Result<Option<R::Response>, Failed> {
        match self.call(message).await {
            Err(failed) if failed.is_missing() => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Like [`Self::call`], but returns `None` if the server does not offer the RPC.
    pub async fn call_if_offered<R: Rpc>(&self, message: R) -> Result<Option<R::Response>, Failed> {
        match self.call(message).await {
            Err(failed) if failed.is_not_offered() => {
                self.denied.lock().extend((failed.status.code() == Code::PermissionDenied).then_some(failed.method));
                Ok(None)
            }
            answer => answer.map(Some),
        }
    }

    /// Like [`Self::call`], but returns `None` if the server lacks the feature or has switched it off.
    pub async fn call_if_possible<R: Rpc>(&self, message: R) -> Result<Option<R::Response>, Failed> {
        match self.call(message).await {
            Err(failed)
                if failed.is_not_offered()
                    || failed.is_failed_precondition()
                    || matches!(failed.status.code(), Code::InvalidArgument | Code::NotFound) =>
            {
                Ok(None)
            }
            answer => answer.map(Some),
        }
    }

    pub fn denied(&self) -> BTreeSet<&'static str> {
        self.denied.lock().clone()
    }

    /// Describes the namespace. As a command's first request, it explains what may be wrong with the connection.
    pub async fn describe_namespace(&self) -> anyhow::Result<Option<api::DescribeNamespaceResponse>> {
        let request = api::DescribeNamespaceRequest { namespace: self.namespace.clone(), ..Default::default() };
        match self.call(request).await {
            Err(failed) if failed.status.code() == Code::NotFound => Ok(None),
            Err(failed) if failed.status.code() == Code::Unimplemented => {
                Err(anyhow!("{self} does not serve Temporal's API"))
            }
            Err(failed) if std::error::Error::source(&failed.status).is_some() => {
                Err(anyhow!("{failed}; check the address, and whether the server needs TLS or a client certificate"))
            }
            answer => Ok(Some(answer?)),
        }
    }

    pub fn is_everstep(&self) -> bool {
        self.format.is_some()
    }

    /// Returns whether the server is an Everstep cluster that is known to follow a rule.
    pub fn has(&self, rule: Rule) -> bool {
        self.format.is_some_and(|format| format >= rule.since().number())
    }

    /// Returns `None` if the server is no Everstep cluster.
    async fn read_format(&self) -> anyhow::Result<Option<u32>> {
        match self.migration().await {
            Ok(answer) => Ok(Some(answer.format)),
            Err(failed) if failed.status.code() == Code::Unimplemented => Ok(None),
            // A proxy in front of Temporal may deny every service that it does not know.
            Err(failed) if failed.is_not_offered() && failed.status.message() != "Request unauthorized." => Ok(None),
            Err(failed) => Err(failed).context("a migration needs the cluster's admin role, and data format 3"),
        }
    }

    // ---- Everstep only ----

    pub async fn signal_request_ids(&self, run: &WorkflowExecution) -> Result<Vec<String>, Failed> {
        let request =
            own::GetCopiesRequest { namespace: self.namespace.clone(), runs: vec![run.clone()], with_signals: true };
        Ok(self.call(request).await?.signal_request_ids)
    }

    pub async fn migration(&self) -> Result<own::GetMigrationResponse, Failed> {
        self.call(own::GetMigrationRequest { namespace: self.namespace.clone(), ..Default::default() }).await
    }

    /// Returns the UUID of an Everstep cluster that has answered. Version 0.3.0 does not tell.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.get()?.to_str().ok()
    }

    /// Returns when a shard last lost entries. Version 0.3.0 does not tell, so that may have been just now.
    pub async fn may_have_lost_at(&self) -> Result<i64, Failed> {
        Ok(self.migration().await?.lost_at.unwrap_or(i64::MAX))
    }

    /// Returns the nodes and the backup that may lack the namespace's row, after a short wait. Version 0.3.0 does not tell.
    pub async fn lacking(&self) -> Result<Option<Vec<String>>, Failed> {
        let namespace = self.namespace.clone();
        let answer =
            self.call(own::GetMigrationRequest { namespace, with_lacking: true, ..Default::default() }).await?;
        Ok(answer.lost_at.map(|_| answer.lacking))
    }

    /// Returns the messages between workflows that have not arrived, after a short wait.
    pub async fn waiting_messages(&self) -> Result<own::WaitingMessages, Failed> {
        let request =
            own::GetMigrationRequest { namespace: self.namespace.clone(), with_messages: true, ..Default::default() };
        Ok(self.call(request).await?.messages.unwrap_or_default())
    }

    /// Returns the task queues that have settings.
    pub async fn configured_queues(&self) -> Result<Vec<String>, Failed> {
        let namespace = self.namespace.clone();
        Ok(self.call(own::GetMigrationRequest { namespace, with_queues: true, ..Default::default() }).await?.queues)
    }

    /// Fails unless the server may deliver these callbacks.
    pub async fn check_callbacks(&self, callbacks: Vec<Callback>) -> Result<(), Failed> {
        if callbacks.is_empty() {
            return Ok(());
        }
        self.call(own::GetMigrationRequest { namespace: self.namespace.clone(), callbacks, ..Default::default() })
            .await
            .map(drop)
    }

    /// Changes the stage of the namespace's migration, and returns the namespace.
    pub async fn change_migration(&self, kind: Kind) -> Result<state::Namespace, Failed> {
        let epoch = self.migration().await?.namespace.map_or(0, |namespace| namespace.import_epoch);
        self.change_import(epoch, kind).await
    }

    /// Like [`Self::change_migration`], but only for the import with this epoch.
    pub async fn change_import(&self, epoch: i64, kind: Kind) -> Result<state::Namespace, Failed> {
        let op = Some(Op { namespace: None, epoch, kind: Some(kind) });
        Ok(self
            .call(own::ChangeMigrationRequest { namespace: self.namespace.clone(), op, ..Default::default() })
            .await?
            .namespace
            .unwrap_or_default())
    }

    /// Fails unless `claim` is still the import's.
    pub async fn import(&self, epoch: i64, claim: u64, item: own::import_request::Item) -> Result<(), Failed> {
        self.call(own::ImportRequest { namespace: self.namespace.clone(), epoch, claim: Some(claim), item: Some(item) })
            .await
            .map(drop)
    }

    /// Returns what the server has of each run.
    pub async fn copies(&self, runs: &[WorkflowExecution]) -> Result<Vec<CopiedRun>, Failed> {
        let mut copies = Vec::new();
        for runs in runs.chunks(LIST_PAGE as usize) {
            copies.extend(
                self.call(own::GetCopiesRequest {
                    namespace: self.namespace.clone(),
                    runs: runs.to_vec(),
                    with_signals: false,
                })
                .await?
                .runs,
            );
        }
        Ok(copies)
    }
}
