//! Opens the benchmark's gRPC connections to the servers.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use everstep_base::client::{ApiChannel, ApiConnector};
use proto::temporal::api::workflowservice::v1::DescribeNamespaceRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tonic::codec::CompressionEncoding;
use tonic::transport::Endpoint;

use super::options::Options;

pub(super) type Client = WorkflowServiceClient<ApiChannel>;

const MESSAGE_BYTES_MAX: usize = 64 << 20;
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(30);

/// Clients that start workflows, and clients that workers use. With `--style sdk` both share their connections, as in
/// an SDK.
pub(super) struct Clients {
    pub(super) starters: Vec<Client>,
    pub(super) workers: Vec<Client>,
}

impl Clients {
    pub(super) async fn connect(options: &Options) -> anyhow::Result<Self> {
        let starters = clients(options).await?;
        let workers = if options.is_like_sdk() { starters.clone() } else { clients(options).await? };
        Ok(Self { starters, workers })
    }
}

/// Opens `--connections` connections to each address. Neighbors in the result go to different addresses.
async fn clients(options: &Options) -> anyhow::Result<Vec<Client>> {
    let connector = ApiConnector::new(&options.tls, &options.key)?;
    let mut clients = Vec::new();
    for _ in 0..options.connections {
        for address in &options.address {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))
                .map_err(|_| anyhow!("--address: `{address}` is not HOST:PORT"))?
                .tcp_nodelay(true)
                .initial_connection_window_size(16 << 20)
                .connect_timeout(Duration::from_secs(5));
            let channel = connector.connect(&endpoint).await.with_context(|| format!("cannot connect to {address}"))?;
            let mut client = Client::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            if options.gzip || options.is_like_sdk() {
                client = client.send_compressed(CompressionEncoding::Gzip).accept_compressed(CompressionEncoding::Gzip);
            }
            clients.push(client);
        }
    }
    Ok(clients)
}

pub(super) async fn wait_for_namespace(client: &Client, namespace: &str) -> anyhow::Result<()> {
    let begun = std::time::Instant::now();
    loop {
        let request = DescribeNamespaceRequest { namespace: namespace.into(), ..Default::default() };
        match client.clone().describe_namespace(request).await {
            Ok(_) => return Ok(()),
            Err(status) if begun.elapsed() > NAMESPACE_TIMEOUT => {
                bail!("cannot use the namespace `{namespace}`: {}", status.message())
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}
