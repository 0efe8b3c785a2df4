//! temporal.api.workflowservice.v1.WorkflowService, with one file for each family of RPCs. A handler looks up the
//! namespace, validates the request, and then proposes an op or reads; it decides nothing that depends on stored state.
//! RPCs missing from the table below return Unimplemented, and `interceptor` adds their name to the error.

pub mod activity_control;
pub(super) mod archive;
mod assemble;
pub mod batch;
mod blocked_children;
mod completion_pages;
pub(crate) mod concurrency;
mod control;
pub(super) mod deployment;
mod describe;
mod history;
pub mod inspect;
mod multi_operation;
mod namespace;
mod nexus_operation;
mod nexus_task;
mod pause;
mod poll;
mod query;
pub mod reset;
mod respond_activity;
mod respond_workflow_task;
pub(super) mod schedule;
mod schedule_actions;
mod signal;
pub mod standalone;
mod start;
mod system;
mod system_endpoint;
mod task_queue;
pub mod task_queue_config;
pub(crate) mod trouble;
pub mod update;
mod visibility;
mod worker;
pub mod workflow_options;

use std::sync::Arc;

use proto::temporal::api::workflowservice::v1 as service;

use super::frontend::Frontend;
use super::serve::serve;

pub struct WorkflowService {
    frontend: Arc<Frontend>,
}

impl WorkflowService {
    pub fn new(frontend: Arc<Frontend>) -> Self {
        Self { frontend }
    }
}

serve! { workflow_service_server::WorkflowService {
    register_namespace(RegisterNamespaceRequest) -> RegisterNamespaceResponse = namespace::register;
    describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse = namespace::describe;
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse = namespace::list;
    update_namespace(UpdateNamespaceRequest) -> UpdateNamespaceResponse = namespace::update;
    deprecate_namespace(DeprecateNamespaceRequest) -> DeprecateNamespaceResponse = namespace::deprecate;

    start_workflow_execution(StartWorkflowExecutionRequest) -> StartWorkflowExecutionResponse = start::start;
    signal_with_start_workflow_execution(SignalWithStartWorkflowExecutionRequest)
        -> SignalWithStartWorkflowExecutionResponse = start::signal_with_start;
    signal_workflow_execution(SignalWorkflowExecutionRequest) -> SignalWorkflowExecutionResponse = signal::signal;
    request_cancel_workflow_execution(RequestCancelWorkflowExecutionRequest)
        -> RequestCancelWorkflowExecutionResponse = control::request_cancel;
    terminate_workflow_execution(TerminateWorkflowExecutionRequest)
        -> TerminateWorkflowExecutionResponse = control::terminate;
    delete_workflow_execution(DeleteWorkflowExecutionRequest) -> DeleteWorkflowExecutionResponse = control::delete;
    reset_workflow_execution(ResetWorkflowExecutionRequest) -> ResetWorkflowExecutionResponse = reset::reset;
    pause_workflow_execution(PauseWorkflowExecutionRequest) -> PauseWorkflowExecutionResponse = pause::pause;
    unpause_workflow_execution(UnpauseWorkflowExecutionRequest) -> UnpauseWorkflowExecutionResponse = pause::unpause;
    update_workflow_execution_options(UpdateWorkflowExecutionOptionsRequest)
        -> UpdateWorkflowExecutionOptionsResponse = workflow_options::update;
    reset_sticky_task_queue(ResetStickyTaskQueueRequest)
        -> ResetStickyTaskQueueResponse = control::reset_sticky_task_queue;

    poll_workflow_task_queue(PollWorkflowTaskQueueRequest)
        -> PollWorkflowTaskQueueResponse = poll::workflow_task_queue;
    respond_workflow_task_completed(RespondWorkflowTaskCompletedRequest)
        -> RespondWorkflowTaskCompletedResponse = respond_workflow_task::completed;
    respond_workflow_task_failed(RespondWorkflowTaskFailedRequest)
        -> RespondWorkflowTaskFailedResponse = respond_workflow_task::failed;
    poll_activity_task_queue(PollActivityTaskQueueRequest)
        -> PollActivityTaskQueueResponse = poll::activity_task_queue;
    poll_nexus_task_queue(PollNexusTaskQueueRequest) -> PollNexusTaskQueueResponse = nexus_task::poll;
    respond_nexus_task_completed(RespondNexusTaskCompletedRequest)
        -> RespondNexusTaskCompletedResponse = nexus_task::completed;
    respond_nexus_task_failed(RespondNexusTaskFailedRequest) -> RespondNexusTaskFailedResponse = nexus_task::failed;
    start_nexus_operation_execution(StartNexusOperationExecutionRequest)
        -> StartNexusOperationExecutionResponse = nexus_operation::start;
    describe_nexus_operation_execution(DescribeNexusOperationExecutionRequest)
        -> DescribeNexusOperationExecutionResponse = nexus_operation::describe;
    poll_nexus_operation_execution(PollNexusOperationExecutionRequest)
        -> PollNexusOperationExecutionResponse = nexus_operation::poll;
    list_nexus_operation_executions(ListNexusOperationExecutionsRequest)
        -> ListNexusOperationExecutionsResponse = nexus_operation::list;
    count_nexus_operation_executions(CountNexusOperationExecutionsRequest)
        -> CountNexusOperationExecutionsResponse = nexus_operation::count;
    request_cancel_nexus_operation_execution(RequestCancelNexusOperationExecutionRequest)
        -> RequestCancelNexusOperationExecutionResponse = nexus_operation::request_cancel;
    terminate_nexus_operation_execution(TerminateNexusOperationExecutionRequest)
        -> TerminateNexusOperationExecutionResponse = nexus_operation::terminate;
    delete_nexus_operation_execution(DeleteNexusOperationExecutionRequest)
        -> DeleteNexusOperationExecutionResponse = nexus_operation::delete;
    record_activity_task_heartbeat(RecordActivityTaskHeartbeatRequest)
        -> RecordActivityTaskHeartbeatResponse = respond_activity::heartbeat;
    record_activity_task_heartbeat_by_id(RecordActivityTaskHeartbeatByIdRequest)
        -> RecordActivityTaskHeartbeatByIdResponse = respond_activity::heartbeat_by_id;
    respond_activity_task_completed(RespondActivityTaskCompletedRequest)
        -> RespondActivityTaskCompletedResponse = respond_activity::completed;
    respond_activity_task_completed_by_id(RespondActivityTaskCompletedByIdRequest)
        -> RespondActivityTaskCompletedByIdResponse = respond_activity::completed_by_id;
    respond_activity_task_failed(RespondActivityTaskFailedRequest)
        -> RespondActivityTaskFailedResponse = respond_activity::failed;
    respond_activity_task_failed_by_id(RespondActivityTaskFailedByIdRequest)
        -> RespondActivityTaskFailedByIdResponse = respond_activity::failed_by_id;
    respond_activity_task_canceled(RespondActivityTaskCanceledRequest)
        -> RespondActivityTaskCanceledResponse = respond_activity::canceled;
    respond_activity_task_canceled_by_id(RespondActivityTaskCanceledByIdRequest)
        -> RespondActivityTaskCanceledByIdResponse = respond_activity::canceled_by_id;

    pause_activity(PauseActivityRequest) -> PauseActivityResponse = activity_control::pause;
    unpause_activity(UnpauseActivityRequest) -> UnpauseActivityResponse = activity_control::unpause;
    reset_activity(ResetActivityRequest) -> ResetActivityResponse = activity_control::reset;
    update_activity_options(UpdateActivityOptionsRequest)
        -> UpdateActivityOptionsResponse = activity_control::update_options;

    update_workflow_execution(UpdateWorkflowExecutionRequest) -> UpdateWorkflowExecutionResponse = update::update;
    poll_workflow_execution_update(PollWorkflowExecutionUpdateRequest)
        -> PollWorkflowExecutionUpdateResponse = update::poll;
    execute_multi_operation(ExecuteMultiOperationRequest)
        -> ExecuteMultiOperationResponse = multi_operation::execute;

    query_workflow(QueryWorkflowRequest) -> QueryWorkflowResponse = query::query;
    respond_query_task_completed(RespondQueryTaskCompletedRequest)
        -> RespondQueryTaskCompletedResponse = query::completed;

    describe_workflow_execution(DescribeWorkflowExecutionRequest)
        -> DescribeWorkflowExecutionResponse = describe::describe;
    get_workflow_execution_history(GetWorkflowExecutionHistoryRequest)
        -> GetWorkflowExecutionHistoryResponse = history::get;
    get_workflow_execution_history_reverse(GetWorkflowExecutionHistoryReverseRequest)
        -> GetWorkflowExecutionHistoryReverseResponse = history::get_reverse;

    list_workflow_executions(ListWorkflowExecutionsRequest) -> ListWorkflowExecutionsResponse = visibility::list;
    scan_workflow_executions(ScanWorkflowExecutionsRequest) -> ScanWorkflowExecutionsResponse = visibility::scan;
    list_open_workflow_executions(ListOpenWorkflowExecutionsRequest)
        -> ListOpenWorkflowExecutionsResponse = visibility::list_open;
    list_closed_workflow_executions(ListClosedWorkflowExecutionsRequest)
        -> ListClosedWorkflowExecutionsResponse = visibility::list_closed;
    list_archived_workflow_executions(ListArchivedWorkflowExecutionsRequest)
        -> ListArchivedWorkflowExecutionsResponse = archive::list;
    count_workflow_executions(CountWorkflowExecutionsRequest) -> CountWorkflowExecutionsResponse = visibility::count;

    create_schedule(CreateScheduleRequest) -> CreateScheduleResponse = schedule::create;
    describe_schedule(DescribeScheduleRequest) -> DescribeScheduleResponse = schedule::describe;
    update_schedule(UpdateScheduleRequest) -> UpdateScheduleResponse = schedule::update;
    patch_schedule(PatchScheduleRequest) -> PatchScheduleResponse = schedule::patch;
    list_schedule_matching_times(ListScheduleMatchingTimesRequest) -> ListScheduleMatchingTimesResponse = schedule::matching_times;
    delete_schedule(DeleteScheduleRequest) -> DeleteScheduleResponse = schedule::delete;
    list_schedules(ListSchedulesRequest) -> ListSchedulesResponse = schedule::list;
    count_schedules(CountSchedulesRequest) -> CountSchedulesResponse = schedule::count;

    start_batch_operation(StartBatchOperationRequest) -> StartBatchOperationResponse = batch::start;
    stop_batch_operation(StopBatchOperationRequest) -> StopBatchOperationResponse = batch::stop;
    describe_batch_operation(DescribeBatchOperationRequest) -> DescribeBatchOperationResponse = batch::describe;
    list_batch_operations(ListBatchOperationsRequest) -> ListBatchOperationsResponse = batch::list;

    start_activity_execution(StartActivityExecutionRequest) -> StartActivityExecutionResponse = standalone::start;
    describe_activity_execution(DescribeActivityExecutionRequest) -> DescribeActivityExecutionResponse = standalone::describe;
    poll_activity_execution(PollActivityExecutionRequest) -> PollActivityExecutionResponse = standalone::poll;
    list_activity_executions(ListActivityExecutionsRequest) -> ListActivityExecutionsResponse = standalone::list;
    count_activity_executions(CountActivityExecutionsRequest) -> CountActivityExecutionsResponse = standalone::count;
    request_cancel_activity_execution(RequestCancelActivityExecutionRequest) -> RequestCancelActivityExecutionResponse = standalone::request_cancel;
    terminate_activity_execution(TerminateActivityExecutionRequest) -> TerminateActivityExecutionResponse = standalone::terminate;
    delete_activity_execution(DeleteActivityExecutionRequest) -> DeleteActivityExecutionResponse = standalone::delete;
    pause_activity_execution(PauseActivityExecutionRequest) -> PauseActivityExecutionResponse = standalone::pause;
    reset_activity_execution(ResetActivityExecutionRequest) -> ResetActivityExecutionResponse = standalone::reset;
    unpause_activity_execution(UnpauseActivityExecutionRequest) -> UnpauseActivityExecutionResponse = standalone::unpause;
    update_activity_execution_options(UpdateActivityExecutionOptionsRequest) -> UpdateActivityExecutionOptionsResponse = standalone::update_options;

    get_system_info(GetSystemInfoRequest) -> GetSystemInfoResponse = system::system_info;
    get_cluster_info(GetClusterInfoRequest) -> GetClusterInfoResponse = system::cluster_info;
    get_search_attributes(GetSearchAttributesRequest) -> GetSearchAttributesResponse = system::search_attributes;

    describe_task_queue(DescribeTaskQueueRequest) -> DescribeTaskQueueResponse = task_queue::describe;
    update_task_queue_config(UpdateTaskQueueConfigRequest)
        -> UpdateTaskQueueConfigResponse = task_queue_config::update;
    list_task_queue_partitions(ListTaskQueuePartitionsRequest)
        -> ListTaskQueuePartitionsResponse = task_queue::list_partitions;

    create_worker_deployment(CreateWorkerDeploymentRequest)
        -> CreateWorkerDeploymentResponse = deployment::change::create;
    create_worker_deployment_version(CreateWorkerDeploymentVersionRequest)
        -> CreateWorkerDeploymentVersionResponse = deployment::change::create_version;
    set_worker_deployment_current_version(SetWorkerDeploymentCurrentVersionRequest)
        -> SetWorkerDeploymentCurrentVersionResponse = deployment::change::set_current;
    set_worker_deployment_ramping_version(SetWorkerDeploymentRampingVersionRequest)
        -> SetWorkerDeploymentRampingVersionResponse = deployment::change::set_ramping;
    set_worker_deployment_manager(SetWorkerDeploymentManagerRequest)
        -> SetWorkerDeploymentManagerResponse = deployment::change::set_manager;
    update_worker_deployment_version_metadata(UpdateWorkerDeploymentVersionMetadataRequest)
        -> UpdateWorkerDeploymentVersionMetadataResponse = deployment::change::update_metadata;
    delete_worker_deployment_version(DeleteWorkerDeploymentVersionRequest)
        -> DeleteWorkerDeploymentVersionResponse = deployment::change::delete_version;
    delete_worker_deployment(DeleteWorkerDeploymentRequest)
        -> DeleteWorkerDeploymentResponse = deployment::change::delete;
    describe_worker_deployment(DescribeWorkerDeploymentRequest)
        -> DescribeWorkerDeploymentResponse = deployment::describe::describe;
    describe_worker_deployment_version(DescribeWorkerDeploymentVersionRequest)
        -> DescribeWorkerDeploymentVersionResponse = deployment::describe::describe_version;
    list_worker_deployments(ListWorkerDeploymentsRequest)
        -> ListWorkerDeploymentsResponse = deployment::describe::list;

    shutdown_worker(ShutdownWorkerRequest) -> ShutdownWorkerResponse = worker::shutdown;
    record_worker_heartbeat(RecordWorkerHeartbeatRequest) -> RecordWorkerHeartbeatResponse = worker::record_heartbeat;
    list_workers(ListWorkersRequest) -> ListWorkersResponse = worker::list;
    count_workers(CountWorkersRequest) -> CountWorkersResponse = worker::count;
    describe_worker(DescribeWorkerRequest) -> DescribeWorkerResponse = worker::describe;
} }
