//! HTTP client for identity providers, object storage, completion callbacks and Nexus endpoints.
//!
//! It follows no redirect and sends each URL as it is given, so the host that a caller has checked is the host that it
//! reaches. Callers set their own limits on the time and size of a response.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::OnceLock;
use std::time::Duration;

use http::uri::Scheme;
use http::{Request, Response, Uri};
use hyper::body::{Body, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt, service_fn};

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
        Self::over(Tcp::new(connector(GaiResolver::new()).map_err(BoxError::from)))
    }

    /// For URLs that users give. A name is resolved once for a connection, and only the checked addresses are used.
    pub fn for_users() -> Self {
        let connector = connector(service_fn(|name: Name| async move {
            let addresses: Vec<_> = GaiResolver::new().oneshot(name).await?.collect();
            addresses.iter().try_for_each(|address| check_address(address.ip()))?;
            io::Result::Ok(addresses.into_iter())
        }));
        Self::over(Tcp::new(service_fn(move |uri: Uri| {
            let literal = uri.host().and_then(|host| host.trim_matches(['[', ']']).parse().ok());
            let (checked, connector) = (literal.map_or(Ok(()), check_address), connector.clone());
            async move {
                checked?;
                Ok::<_, BoxError>(connector.oneshot(uri).await?)
            }
        })))
    }

    /// Tunnels every connection through an HTTP proxy.
    pub fn through(proxy: Uri) -> Self {
        Self::over(Tcp::new(Tunnel::new(proxy, connector(GaiResolver::new())).map_err(BoxError::from)))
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

/// Refuses link-local addresses and others at which clouds serve a machine's credentials.
fn check_address(address: IpAddr) -> io::Result<()> {
    const AWS_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
    let is_refused = match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local() || address == AWS_METADATA,
    };
    match is_refused {
        true => Err(io::Error::other(format!("{address} is a link-local or metadata address, which is never called"))),
        false => Ok(()),
    }
}

fn connector<R>(resolver: R) -> HttpConnector<R> {
    let mut connector = HttpConnector::new_with_resolver(resolver);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_addresses_are_refused_in_every_spelling() {
        let is_allowed = |text: &str| check_address(text.parse().expect("an address")).is_ok();
        assert!(!["169.254.1.1", "::ffff:169.254.1.1", "fe80::1"].into_iter().any(is_allowed));
        assert!(["127.0.0.1", "10.0.0.1", "::1"].into_iter().all(is_allowed));
    }
}
