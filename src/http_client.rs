//! HTTP client for identity providers, object storage and completion callbacks.
//!
//! It follows no redirect and sends each URL as it is given, so the host that a caller has checked is the host that it
//! reaches. Callers set their own limits on the time and size of a response.

use std::sync::OnceLock;
use std::time::Duration;

use http::uri::Scheme;
use http::{Request, Response, Uri};
use hyper::body::{Body, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt};

use crate::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle time after which a pooled connection is closed, and after which TCP keepalive probes start.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_PER_HOST_MAX: usize = 8;

/// Opens TCP connections, directly or through a proxy.
type Tcp = BoxCloneSyncService<Uri, TokioIo<TcpStream>, BoxError>;

#[derive(Debug)]
pub struct HttpClient<B> {
    tcp: Tcp,
    plain: Client<Tcp, B>,
    /// The HTTPS client. Created on first use, so that plain HTTP works on a system without CA certificates.
    secure: OnceLock<Client<HttpsConnector<Tcp>, B>>,
}

#[derive(Debug, thiserror::Error)]
pub enum HttpClientError {
    #[error("no certificates to trust")]
    NoCertificates(#[from] std::io::Error),
    #[error(transparent)]
    Request(#[from] legacy::Error),
}

impl HttpClientError {
    /// Returns true if no part of the request has reached the server.
    pub fn is_connect(&self) -> bool {
        match self {
            Self::NoCertificates(_) => true,
            Self::Request(error) => error.is_connect(),
        }
    }
}

impl<B: Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static> HttpClient<B> {
    pub fn direct() -> Self {
        Self::over(Tcp::new(connector().map_err(BoxError::from)))
    }

    /// Tunnels every connection through an HTTP proxy.
    pub fn through(proxy: Uri) -> Self {
        Self::over(Tcp::new(Tunnel::new(proxy, connector()).map_err(BoxError::from)))
    }

    fn over(tcp: Tcp) -> Self {
        Self { plain: pooled(tcp.clone()), tcp, secure: OnceLock::new() }
    }

    /// Returns as soon as the response's header has arrived.
    pub async fn send(&self, request: Request<B>) -> Result<Response<Incoming>, HttpClientError> {
        let response = match request.uri().scheme() == Some(&Scheme::HTTP) {
            true => self.plain.request(request),
            false => self.secure()?.request(request),
        };
        Ok(response.await?)
    }

    fn secure(&self) -> std::io::Result<&Client<HttpsConnector<Tcp>, B>> {
        if let Some(client) = self.secure.get() {
            return Ok(client);
        }
        let builder =
            HttpsConnectorBuilder::new().with_provider_and_native_roots(tls::provider())?.https_only().enable_http1();
        Ok(self.secure.get_or_init(|| pooled(builder.wrap_connector(self.tcp.clone()))))
    }
}

fn connector() -> HttpConnector {
    let mut connector = HttpConnector::new();
    // Accept https URLs too: `HttpsConnector` wraps this connector and adds TLS.
    connector.enforce_http(false);
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_keepalive(Some(IDLE_TIMEOUT));
    connector
}

fn pooled<C: Connect + Clone, B: Body<Data: Send> + Send>(connector: C) -> Client<C, B> {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(IDLE_PER_HOST_MAX)
        .build(connector)
}
