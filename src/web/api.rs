//! Lets page handlers call Temporal's API and the admin service with the logged-in user's permissions.
//!
//! The requests go, within the process, to the same handlers that serve gRPC clients, so the web UI shares their
//! validation, RBAC and audit log. `Api` attaches the user's `Grant` to each request, and refuses the request if the
//! user has no role that could allow it.

use std::sync::Arc;
use std::time::Duration;

use everstep_auth::{Access, Authentication, Caller, Grant, Refusal};
use everstep_base::audit::{AuditLog, method_of};
use everstep_base::listener::Client;
use prost::Name;
use proto::Message;
use proto::everstep::admin::v1 as admin;
use proto::everstep::admin::v1::admin_server::Admin;
use proto::everstep::concurrency::v1 as limits;
use proto::everstep::concurrency::v1::concurrency_service_server::{ConcurrencyService, SERVICE_NAME as CONCURRENCY};
use proto::temporal::api::operatorservice::v1 as operator;
use proto::temporal::api::operatorservice::v1::operator_service_server::OperatorService;
use proto::temporal::api::workflowservice::v1 as workflow;
use proto::temporal::api::workflowservice::v1::workflow_service_server::WorkflowService;
use tonic::{Code, Request, Status};

use super::inspect::{Caches, Inspect};
use super::memory::{Memory, Turn};

const WORKFLOWS: &str = "temporal.api.workflowservice.v1.WorkflowService";
const OPERATORS: &str = "temporal.api.operatorservice.v1.OperatorService";
const ADMIN: &str = "everstep.admin.v1.Admin";

/// Timeout of each RPC. It is shorter than the page timeout, so that the user sees the RPC's own error.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);

/// This node's services, which the web UI calls within the process.
pub struct Services {
    pub workflows: Arc<dyn WorkflowService>,
    pub operators: Arc<dyn OperatorService>,
    pub admin: Arc<dyn Admin>,
    pub concurrency: Arc<dyn ConcurrencyService>,
    pub inspect: Arc<dyn Inspect>,
    pub caches: Caches,
    pub memory: Memory,
    pub authentication: Authentication,
    /// `None` if no audit log is configured.
    pub audit: Option<Arc<AuditLog>>,
}

/// A handle that sends requests on behalf of one web UI user.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) services: Arc<Services>,
    /// The logged-in user, or `None` if authentication is off.
    caller: Option<Arc<Caller>>,
    client: Option<Client>,
    pub(super) turn: Arc<Turn>,
}

impl Api {
    /// Returns the API for an anonymous user, or `None` if the server requires a login.
    pub(super) fn open(services: &Arc<Services>, client: Option<Client>) -> Option<Self> {
        (!services.authentication.is_required()).then(|| Self {
            services: services.clone(),
            caller: None,
            client,
            turn: Arc::default(),
        })
    }

    /// Returns the API for a gRPC client that has this grant.
    pub(super) fn of_grant(services: &Arc<Services>, grant: Option<Grant>) -> Self {
        Self {
            services: services.clone(),
            caller: grant.map(|grant| grant.caller().clone()),
            client: None,
            turn: Arc::default(),
        }
    }

    /// Authenticates an API key, token or session, and returns the API for its user.
    pub(super) async fn log_in(
        services: &Arc<Services>,
        client: Option<Client>,
        secret: &str,
    ) -> Result<Self, Refusal> {
        let authenticator =
            services.authentication.current().ok_or_else(|| Refusal::Denied("nobody needs a login".into()))?;
        let from = client.as_ref().and_then(|client| client.address);
        let caller = authenticator.user(secret).await.inspect_err(|refusal| refusal.log("a login", "", from))?;
        Ok(Self { services: services.clone(), caller: Some(caller), client, turn: Arc::default() })
    }

    /// Returns the identity, such as `joe@web`, that workflow histories record for this user's changes.
    pub(super) fn identity(&self) -> String {
        let name = self.caller.as_ref().map(|caller| caller.name.as_str()).filter(|name| !name.is_empty());
        format!("{}@web", name.unwrap_or("someone"))
    }

    /// Returns true if the user's roles allow this `WorkflowService` method in the namespace.
    pub(super) fn may(&self, method: &str, namespace: &str) -> bool {
        self.is_granted(&format!("/{WORKFLOWS}/{method}"), |grant| grant.allows(namespace))
    }

    /// Returns true if the user may change the cluster.
    pub(super) fn may_operate(&self) -> bool {
        self.is_granted(&format!("/{ADMIN}/DrainNode"), |_| true)
    }

    pub(super) fn may_see_cluster(&self) -> bool {
        self.is_granted(&format!("/{WORKFLOWS}/GetClusterInfo"), |_| true)
    }

    fn is_granted(&self, path: &str, allows: impl FnOnce(&Grant) -> bool) -> bool {
        match &self.caller {
            Some(caller) => Grant::new(caller.clone(), Access::of(path)).is_some_and(|grant| allows(&grant)),
            None => !self.services.authentication.is_required(),
        }
    }

    /// Wraps a `WorkflowService` message in a request that carries the user's permissions.
    pub(super) fn workflow_request<T: Message + Name>(&self, message: T) -> Result<Request<T>, Status> {
        self.request(&format!("/{WORKFLOWS}/{}", method_of::<T>()), message)
    }

    /// Wraps a message in a request with a timeout, the user's grant and the client's address. Fails if the user has no
    /// role for the method at `path`.
    fn request<T: Message + Name>(&self, path: &str, message: T) -> Result<Request<T>, Status> {
        let mut request = Request::new(message);
        request.set_timeout(CALL_TIMEOUT);
        if self.services.authentication.is_required() {
            let grant = self.caller.clone().and_then(|caller| Grant::new(caller, Access::of(path)));
            let grant = grant.ok_or_else(|| self.refuse(path, request.get_ref()))?;
            request.extensions_mut().insert(grant);
        }
        if let Some(client) = &self.client {
            request.extensions_mut().insert(client.clone());
        }
        Ok(request)
    }

    /// Returns PermissionDenied for a request that the user has no role for. If the request would have changed
    /// something, records the attempt in the audit log.
    fn refuse<T: Message + Name>(&self, path: &str, message: &T) -> Status {
        if let (Some(log), Some(caller), true) = (&self.services.audit, &self.caller, Access::of(path).is_change()) {
            log.begin(message, &caller.name, self.client.as_ref()).end(Code::PermissionDenied);
        }
        Status::permission_denied("Request unauthorized.")
    }

    /// Returns the cluster's status. The user needs the cluster-wide read role, as for `GetClusterInfo`.
    pub(super) async fn cluster_status(&self) -> Result<admin::ClusterStatusResponse, Status> {
        let request = self.request(&format!("/{WORKFLOWS}/GetClusterInfo"), admin::ClusterStatusRequest {})?;
        Ok(self.services.admin.cluster_status(request).await?.into_inner())
    }

    /// Lists live settings. Whoever may describe a namespace may see its settings.
    pub(super) async fn list_settings(&self, namespace: &str) -> Result<admin::ListSettingsResponse, Status> {
        if !self.may_see_cluster() && (namespace.is_empty() || !self.may("DescribeNamespace", namespace)) {
            return Err(Status::permission_denied("Request unauthorized."));
        }
        let request = Request::new(admin::ListSettingsRequest { namespace: namespace.into() });
        Ok(self.services.admin.list_settings(request).await?.into_inner())
    }

    /// Returns the quarantine records for an id, such as a workflow id. Users who may not read the namespace get none.
    pub(super) async fn quarantined(&self, namespace: &str, id: &str) -> Result<Vec<admin::Quarantined>, Status> {
        if !self.may("DescribeWorkflowExecution", namespace) {
            return Ok(Vec::new());
        }
        let request =
            admin::ListQuarantinedRequest { namespace: namespace.into(), id: id.into(), ..Default::default() };
        Ok(self.services.admin.list_quarantined(Request::new(request)).await?.into_inner().quarantined)
    }
}

/// Defines an `Api` method for each listed RPC, which sends the request with the user's permissions.
macro_rules! calls {
    ($services:ident, $service:ident, $module:ident { $($method:ident($request:ident) -> $response:ident;)* }) => {
        impl Api {
            $(pub(super) async fn $method(&self, message: $module::$request) -> Result<$module::$response, Status> {
                let path = format!("/{}/{}", $service, method_of::<$module::$request>());
                Ok(self.services.$services.$method(self.request(&path, message)?).await?.into_inner())
            })*
        }
    };
}

calls! { workflows, WORKFLOWS, workflow {
    count_workflow_executions(CountWorkflowExecutionsRequest) -> CountWorkflowExecutionsResponse;
    create_schedule(CreateScheduleRequest) -> CreateScheduleResponse;
    delete_schedule(DeleteScheduleRequest) -> DeleteScheduleResponse;
    delete_worker_deployment_version(DeleteWorkerDeploymentVersionRequest) -> DeleteWorkerDeploymentVersionResponse;
    delete_workflow_execution(DeleteWorkflowExecutionRequest) -> DeleteWorkflowExecutionResponse;
    describe_activity_execution(DescribeActivityExecutionRequest) -> DescribeActivityExecutionResponse;
    describe_batch_operation(DescribeBatchOperationRequest) -> DescribeBatchOperationResponse;
    describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse;
    describe_schedule(DescribeScheduleRequest) -> DescribeScheduleResponse;
    describe_task_queue(DescribeTaskQueueRequest) -> DescribeTaskQueueResponse;
    describe_worker_deployment(DescribeWorkerDeploymentRequest) -> DescribeWorkerDeploymentResponse;
    describe_worker_deployment_version(DescribeWorkerDeploymentVersionRequest) -> DescribeWorkerDeploymentVersionResponse;
    describe_workflow_execution(DescribeWorkflowExecutionRequest) -> DescribeWorkflowExecutionResponse;
    get_workflow_execution_history(GetWorkflowExecutionHistoryRequest) -> GetWorkflowExecutionHistoryResponse;
    list_activity_executions(ListActivityExecutionsRequest) -> ListActivityExecutionsResponse;
    list_archived_workflow_executions(ListArchivedWorkflowExecutionsRequest) -> ListArchivedWorkflowExecutionsResponse;
    list_batch_operations(ListBatchOperationsRequest) -> ListBatchOperationsResponse;
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse;
    list_schedule_matching_times(ListScheduleMatchingTimesRequest) -> ListScheduleMatchingTimesResponse;
    list_schedules(ListSchedulesRequest) -> ListSchedulesResponse;
    list_worker_deployments(ListWorkerDeploymentsRequest) -> ListWorkerDeploymentsResponse;
    list_workers(ListWorkersRequest) -> ListWorkersResponse;
    list_workflow_executions(ListWorkflowExecutionsRequest) -> ListWorkflowExecutionsResponse;
    patch_schedule(PatchScheduleRequest) -> PatchScheduleResponse;
    pause_activity(PauseActivityRequest) -> PauseActivityResponse;
    pause_workflow_execution(PauseWorkflowExecutionRequest) -> PauseWorkflowExecutionResponse;
    query_workflow(QueryWorkflowRequest) -> QueryWorkflowResponse;
    register_namespace(RegisterNamespaceRequest) -> RegisterNamespaceResponse;
    request_cancel_activity_execution(RequestCancelActivityExecutionRequest) -> RequestCancelActivityExecutionResponse;
    request_cancel_workflow_execution(RequestCancelWorkflowExecutionRequest) -> RequestCancelWorkflowExecutionResponse;
    reset_activity(ResetActivityRequest) -> ResetActivityResponse;
    set_worker_deployment_current_version(SetWorkerDeploymentCurrentVersionRequest) -> SetWorkerDeploymentCurrentVersionResponse;
    set_worker_deployment_ramping_version(SetWorkerDeploymentRampingVersionRequest) -> SetWorkerDeploymentRampingVersionResponse;
    signal_workflow_execution(SignalWorkflowExecutionRequest) -> SignalWorkflowExecutionResponse;
    start_workflow_execution(StartWorkflowExecutionRequest) -> StartWorkflowExecutionResponse;
    stop_batch_operation(StopBatchOperationRequest) -> StopBatchOperationResponse;
    terminate_activity_execution(TerminateActivityExecutionRequest) -> TerminateActivityExecutionResponse;
    terminate_workflow_execution(TerminateWorkflowExecutionRequest) -> TerminateWorkflowExecutionResponse;
    unpause_activity(UnpauseActivityRequest) -> UnpauseActivityResponse;
    unpause_workflow_execution(UnpauseWorkflowExecutionRequest) -> UnpauseWorkflowExecutionResponse;
    update_namespace(UpdateNamespaceRequest) -> UpdateNamespaceResponse;
    update_schedule(UpdateScheduleRequest) -> UpdateScheduleResponse;
    update_workflow_execution(UpdateWorkflowExecutionRequest) -> UpdateWorkflowExecutionResponse;
} }

calls! { operators, OPERATORS, operator {
    add_search_attributes(AddSearchAttributesRequest) -> AddSearchAttributesResponse;
    create_nexus_endpoint(CreateNexusEndpointRequest) -> CreateNexusEndpointResponse;
    delete_nexus_endpoint(DeleteNexusEndpointRequest) -> DeleteNexusEndpointResponse;
    get_nexus_endpoint(GetNexusEndpointRequest) -> GetNexusEndpointResponse;
    list_search_attributes(ListSearchAttributesRequest) -> ListSearchAttributesResponse;
    remove_search_attributes(RemoveSearchAttributesRequest) -> RemoveSearchAttributesResponse;
    update_nexus_endpoint(UpdateNexusEndpointRequest) -> UpdateNexusEndpointResponse;
} }

calls! { concurrency, CONCURRENCY, limits {
    describe_concurrency(DescribeConcurrencyRequest) -> DescribeConcurrencyResponse;
    update_concurrency(UpdateConcurrencyRequest) -> UpdateConcurrencyResponse;
} }

calls! { admin, ADMIN, admin {
    allow_callers(AllowCallersRequest) -> AllowCallersResponse;
    change_settings(ChangeSettingsRequest) -> ChangeSettingsResponse;
    plan_settings(PlanSettingsRequest) -> PlanSettingsResponse;
    drain_node(DrainNodeRequest) -> ChangeResponse;
    list_endpoints(ListEndpointsRequest) -> ListEndpointsResponse;
    transfer_leader(TransferLeaderRequest) -> ChangeResponse;
} }
