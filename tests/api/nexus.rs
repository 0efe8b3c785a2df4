//! Tests of Nexus beyond the golden scenarios: HTTP in both directions, allowed callers, standalone operations, and the
//! callbacks of updates and standalone activities.

use std::net::SocketAddr;

use everstep::config::{AllowedAddress, Config};
use everstep::node::Node;
use prost::Message;
use proto::everstep::admin::v1::AllowCallersRequest;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::nexus::v1::AllowCallers;
use proto::temporal::api::common::v1::{ActivityType, Callback, Payload, Payloads, WorkflowExecution, callback};
use proto::temporal::api::enums::v1::{
    NexusOperationWaitStage, TaskQueueType, UpdateWorkflowExecutionLifecycleStage, WorkflowIdConflictPolicy,
};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::nexus::v1::endpoint_target::{External, Variant as Target, Worker};
use proto::temporal::api::nexus::v1::start_operation_response::{Async, Sync, Variant as Started};
use proto::temporal::api::nexus::v1::{
    EndpointSpec, EndpointTarget, Response, StartOperationRequest, StartOperationResponse, request, response,
};
use proto::temporal::api::operatorservice::v1::operator_service_client::OperatorServiceClient;
use proto::temporal::api::operatorservice::v1::{CreateNexusEndpointRequest, DeleteNamespaceRequest};
use proto::temporal::api::protocol;
use proto::temporal::api::update::v1 as update;
use proto::temporal::api::workflow::v1::OnConflictOptions;
use proto::temporal::api::workflowservice::v1 as service;
use proto::temporal::api::workflowservice::v1::poll_nexus_operation_execution_response::Outcome;
use testkit::TempDir;
use tonic::Code;
use tonic::transport::Channel;

use crate::http::send;
use crate::support::{Client, node, queue, start, start_request, terminate, until};

/// A node whose endpoint `ep` leads to the task queue `nx` of the namespace `other`.
struct Server {
    node: Node,
    client: Client,
    operator: OperatorServiceClient<Channel>,
    http: SocketAddr,
    /// The path of the endpoint's services.
    services: String,
    _directory: TempDir,
}

fn json(text: &'static str) -> Payload {
    Payload { metadata: [("encoding".into(), "json/plain".into())].into(), data: text.into(), ..Default::default() }
}

fn callback_of(start: &StartOperationRequest) -> Vec<Callback> {
    let to = callback::Nexus { url: start.callback.clone(), header: start.callback_header.clone() };
    vec![Callback { variant: Some(callback::Variant::Nexus(to)), links: Vec::new() }]
}

fn asynchronous() -> Started {
    Started::AsyncSuccess(Async { operation_token: "token".into(), ..Default::default() })
}

impl Server {
    async fn new(change: impl FnOnce(&mut Config)) -> Self {
        let directory = testkit::tempdir();
        let (node, channel) = node(directory.path(), |config| {
            config.listen.http = Some("127.0.0.1:0".parse().expect("an address"));
            change(config);
        })
        .await;
        let (http, operator) = (node.http_address().expect("configured"), OperatorServiceClient::new(channel.clone()));
        let mut server =
            Self { node, client: Client::new(channel), operator, http, services: String::new(), _directory: directory };
        server.services =
            server.endpoint("ep", Target::Worker(Worker { namespace: "other".into(), task_queue: "nx".into() })).await;
        server
    }

    async fn endpoint(&mut self, name: &str, target: Target) -> String {
        let spec = EndpointSpec {
            name: name.into(),
            target: Some(EndpointTarget { variant: Some(target) }),
            description: None,
        };
        let created = self.operator.create_nexus_endpoint(CreateNexusEndpointRequest { spec: Some(spec) }).await;
        created.expect("created").into_inner().endpoint.expect("always sent").url_prefix
    }

    async fn call(&mut self, endpoint: &str, operation_id: &str) -> Result<String, tonic::Status> {
        let request = service::StartNexusOperationExecutionRequest {
            namespace: "default".into(),
            operation_id: operation_id.into(),
            endpoint: endpoint.into(),
            service: "billing".into(),
            operation: "charge".into(),
            input: Some(json("1")),
            ..Default::default()
        };
        Ok(self.client.start_nexus_operation_execution(request).await?.into_inner().run_id)
    }

    /// Takes a start request as a worker, and replies to it.
    async fn handle(&mut self, reply: Started) -> StartOperationRequest {
        let variant = response::Variant::StartOperation(StartOperationResponse { variant: Some(reply) });
        let request::Variant::StartOperation(start) = self.serve(variant).await else { panic!("a cancel request") };
        start
    }

    async fn serve(&mut self, reply: response::Variant) -> request::Variant {
        let poll = service::PollNexusTaskQueueRequest {
            namespace: "other".into(),
            task_queue: queue("nx"),
            ..Default::default()
        };
        let task = self.client.poll_nexus_task_queue(poll).await.expect("a task").into_inner();
        let (task_token, response) = (task.task_token, Some(Response { variant: Some(reply) }));
        let done = service::RespondNexusTaskCompletedRequest { task_token, response, ..Default::default() };
        self.client.respond_nexus_task_completed(done).await.expect("the caller waits");
        task.request.and_then(|request| request.variant).expect("a request")
    }

    async fn wait(&mut self, operation_id: &str, stage: NexusOperationWaitStage) -> Option<Outcome> {
        let (namespace, operation_id) = ("default".into(), operation_id.into());
        let request = service::PollNexusOperationExecutionRequest {
            namespace,
            operation_id,
            wait_stage: stage as i32,
            ..Default::default()
        };
        self.client.poll_nexus_operation_execution(request).await.expect("it exists").into_inner().outcome
    }

    async fn outcome(&mut self, operation_id: &str) -> Result<Payload, Box<Failure>> {
        match self.wait(operation_id, NexusOperationWaitStage::Closed).await.expect("it closes in time") {
            Outcome::Result(result) => Ok(result),
            Outcome::Failure(failure) => Err(Box::new(failure)),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_operation_is_listed_canceled_terminated_and_deleted() {
    let mut server = Server::new(|_| {}).await;
    assert_eq!(server.call("nowhere", "a").await.expect_err("no endpoint").code(), Code::NotFound);
    server.call("ep", "a").await.expect("it starts");
    assert_eq!(server.call("ep", "a").await.expect_err("it runs").code(), Code::AlreadyExists);
    assert_eq!(server.handle(asynchronous()).await.payload, Some(json("1")));
    assert_eq!(server.wait("a", NexusOperationWaitStage::Started).await, None);

    let (namespace, operation_id) = (String::from("default"), String::from("a"));
    let query = "Endpoint = 'ep' AND Service = 'billing' AND Operation = 'charge' AND OperationId = 'a'".into();
    let list =
        service::ListNexusOperationExecutionsRequest { namespace: namespace.clone(), query, ..Default::default() };
    let listed =
        server.client.list_nexus_operation_executions(list.clone()).await.expect("a list").into_inner().operations;
    assert_eq!(listed.iter().map(|one| one.service.as_str()).collect::<Vec<_>>(), ["billing"]);

    let cancel = service::RequestCancelNexusOperationExecutionRequest {
        namespace: namespace.clone(),
        operation_id: operation_id.clone(),
        ..Default::default()
    };
    server.client.request_cancel_nexus_operation_execution(cancel).await.expect("it runs");
    let asked = server.serve(response::Variant::CancelOperation(Default::default())).await;
    assert!(matches!(asked, request::Variant::CancelOperation(cancel) if cancel.operation_token == "token"));

    let terminate = service::TerminateNexusOperationExecutionRequest {
        namespace: namespace.clone(),
        operation_id: operation_id.clone(),
        reason: "enough".into(),
        ..Default::default()
    };
    server.client.terminate_nexus_operation_execution(terminate).await.expect("it runs");
    assert_eq!(server.outcome("a").await.expect_err("terminated").message, "enough");
    let delete = service::DeleteNexusOperationExecutionRequest { namespace, operation_id, ..Default::default() };
    server.client.delete_nexus_operation_execution(delete).await.expect("it exists");
    assert_eq!(server.client.list_nexus_operation_executions(list).await.expect("a list").into_inner().operations, []);
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_namespaces_call_an_endpoint_and_its_target_cannot_be_deleted() {
    let peer = testkit::free_address();
    let mut server = Server::new(|config| (config.nexus.allow_any_caller, config.listen.peer) = (false, peer)).await;
    server.call("ep", "early").await.expect("it starts");
    let refused = server.outcome("early").await.expect_err("not allowed");
    assert_eq!(refused.message, "namespace \"default\" may not call the endpoint \"ep\"");

    let mut admin = AdminClient::connect(format!("http://{peer}")).await.expect("it listens");
    let callers = AllowCallers { endpoint: "ep".into(), any_caller: false, namespaces: vec!["default".into()] };
    admin.allow_callers(AllowCallersRequest { callers: Some(callers) }).await.expect("both exist");
    server.call("ep", "late").await.expect("it starts");
    server.handle(Started::SyncSuccess(Sync { payload: Some(json("2")), links: Vec::new() })).await;
    assert_eq!(server.outcome("late").await, Ok(json("2")));

    let delete = DeleteNamespaceRequest { namespace: "other".into(), ..Default::default() };
    assert_eq!(server.operator.delete_namespace(delete).await.expect_err("a target").code(), Code::FailedPrecondition);
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_cluster_calls_another_over_http() {
    let mut handler = Server::new(|_| {}).await;
    let mut caller = Server::new(|config| {
        config.nexus.callback_url = Some("https://caller.example.com/nexus/callback".into());
        config.callbacks.allowed_addresses =
            vec![AllowedAddress { pattern: handler.http.to_string(), allow_insecure: true }];
    })
    .await;
    caller
        .endpoint("far", Target::External(External { url: format!("http://{}{}", handler.http, handler.services) }))
        .await;
    caller.call("far", "fails").await.expect("it starts");
    handler.handle(Started::Failure(Failure { message: "no funds".into(), ..Default::default() })).await;
    assert_eq!(caller.outcome("fails").await.expect_err("it fails").message, "no funds");

    caller.call("far", "later").await.expect("it starts");
    let start = handler.handle(asynchronous()).await;
    assert_eq!(
        (start.callback.as_str(), &start.payload),
        ("https://caller.example.com/nexus/callback", &Some(json("1")))
    );
    let token = start.callback_header["temporal-callback-token"].as_str();
    for (token, status) in [(&token[1..], 400), (token, 200), (token, 404)] {
        let headers = [
            ("temporal-callback-token", token),
            ("nexus-operation-state", "succeeded"),
            ("content-type", "application/json"),
        ];
        assert_eq!(send(caller.http, "POST", "/nexus/callback", &headers, "2").await.status, status);
    }
    assert_eq!(caller.outcome("later").await, Ok(json("2")));

    // The caller's own port is not among its allowed addresses.
    caller.endpoint("near", Target::External(External { url: format!("http://{}", caller.http) })).await;
    caller.call("near", "waits").await.expect("it starts");
    until(|| async {
        let request = service::DescribeNexusOperationExecutionRequest {
            namespace: "default".into(),
            operation_id: "waits".into(),
            ..Default::default()
        };
        let described = caller.client.clone().describe_nexus_operation_execution(request).await.expect("it exists");
        let failure = described.into_inner().info.and_then(|info| info.last_attempt_failure).unwrap_or_default();
        failure.message.starts_with("callbacks.allowed_addresses does not allow")
    })
    .await;
    handler.node.shutdown().await;
    caller.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_http_requests_get_handler_errors() {
    let server = Server::new(|config| config.limits.blob_bytes = 1000).await;
    let (start, big) = (format!("{}/s/o", server.services), "x".repeat(1001));
    for (path, header, body, status) in [
        (start.as_str(), ("request-timeout", "50ms"), "", 520),
        (&start, ("request-timeout", "soon"), "", 400),
        (&start, ("nexus-link", "nonsense"), "", 400),
        (&start, ("content-type", "text/plain"), &big, 400),
        (&format!("{start}/cancel"), ("x", "no token"), "", 400),
        ("/nexus/endpoints/nonsense/services/s/o", ("x", "y"), "", 404),
        ("/namespaces/nowhere/task-queues/q/nexus-services/s/o", ("x", "y"), "", 404),
    ] {
        let answer = send(server.http, "POST", path, &[header], body).await;
        assert!(answer.status == status && answer.text.contains("nexus.HandlerError"), "{path} {header:?}: {answer:?}");
    }
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_activity_completes_an_operation() {
    let mut server = Server::new(|_| {}).await;
    server.call("ep", "a").await.expect("it starts");
    let request = service::StartActivityExecutionRequest {
        namespace: "other".into(),
        activity_id: "pay".into(),
        activity_type: Some(ActivityType { name: "charge".into() }),
        task_queue: queue("q"),
        start_to_close_timeout: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
        completion_callbacks: callback_of(&server.handle(asynchronous()).await),
        ..Default::default()
    };
    server.client.start_activity_execution(request).await.expect("it starts");
    let poll = service::PollActivityTaskQueueRequest {
        namespace: "other".into(),
        task_queue: queue("q"),
        ..Default::default()
    };
    let task_token = server.client.poll_activity_task_queue(poll).await.expect("a task").into_inner().task_token;
    let result = Some(Payloads { payloads: vec![json("3")] });
    let done = service::RespondActivityTaskCompletedRequest { task_token, result, ..Default::default() };
    server.client.respond_activity_task_completed(done).await.expect("it runs");
    assert_eq!(server.outcome("a").await, Ok(json("3")));
    server.node.shutdown().await;
}

/// Answers the next workflow task with one message about the update `u`.
async fn answer_update<M: Message + prost::Name>(
    client: &mut Client,
    body: impl FnOnce(&service::PollWorkflowTaskQueueResponse) -> M,
) {
    let poll = service::PollWorkflowTaskQueueRequest {
        namespace: "other".into(),
        task_queue: queue("orders"),
        ..Default::default()
    };
    let task = client.poll_workflow_task_queue(poll).await.expect("a task").into_inner();
    let body = prost_types::Any {
        type_url: format!("type.googleapis.com/{}", M::full_name()),
        value: body(&task).encode_to_vec(),
    };
    let message = protocol::v1::Message {
        id: "m".into(),
        protocol_instance_id: "u".into(),
        body: Some(body),
        ..Default::default()
    };
    let done = service::RespondWorkflowTaskCompletedRequest {
        task_token: task.task_token,
        messages: vec![message],
        force_create_new_workflow_task: true,
        ..Default::default()
    };
    client.respond_workflow_task_completed(done).await.expect("it is valid");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_completes_all_operations_that_asked_for_it() {
    let mut server = Server::new(|_| {}).await;
    start(&mut server.client, "other", "w").await;
    let meta = Some(update::Meta { update_id: "u".into(), ..Default::default() });
    let update = |start: StartOperationRequest| service::UpdateWorkflowExecutionRequest {
        namespace: "other".into(),
        workflow_execution: Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() }),
        wait_policy: Some(update::WaitPolicy {
            lifecycle_stage: UpdateWorkflowExecutionLifecycleStage::Accepted as i32,
        }),
        request: Some(update::Request {
            meta: meta.clone(),
            input: Some(update::Input { name: "raise".into(), ..Default::default() }),
            completion_callbacks: callback_of(&start),
            request_id: start.request_id,
            ..Default::default()
        }),
        ..Default::default()
    };
    server.call("ep", "first").await.expect("it starts");
    let (mut client, first) = (server.client.clone(), update(server.handle(asynchronous()).await));
    let accepted = tokio::spawn(async move { client.update_workflow_execution(first).await });
    until(|| async {
        let workflow_execution = Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() });
        let update_ref = Some(update::UpdateRef { workflow_execution, update_id: "u".into() });
        let poll =
            service::PollWorkflowExecutionUpdateRequest { namespace: "other".into(), update_ref, ..Default::default() };
        server.client.clone().poll_workflow_execution_update(poll).await.is_ok()
    })
    .await;
    answer_update(&mut server.client, |task| update::Acceptance {
        accepted_request_message_id: task.messages[0].id.clone(),
        accepted_request_sequencing_event_id: 2,
        accepted_request: None,
    })
    .await;
    assert!(accepted.await.expect("no panic").expect("accepted").into_inner().link.is_some());

    server.call("ep", "second").await.expect("it starts");
    let second = update(server.handle(asynchronous()).await);
    server.client.update_workflow_execution(second).await.expect("it is known");
    let value = Some(update::outcome::Value::Success(Payloads { payloads: vec![json("4")] }));
    answer_update(&mut server.client, |_| update::Response {
        meta: meta.clone(),
        outcome: Some(update::Outcome { value }),
    })
    .await;
    assert_eq!([server.outcome("first").await, server.outcome("second").await], [Ok(json("4")), Ok(json("4"))]);
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_task_counts_in_its_queues_backlog_and_its_token_is_text() {
    // A task that has waited for a fifth of this is sent anew.
    let mut server = Server::new(|config| config.nexus.request_timeout *= 6).await;
    server.call("ep", "a").await.expect("it starts");
    let backlog = |mut client: Client| async move {
        let request = service::DescribeTaskQueueRequest {
            namespace: "other".into(),
            task_queue: queue("nx"),
            task_queue_type: TaskQueueType::Nexus as i32,
            report_stats: true,
            ..Default::default()
        };
        let described = client.describe_task_queue(request).await.expect("a description").into_inner();
        described.stats.expect("asked for").approximate_backlog_count
    };
    until(|| async { backlog(server.client.clone()).await == 1 }).await;
    let (namespace, task_queue) = ("other".into(), queue("nx"));
    let poll = service::PollNexusTaskQueueRequest { namespace, task_queue, ..Default::default() };
    let token = server.client.poll_nexus_task_queue(poll).await.expect("a task").into_inner().task_token;
    assert!(!token.is_empty() && token.iter().all(u8::is_ascii_graphic), "{token:?}");
    assert_eq!(backlog(server.client.clone()).await, 0);
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_and_a_completion_over_http_are_audited() {
    let audit = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut server = Server::new(|config| config.audit.file = Some(audit.path().into())).await;
    let (address, path) = (server.http, format!("{}/billing/refund", server.services));
    let headers = [("content-type", "application/json")];
    let (answer, _) = tokio::join!(send(address, "POST", &path, &headers, "1"), server.handle(asynchronous()));
    assert_eq!(answer.status, 201, "{answer:?}");
    server.call("ep", "a").await.expect("it starts");
    let start = server.handle(asynchronous()).await;
    let token = start.callback_header["temporal-callback-token"].as_str();
    let headers = [headers[0], ("temporal-callback-token", token), ("nexus-operation-state", "succeeded")];
    assert_eq!(send(address, "POST", "/nexus/callback", &headers, "2").await.status, 200);

    let entry = |call: &str| {
        let written = fs_err::read_to_string(audit.path()).expect("the audit log");
        let line = written.lines().find(|line| line.contains(call)).unwrap_or_default();
        serde_json::from_str::<serde_json::Value>(line).unwrap_or_default()
    };
    until(|| async { entry("CompleteNexusOperation")["namespace"] == "default" }).await;
    let started = entry("DispatchNexusTask");
    for (name, value) in [("namespace", "other"), ("endpoint", "ep"), ("operation", "refund"), ("result", "Ok")] {
        assert_eq!(started[name], value, "{started}");
    }
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_post_has_a_length_and_a_failures_numbers_keep_their_digits() {
    const DETAILS: &str = r#"{"account":123456789012345678901234567890}"#;
    async fn fail(sent: axum::http::HeaderMap) -> impl axum::response::IntoResponse {
        let length = sent.get("content-length").and_then(|length| length.to_str().ok()).unwrap_or("none");
        let body = format!(r#"{{"message":"length {length}","details":{DETAILS}}}"#);
        let headers = [("content-type", "application/json"), ("nexus-operation-state", "failed")];
        (axum::http::StatusCode::FAILED_DEPENDENCY, headers, body)
    }
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move { axum::serve(listener, axum::Router::new().fallback(fail)).await });
    let mut server = Server::new(|config| {
        config.nexus.callback_url = Some(format!("http://{address}/unused"));
        config.callbacks.allowed_addresses =
            vec![AllowedAddress { pattern: address.to_string(), allow_insecure: true }];
    })
    .await;
    server.endpoint("far", Target::External(External { url: format!("http://{address}") })).await;
    let request = service::StartNexusOperationExecutionRequest {
        namespace: "default".into(),
        operation_id: "a".into(),
        endpoint: "far".into(),
        service: "billing".into(),
        operation: "charge".into(),
        ..Default::default()
    };
    server.client.start_nexus_operation_execution(request).await.expect("it starts");
    let failure = server.outcome("a").await.expect_err("it fails").encode_to_vec();
    let failure = String::from_utf8_lossy(&failure);
    assert!(failure.contains("length 0") && failure.contains(DETAILS), "{failure}");
    server.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn as_many_callers_as_the_limit_allows_wait_for_one_workflow() {
    let mut server = Server::new(|config| config.limits.callbacks = 40).await;
    for number in 0..=40 {
        server.call("ep", &number.to_string()).await.expect("it starts");
        let options =
            OnConflictOptions { attach_request_id: true, attach_completion_callbacks: true, ..Default::default() };
        let request = service::StartWorkflowExecutionRequest {
            request_id: number.to_string(),
            workflow_id_conflict_policy: WorkflowIdConflictPolicy::UseExisting as i32,
            on_conflict_options: Some(options),
            completion_callbacks: callback_of(&server.handle(asynchronous()).await),
            ..start_request("other", "w")
        };
        let refusal = server.client.start_workflow_execution(request).await.err().map(|status| status.code());
        assert_eq!(refusal, (number == 40).then_some(Code::FailedPrecondition), "caller {number}");
    }
    terminate(&mut server.client, "other", "w").await;
    for number in 0..40 {
        server.outcome(&number.to_string()).await.expect_err("its workflow was terminated");
    }
    server.node.shutdown().await;
}
