//! A TCP listener with a connection limit. Every connection is an open file, and a process that runs out of file
//! descriptors fails.
//!
//! Connections beyond the limit are closed at once, because a client that is kept waiting would not try another node.
//! TLS handshakes run concurrently, so that a slow client does not delay other clients.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use axum::serve::IncomingStream;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, FuturesUnordered, Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

use crate::simulation;
use crate::telemetry::throttle::Throttle;
use crate::tls::{self, ServerTls};
use crate::transport::Io;

/// Shortest time between two warnings with the same cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum duration of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after `accept` fails. Without it, a persistent error would cause a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A TCP listener with a limit for open connections.
pub struct Listener {
    /// Name of the listener in the configuration.
    name: &'static str,
    socket: Socket,
    max: usize,
    free: Arc<Semaphore>,
    warnings: Throttle,
    /// When this token is cancelled, reads on all open connections fail.
    cut: Option<CancellationToken>,
    tls: Option<Arc<ServerTls>>,
    handshakes: FuturesUnordered<BoxFuture<'static, (io::Result<Option<Connection>>, SocketAddr)>>,
}

enum Socket {
    Tcp(TcpListener),
    Simulated(SocketAddr, mpsc::Receiver<Box<dyn Io>>),
}

impl Listener {
    pub async fn bind(name: &'static str, address: SocketAddr, max: usize) -> anyhow::Result<Self> {
        let socket = match simulation::current() {
            Some(simulator) => Socket::Simulated(address, simulator.listen(address)),
            None => Socket::Tcp(
                TcpListener::bind(address).await.with_context(|| format!("{name}: cannot listen on {address}"))?,
            ),
        };
        let free = Arc::new(Semaphore::new(max));
        let warnings = Throttle::new(WARNING_INTERVAL);
        Ok(Self { name, socket, max, free, warnings, cut: None, tls: None, handshakes: FuturesUnordered::new() })
    }

    /// Makes all connections fail once `cut` is cancelled. A graceful shutdown waits for clients to disconnect, so
    /// without this a client could keep a stopped server handling requests forever.
    pub fn cut_by(self, cut: CancellationToken) -> Self {
        Self { cut: Some(cut), ..self }
    }

    /// Encrypts the connections, if `tls` is given.
    pub fn with_tls(self, tls: Option<Arc<ServerTls>>) -> Self {
        Self { tls, ..self }
    }

    /// Returns true if clients need TLS.
    pub fn is_encrypted(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.is_required())
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.socket {
            Socket::Tcp(tcp) => tcp.local_addr(),
            Socket::Simulated(address, _) => Ok(*address),
        }
    }

    /// Waits for the next connection. Also returns the client's address.
    pub async fn next(&mut self) -> (Connection, SocketAddr) {
        loop {
            let cut = self.cut.clone().map(|cut| Box::pin(cut.cancelled_owned()));
            let tcp = match &mut self.socket {
                Socket::Tcp(tcp) => tcp,
                Socket::Simulated(address, incoming) => {
                    let Some(stream) = incoming.recv().await else { return std::future::pending().await };
                    let Ok(permit) = self.free.clone().try_acquire_owned() else { continue };
                    let client = Client { address: None, certificate: None };
                    return (Connection { stream, client, cut, _permit: permit }, *address);
                }
            };
            let accepted = tokio::select! {
                accepted = tcp.accept() => accepted,
                Some((done, from)) = self.handshakes.next() => match done {
                    Ok(Some(connection)) => return (connection, from),
                    Ok(None) => continue,
                    Err(error) if has_hung_up(&error) => {
                        self.warn("a client has closed its connection during the TLS handshake", Some(from));
                        continue;
                    }
                    Err(error) => {
                        self.warn(&format!("refusing a connection: {error}"), Some(from));
                        continue;
                    }
                },
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.warn(&format!("cannot accept a connection: {error}"), None);
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            match self.free.clone().try_acquire_owned() {
                // `set_nodelay` fails only if the client has disconnected, which the first read reports.
                Ok(permit) => {
                    let _closed_already = stream.set_nodelay(true);

                    let connection = move |stream: tls::Stream| {
                        let client = Client { address: Some(from), certificate: stream.common_name() };
                        Connection { stream: Box::new(stream), client, cut, _permit: permit }
                    };
                    let Some(tls) = self.tls.clone() else { return (connection(tls::Stream::Plain(stream)), from) };
                    let handshake = async move {
                        let late = |_| Err(io::Error::other("the client did not finish the TLS handshake in time"));
                        let accepted = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await.unwrap_or_else(late);

                        (accepted.map(|stream| stream.map(connection)), from)
                    };
                    self.handshakes.push(handshake.boxed());
                }
                Err(_) => self.warn(&format!("refusing connections: all {} are in use", self.max), None),
            }
        }
    }

    fn warn(&self, what: &str, from: Option<SocketAddr>) {
        if let Some(left_out) = self.warnings.admit(what) {
            tracing::warn!(listener = self.name, from = from.map(tracing::field::display), left_out, "{what}");
        }
    }

    /// Returns the connections as a stream, as tonic needs them.
    pub fn into_stream(self) -> impl Stream<Item = io::Result<Connection>> {
        stream::unfold(self, |mut listener| async move {
            let (connection, _) = listener.next().await;
            Some((Ok(connection), listener))
        })
    }
}

/// Returns true if the error means that the client closed the connection. The error kind depends on whether the
/// connection was being read or written.
fn has_hung_up(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

impl axum::serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    fn accept(&mut self) -> impl Future<Output = (Connection, SocketAddr)> + Send {
        self.next()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Self::local_addr(self)
    }
}

/// The client of a connection. tonic adds it to every request.
#[derive(Debug, Clone)]
pub struct Client {
    pub address: Option<SocketAddr>,
    /// Common name in the client's certificate.
    pub certificate: Option<Arc<str>>,
}

/// An open connection. Dropping it frees one slot of the listener's connection limit.
pub struct Connection {
    stream: Box<dyn Io>,
    client: Client,
    cut: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    _permit: OwnedSemaphorePermit,
}

impl Connected for Connection {
    type ConnectInfo = Client;

    fn connect_info(&self) -> Client {
        self.client.clone()
    }
}

impl axum::extract::connect_info::Connected<IncomingStream<'_, Listener>> for Client {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        stream.io().connect_info()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.cut.as_mut().is_some_and(|cut| cut.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn connections_fail_once_they_are_cut() {
        let cut = CancellationToken::new();
        let address = "127.0.0.1:0".parse().expect("an address");
        let mut listener = Listener::bind("test", address, 1).await.expect("a free port").cut_by(cut.clone());
        let _client = TcpStream::connect(listener.local_addr().expect("it is bound")).await.expect("it connects");
        let (mut connection, _) = listener.next().await;
        let reading = tokio::spawn(async move { connection.read_u8().await });
        tokio::task::yield_now().await;
        cut.cancel();
        let read = reading.await.expect("no panic");
        assert_eq!(read.expect_err("nothing was sent").kind(), io::ErrorKind::ConnectionAborted);
    }

    #[tokio::test]
    async fn more_connections_than_the_limit_are_closed_until_one_is_free() {
        let mut listener = Listener::bind("test", SocketAddr::from(([127, 0, 0, 1], 0)), 2).await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let (_one, _two) = (connect(address).await, connect(address).await);
        let (first, _second) = (listener.next().await, listener.next().await);
        let mut refused = connect(address).await;
        let waiting = tokio::spawn(async move { listener.next().await.1 });
        assert_eq!(refused.read(&mut [0]).await.unwrap_or(0), 0, "it is closed");
        drop(first);
        let next = connect(address).await;
        assert_eq!(waiting.await.expect("it is taken"), next.local_addr().expect("an address"));
    }

    async fn connect(address: SocketAddr) -> TcpStream {
        TcpStream::connect(address).await.expect("the system accepts it")
    }
}
