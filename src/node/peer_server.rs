//! The gRPC server on the peer port, for other nodes and operators.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::audit::AuditLog;
use everstep_base::listener::Listener;
use everstep_cluster::lifecycle::{LifecycleService, Phase};
use everstep_cluster::{AdminService, BackupSource, ClusterService};
use everstep_matching::{self as matching, PeerService};
use proto::everstep::admin::v1::admin_server::AdminServer;
use proto::everstep::backup::v1::source_server::SourceServer;
use proto::everstep::peer::v1::cluster_server::ClusterServer;
use proto::everstep::peer::v1::matching_server::MatchingServer;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use super::Backend;

const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of concurrent RPCs on a peer connection. The limit is high because every poll that is registered at a
/// task queue's home node holds one RPC open.
const PEER_STREAMS_MAX: u32 = 100_000;
/// How long a shutdown waits for other nodes' open RPCs. Short, because the Raft groups have stopped by then and the
/// RPCs cannot be served.
const PEERS_TIMEOUT: Duration = Duration::from_millis(100);

/// The admin service does not check the headers that identify a calling node, because operators' requests have none.
pub(super) struct PeerServer {
    stop: CancellationToken,
    /// Closes the connections that are still open after the graceful `stop`.
    cut: CancellationToken,
    task: JoinHandle<()>,
}

impl PeerServer {
    pub(super) fn start(
        backend: &Backend,
        listener: Listener,
        admin: &Arc<AdminService>,
        audit: Option<Arc<AuditLog>>,
        phase: watch::Receiver<Phase>,
    ) -> Self {
        let guard = backend.peers.guard();
        let cluster = ClusterServer::new(ClusterService::new(backend.server.clone()))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
        let matching = MatchingServer::new(PeerService::new(backend.matching.clone()))
            .max_decoding_message_size(matching::MESSAGE_BYTES_MAX);
        let routes = Routes::new(backend.groups.tonic_service())
            .add_service(InterceptedService::new(cluster, guard.clone()))
            .add_service(InterceptedService::new(matching, guard));
        let server = tonic::transport::Server::builder()
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20)
            .max_concurrent_streams(Some(PEER_STREAMS_MAX))
            .http2_keepalive_interval(Some(Duration::from_secs(10)))
            .layer(tower::util::MapFutureLayer::new(everstep_base::panics::answer_internal))
            .add_routes(routes)
            .add_service(LifecycleService::server(phase, None, backend.server.data_dir()))
            .add_service(AdminServer::from_arc(admin.clone()))
            .add_service(
                SourceServer::new(BackupSource::new(backend.server.clone(), audit))
                    .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX),
            );
        let (stop, cut) = (CancellationToken::new(), CancellationToken::new());
        let connections = listener.cut_by(cut.clone()).into_stream();
        let (tasks, stopped) = (backend.tasks.clone(), stop.clone().cancelled_owned());
        let task = tokio::spawn(async move {
            if let Err(error) = server.serve_with_incoming_shutdown(connections, stopped).await {
                tasks.fail(format!("the peer server ended: {error}"));
            }
        });
        Self { stop, cut, task }
    }

    /// Stops the peer server. Afterwards its port is free and no RPC gets a response.
    pub(super) async fn shutdown(self) {
        self.stop.cancel();
        if timeout(PEERS_TIMEOUT, self.task).await.is_err() {
            tracing::debug!("calls of other nodes did not end in time");
        }
        self.cut.cancel();
    }
}
