//! The caller's side: connects when first used, and again after a connection broke.

use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};
use http::{Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{timeout, Instant};
use tonic::body::Body;
use tonic::transport::Endpoint;
use tonic::Status;
use tower::{Service, ServiceExt};

use super::connection::Connection;
use super::{Io, GREETING};

/// Time for which a node that does not know frames is called by HTTP/2 before a new connection tries them again.
const HTTP2_TIME: Duration = Duration::from_secs(10);
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Opens a connection to an address.
pub type Open = Arc<dyn Fn(Uri) -> BoxFuture<'static, io::Result<Box<dyn Io>>> + Send + Sync>;

/// Opens connections without TLS.
pub fn tcp() -> Open {
    Arc::new(|uri| async move { open_tcp(&uri).await.map(|stream| Box::new(stream) as Box<dyn Io>) }.boxed())
}

pub async fn open_tcp(uri: &Uri) -> io::Result<TcpStream> {
    let address = uri.authority().ok_or(io::ErrorKind::InvalidInput)?.as_str();
    let tcp = TcpStream::connect(address).await?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// Covers TCP, TLS and the greeting: up to four round trips.
    pub connect_timeout: Duration,
    /// Interval of pings while calls are open. The calls fail if one is not answered before the next.
    pub keepalive: Duration,
}

/// Connection to a node, for tonic's clients. Clones share it.
#[derive(Clone)]
pub struct Channel {
    uri: Uri,
    settings: Settings,
    open: Open,
    current: Arc<Mutex<Option<Attempt>>>,
}

/// An attempt to connect, which everybody who needs the connection awaits.
type Attempt = Shared<BoxFuture<'static, Result<Transport, Arc<io::Error>>>>;

#[derive(Clone)]
enum Transport {
    Frames(Connection),
    Http2(tonic::transport::Channel, Instant),
}

impl Transport {
    fn is_usable(&self) -> bool {
        match self {
            Self::Frames(connection) => !connection.is_closed(),
            Self::Http2(_, since) => since.elapsed() < HTTP2_TIME,
        }
    }
}

impl Channel {
    /// Returns a channel to `host:port`.
    pub fn new(address: &str, settings: Settings, open: Open) -> Result<Self, String> {
        let uri = Uri::builder().scheme("http").authority(address).path_and_query("/").build();
        let uri = uri.map_err(|error| format!("address {address}: {error}"))?;
        Ok(Self { uri, settings, open, current: Arc::default() })
    }

    fn transport(&self) -> Attempt {
        let mut current = self.current.lock().expect("nothing panics while holding it");
        match &*current {
            Some(attempt) if attempt.peek().is_none_or(|done| done.as_ref().is_ok_and(Transport::is_usable)) => {
                attempt.clone()
            }
            Some(_) | None => {
                let attempt = connect(self.uri.clone(), self.settings, self.open.clone()).boxed().shared();
                // It goes on when its callers give up, so that the next call finds the connection open.
                tokio::spawn(attempt.clone());
                current.insert(attempt).clone()
            }
        }
    }
}

async fn connect(uri: Uri, settings: Settings, open: Open) -> Result<Transport, Arc<io::Error>> {
    let greeted = timeout(settings.connect_timeout, greet(open(uri.clone()))).await;
    match greeted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))? {
        Some(io) => Ok(Transport::Frames(Connection::to_call(io, settings.keepalive))),
        None => Ok(Transport::Http2(http2(uri, settings, open), Instant::now())),
    }
}

/// Returns `None` if the node does not know frames.
async fn greet(opened: BoxFuture<'static, io::Result<Box<dyn Io>>>) -> io::Result<Option<Box<dyn Io>>> {
    let mut io = opened.await?;
    io.write_all(GREETING).await?;
    io.flush().await?;
    let mut answer = [0; GREETING.len()];
    io.read_exact(&mut answer[..1]).await?;
    if answer[0] != GREETING[0] {
        return Ok(None);
    }
    io.read_exact(&mut answer[1..]).await?;
    Ok(Some(io).filter(|_| answer == *GREETING))
}

fn http2(uri: Uri, settings: Settings, open: Open) -> tonic::transport::Channel {
    let endpoint = Endpoint::from(uri)
        .connect_timeout(settings.connect_timeout)
        .http2_keep_alive_interval(settings.keepalive)
        .keep_alive_timeout(settings.keepalive)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    endpoint.connect_with_connector_lazy(tower::service_fn(move |uri| open(uri).map(|io| io.map(TokioIo::new))))
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let transport = self.transport();
        let answered = async move {
            match transport.await {
                Ok(Transport::Frames(connection)) => connection.call(request).await,
                Ok(Transport::Http2(channel, _)) => {
                    channel.oneshot(request).await.map_err(|error| Status::from_error(error.into()))
                }
                Err(error) => {
                    let mut status = Status::unavailable(format!("cannot connect: {error}"));
                    status.set_source(error);
                    Err(status)
                }
            }
        };
        answered.boxed()
    }
}
