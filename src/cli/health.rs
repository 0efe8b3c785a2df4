//! `everstep health`: asks a node's gRPC health service.

use std::time::Duration;

use anyhow::{Context, ensure};
use everstep_base::client::{ApiConnector, KeyFlag, TlsFlags};
use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::health_client::HealthClient;
use tonic::transport::Endpoint;

const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(super) struct Args {
    /// Address of the node's gRPC API.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7233")]
    address: String,
    #[command(flatten)]
    tls: TlsFlags,
}

pub(super) async fn run(Args { address, tls }: Args) -> anyhow::Result<()> {
    let asked = async {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let channel = ApiConnector::new(&tls, &KeyFlag { api_key: None })?.connect(&endpoint).await?;
        anyhow::Ok(HealthClient::new(channel).check(HealthCheckRequest::default()).await?.get_ref().status())
    };
    let answer = tokio::time::timeout(TIMEOUT, asked).await.with_context(|| format!("{address} does not answer"))?;
    let status = answer.map_err(|error| anyhow::anyhow!("cannot ask {address}: {}", error.root_cause()))?;
    ensure!(status == ServingStatus::Serving, "{address} is not serving");
    super::print("SERVING\n")
}
