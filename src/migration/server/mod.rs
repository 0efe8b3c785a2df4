//! A connection to one namespace of a server with Temporal's API. Requests keep to a rate, and are repeated while the
//! server is unavailable or limits them.

mod everstep;
mod failed;
mod rpcs;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use everstep_base::client::{ApiChannel, ApiConnector, CLUSTER_HEADER, MIGRATION_CLIENT, TIME_HEADER};
use everstep_base::rate_limit::Pacer;
use parking_lot::Mutex;
use proto::temporal::api::workflowservice::v1 as api;
use statemachine::Rule;
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

pub use self::failed::Failed;
use self::failed::is_refusal;
pub use self::rpcs::Rpc;
use crate::condition::{Condition, LIFETIME};
use crate::uncertain::Findings;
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
/// How long Temporal may take to repeat a scheduler's workflow task that has failed under load.
const TASK_RETRY_MAX: Duration = Duration::from_secs(30);
/// Shortest time between two notes that the server is being waited for.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// How the names of the RPCs begin that change nothing.
const READ_PREFIXES: &[&str] = &["Count", "Describe", "Get", "List", "Query"];
/// Those of the changes that would do harm if they came late. An Everstep target refuses a late `Import` by itself.
const URGENT_PREFIXES: &[&str] = &["ChangeMigration", "Create", "Patch", "Resume", "Suspend", "Update"];
pub const LIST_PAGE: i32 = 1000;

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
    /// The operator vouches that no request reaches Temporal after its deadline.
    pub trusts_deadlines: bool,
    /// The operator has seen to what earlier commands have named as uncertain.
    pub acknowledges_uncertain: bool,
    /// The operator accepts that a schedule with a limit skips times of a pause on Temporal.
    pub lets_schedules_skip: bool,
    /// The operator vouches that nobody sets a limit of a task queue on Temporal while the command replaces it.
    pub replaces_queue_limits: bool,
    /// A scheduler's history that cannot be read is an error, instead of an unknown that the caller allows for.
    pub(crate) requires_histories: bool,
    pub(crate) findings: Arc<tokio::sync::Mutex<Findings>>,
    /// This command has found that an earlier one has not ended.
    was_interrupted: Arc<AtomicBool>,
    pub(crate) connected_at: i64,
    /// Since when commands may have run of which the namespace's data has no record.
    unrecorded_since: Arc<OnceLock<i64>>,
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
    pub(crate) fn requiring_histories(&self) -> Self {
        Self { requires_histories: true, ..self.clone() }
    }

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
            trusts_deadlines: false,
            acknowledges_uncertain: false,
            lets_schedules_skip: false,
            replaces_queue_limits: false,
            requires_histories: false,
            findings: Arc::default(),
            was_interrupted: Arc::default(),
            connected_at: crate::now(),
            unrecorded_since: Arc::default(),
            clock_lead: Arc::new(AtomicI64::new(i64::MIN)),
            format: None,
            version: Version::default(),
            has_queries: true,
            denied: Arc::default(),
        };
        let exists = server.describe_namespace().await?.is_some();
        if let format @ Some(_) = server.read_format().await? {
            // This request names the cluster that the last answer has named. The deadlines of changes travel in the same way.
            ensure!(
                format == Some(0) || server.migration().await?.has_cluster_header,
                "a proxy before {address} drops the gRPC metadata `everstep-*`, without which a late request could reopen a source: \
                 let it pass that on in both directions, or connect directly"
            );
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

    /// Returns how many changes with a condition may still be under way.
    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered.load(Relaxed)
    }

    /// Returns the time by the clock of an Everstep cluster, or else by this machine's.
    pub(crate) fn time(&self) -> i64 {
        crate::now()
            .saturating_add(Some(self.clock_lead.load(Relaxed)).filter(|lead| *lead != i64::MIN).unwrap_or_default())
    }

    pub(crate) fn note_interruption(&self) {
        self.was_interrupted.store(true, Relaxed);
    }

    pub(crate) fn was_interrupted(&self) -> bool {
        self.was_interrupted.load(Relaxed)
    }

    pub(crate) fn note_unrecorded_since(&self, time: i64) {
        self.unrecorded_since.get_or_init(|| time);
        self.note_interruption();
    }

    /// Returns whether an earlier command may have left no record, even if this one can.
    pub(crate) fn follows_unrecorded(&self) -> bool {
        self.unrecorded_since.get().is_some()
    }

    /// Returns since when commands may have sent requests that nobody has followed up.
    pub(crate) fn interrupted_since(&self) -> Option<i64> {
        self.unrecorded_since.get().copied().or(self.was_interrupted().then_some(0))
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
        let mut is_withheld = false;
        let sent = async {
            let ready = timeout(limit, grpc.ready()).await.map_err(|_| no_answer())?;
            ready.map_err(|error| Status::unavailable(error.to_string()))?;
            let conditions = if is_one_of(READ_PREFIXES) { &[] } else { self.conditions.as_slice() };
            let checked = Condition::require_all(conditions).await.inspect_err(|_| is_withheld = true)?;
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
            if is_urgent && answer.as_ref().err().is_none_or(is_refusal) {
                self.unanswered.fetch_sub(1, Relaxed);
            }
            answer
        };
        let answer = sent.await;
        let response =
            answer.map_err(|status| Failed { address: self.address.clone(), method, status, is_withheld })?;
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
        if let Ok(namespace) = AsciiMetadataValue::try_from(self.namespace.as_bytes()) {
            request.metadata_mut().insert("temporal-namespace", namespace);
        }
        if let Some(cluster) = self.cluster.get() {
            request.metadata_mut().insert(CLUSTER_HEADER, cluster.clone());
        }
        request
    }

    /// Sends a request until it is answered or refused, or until the server has been away for too long.
    pub async fn call<R: Rpc>(&self, message: R) -> Result<R::Response, Failed> {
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
                Code::Internal => attempt < INTERNAL_ATTEMPTS,
                _ => failed.is_transient() || (failed.is_between_tasks() && began.elapsed() < TASK_RETRY_MAX),
            };
            let is_reached = self.has_answered.load(Relaxed) || !failed.is_unreached();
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
            Err(failed) if failed.is_unreached() && !self.has_answered.load(Relaxed) => {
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
            Err(failed) if failed.is_inconclusive() => Err(failed.into()),
            Err(failed) => Err(failed).context("a migration needs the cluster's admin role, and data format 3"),
        }
    }
}
