//! Runs the gRPC server: services, HTTP/2 settings, health and graceful shutdown. The HTTP API shares the services.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use everstep_base::boxed;
use everstep_base::listener::Listener;
use everstep_base::telemetry::requests::MetricsLayer;
use futures::future::{FutureExt, OptionFuture, join, ready};
use proto::everstep::archive::v1::archive_service_server::ArchiveServiceServer;
use proto::everstep::concurrency::v1::concurrency_service_server::ConcurrencyServiceServer;
use proto::everstep::migration_service::v1::migration_service_server::MigrationServiceServer;
use proto::everstep::trouble::v1::trouble_service_server::TroubleServiceServer;
use proto::grpc::health::v1::health_server::HealthServer;
use proto::temporal::api::operatorservice::v1::operator_service_server::OperatorServiceServer;
use proto::temporal::api::workflowservice::v1::workflow_service_server::WorkflowServiceServer;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_reflection::server::Builder as Reflection;
use tower::Layer;
use tower::util::BoxCloneSyncService;

use super::archive_service::ArchiveService;
use super::authorization::Authorization;
use super::frontend::{ApiParts, Frontend};
use super::health::HealthService;
use super::http::{self, Gateway};
use super::interceptor::InterceptorLayer;
use super::migration::{MigrationService, same_cluster};
use super::operator_service::OperatorService;
use super::workflow_service::WorkflowService;
use super::workflow_service::trouble::TroubleService;
use super::{ConcurrencyService, connections, memory};

/// Maximum number of concurrent requests on one connection. A worker keeps only a few dozen polls open, but a client
/// has one open request for each workflow result that it awaits. The long poll quotas bound those requests.
const STREAMS_MAX: u32 = 10_000;
/// Maximum size of a request's headers, as in gRPC for Go. Tokens in the `authorization` header can be large.
const HEADER_BYTES_MAX: u32 = 16 << 20;
/// Largest HTTP/2 frame that a client may send. SDKs with the Rust core need a system call for each frame.
const FRAME_BYTES_MAX: u32 = 256 << 10;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a response. It is generous because a history page holds up to 256 event batches, each limited only
/// by the size of its events.
const ANSWER_BYTES_MAX: usize = 512 << 20;
const WORKFLOW_SERVICE: &str = "/temporal.api.workflowservice.v1.WorkflowService/";
/// An imported event may be as large as the largest request that a live setting allows.
const IMPORT_BYTES_MIN: usize = 49 << 20;
/// How much larger than a request an imported event may be, because the source has added to what a client had sent.
const MIGRATION_OVERHEAD_BYTES: usize = 1 << 20;

/// Serves gRPC on `listener` and the HTTP API on `http_listener` until `stop`, then gives running requests
/// `frontend.shutdown_drain` to finish. The health service reports `serving` while every shard has a leader.
#[boxed]
pub async fn serve(
    parts: ApiParts,
    frontend: Arc<Frontend>,
    listener: Listener,
    http_listener: Option<Listener>,
    serving: watch::Receiver<bool>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let (healthy, seen) = watch::channel(false);

    let routes = routes(&parts, frontend.clone(), seen)?;
    let (shared, authorization) = (frontend.clone(), Authorization::new(&parts));
    let workflow = WorkflowServiceServer::new(WorkflowService::new(frontend.clone()))
        .accept_compressed(CompressionEncoding::Gzip)
        .max_encoding_message_size(ANSWER_BYTES_MAX);
    let routed = tower::service_fn(move |request: ::http::Request<_>| {
        if let Err(refusal) = same_cluster::require(&shared, request.headers()) {
            return ready(Ok(refusal.into_http())).boxed();
        }
        // The limits of this service are live settings, so it is not among the routes.
        let limits = shared.live.message_limits();
        let bytes_max = match request.uri().path().strip_prefix(WORKFLOW_SERVICE) {
            Some("RespondWorkflowTaskCompleted") => limits.completion_bytes,
            Some(_) => limits.request_bytes,
            None => {
                return memory::route(
                    routes.clone(),
                    shared.clone(),
                    request,
                    shared.config.frontend.message_bytes_max,
                );
            }
        };
        memory::route(workflow.clone().max_decoding_message_size(bytes_max), shared.clone(), request, bytes_max)
    });
    let interceptor = InterceptorLayer { authorization: authorization.clone() };
    let service = MetricsLayer::default().layer(interceptor.layer(routed));
    let gateway =
        Gateway { frontend, authorization, grpc: BoxCloneSyncService::new(service.clone()), stop: stop.clone() };
    let serve_http = OptionFuture::from(http_listener.map(|listener| http::serve(listener, gateway)));
    let server = Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(parts.memory.windows.stream)
        .initial_connection_window_size(parts.memory.windows.connection)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT));
    let drained = async {
        stop.cancelled().await;
        tokio::time::sleep(parts.config.frontend.shutdown_drain).await;
    };
    tokio::select! {
        _ = join(connections::serve(listener, server, service, parts.server.alarms(), stop.clone()), serve_http) => Ok(()),
        () = update_health(&parts, serving, &healthy) => unreachable!("it never returns"),
        () = drained => {
            tracing::info!("dropping calls that did not finish in time");
            Ok(())
        }
    }
}

/// Keeps `healthy` up to date: a node is healthy while it serves requests and reaches the leader of every shard. Never
/// returns.
async fn update_health(parts: &ApiParts, mut serving: watch::Receiver<bool>, healthy: &watch::Sender<bool>) {
    let mut alarms = parts.server.alarms();
    loop {
        let now = *serving.borrow_and_update() && alarms.borrow_and_update().is_serving();
        healthy.send_if_modified(|before| std::mem::replace(before, now) != now);
        let changed = tokio::select! {
            changed = serving.changed() => changed,
            changed = alarms.changed() => changed,
        };
        if changed.is_err() {
            healthy.send_replace(false);
            return std::future::pending().await;
        }
    }
}

fn routes(parts: &ApiParts, frontend: Arc<Frontend>, serving: watch::Receiver<bool>) -> anyhow::Result<Routes> {
    let message_bytes_max = parts.config.frontend.message_bytes_max;
    let migration = MigrationServiceServer::new(MigrationService(frontend.clone()))
        .max_decoding_message_size(message_bytes_max.max(IMPORT_BYTES_MIN).saturating_add(MIGRATION_OVERHEAD_BYTES));
    let concurrency = ConcurrencyServiceServer::new(ConcurrencyService { frontend: frontend.clone() })
        .max_decoding_message_size(message_bytes_max);
    let trouble = TroubleServiceServer::new(TroubleService { frontend: frontend.clone() })
        .max_decoding_message_size(message_bytes_max);
    let archive = ArchiveServiceServer::new(ArchiveService { frontend: frontend.clone() })
        .max_decoding_message_size(message_bytes_max);
    let operator = OperatorServiceServer::new(OperatorService::new(frontend))
        .accept_compressed(CompressionEncoding::Gzip)
        .max_decoding_message_size(message_bytes_max)
        .max_encoding_message_size(ANSWER_BYTES_MAX);
    let health = HealthServer::new(HealthService::new(serving)).accept_compressed(CompressionEncoding::Gzip);
    let reflection = || Reflection::configure().register_encoded_file_descriptor_set(proto::PUBLIC_DESCRIPTORS);
    let mut routes = Routes::builder();
    routes
        .add_service(operator)
        .add_service(migration)
        .add_service(concurrency)
        .add_service(archive)
        .add_service(trouble)
        .add_service(health)
        .add_service(reflection().build_v1().context("the API's descriptors")?)
        .add_service(reflection().build_v1alpha().context("the API's descriptors")?);
    Ok(routes.routes().prepare())
}
