//! Tests what `everstep inspect` prints of a killed node's log.

use std::process::Command;

use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowType};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use serde_json::Value;

use crate::process::Process;
use crate::restarts::{serves, until};

/// Starts a workflow whose input gets a file of its own, and returns that text.
pub async fn start_large_workflow(node: &Process) -> String {
    until("the node serves", async || serves(&node.api.to_string()).await).await;
    let text = "kettle ".repeat(50_000);
    let (metadata, data) = ([("encoding".into(), "json/plain".into())].into(), format!("[\n{text:?}\n]").into());
    let request = StartWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_id: "order".into(),
        workflow_type: Some(WorkflowType { name: "Order".into() }),
        task_queue: Some(TaskQueue { name: "orders".into(), ..Default::default() }),
        input: Some(Payloads { payloads: vec![Payload { metadata, data, ..Default::default() }] }),
        ..Default::default()
    };
    let mut client = WorkflowServiceClient::connect(format!("http://{}", node.api)).await.expect("it serves");
    client.start_workflow_execution(request).await.expect("it starts");
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_printed_with_large_payloads_and_without_the_secret() {
    let directory = testkit::tempdir();
    let mut node = Process::alone(directory.path(), &[]);
    let text = start_large_workflow(&node).await;
    node.kill();

    let mut command = Command::new(env!("CARGO_BIN_EXE_everstep"));
    let output =
        command.args(["inspect", "--log"]).arg(directory.path().join("node-1-data")).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.lines().all(|line| serde_json::from_str::<Value>(line).is_ok_and(|it| it["op"].is_object())));
    assert_eq!([&text, "initCluster", "tokenKey"].map(|part| printed.contains(part)), [true, true, false]);
}
