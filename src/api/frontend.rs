//! State and helpers that all gRPC handlers share: resolving and authorizing a request's namespace, proposing ops,
//! reading, and verifying tokens.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use everstep_archive::CurrentArchive;
use everstep_auth::{Access, Authentication, Grant, Refusal};
use everstep_base::audit::{self, AuditLog};
use everstep_base::config::{Config, LiveConfig};
use everstep_base::kept::KeptLists;
use everstep_base::listener::Client;
use everstep_base::telemetry::requests::name_namespace;
use everstep_base::token::{QueryRef, TokenKind, Tokens, as_text, bad_task_token};
use everstep_cluster::{
    Committed, Consistency, NamespaceError, Namespaces, QueryResults, ReadOnly, Router, Server, Target, Watch,
};
use everstep_matching::Matching;
use everstep_reads::requests::{Read, Search};
use prost::Name;
use proto::Message;
use proto::temporal::api::enums::v1::NamespaceState;
use proto::temporal::api::errordetails::v1::NamespaceInvalidStateFailure;
use statemachine::op::op::Kind as OpKind;
use statemachine::op::{self, answer};
use statemachine::reject::code;
pub use statemachine::system::namespace::metadata as namespace_metadata;
use statemachine::{Reject, Rule, state};
use tokio::time::{Instant, timeout_at};

use super::admission::Admission;
use super::authorization::{unauthorized, unchecked};
use super::call::Call;
use super::errors::ApiError;
use super::memory::Memory;
use super::migration::{foreign_token, gate};
use super::quotas::Quotas;
use super::stored_usage::StoredUsage;
use super::validate;
use super::workflow_service::deployment::Registrations;

/// Timeout for proposing an op or reading, unless the client's deadline is earlier.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Once a request has run this long, its API key is checked for revocation again before any data is returned.
const RECHECK_AFTER: Duration = Duration::from_millis(10);

/// Parts of the node that the API uses.
#[derive(Clone)]
pub struct ApiParts {
    pub router: Arc<Router>,
    pub server: Arc<Server>,
    pub namespaces: Arc<Namespaces>,
    pub matching: Matching,
    pub archive: Arc<CurrentArchive>,
    pub config: Arc<Config>,
    pub memory: Arc<Memory>,
    pub authentication: Authentication,
    /// `None` if no audit log is configured.
    pub audit: Option<Arc<AuditLog>>,
}

pub struct Frontend {
    pub router: Arc<Router>,
    pub server: Arc<Server>,
    pub namespaces: Arc<Namespaces>,
    pub matching: Matching,
    pub archive: Arc<CurrentArchive>,
    /// The node's file, for the keys that are not live.
    pub config: Arc<Config>,
    pub live: Arc<LiveConfig>,
    pub memory: Arc<Memory>,
    pub kept_lists: KeptLists<everstep_reads::unsent::Unsent>,
    pub quotas: Quotas,
    pub admission: Admission,
    pub stored_usage: StoredUsage,
    authentication: Authentication,
    pub(crate) audit: Option<Arc<AuditLog>>,
    pub(crate) registrations: Registrations,
    /// The web UI, which is built after this.
    pub explainer: OnceLock<std::sync::Weak<dyn crate::Explainer>>,
    tokens: OnceLock<Tokens>,
}

/// A shared copy of the namespace row that a request refers to.
pub type Namespace = Arc<state::Namespace>;

impl Frontend {
    pub fn new(parts: ApiParts) -> Self {
        let ApiParts { router, server, namespaces, matching, archive, config, memory, authentication, audit } = parts;
        let live = router.directory.live.clone();
        let quotas = Quotas::new(live.clone());
        Self {
            live,
            router,
            server,
            namespaces,
            matching,
            archive,
            config,
            explainer: OnceLock::new(),
            kept_lists: KeptLists::new(memory.bytes),
            memory,
            quotas,
            admission: Admission::default(),
            stored_usage: StoredUsage::default(),
            authentication,
            audit,
            registrations: Registrations::default(),
            tokens: OnceLock::new(),
        }
    }

    /// Begins the audit record of a request. Returns `None` if there is no audit log or the RPC is not audited, like
    /// reads and workers' RPCs. `service` is the full name of the gRPC service.
    pub fn record<T: Message + Name>(&self, service: &str, call: &Call<T>) -> Option<audit::Record> {
        let log = self.audit.as_ref()?;
        if !Access::of(&format!("/{service}/{}", audit::method_of::<T>())).is_change() {
            return None;
        }
        let caller = call.extensions.get::<Grant>().map(|grant| grant.caller().name.as_str()).unwrap_or_default();
        Some(log.begin(&call.message, caller, call.extensions.get::<Client>()))
    }

    /// Returns true if the request's API key was revoked while the request was waiting.
    pub fn is_revoked(&self, grant: Option<&Grant>, received: Instant) -> bool {
        if received.elapsed() < RECHECK_AFTER {
            return false;
        }
        // A request without a grant has begun before authentication was switched on.
        self.authentication.current().is_some_and(|it| grant.is_none_or(|grant| it.is_revoked(grant.caller())))
    }

    /// Replaces the result of a read request with a retryable error if its API key was revoked meanwhile. The client's
    /// retry is then denied.
    pub fn unless_revoked<M>(
        &self,
        grant: Option<&Grant>,
        received: Instant,
        result: Result<M, ApiError>,
    ) -> Result<M, ApiError> {
        match grant.is_some_and(Grant::is_for_reading) && self.is_revoked(grant, received) {
            true => Err(unchecked()),
            false => result,
        }
    }

    // ---- namespaces ----

    /// Returns the configuration that is in force for a namespace.
    pub fn settings(&self, namespace: &state::Namespace) -> Arc<Config> {
        self.live.of(name_of(namespace))
    }

    /// Waits until the data shards know a new namespace's own limits, if it has any.
    pub async fn await_limits_of(&self, name: &str, deadline: Instant) {
        if !Arc::ptr_eq(&self.live.of(name), &self.live.cluster()) {
            self.server.await_limits(deadline).await;
        }
    }

    /// Returns true if the caller has the role that this request needs in the namespace.
    pub fn may_call<T>(&self, call: &Call<T>, namespace: &str) -> bool {
        self.is_granted(call, |grant| grant.allows(namespace))
    }

    fn is_granted<T>(&self, call: &Call<T>, allows: impl FnOnce(&Grant) -> bool) -> bool {
        call.extensions.get::<Grant>().map_or_else(|| !self.authentication.is_required(), allows)
    }

    /// Refuses a caller who lacks the role for this request in the namespace. The error is the same whether or not the
    /// namespace exists.
    pub fn authorize<T>(&self, call: &Call<T>, namespace: &str) -> Result<(), ApiError> {
        permitted(self.may_call(call, namespace), call, namespace)
    }

    /// Refuses a caller who lacks the role for another RPC, named by its gRPC `path`, in the namespace.
    pub fn authorize_other<T>(&self, call: &Call<T>, path: &str, namespace: &str) -> Result<(), ApiError> {
        permitted(self.is_granted(call, |grant| grant.allows_call(path, namespace)), call, namespace)
    }

    /// Authorizes the caller for the named namespace, looks it up, and counts the request against its quota.
    pub async fn namespace<T: Message + Name>(&self, call: &Call<T>, name: &str) -> Result<Namespace, ApiError> {
        validate::namespace_name(name)?;
        self.authorize(call, name)?;
        let namespace = self.namespaces.by_name(name).await.map_err(|error| namespace_error(error, name))?;
        name_namespace(&call.extensions, name);
        self.enter(call, namespace).await
    }

    /// Admits a request, unless the namespace is closed to it because of a migration.
    async fn enter<T: Message + Name>(&self, call: &Call<T>, namespace: Namespace) -> Result<Namespace, ApiError> {
        self.admit(call, &namespace)?;
        match namespace.migration.is_some() || gate::is_being_imported(self, &namespace) {
            true => Box::pin(gate::pass(self, call, audit::method_of::<T>(), namespace)).await,
            false => Ok(namespace),
        }
    }

    /// Counts the request against the quota of its namespace, or refuses it.
    fn admit<T: Message>(&self, call: &Call<T>, namespace: &Namespace) -> Result<(), ApiError> {
        self.quotas.admit(namespace, Instant::now())?;
        let max = namespace.limits.map_or(0, |limits| limits.request_bytes);
        if max > 0 {
            limit_message(call.message.encoded_len(), max as usize)?;
        }
        Ok(())
    }

    /// Looks up a namespace by its id, and checks that the caller is authorized for this request in it.
    pub async fn namespace_by_id<T>(&self, call: &Call<T>, id: &str) -> Result<Namespace, ApiError> {
        match self.namespaces.by_id(id).await {
            Ok(namespace) => {
                self.authorize(call, name_of(&namespace))?;
                Ok(namespace)
            }
            Err(error) => {
                // Only callers with a role in the whole cluster learn that there is no such namespace.
                self.authorize(call, "")?;
                Err(namespace_error(error, id))
            }
        }
    }

    /// Looks up the namespace of a request that carries a task token. If the request names no namespace, the token's
    /// namespace is used.
    pub async fn namespace_of_task<T: Message + Name>(
        &self,
        call: &Call<T>,
        name: &str,
        kind: TokenKind,
        token: &[u8],
    ) -> Result<Namespace, ApiError> {
        if !name.is_empty() {
            let namespace = self.namespace(call, name).await?;
            require_token(token)?;
            return Ok(namespace);
        }
        require_token(token)?;
        let foreign = |why| foreign_task(kind, token).map(|task| task.namespace_id).ok_or(why);
        let id = self.tokens()?.namespace_of(kind, token).or_else(foreign).map_err(bad_task_token)?;
        let namespace = self.namespace_by_id(call, &id).await?;
        name_namespace(&call.extensions, name_of(&namespace));
        self.enter(call, namespace).await
    }

    /// Verifies that a task token is authentic and belongs to the namespace, and returns the task that it names.
    pub fn task(&self, namespace: &state::Namespace, kind: TokenKind, token: &[u8]) -> Result<op::TaskRef, ApiError> {
        let is_imported = |task: &op::TaskRef| namespace.import_epoch != 0 && task.namespace_id == namespace.id;
        let foreign = |reject| foreign_task(kind, token).filter(is_imported).ok_or(reject);
        let task = self.tokens()?.open_task(kind, &namespace.id, token).or_else(foreign)?;
        self.matching.liveness().note_call(task.worker);
        Ok(task)
    }

    // ---- ops ----

    pub fn has(&self, rule: Rule) -> bool {
        self.router.directory.format().has(rule)
    }

    /// Refuses a request for a feature that the cluster's current data format does not support yet.
    pub fn require(&self, feature: &str, rule: Rule) -> Result<(), ApiError> {
        self.router.directory.cluster().ok_or_else(|| self.router.not_ready())?;
        Ok(self.router.directory.require(feature, rule).map_err(Reject::failed_precondition)?)
    }

    /// Commits an op on a workflow. A Reject becomes an error.
    pub fn propose<'f>(
        &'f self,
        namespace_id: &str,
        workflow_id: &str,
        kind: OpKind,
        deadline: Instant,
    ) -> impl Future<Output = Result<Done, ApiError>> + Send + use<'f> {
        let (target, op) = (Target::Workflow { namespace_id, workflow_id }, op::Op { kind: Some(kind) });
        let committed = self.router.propose_for_client(target, namespace_id, &op, QueryResults::new(), deadline);
        async move { accepted(committed.await?) }
    }

    /// Commits a workflow task completion, and passes the worker's query results on to the waiting queries.
    pub fn propose_with_query_results<'f>(
        &'f self,
        task: &op::TaskRef,
        kind: OpKind,
        results: QueryResults,
        deadline: Instant,
    ) -> impl Future<Output = Result<Done, ApiError>> + Send + use<'f> {
        let (target, op) = (Target::of_task(task), op::Op { kind: Some(kind) });
        let committed = self.router.propose_for_client(target, &task.namespace_id, &op, results, deadline);
        async move { accepted(committed.await?) }
    }

    /// Commits an op on the system shard, and waits until this node has applied it.
    pub async fn propose_to_system(&self, kind: OpKind, deadline: Instant) -> Result<Done, ApiError> {
        self.configure("", kind, deadline).await
    }

    /// Like [`Self::propose_to_system`], for a setting that an export of the namespace takes along, and its seal therefore stops.
    pub async fn configure(&self, namespace_id: &str, kind: OpKind, deadline: Instant) -> Result<Done, ApiError> {
        // The router lets a starting node register its configured namespaces, which clients must not make use of.
        if self.router.directory.is_unchecked() {
            return Err(ApiError::Unavailable(ReadOnly::Unchecked.explain().into()));
        }
        let op = op::Op { kind: Some(kind) };
        let committed =
            self.router.propose_for_client(Target::System, namespace_id, &op, QueryResults::new(), deadline);
        let done = accepted(committed.await?)?;
        self.router.wait_applied(done.shard, done.index, deadline).await?;
        Ok(done)
    }

    // ---- reads ----

    /// Runs a linearizable read on the workflow's shard.
    pub async fn read<R: Read>(
        &self,
        namespace_id: &str,
        workflow_id: &str,
        read: R,
        deadline: Instant,
    ) -> Result<R::Output, ApiError> {
        let target = Target::Workflow { namespace_id, workflow_id };
        Ok(self.router.fetch(target, read, Consistency::Linearizable, deadline).await?)
    }

    /// Runs a linearizable read on each data shard.
    pub async fn search<S: Search>(&self, search: S, deadline: Instant) -> Result<S::Output, ApiError> {
        Ok(self.router.search(search, Consistency::Linearizable, deadline).await?)
    }

    /// Waits until a long poll should read its run again. Returns false if the poll is over, at `end` or because this node
    /// is shutting down. The first call only begins the `watch`, so that no change since the caller's read is missed.
    pub async fn await_change(
        &self,
        target: Target<'_>,
        run_id: &str,
        watch: &mut Option<Watch>,
        end: Instant,
    ) -> bool {
        let Some(watch) = watch else {
            *watch = Some(self.router.directory.watch(target, run_id));
            return true;
        };
        let draining = self.server.draining();
        tokio::select! {
            waited = timeout_at(end, watch.changed()) => waited.is_ok() && Instant::now() < end,
            () = draining.wait() => false,
        }
    }

    /// Returns the token of a query or a Nexus task.
    pub fn query_token(&self, kind: TokenKind, namespace_id: &str, query: &QueryRef) -> Result<Bytes, ApiError> {
        let token = self.tokens()?.seal(kind, namespace_id, query);
        Ok(if self.has(Rule::TextTokens) { as_text(&token) } else { token })
    }

    pub fn tokens(&self) -> Result<&Tokens, ApiError> {
        if let Some(tokens) = self.tokens.get() {
            return Ok(tokens);
        }
        let cluster = self.router.directory.cluster().ok_or_else(|| self.router.not_ready())?;
        Ok(self.tokens.get_or_init(|| Tokens::new(&cluster.token_key)))
    }
}

/// SDKs recognise the text of this error, and fail the task instead of resending the oversized request.
pub fn limit_message(bytes: usize, max: usize) -> Result<(), Reject> {
    let text = || format!("grpc: received message larger than max ({bytes} vs. {max})");
    (bytes <= max).then_some(()).ok_or_else(|| Reject::new(code::RESOURCE_EXHAUSTED, text()))
}

/// Unless `is_permitted`, logs the caller and the namespace and returns PermissionDenied.
fn permitted<T>(is_permitted: bool, call: &Call<T>, namespace: &str) -> Result<(), ApiError> {
    if is_permitted {
        return Ok(());
    }
    let caller = call.extensions.get::<Grant>().map(|grant| grant.caller().name.as_str()).unwrap_or_default();
    let from = call.extensions.get::<Client>().and_then(|client| client.address);
    Refusal::Denied(format!("{caller:?} has no role for it in the namespace {namespace:?}")).log("a call", "", from);
    Err(unauthorized().into())
}

/// An op that the state machine applied without rejecting it: its answer, and its position in the shard's log.
pub struct Done {
    pub shard: u32,
    pub index: u64,
    pub answer: answer::Kind,
    pub queries: everstep_cluster::Queries,
}

/// Returns the answer of a committed op. A Reject becomes an error.
pub fn accepted(committed: Committed) -> Result<Done, ApiError> {
    let Committed { shard, index, answer, queries, .. } = committed;
    match answer.kind {
        Some(answer::Kind::Reject(reject)) => Err(reject.into()),
        Some(answer) => Ok(Done { shard, index, answer, queries }),
        None => Err(ApiError::Internal("a committed op has no answer")),
    }
}

fn foreign_task(kind: TokenKind, token: &[u8]) -> Option<op::TaskRef> {
    (kind == TokenKind::ActivityTask).then(|| foreign_token::activity_task(token)).flatten()
}

fn require_token(token: &[u8]) -> Result<(), ApiError> {
    if token.is_empty() {
        return Err(Reject::invalid_argument("Task token not set on request.").into());
    }
    Ok(())
}

pub fn namespace_error(error: NamespaceError, name: &str) -> ApiError {
    match error {
        NamespaceError::NotFound => Reject::namespace_not_found(name).into(),
        NamespaceError::Route(error) => error.into(),
    }
}

pub fn name_of(namespace: &state::Namespace) -> &str {
    namespace.info.as_ref().map(|info| info.name.as_str()).unwrap_or_default()
}

/// Returns true if the namespace marks worker binaries with this checksum as bad.
pub fn is_bad_binary(namespace: &state::Namespace, checksum: &str) -> bool {
    let marked = namespace.config.as_ref().and_then(|config| config.bad_binaries.as_ref());
    marked.is_some_and(|marked| marked.binaries.contains_key(checksum))
}

/// Refuses new workflows in a namespace that is deprecated or deleted.
pub fn require_registered(namespace: &state::Namespace) -> Result<(), Reject> {
    let state = namespace.info.as_ref().map(|info| info.state()).unwrap_or_default();
    let shown = match state {
        NamespaceState::Registered => return Ok(()),
        NamespaceState::Deprecated => "Deprecated",
        NamespaceState::Deleted | NamespaceState::SoftDeleted => "Deleted",
        NamespaceState::Unspecified => "Unspecified",
    };
    Err(Reject::with_detail(
        code::FAILED_PRECONDITION,
        format!("Namespace has invalid state: {shown}. Must be Registered."),
        &NamespaceInvalidStateFailure {
            namespace: name_of(namespace).to_owned(),
            state: state as i32,
            allowed_states: vec![NamespaceState::Registered as i32],
        },
    ))
}
