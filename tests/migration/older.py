"""A relay in front of Temporal that answers like version 1.20 with standard visibility."""

import concurrent.futures
import contextlib

import grpc
from servers import PATIENCE
from temporalio.api.workflowservice import v1 as api

NEED_ADVANCED_VISIBILITY = {"CountWorkflowExecutions", "ListWorkflowExecutions", "ListBatchOperations"}
SCHEDULER = "temporal-sys-scheduler-workflow"
NEWER_CALLS = ("Nexus", "ActivityExecution", "Deployment", "Versioning", "WorkflowRules")
NEWER_FIELDS = {
    "DescribeWorkflowExecutionResponse": ["workflow_extended_info"],
    "WorkflowExecutionInfo": ["first_run_id", "root_execution", "execution_duration"],
    "PendingActivityInfo": ["activity_options", "next_attempt_schedule_time", "last_attempt_complete_time"],
    "WorkflowExecutionStartedEventAttributes": ["workflow_id", "root_workflow_execution"],
    "ScheduleInfo": ["buffer_size"],
    "ScheduleActionResult": ["start_workflow_status"],
}


def omit_newer_fields(message):
    for name in NEWER_FIELDS.get(message.DESCRIPTOR.name, []):
        message.ClearField(name)
    for field, value in message.ListFields():
        if field.message_type and not field.message_type.GetOptions().map_entry:
            for inner in [value] if hasattr(value, "ListFields") else value:
                omit_newer_fields(inner)


def exclude_start_times(request):
    for backfill in request.patch.backfill_request:
        backfill.start_time.FromNanoseconds(backfill.start_time.ToNanoseconds() + 1_000_000)
    return request


def own_metadata(call):
    return [pair for pair in call.invocation_metadata() if pair[0].startswith("everstep-")]


class Relay(grpc.GenericRpcHandler, contextlib.AbstractContextManager):
    def __init__(self, temporal):
        self.channel = grpc.insecure_channel(temporal.address)
        self.server = grpc.server(concurrent.futures.ThreadPoolExecutor(16), [self])
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def __exit__(self, *_):
        self.server.stop(0)
        self.channel.close()

    def service(self, details):
        return grpc.unary_unary_rpc_method_handler(lambda request, call: self.relay(details.method, request, call))

    def relay(self, path, request, call):
        try:
            timeout = min(call.time_remaining(), PATIENCE)  # Without a deadline, that time is too long for gRPC.
            answer, rpc = self.channel.unary_unary(path).with_call(request, timeout, own_metadata(call))
            call.send_initial_metadata([pair for pair in rpc.initial_metadata() if pair[0].startswith("everstep-")])
            return answer
        except grpc.RpcError as error:
            call.abort(error.code(), error.details())


class Older(Relay):
    version = "1.20.4"

    def service(self, details):
        return None if any(part in details.method for part in NEWER_CALLS) else super().service(details)

    def relay(self, path, request, call):
        method = path.split("/")[-1]
        if method in NEED_ADVANCED_VISIBILITY:
            call.abort(grpc.StatusCode.INVALID_ARGUMENT, "Operation not supported. Please use on Elasticsearch")
        if method == "ListClosedWorkflowExecutions" and SCHEDULER.encode() in request:
            return self.list_closed_schedulers(api.ListClosedWorkflowExecutionsRequest.FromString(request))
        if method == "PatchSchedule":
            request = exclude_start_times(api.PatchScheduleRequest.FromString(request)).SerializeToString()
        answer = super().relay(path, request, call)
        if "WorkflowService" not in path:
            return answer
        message = getattr(api, f"{method}Response").FromString(answer)
        omit_newer_fields(message)
        if method == "GetSystemInfo":
            message.server_version = self.version
        return message.SerializeToString()

    def list_closed_schedulers(self, request):
        """Only advanced visibility hides them from that list."""
        query = (
            f"TemporalNamespaceDivision = 'TemporalScheduler' AND WorkflowType = '{request.type_filter.name}'"
            f" AND CloseTime >= '{request.start_time_filter.earliest_time.ToJsonString()}'"
        )
        listed = api.WorkflowServiceStub(self.channel).ListWorkflowExecutions(
            api.ListWorkflowExecutionsRequest(namespace=request.namespace, query=query)
        )
        return api.ListClosedWorkflowExecutionsResponse(executions=listed.executions).SerializeToString()
