//! Serves client connections. Each connection is closed gracefully at a maximum age, once its requests have finished.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use everstep_base::listener::Listener;
use everstep_cluster::Alarms;
use futures::stream::{self, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tower::{Service, ServiceExt};

use super::call::timeout_of;
use super::errors::ApiError;
use super::gathered_writes::GatheredWrites;

/// Maximum age of a client connection. Clients then reconnect, which spreads them to nodes that joined later. This is
/// Temporal's frontend.keepAliveMaxConnectionAge, with the same jitter as in gRPC for Go.
const AGE: Duration = Duration::from_secs(300);
const AGE_SPREAD: std::ops::Range<f64> = 0.9..1.1;
const AGE_WHILE_UNFIT: Duration = Duration::from_secs(5);

/// Returns the maximum age for a new connection.
pub(super) fn random_age() -> Duration {
    AGE.mul_f64(rand::random_range(AGE_SPREAD))
}

/// Serves the listener's connections. After `stop`, accepts no new connections and returns once the open ones have
/// closed.
pub async fn serve<S>(
    mut listener: Listener,
    server: Server,
    service: S,
    mut alarms: watch::Receiver<Alarms>,
    stop: CancellationToken,
) where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let open = TaskTracker::new();
    let accepting = async {
        loop {
            let close = stop.child_token();
            let mut unfit = pin!(until_unfit(&mut alarms));
            loop {
                tokio::select! {
                    (stream, _) = listener.next() => open.spawn(serve_one(server.clone(), service.clone(), stream, &close)),
                    () = &mut unfit => break close.cancel(),
                };
            }
        }
    };
    stop.run_until_cancelled(accepting).await;
    drop(listener);
    open.close();
    open.wait().await;
}

/// Waits until this node cannot serve. Its clients should then connect again, so that a load balancer can move them.
async fn until_unfit(alarms: &mut watch::Receiver<Alarms>) {
    tokio::time::sleep(AGE_WHILE_UNFIT).await;
    if alarms.wait_for(|alarms| !alarms.is_serving()).await.is_err() {
        std::future::pending().await
    }
}

/// Serves one connection until it is closed. Each connection has a tonic server of its own, because a tonic server gives all its
/// connections the same maximum age, and clients that connected together, as after a restart, should not reconnect together.
fn serve_one<T, S>(
    server: Server,
    service: S,
    stream: T,
    stop: &CancellationToken,
) -> impl Future<Output = ()> + Send + 'static
where
    T: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let age = random_age();
    let over = stop.child_token();
    let info = stream.connect_info();
    let (reader, writer) = tokio::io::split(stream);
    let connection = Connection {
        info: Box::new(info),
        reader,
        writer: GatheredWrites::new(writer),
        _over: over.clone().drop_guard(),
    };
    // Keep the stream of connections open: a tonic server stops, with its connections, when the stream ends.
    let only = stream::iter([Ok::<_, io::Error>(connection)]).chain(stream::pending());
    let service = tower::service_fn(move |request| call_until_deadline(service.clone(), request));
    let served = server.max_connection_age(age).serve_with_incoming_shutdown(service, only, over.cancelled_owned());
    async move {
        if let Err(error) = served.await {
            tracing::warn!(%error, "cannot serve a connection");
        }
    }
}

/// Answers `DeadlineExceeded` at the client's deadline, as Temporal does. tonic would answer `Cancelled`, but its timer first polls this
/// future once more.
fn call_until_deadline<S>(
    service: S,
    request: http::Request<Body>,
) -> impl Future<Output = Result<S::Response, S::Error>>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
{
    let deadline = timeout_of(request.headers()).map(|timeout| Instant::now() + timeout);
    async move {
        let mut called = pin!(service.oneshot(request));
        let poll = |context: &mut Context<'_>| match called.as_mut().poll(context) {
            Poll::Pending if deadline.is_some_and(|deadline| Instant::now() >= deadline) => {
                Poll::Ready(Ok(Status::from(ApiError::DeadlineExceeded).into_http()))
            }
            polled => polled,
        };
        poll_fn(poll).await
    }
}

/// An open client connection. Dropping it cancels the shutdown token of the tonic server that serves it.
struct Connection<T: Connected> {
    /// Boxed, so that the connection is `Unpin`.
    info: Box<T::ConnectInfo>,
    reader: ReadHalf<T>,
    writer: GatheredWrites,
    _over: DropGuard,
}

impl<T: Connected> Connected for Connection<T> {
    type ConnectInfo = T::ConnectInfo;

    fn connect_info(&self) -> T::ConnectInfo {
        (*self.info).clone()
    }
}

impl<T: AsyncRead + Connected> AsyncRead for Connection<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl<T: Connected> AsyncWrite for Connection<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use hyper_util::rt::{TokioExecutor, TokioIo};
    use proto::grpc::health::v1::health_client::HealthClient;
    use proto::grpc::health::v1::health_server::{Health, HealthServer};
    use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
    use tokio::io::duplex;
    use tokio::time::sleep;
    use tonic::transport::Endpoint;
    use tonic::{Code, Request, Response};

    use super::*;

    /// A health service that takes 59 seconds to respond, like a long poll that gets no task.
    struct Late;

    #[tonic::async_trait]
    impl Health for Late {
        async fn check(&self, _: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
            sleep(Duration::from_secs(59)).await;
            Ok(Response::new(HealthCheckResponse::default()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn old_connections_are_closed_without_breaking_calls() {
        let (stop, opened) = (CancellationToken::new(), Arc::new(AtomicU32::new(0)));
        let counter = opened.clone();
        let connector = tower::service_fn(move |_| {
            let (client, stream) = duplex(1 << 16);
            counter.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(serve_one(Server::builder(), HealthServer::new(Late), stream, &stop));
            std::future::ready(Ok::<_, io::Error>(TokioIo::new(client)))
        });
        let channel = Endpoint::from_static("http://server").connect_with_connector_lazy(connector);
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(3600) {
            let answer = HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await;
            answer.expect("a call outlives the age of its connection");
        }
        let opened = opened.load(Ordering::Relaxed);
        assert!((9..=14).contains(&opened), "{opened} connections within an hour");
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_outlasts_its_deadline_exceeds_it() {
        let (client, stream) = duplex(1 << 16);
        tokio::spawn(serve_one(Server::builder(), HealthServer::new(Late), stream, &CancellationToken::new()));
        // A tonic client would end the call by itself.
        let connected = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(client)).await;
        let (mut sender, connection) = connected.expect("it connects");
        tokio::spawn(connection);
        let request = http::Request::post("http://server/grpc.health.v1.Health/Check").header("grpc-timeout", "3S");
        let empty_message = "\0".repeat(5);
        let response = sender.send_request(request.body(empty_message).expect("it is valid")).await.expect("an answer");
        assert_eq!(
            Status::from_header_map(response.headers()).map(|status| status.code()),
            Some(Code::DeadlineExceeded)
        );
    }
}
