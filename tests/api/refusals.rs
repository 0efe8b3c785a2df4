//! Tests the errors that unauthorized callers get, and what the audit log records about them.

use std::time::Duration;

use everstep::auth::ApiKey;
use everstep::config::Config;
use everstep::node::Node;
use proto::everstep::key::v1::{Revoke, op};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::HistoryEventFilterType;
use proto::temporal::api::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, ListNamespacesRequest, PollWorkflowTaskQueueRequest,
    TerminateWorkflowExecutionRequest,
};
use serde_json::Value;
use tokio::net::TcpListener;
use tonic::Code;
use tonic::codec::CompressionEncoding;
use tonic::transport::Endpoint;

use crate::permissions::{change, create_key, with_key};
use crate::support::{Client, node, queue, start_request, until};

/// A JWT with the header `{"alg":"RS256","kid":"1"}`, no claims and an invalid signature.
const TOKEN: &str = "eyJhbGciOiJSUzI1NiIsImtpZCI6IjEifQ.e30.AAAA";

fn execution() -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() })
}

fn termination() -> TerminateWorkflowExecutionRequest {
    TerminateWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_execution: execution(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_that_readers_and_workers_try_are_in_the_audit_log() {
    let directory = testkit::tempdir();
    let file = directory.path().join("audit.jsonl");
    let settings = |config: &mut Config| (config.auth.required, config.audit.file) = (true, Some(file.clone()));
    let (node, channel) = node(directory.path(), settings).await;
    let plain = Client::new(channel);
    let mut anonymous = plain.clone();
    anonymous.terminate_workflow_execution(termination()).await.expect_err("it has no identity");
    let compressing = plain.clone().send_compressed(CompressionEncoding::Gzip);
    for (permission, mut client) in [("default:read", plain), ("default:worker", compressing)] {
        let key = create_key(&node, &[permission]).await;
        let refused = client.terminate_workflow_execution(with_key(termination(), &key.text)).await;
        assert_eq!(refused.expect_err("no role").code(), Code::PermissionDenied);
    }
    let read = || fs_err::read_to_string(&file).expect("readable");
    until(|| async { read().matches('\n').count() >= 2 }).await;
    let entry = |line: &str| {
        let entry: Value = serde_json::from_str(line).expect("JSON");
        ["caller", "call", "namespace", "workflow_id", "result"]
            .map(|field| entry[field].as_str().unwrap_or("-"))
            .join(" ")
    };
    let expected =
        ["read", "worker"].map(|role| format!("default:{role} TerminateWorkflowExecution default w PermissionDenied"));
    assert_eq!(read().lines().map(entry).collect::<Vec<_>>(), expected);
    drop(anonymous);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_polls_return_no_data_after_their_key_is_revoked() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |config| config.auth.required = true).await;
    let mut client = Client::new(channel);
    let (kept, revoked) = (create_key(&node, &["default:write"]).await, create_key(&node, &["default:write"]).await);
    client.start_workflow_execution(with_key(start_request("default", "w"), &kept.text)).await.expect("it starts");
    let poll =
        PollWorkflowTaskQueueRequest { namespace: "default".into(), task_queue: queue("late"), ..Default::default() };
    let result = GetWorkflowExecutionHistoryRequest {
        namespace: "default".into(),
        execution: execution(),
        wait_new_event: true,
        history_event_filter_type: HistoryEventFilterType::CloseEvent.into(),
        ..Default::default()
    };
    let (mut worker, mut reader) = (client.clone(), client.clone());
    let events = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        change(&node, op::Kind::Revoke(Revoke { id: revoked.id.clone() })).await;
        let mut late = start_request("default", "late");
        late.task_queue = queue("late");
        client.start_workflow_execution(with_key(late, &kept.text)).await.expect("it starts");
        client.terminate_workflow_execution(with_key(termination(), &kept.text)).await.expect("it ends");
    };
    let (task, result, ()) = tokio::join!(
        worker.poll_workflow_task_queue(with_key(poll.clone(), &revoked.text)),
        reader.get_workflow_execution_history(with_key(result, &revoked.text)),
        events,
    );
    assert!(task.expect("it was admitted").into_inner().task_token.is_empty());
    assert_eq!(result.expect_err("withheld").code(), Code::Unavailable);
    // Poll for less than the workflow task timeout, to show that the task is dispatched again without timing out first.
    let mut again = with_key(poll, &kept.text);
    again.set_timeout(Duration::from_secs(8));
    let task = client.poll_workflow_task_queue(again).await.expect("an answer").into_inner();
    assert!(!task.task_token.is_empty(), "another worker gets the task");
    drop((client, worker, reader));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_that_cannot_be_checked_get_unavailable() {
    let directory = testkit::tempdir();
    // A listener that never responds. It plays both the cluster to join and the identity provider.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let silent = listener.local_addr().expect("bound");
    let mut config =
        Config { node_id: 2, data_dir: directory.path().into(), join: vec![silent.to_string()], ..Config::default() };
    config.listen.api = testkit::free_address();
    config.listen.peer = "127.0.0.1:0".parse().expect("an address");
    (config.auth.required, config.auth.token_keys) = (true, vec![format!("http://{silent}/keys")]);
    let endpoint = Endpoint::from_shared(format!("http://{}", config.listen.api)).expect("an address");
    let calls = async {
        until(|| async { endpoint.connect().await.is_ok() }).await;
        let call = async |secret: &str| {
            let mut client = Client::new(endpoint.connect_lazy());
            let status =
                client.list_namespaces(with_key(ListNamespacesRequest::default(), secret)).await.expect_err("refused");
            assert_eq!(status.code(), Code::Unavailable, "{status}");
            assert!(status.message().contains("cannot be checked now"), "{status}");
        };
        let key = ApiKey::generate();
        tokio::join!(call(&key.text), call(TOKEN));
    };
    tokio::select! {
        () = calls => {}
        started = Node::start(config) => panic!("it has no cluster: {:?}", started.err()),
    }
}
