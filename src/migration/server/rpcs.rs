//! The RPCs that a migration calls.

use prost::Name;
use proto::Message;
use proto::everstep::archive::v1 as archive;
use proto::everstep::migration_service::v1 as own;
use proto::temporal::api::operatorservice::v1 as operator;
use proto::temporal::api::workflowservice::v1 as api;
use proto::temporal::server::api::adminservice::v1 as admin;
use statemachine::concurrency;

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
    DeleteScheduleRequest -> DeleteScheduleResponse,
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
    GetWorkflowExecutionHistoryReverseRequest -> GetWorkflowExecutionHistoryReverseResponse,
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
