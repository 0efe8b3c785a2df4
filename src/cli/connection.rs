//! The flags of commands that call the API of any node about one namespace.

use std::time::Duration;

use anyhow::anyhow;
use everstep_base::client::{ApiChannel, ApiConnector, KeyFlag, TlsFlags};
use tonic::transport::Endpoint;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(super) struct Connection {
    /// Name of the namespace.
    #[arg(long, short, value_name = "NAME", env = "TEMPORAL_NAMESPACE", default_value = "default")]
    pub(super) namespace: String,
    /// Address of a node's gRPC API.
    #[arg(long, value_name = "HOST:PORT", env = "TEMPORAL_ADDRESS", default_value = "127.0.0.1:7233")]
    address: String,
    #[command(flatten)]
    tls: TlsFlags,
    #[command(flatten)]
    api_key: KeyFlag,
}

impl Connection {
    /// Returns a channel whose calls have this timeout.
    pub(super) async fn open(&self, timeout: Duration) -> anyhow::Result<ApiChannel> {
        let connect = async {
            let endpoint = Endpoint::from_shared(format!("http://{}", self.address))?
                .connect_timeout(CONNECT_TIMEOUT)
                .timeout(timeout);
            anyhow::Ok(ApiConnector::new(&self.tls, &self.api_key)?.connect(&endpoint).await?)
        };
        connect.await.map_err(|error| anyhow!("cannot connect to {}: {}", self.address, error.root_cause()))
    }
}
