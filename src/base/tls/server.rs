//! The server side of TLS: accepts connections with the current certificate.

use std::io;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use parking_lot::RwLock;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};

use super::cause::{Other, of_handshake};
use super::{Credentials, Stream, provider};

/// First byte of a TLS connection: a handshake record.
const HANDSHAKE: u8 = 0x16;

/// Which certificate a client must present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Clients {
    /// No client certificate is requested.
    Anyone,
    /// A certificate from the configured CAs. Unless `required`, a client may also connect without a certificate.
    Certified { required: bool },
    /// A certificate from the configured CAs that contains this DNS name, as on the peer port.
    Named(ServerName<'static>),
}

pub struct ServerTls {
    clients: Clients,
    /// If false, plain TCP connections are accepted too.
    required: bool,
    config: RwLock<Arc<ServerConfig>>,
}

impl ServerTls {
    pub fn new(credentials: &Credentials, clients: Clients, required: bool) -> anyhow::Result<Arc<Self>> {
        let config = server_config(credentials, &clients)?;
        Ok(Arc::new(Self { clients, required, config: RwLock::new(config) }))
    }

    /// Returns true if clients need TLS.
    pub fn is_required(&self) -> bool {
        self.required
    }

    /// Switches to new credentials. Open connections are not affected.
    pub(super) fn renew(&self, credentials: &Credentials) -> anyhow::Result<()> {
        let config = server_config(credentials, &self.clients)?;
        *self.config.write() = config;
        Ok(())
    }

    /// Completes the TLS handshake of a new connection. Can be cancelled. Returns `None` if the client disconnects
    /// without sending anything, as port probes do.
    pub async fn accept(&self, tcp: TcpStream) -> io::Result<Option<Stream>> {
        let mut first = [0];
        if !matches!(tcp.peek(&mut first).await, Ok(1)) {
            return Ok(None);
        }
        if first[0] != HANDSHAKE {
            let refused = || io::Error::new(io::ErrorKind::InvalidData, "the client does not use TLS");
            return if self.required { Err(refused()) } else { Ok(Some(Stream::Plain(tcp))) };
        }
        let config = self.config.read().clone();
        let tls = TlsAcceptor::from(config).accept(tcp).await.map_err(|error| of_handshake(&error, Other::Client))?;
        Ok(Some(Stream::Tls(Box::new(tls.into()))))
    }
}

fn server_config(credentials: &Credentials, clients: &Clients) -> anyhow::Result<Arc<ServerConfig>> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let builder = match clients {
        Clients::Anyone => builder.with_no_client_auth(),
        Clients::Certified { .. } | Clients::Named(_) => {
            let trusted_cas = credentials.trusted_cas.clone().context("no CAs for the clients' certificates")?;
            let mut verifier = WebPkiClientVerifier::builder_with_provider(trusted_cas, provider());
            if *clients == (Clients::Certified { required: false }) {
                verifier = verifier.allow_unauthenticated();
            }
            let verifier = verifier.build()?;
            builder.with_client_cert_verifier(match clients {
                Clients::Named(name) => Arc::new(NodesOnly { chains: verifier, name: name.clone() }),
                _ => verifier,
            })
        }
    };
    let config = builder.with_single_cert(credentials.chain.clone(), credentials.key.clone_key());
    let mut config = config.map_err(|error| anyhow!("the certificate and the key cannot be used together: {error}"))?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

pub(super) fn has_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate).is_ok_and(|parsed| verify_server_name(&parsed, name).is_ok())
}

/// A client certificate verifier that also requires the nodes' shared DNS name. The check is part of the handshake, so
/// that a refused client gets a TLS alert.
#[derive(Debug)]
struct NodesOnly {
    chains: Arc<dyn ClientCertVerifier>,
    name: ServerName<'static>,
}

impl ClientCertVerifier for NodesOnly {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.chains.verify_client_cert(certificate, intermediates, now)?;
        match has_name(certificate, &self.name) {
            true => Ok(verified),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
