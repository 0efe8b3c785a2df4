//! Tests that responses are compressed only for clients that compress their requests.

use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowExecution};
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryRequest;
use tonic::codec::CompressionEncoding;

use crate::support::{Client, node, start_request};

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_gzipped_only_for_clients_that_send_gzip() {
    let directory = testkit::tempdir();
    let (node, channel) = node(directory.path(), |_| {}).await;
    // Like a Java client, this client advertises that it accepts gzip although it does not compress its own requests.
    let mut plain = Client::new(channel).accept_compressed(CompressionEncoding::Gzip);
    let mut gzip = plain.clone().send_compressed(CompressionEncoding::Gzip);
    let mut request = start_request("default", "large");
    let payload = Payload { data: vec![b'x'; 100_000].into(), ..Default::default() };
    request.input = Some(Payloads { payloads: vec![payload] });
    plain.start_workflow_execution(request).await.expect("it starts");

    let request = GetWorkflowExecutionHistoryRequest {
        namespace: "default".into(),
        execution: Some(WorkflowExecution { workflow_id: "large".into(), run_id: String::new() }),
        ..Default::default()
    };
    let as_it_is = plain.get_workflow_execution_history(request.clone()).await.expect("its history");
    assert_eq!(as_it_is.metadata().get("grpc-encoding"), None);
    let compressed = gzip.get_workflow_execution_history(request).await.expect("its history");
    assert_eq!(compressed.metadata().get("grpc-encoding").expect("told").to_str().ok(), Some("gzip"));
    assert_eq!(compressed.into_inner(), as_it_is.into_inner());
    let small = gzip.get_system_info(proto::temporal::api::workflowservice::v1::GetSystemInfoRequest {}).await;
    assert!(small.expect("the info").into_inner().capabilities.is_some(), "a small one goes through as it is");
    node.shutdown().await;
}
