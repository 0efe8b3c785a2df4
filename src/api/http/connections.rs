//! Serves the connections of the HTTP port, with HTTP/1.1 or HTTP/2, and closes those that are idle or old.

use std::pin::pin;
use std::time::Duration;

use axum::Router;
use everstep_base::listener::{Client, Listener};
use futures::FutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;
use tower::ServiceExt;

use crate::connections::random_age;
use crate::memory::Windows;

/// A connection is closed when no handler has run for this long. That also limits the time in which a client must send
/// a request's headers and read a response. (Temporal: frontend.keepAliveMaxConnectionIdle.)
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum size of a request's URL and headers. A larger request gets the status 431.
const HEADER_BYTES_MAX: u32 = 64 << 10;
/// Maximum number of concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 250;

/// Serves the listener's connections. After `stop`, accepts no new connections and returns once the open ones have
/// closed. Dropping the future closes them at once.
pub(super) async fn serve(mut listener: Listener, app: Router, windows: Windows, stop: CancellationToken) {
    let mut open = JoinSet::new();
    while let Some((stream, _)) = stop.run_until_cancelled(listener.next()).await {
        while open.try_join_next().is_some() {}
        let client = stream.connect_info();
        open.spawn(serve_one(stream, client, app.clone(), windows, stop.clone()));
    }
    drop(listener);
    while open.join_next().await.is_some() {}
}

async fn serve_one<T>(stream: T, client: Client, app: Router, windows: Windows, stop: CancellationToken)
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (handlers, running) = watch::channel(0);
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        let handler = Running::new(handlers.clone());
        app.clone().oneshot(request).inspect(move |_| drop(handler))
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(windows.stream)
        .initial_connection_window_size(windows.connection);
    let served = async {
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            ended = connection.as_mut() => return ended,
            _ = stop.run_until_cancelled(sleep(random_age())) => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    };
    tokio::select! {
        ended = served => ended.unwrap_or_else(|error| tracing::debug!(%error, "an HTTP connection broke")),
        () = until_idle(running) => tracing::debug!("closing an idle HTTP connection"),
    }
}

/// Waits until the number of running handlers has been 0 for [`IDLE_TIMEOUT`].
async fn until_idle(mut running: watch::Receiver<usize>) {
    while running.wait_for(|handlers| *handlers == 0).await.is_ok() {
        if timeout(IDLE_TIMEOUT, running.changed()).await.is_err() {
            return;
        }
    }
}

/// Counts a handler as running until dropped, which also happens when the client cancels its request.
struct Running(watch::Sender<usize>);

impl Running {
    fn new(handlers: watch::Sender<usize>) -> Self {
        handlers.send_modify(|handlers| *handlers += 1);
        Self(handlers)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.send_modify(|handlers| *handlers -= 1);
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::Instant;

    use super::*;
    use crate::Memory;

    /// Sends the bytes and reads nothing. Returns how long the connection stays open, and what the server has sent.
    async fn after(sent: &str) -> (Duration, String) {
        let app = Router::new()
            .route("/large", get(async || vec![b'a'; 1 << 20]))
            .route("/slow", get(async || sleep(Duration::from_secs(400)).await));
        let (mut client, stream) = duplex(1 << 10);
        client.write_all(sent.as_bytes()).await.expect("it fits");
        let (begun, windows) = (Instant::now(), Memory::new(64 << 20).windows);
        serve_one(stream, Client { address: None, certificate: None }, app, windows, CancellationToken::new()).await;
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.expect("it is closed");
        (begun.elapsed(), String::from_utf8_lossy(&received).into_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_sending_or_reading_is_disconnected() {
        for sent in
            ["", "GET /large HTTP/1.1\r\nhost:", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "GET /large HTTP/1.1\r\n\r\n"]
        {
            assert_eq!(after(sent).await.0.as_secs(), IDLE_TIMEOUT.as_secs(), "{sent:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_connection_is_closed_after_its_running_request() {
        let (open, received) = after("GET /slow HTTP/1.1\r\n\r\n").await;
        assert!(open.as_secs() == 400 && received.starts_with("HTTP/1.1 200"), "{open:?}: {received}");
    }
}
