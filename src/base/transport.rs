//! Opens connections to other nodes. They carry gRPC over HTTP/2.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};

use crate::simulation;

const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// A byte stream to another node, with or without TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Opens a connection to an address.
pub type Open = Arc<dyn Fn(Uri) -> BoxFuture<'static, io::Result<Box<dyn Io>>> + Send + Sync>;

/// Opens connections without TLS.
pub fn tcp() -> Open {
    if let Some(simulator) = simulation::current() {
        return Arc::new(|uri| simulator.connect(uri.authority().map_or("", |address| address.as_str())));
    }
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
    /// Timeout for the TCP and TLS handshakes together, which take up to three round trips.
    pub connect_timeout: Duration,
    /// Interval of HTTP/2 pings while RPCs are open. The RPCs fail if a ping is not acknowledged within the same
    /// interval.
    pub keepalive: Duration,
}

/// Returns a channel to `host:port`. It connects when first used, and again after its connection broke.
pub fn channel(address: &str, settings: Settings, open: Open) -> Result<Channel, String> {
    let uri = Uri::builder().scheme("http").authority(address).path_and_query("/").build();
    let endpoint = Endpoint::from(uri.map_err(|error| format!("address {address}: {error}"))?)
        .http2_keep_alive_interval(settings.keepalive)
        .keep_alive_timeout(settings.keepalive)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    let connect = move |uri| {
        // Connect in a spawned task, so that the handshake continues when its caller gives up and the next RPC finds
        // the connection open.
        let opening = tokio::spawn(timeout(settings.connect_timeout, open(uri)));
        async move { io::Result::Ok(TokioIo::new(opening.await???)) }
    };
    Ok(endpoint.connect_with_connector_lazy(tower::service_fn(connect)))
}
