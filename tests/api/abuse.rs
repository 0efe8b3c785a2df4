//! Tests that a node withstands malicious requests. Each kind of abuse has a test, here or next to the code that guards
//! against it:
//!
//! | abuse | test |
//! |---|---|
//! | token of another namespace, kind or cluster; a changed token | `token::tests`, `a_task_token_is_refused_in_another_namespace` |
//! | another namespace inside a multi-operation | `a_multi_operation_cannot_reach_another_namespace` |
//! | commands to a namespace without a role there | `permissions::commands_need_a_role_in_the_namespace_that_they_name` |
//! | streaming RPCs without an identity | `streams_need_an_identity` |
//! | any method without a role; missing and forbidden namespaces | `permissions::roles_permit_what_temporal_permits` |
//! | a client certificate on a peer port; another CA; no TLS | `tls::tests::only_nodes_open_a_peer_port` |
//! | tokens (JWT) without signature, expired, of another issuer | `auth::tokens::tests::refusals_name_their_reason` |
//! | decompression bombs | `the_request_size_limit_applies_after_decompression` |
//! | floods of resets, headers and pings; incomplete requests | `http2_frame_floods_do_not_affect_other_clients` |
//! | too many connections | `listener::tests::more_connections_than_the_limit_are_closed_until_one_is_free` |
//! | a namespace that floods the others | `limits` |
//! | failures with very long chains of causes | `deep_failures` |
//! | callbacks to addresses that are not allowed | `config::callbacks::tests::only_allowed_addresses_pass` |
//! | HTML in ids and payloads; cross-site forms; path traversal | `web::tests` |

use std::net::SocketAddr;
use std::time::Duration;

use futures::stream;
use proto::temporal::api::common::v1::{Payload, Payloads};
use proto::temporal::api::update::v1::{Input, Request as Update};
use proto::temporal::api::workflowservice::v1::execute_multi_operation_request::{Operation, operation};
use proto::temporal::api::workflowservice::v1::{
    ExecuteMultiOperationRequest, GetSystemInfoRequest, PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest, UpdateWorkflowExecutionRequest,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Code;
use tonic::codec::CompressionEncoding;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;

use crate::support::{Client, node, queue, start, start_request};

#[tokio::test(flavor = "multi_thread")]
async fn a_task_token_is_refused_in_another_namespace() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel);
    start(&mut client, "default", "w").await;
    let poll =
        PollWorkflowTaskQueueRequest { namespace: "default".into(), task_queue: queue("orders"), ..Default::default() };
    let task = client.poll_workflow_task_queue(poll).await.expect("a task").into_inner();
    let mut answer = RespondWorkflowTaskCompletedRequest {
        namespace: "other".into(),
        task_token: task.task_token,
        ..Default::default()
    };
    let refused = client.respond_workflow_task_completed(answer.clone()).await.expect_err("another namespace");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    answer.namespace = "default".into();
    client.respond_workflow_task_completed(answer).await.expect("the refused call changed nothing");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multi_operation_cannot_reach_another_namespace() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let update = UpdateWorkflowExecutionRequest {
        namespace: "other".into(),
        workflow_execution: Some(proto::temporal::api::common::v1::WorkflowExecution {
            workflow_id: "w".into(),
            run_id: String::new(),
        }),
        request: Some(Update {
            input: Some(Input { name: "change".into(), ..Default::default() }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let operations = [
        operation::Operation::StartWorkflow(start_request("other", "w")),
        operation::Operation::UpdateWorkflow(update),
    ];
    let request = ExecuteMultiOperationRequest {
        namespace: "default".into(),
        operations: operations.map(|operation| Operation { operation: Some(operation) }).into(),
        ..Default::default()
    };
    let refused = Client::new(channel).execute_multi_operation(request).await.expect_err("another namespace");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_need_an_identity() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.auth.required = true).await;
    let list = MessageRequest::ListServices(String::new());
    let asked = ServerReflectionRequest { message_request: Some(list), ..Default::default() };
    let mut client = ServerReflectionClient::new(channel);
    let refused = client.server_reflection_info(stream::iter([asked])).await.expect_err("no identity");
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_request_size_limit_applies_after_decompression() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let mut client = Client::new(channel).send_compressed(CompressionEncoding::Gzip);
    let payload = Payload { data: vec![0; 64 << 20].into(), ..Default::default() };
    let mut request = start_request("default", "large");
    request.input = Some(Payloads { payloads: vec![payload] });
    let refused = client.start_workflow_execution(request).await.expect_err("64 KB that become 64 MB");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    start(&mut client, "default", "small").await;
    node.shutdown().await;
}

/// Builds an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a short frame").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the HPACK-encoded headers of a `GetSystemInfo` request.
fn headers() -> Vec<u8> {
    let path = b"/temporal.api.workflowservice.v1.WorkflowService/GetSystemInfo";
    [&[0x83, 0x86, 0x44, path.len() as u8], path.as_slice(), &[0x41, 1], b"x"].concat()
}

/// Sends `first` and then floods the connection with `repeated` frames. Returns true if the server closes the
/// connection within two seconds.
async fn send(address: SocketAddr, first: Vec<u8>, repeated: impl Fn(u32) -> Vec<u8>) -> bool {
    let mut connection = TcpStream::connect(address).await.expect("it listens");
    let opening = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice(), &frame(4, 0, 0, &[]), &first].concat();
    connection.write_all(&opening).await.expect("sent");
    let flood = async {
        for number in 0..200_000 {
            connection.write_all(&repeated(number)).await?;
        }
        let mut rest = Vec::new();
        connection.read_to_end(&mut rest).await
    };
    timeout(Duration::from_secs(2), flood).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_frame_floods_do_not_affect_other_clients() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    let (address, mut client) = (node.api_address(), Client::new(channel));
    let reset = |number: u32| {
        let stream = 2 * number + 1;
        [frame(1, 4, stream, &headers()), frame(3, 0, stream, &8u32.to_be_bytes())].concat()
    };
    // Literal header fields for an endless series of CONTINUATION frames.
    let part = [vec![0, 1, b'a', 100], vec![b'b'; 100]].concat().repeat(100);
    let continued = |_| frame(9, 0, 1, &part);
    let ping = |_| frame(6, 0, 0, &[0; 8]);
    let nothing = |_| Vec::new();
    let floods = async {
        tokio::join!(
            send(address, Vec::new(), reset),
            send(address, frame(1, 0, 1, &headers()), continued),
            send(address, Vec::new(), ping),
            send(address, frame(1, 0, 1, &headers()), nothing),
        )
    };
    let calls = async {
        loop {
            let call = client.get_system_info(GetSystemInfoRequest {});
            timeout(Duration::from_secs(5), call).await.expect("it is served meanwhile").expect("an answer");
        }
    };
    let (reset, continued, ..) = tokio::select! {
        closed = floods => closed,
        () = calls => unreachable!("it goes on"),
    };
    assert!(reset && continued, "a flood ends its connection: resets {reset}, headers {continued}");
    node.shutdown().await;
}
