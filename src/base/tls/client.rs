//! The client side of TLS, for connections to other nodes and for operators' CLI commands.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures::FutureExt;
use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use tokio::io::AsyncBufRead;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ProtocolVersion, RootCertStore};
use tonic::transport::{Channel, Endpoint};

use super::cause::{Other, answered_without_tls, of_handshake};
use super::{Credentials, Stream, provider};
use crate::telemetry::throttle::Throttle;
use crate::transport::{self, Io, open_tcp};

/// Shortest time between two warnings about one server and cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a CLI command waits for the server to accept or refuse its client certificate.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens connections, with TLS or without.
#[derive(Clone, Default)]
pub struct Connector {
    tls: Option<Arc<ClientTls>>,
}

impl Connector {
    pub fn new(tls: Option<Arc<ClientTls>>) -> Self {
        Self { tls }
    }

    /// Returns a channel that connects at its first use.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        match self.custom() {
            Some(opener) => {
                endpoint.connect_with_connector_lazy(tower::service_fn(move |uri| open(opener.clone(), uri)))
            }
            None => endpoint.connect_lazy(),
        }
    }

    /// Returns the function with which the transport layer opens connections to other nodes.
    pub fn opener(&self) -> transport::Open {
        let Some(tls) = self.tls.clone() else { return transport::tcp() };
        Arc::new(move |uri| {
            let tls = tls.clone();
            async move { tls.open(&uri).await.map(|stream| Box::new(stream) as Box<dyn Io>) }.boxed()
        })
    }

    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
        match self.custom() {
            Some(opener) => {
                endpoint.connect_with_connector(tower::service_fn(move |uri| open(opener.clone(), uri))).await
            }
            None => endpoint.connect().await,
        }
    }

    /// Returns the opener, unless tonic's own connector will do.
    fn custom(&self) -> Option<transport::Open> {
        (self.tls.is_some() || crate::simulation::current().is_some()).then(|| self.opener())
    }
}

async fn open(opener: transport::Open, uri: Uri) -> io::Result<TokioIo<Box<dyn Io>>> {
    opener(uri).await.map(TokioIo::new)
}

pub struct ClientTls {
    /// Name that the server's certificate must contain; `None` means the host of its address.
    name: Option<ServerName<'static>>,
    /// If false, the client falls back to plain TCP when a server does not speak TLS.
    required: bool,
    config: RwLock<Arc<ClientConfig>>,
    /// Whether to wait until the server has accepted the client certificate. CLI commands wait, so that their errors
    /// can name the cause. Nodes skip this round trip, because the refusing node logs the cause.
    awaits_verdict: bool,
    warnings: Throttle,
}

impl ClientTls {
    /// Creates the TLS client for connections to other nodes, whose certificates must contain `name`.
    pub fn of_node(credentials: &Credentials, name: ServerName<'static>, required: bool) -> anyhow::Result<Arc<Self>> {
        let config = RwLock::new(node_config(credentials)?);
        let warnings = Throttle::new(WARNING_INTERVAL);
        Ok(Arc::new(Self { name: Some(name), required, config, awaits_verdict: false, warnings }))
    }

    /// Creates the TLS client for a CLI command. It trusts `trusted_cas`, and presents `certificate` if one is given.
    pub fn of_operator(
        trusted_cas: RootCertStore,
        certificate: Option<&Credentials>,
        name: Option<ServerName<'static>>,
    ) -> anyhow::Result<Arc<Self>> {
        let config = RwLock::new(client_config(Arc::new(trusted_cas), certificate)?);
        let warnings = Throttle::new(WARNING_INTERVAL);
        Ok(Arc::new(Self { name, required: true, config, awaits_verdict: true, warnings }))
    }

    /// Switches to new credentials. Open connections are not affected.
    pub(super) fn renew(&self, credentials: &Credentials) -> anyhow::Result<()> {
        let config = node_config(credentials)?;
        *self.config.write() = config;
        Ok(())
    }

    pub(super) async fn open(&self, uri: &Uri) -> io::Result<Stream> {
        let host = || uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = self.name.clone().map_or_else(|| ServerName::try_from(host()).map_err(io::Error::other), Ok)?;
        let tcp = open_tcp(uri).await?;
        match self.handshake(name, tcp).await {
            Ok(tls) => Ok(Stream::Tls(Box::new(tls.into()))),
            Err(error) if !self.required && answered_without_tls(&error) => Ok(Stream::Plain(open_tcp(uri).await?)),
            Err(error) => {
                let error = of_handshake(&error, Other::Server);
                if let Some(left_out) = self.warnings.admit(&format!("{uri} {error}")) {
                    tracing::warn!(%uri, %error, left_out, "cannot open a TLS connection");
                }
                Err(error)
            }
        }
    }

    async fn handshake(&self, name: ServerName<'static>, tcp: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = self.config.read().clone();
        let mut tls = TlsConnector::from(config).connect(name, tcp).await?;
        if self.awaits_verdict && tls.get_ref().1.protocol_version() == Some(ProtocolVersion::TLSv1_3) {
            tokio::time::timeout(VERDICT_TIMEOUT, verdict(&mut tls)).await.unwrap_or(Ok(()))?;
        }
        Ok(tls)
    }
}

/// Waits until the server has accepted the client certificate, as shown by a session ticket or application data. In TLS
/// 1.3 a refusal arrives only after the client has finished its handshake, and HTTP/2 would report it as just a closed
/// connection.
async fn verdict(tls: &mut TlsStream<TcpStream>) -> io::Result<()> {
    poll_fn(|context| {
        let read = Pin::new(&mut *tls).poll_fill_buf(context).map_ok(drop);
        match read {
            // The server closed the connection without refusing the certificate. The first use of the connection
            // reports the error.
            Poll::Ready(Err(error)) if answered_without_tls(&error) => Poll::Ready(Ok(())),
            Poll::Pending if tls.get_ref().1.tls13_tickets_received() > 0 => Poll::Ready(Ok(())),
            read => read,
        }
    })
    .await
}

fn node_config(credentials: &Credentials) -> anyhow::Result<Arc<ClientConfig>> {
    let trusted_cas = credentials.trusted_cas.clone().context("no CAs for the nodes' certificates")?;
    client_config(trusted_cas, Some(credentials))
}

fn client_config(
    trusted_cas: Arc<RootCertStore>,
    certificate: Option<&Credentials>,
) -> anyhow::Result<Arc<ClientConfig>> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(trusted_cas);
    let mut config = match certificate {
        Some(own) => builder
            .with_client_auth_cert(own.chain.clone(), own.key.clone_key())
            .map_err(|error| anyhow!("the certificate and the key cannot be used together: {error}"))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}
