//! Connection setup for the commands that act as clients of a server: the TLS and API key flags, and the connector.

use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

use crate::boxed;
use crate::tls::{ClientTls, Connector, Files, system_cas, trusted_cas};

/// The `client-name` header of `everstep import` and `everstep export`.
pub const MIGRATION_CLIENT: &str = "everstep-migration";
/// The header with the UUID of the cluster that such a command has first reached, and the error of any other cluster.
pub const CLUSTER_HEADER: &str = "everstep-cluster";
pub const OTHER_CLUSTER: &str =
    "the cluster has been restored, recovered or replaced since this command began; run the command again";
/// The header in which a cluster tells such a command its time, and the command says until when a change may arrive. Both are in
/// nanoseconds since the epoch, by the cluster's clock.
pub const TIME_HEADER: &str = "everstep-time";

/// Flags for connections with TLS.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct TlsFlags {
    /// Connect with TLS, and trust the CA certificates in this file (PEM).
    #[arg(long, value_name = "FILE", env = "EVERSTEP_TLS_CA")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate for mTLS (PEM).
    #[arg(long, value_name = "FILE", env = "EVERSTEP_TLS_CERT", requires = "tls_ca", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert (PEM).
    #[arg(long, value_name = "FILE", env = "EVERSTEP_TLS_KEY", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Name that the server's certificate must contain. Default: `everstep-node` on a peer port, and otherwise the host
    /// in the address.
    #[arg(long, value_name = "NAME", env = "EVERSTEP_TLS_NAME", requires = "tls_ca")]
    pub tls_name: Option<String>,
}

impl TlsFlags {
    /// Returns the connector for these flags. `name` is the name in the server's certificate if no flag gives one.
    pub fn connector(&self, name: Option<&str>) -> anyhow::Result<Connector> {
        let Some(ca) = &self.tls_ca else {
            ensure!(self.tls_cert.is_none(), "--tls-cert needs --tls-ca");
            return Ok(Connector::default());
        };
        self.trusting(trusted_cas(ca)?, name)
    }

    fn trusting(&self, cas: RootCertStore, name: Option<&str>) -> anyhow::Result<Connector> {
        let name = self.tls_name.as_deref().or(name);
        let name =
            name.map(|name| ServerName::try_from(name.to_owned()).map_err(|_| anyhow!("--tls-name: not a name")));
        let own = self.tls_cert.clone().zip(self.tls_key.clone());
        let own = own.map(|(certificate, key)| Files { section: "--tls", certificate, key, trusted_cas: None }.read());
        let tls = ClientTls::of_operator(cas, own.transpose()?.as_ref(), name.transpose()?)?;
        Ok(Connector::new(Some(tls)))
    }
}

/// The API key flag. The environment variable is safer, because other users of the machine can see a process's flags.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct KeyFlag {
    /// API key or token to send with each request.
    #[arg(long, value_name = "KEY", env = "TEMPORAL_API_KEY", hide_env_values = true)]
    pub api_key: Option<String>,
}

/// Opens connections to the API of a server.
#[derive(Clone, Default)]
pub struct ApiConnector {
    connector: Connector,
    authorization: Authorization,
}

/// A connection to the API of a server.
pub type ApiChannel = InterceptedService<Channel, Authorization>;

/// A gRPC interceptor that adds the API key, if there is one, to each request.
#[derive(Clone, Default)]
pub struct Authorization(Option<AsciiMetadataValue>);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

impl ApiConnector {
    pub fn new(tls: &TlsFlags, key: &KeyFlag) -> anyhow::Result<Self> {
        let authorization = key.api_key.as_ref().map(|key| {
            let value = AsciiMetadataValue::try_from(format!("Bearer {}", key.trim()).as_bytes());
            value.map_err(|_| anyhow!("--api-key: contains characters that no key has"))
        });
        Ok(Self { connector: tls.connector(None)?, authorization: Authorization(authorization.transpose()?) })
    }

    /// Like [`Self::new`], but uses TLS even without `--tls-ca`, and then trusts the operating system's CAs.
    pub fn with_tls(tls: &TlsFlags, key: &KeyFlag) -> anyhow::Result<Self> {
        let cas = tls.tls_ca.as_deref().map_or_else(system_cas, trusted_cas)?;
        Ok(Self { connector: tls.trusting(cas, None)?, ..Self::new(&TlsFlags::default(), key)? })
    }

    /// Returns a channel that connects at its first use.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> ApiChannel {
        InterceptedService::new(self.connector.connect_lazy(endpoint), self.authorization.clone())
    }

    #[boxed]
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<ApiChannel, tonic::transport::Error> {
        Ok(InterceptedService::new(self.connector.connect(endpoint).await?, self.authorization.clone()))
    }
}

impl std::fmt::Debug for ApiConnector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ApiConnector").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_sent_as_a_bearer_token_and_never_printed() {
        let key = |key: &str| ApiConnector::new(&TlsFlags::default(), &KeyFlag { api_key: Some(key.into()) });
        let mut connector = key("key-1 \n").expect("a key");
        let sent = connector.authorization.call(Request::new(())).expect("passed on");
        assert_eq!(sent.metadata().get("authorization").expect("set"), "Bearer key-1");
        assert!(!format!("{connector:?}").contains("key-1"));
        assert!(key("a\nb").is_err());
    }
}
