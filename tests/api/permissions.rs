//! Tests RBAC by calling every API method with each role.

use std::time::Duration;

use everstep::auth::ApiKey;
use everstep::cluster::Target;
use everstep::node::Node;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, Value};
use proto::everstep::key::v1::{Create, Key, Op as KeyOp, Revoke, op};
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::command::v1::{Command, SignalExternalWorkflowExecutionCommandAttributes};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::CommandType;
use proto::temporal::api::workflowservice::v1::{
    GetSystemInfoRequest, ListNamespacesRequest, PollWorkflowTaskQueueRequest, RespondWorkflowTaskCompletedRequest,
};
use statemachine::op::{Op, op::Kind};
use tokio::time::Instant;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::support::{Client, node, queue, start_request};

const UNAUTHORIZED: &str = "Request unauthorized.";

/// Methods that Temporal's table (common/api/metadata.go) marks as read-only, and two that exist only in later Temporal
/// versions. All other WorkflowService methods need the `write` role, unless a list below names them.
const READ_ONLY: &str = "\
    CountActivityExecutions CountNexusOperationExecutions CountSchedules CountWorkers CountWorkflowExecutions \
    DescribeActivityExecution DescribeBatchOperation DescribeDeployment DescribeNamespace \
    DescribeNexusOperationExecution DescribeSchedule DescribeTaskQueue DescribeWorker DescribeWorkerDeployment \
    DescribeWorkerDeploymentVersion DescribeWorkflowExecution DescribeWorkflowRule FetchWorkerConfig \
    GetCurrentDeployment GetDeploymentReachability GetWorkerBuildIdCompatibility GetWorkerTaskReachability \
    GetWorkerVersioningRules GetWorkflowExecutionHistory GetWorkflowExecutionHistoryReverse ListActivityExecutions \
    ListArchivedWorkflowExecutions ListBatchOperations ListClosedWorkflowExecutions ListDeployments \
    ListNexusOperationExecutions ListOpenWorkflowExecutions ListScheduleMatchingTimes ListSchedules \
    ListSearchAttributes ListTaskQueuePartitions ListWorkerDeployments ListWorkers ListWorkflowExecutions \
    ListWorkflowRules PollActivityExecution PollNexusOperationExecution PollWorkflowExecutionTimeSkipping \
    PollWorkflowExecutionUpdate QueryWorkflow ScanWorkflowExecutions ValidateWorkerDeploymentVersionComputeConfig";
const ADMINISTRATIVE: &str = "AddSearchAttributes DeleteNamespace DeprecateNamespace RegisterNamespace \
    RemoveSearchAttributes UpdateNamespace";
/// Read-only methods that need a cluster-wide role. OperatorService methods that are in no list need the cluster-wide
/// `admin` role.
const CLUSTER_READ_ONLY: &str = "GetClusterInfo GetSearchAttributes";
/// `OPEN` methods need no credentials. `OPEN_TO_CALLERS` methods need a role, but any role will do.
const OPEN: &str = "GetSystemInfo";
const OPEN_TO_CALLERS: &str = "ListNamespaces";
/// Methods that the `worker` role permits. In Temporal, that role permits nothing.
const WORKERS: &str = "DescribeNamespace GetWorkflowExecutionHistory PollActivityTaskQueue PollNexusTaskQueue \
    PollWorkflowTaskQueue RecordActivityTaskHeartbeat RecordActivityTaskHeartbeatById RecordWorkerHeartbeat \
    ResetStickyTaskQueue RespondActivityTaskCanceled RespondActivityTaskCanceledById RespondActivityTaskCompleted \
    RespondActivityTaskCompletedById RespondActivityTaskFailed RespondActivityTaskFailedById RespondNexusTaskCompleted \
    RespondNexusTaskFailed RespondQueryTaskCompleted RespondWorkflowTaskCompleted RespondWorkflowTaskFailed ShutdownWorker";

fn is_in(list: &str, method: &MethodDescriptor) -> bool {
    list.split_whitespace().any(|name| name == method.name())
}

/// The expected permissions: returns whether `role` allows a method. `in_cluster` says whether the role is cluster-wide
/// or only for the namespace.
fn may(role: &str, in_cluster: bool, method: &MethodDescriptor) -> bool {
    if is_in(OPEN, method) {
        return true;
    }
    let is_of_cluster = is_in(CLUSTER_READ_ONLY, method)
        || method.parent_service().name() == "OperatorService"
            && ![READ_ONLY, ADMINISTRATIVE].iter().any(|list| is_in(list, method));
    if is_of_cluster && !in_cluster {
        return false;
    }
    match role {
        "" => false,
        _ if is_in(OPEN_TO_CALLERS, method) => true,
        "worker" => is_in(WORKERS, method),
        "read" => is_in(READ_ONLY, method) || is_in(CLUSTER_READ_ONLY, method),
        "write" => !is_in(ADMINISTRATIVE, method) && (!is_of_cluster || is_in(CLUSTER_READ_ONLY, method)),
        _ => true,
    }
}

/// Calls a method with nothing but a namespace in the request.
async fn call(channel: &Channel, method: &MethodDescriptor, namespace: &str, key: &str) -> Result<(), Status> {
    let mut message = DynamicMessage::new(method.input());
    if method.input().get_field_by_name("namespace").is_some() {
        message.set_field_by_name("namespace", Value::String(namespace.into()));
    }
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.expect("the node listens");
    let codec = ProstCodec::<DynamicMessage, ()>::default();
    client.unary(with_key(message, key), PathAndQuery::try_from(path).expect("a path"), codec).await.map(drop)
}

pub(crate) fn with_key<T>(message: T, key: &str) -> Request<T> {
    let mut request = Request::new(message);
    if !key.is_empty() {
        let value = format!("Bearer {key}").parse().expect("ASCII");
        request.metadata_mut().insert("authorization", value);
    }
    request
}

fn is_denied<T>(result: &Result<T, Status>) -> bool {
    matches!(result, Err(status) if status.code() == Code::PermissionDenied && status.message() == UNAUTHORIZED)
}

pub(crate) async fn change(node: &Node, kind: op::Kind) {
    let op = Op { kind: Some(Kind::Key(KeyOp { kind: Some(kind) })) };
    node.router().propose(Target::System, op, Instant::now() + Duration::from_secs(5)).await.expect("it is committed");
}

pub(crate) async fn create_key(node: &Node, permissions: &[&str]) -> ApiKey {
    let key = ApiKey::generate();
    let row = Key {
        id: key.id.clone(),
        name: permissions.join(" "),
        hash: key.hash().into(),
        permissions: permissions.iter().map(|&text| text.into()).collect(),
        ..Default::default()
    };
    change(node, op::Kind::Create(Create { key: Some(row) })).await;
    key
}

/// Returns all WorkflowService and OperatorService methods, with `DeleteNamespace` last so that the others still find
/// the namespace.
fn methods() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(proto::PUBLIC_DESCRIPTORS).expect("the API's descriptors");
    let services = ["workflowservice.v1.WorkflowService", "operatorservice.v1.OperatorService"];
    let services = services.map(|name| pool.get_service_by_name(&format!("temporal.api.{name}")).expect("a service"));
    let mut methods: Vec<_> = services.iter().flat_map(|service| service.methods()).collect();
    methods.sort_by_key(|method| method.name() == "DeleteNamespace");
    assert!(methods.len() > 100, "{} methods", methods.len());
    methods
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_permit_what_temporal_permits() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.auth.required = true).await;
    let mut callers = vec![("", false, String::new())];
    for (namespace, in_cluster) in [("default", false), ("temporal-system", true)] {
        for role in ["worker", "read", "write", "admin"] {
            callers.push((role, in_cluster, create_key(&node, &[&format!("{namespace}:{role}")]).await.text));
        }
    }
    let mut wrong = Vec::new();
    for method in methods() {
        for (role, in_cluster, key) in &callers {
            let result = call(&channel, &method, "default", key).await;
            if is_denied(&result) == may(role, *in_cluster, &method) {
                wrong.push(format!("{} as {role:?} (cluster: {in_cluster}): {result:?}", method.name()));
            }
            let needs_namespace = method.input().get_field_by_name("namespace").is_some() && !is_in(OPEN, &method);
            for other in ["other", "missing"].into_iter().filter(|_| needs_namespace && !in_cluster) {
                let result = call(&channel, &method, other, key).await;
                let is_missing = matches!(&result, Err(status) if status.code() == Code::Unimplemented);
                if !is_denied(&result) && !is_missing && !is_switched_off(&result) {
                    wrong.push(format!("{} in {other} as {role:?}: {result:?}", method.name()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} calls:\n{}", wrong.len(), wrong.join("\n"));
    drop(channel);
    node.shutdown().await;
}

/// Returns true if the error says that an RPC is disabled for everybody, as the old worker versioning RPCs are.
fn is_switched_off(result: &Result<(), Status>) -> bool {
    matches!(result, Err(status) if status.message().contains("is disabled on this namespace"))
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_show_the_namespaces_of_the_caller_until_the_key_is_revoked() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.auth.required = true).await;
    let mut client = Client::new(channel);
    let (one, all) = (create_key(&node, &["other:read"]).await, create_key(&node, &["temporal-system:read"]).await);
    for (key, expected) in [(&one, vec!["other"]), (&all, vec!["default", "other", "temporal-system"])] {
        let request = ListNamespacesRequest { page_size: 1, ..Default::default() };
        let mut names = Vec::new();
        let mut next_page_token = Default::default();
        loop {
            let request = ListNamespacesRequest { next_page_token, ..request.clone() };
            let page = client.list_namespaces(with_key(request, &key.text)).await.expect("a page").into_inner();
            names.extend(page.namespaces.into_iter().filter_map(|one| one.namespace_info).map(|info| info.name));
            next_page_token = page.next_page_token;
            if next_page_token.is_empty() {
                break;
            }
        }
        assert_eq!(names, expected);
    }
    change(&node, op::Kind::Revoke(Revoke { id: one.id.clone() })).await;
    assert!(is_denied(&client.list_namespaces(with_key(ListNamespacesRequest::default(), &one.text)).await));
    client.get_system_info(GetSystemInfoRequest {}).await.expect("it is open to everybody");
    drop(client);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_need_a_role_in_the_namespace_that_they_name() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.auth.required = true).await;
    let mut client = Client::new(channel);
    let (one, both) =
        (create_key(&node, &["default:write"]).await, create_key(&node, &["default:write", "other:write"]).await);
    client.start_workflow_execution(with_key(start_request("default", "w"), &one.text)).await.expect("it starts");
    let poll =
        PollWorkflowTaskQueueRequest { namespace: "default".into(), task_queue: queue("orders"), ..Default::default() };
    let task = client.poll_workflow_task_queue(with_key(poll, &one.text)).await.expect("a task").into_inner();
    #[expect(deprecated, reason = "workers still send the namespace")]
    let signal = SignalExternalWorkflowExecutionCommandAttributes {
        namespace: "other".into(),
        execution: Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() }),
        signal_name: "s".into(),
        ..Default::default()
    };
    let command = Command {
        command_type: CommandType::SignalExternalWorkflowExecution.into(),
        attributes: Some(Attributes::SignalExternalWorkflowExecutionCommandAttributes(signal)),
        ..Default::default()
    };
    // This request names no namespace, so the server takes it from the task token.
    let answer = RespondWorkflowTaskCompletedRequest {
        task_token: task.task_token,
        commands: vec![command],
        ..Default::default()
    };
    assert!(is_denied(&client.respond_workflow_task_completed(with_key(answer.clone(), &one.text)).await));
    client
        .respond_workflow_task_completed(with_key(answer, &both.text))
        .await
        .expect("it may signal the other namespace");
    drop(client);
    node.shutdown().await;
}
