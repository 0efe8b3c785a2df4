//! Tests that an OTLP collector receives a request's trace through the API and Raft, across nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use everstep::node::Node;
use futures::future::{join_all, try_join_all};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{TraceService, TraceServiceServer};
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::in_process::configs;

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const WORKFLOWS: usize = 12;

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes = request.into_inner().resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
        self.0.lock().extend(scopes.flat_map(|scope| scope.spans));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_shows_the_steps_of_a_request_on_all_nodes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
    let collector = Collector::default();
    let service = TraceServiceServer::new(collector.clone());
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)));

    let directory = testkit::tempdir();
    let mut configs = configs(directory.path());
    for config in &mut configs {
        config.traces.endpoint = Some(endpoint.clone());
        config.traces.one_in = u32::MAX;
    }
    let nodes = try_join_all(configs.into_iter().map(Node::start)).await.expect("three nodes start");
    nodes[0].namespaces().by_name("default").await.expect("it was bootstrapped");
    let mut client =
        WorkflowServiceClient::connect(format!("http://{}", nodes[0].api_address())).await.expect("it listens");
    for number in 0..WORKFLOWS {
        let mut request = Request::new(StartWorkflowExecutionRequest {
            namespace: "default".into(),
            workflow_id: format!("traced-{number}"),
            workflow_type: Some(WorkflowType { name: "order".into() }),
            task_queue: Some(TaskQueue { name: "orders".into(), ..Default::default() }),
            ..Default::default()
        });
        let parent = format!("00-{TRACE}-b7ad6b7169203331-01");
        request.metadata_mut().insert("traceparent", parent.parse().expect("a header"));
        client.start_workflow_execution(request).await.expect("it starts");
    }
    drop(client);
    join_all(nodes.into_iter().map(Node::shutdown)).await;

    let spans = collector.0.lock().clone();
    let mut counts = BTreeMap::new();
    for span in spans.iter().filter(|span| hex::encode(&span.trace_id) == TRACE) {
        *counts.entry(span.name.as_str()).or_insert(0) += 1;
        assert!(span.end_time_unix_nano - span.start_time_unix_nano < Duration::from_secs(60).as_nanos() as u64);
    }
    // Some of these workflows are on shards that another node leads, so their spans come from that node.
    for name in ["StartWorkflowExecution", "propose", "replicate and apply"] {
        assert!(counts.get(name).is_some_and(|count| *count >= WORKFLOWS), "{name}: {counts:?}");
    }
}
