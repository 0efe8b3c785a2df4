//! Asks an existing cluster to admit this new node. The response lists all nodes; the node learns everything else from
//! the system shard's log.

use std::time::Duration;

use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{JoinNodeRequest, JoinNodeResponse};
use statemachine::Format;
use tokio::time::sleep;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::Server;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Tries the addresses in turn until a member admits this node. If a member refuses the node, returns the reason as an error.
pub(crate) async fn join(server: &Server, cluster_id: &str, addresses: &[String]) -> Result<JoinNodeResponse, String> {
    let node = &server.metadata.node;
    let request = JoinNodeRequest {
        cluster_id: cluster_id.into(),
        node_id: node.node_id,
        peer_address: node.peer_address.clone(),
        api_address: node.api_address.clone(),
        web_address: node.web_address.clone(),
        incarnation: server.metadata.incarnation.clone(),
        location: node.location.clone(),
        format: Format::NEWEST.number(),
    };
    tracing::info!(node = node.node_id, ?addresses, "asking to join the cluster");
    loop {
        for address in addresses {
            match ask(server, address, request.clone()).await {
                Ok(joined) => {
                    let nodes = joined.nodes.iter().map(|node| (node.node_id, node.peer_address.clone()));
                    server.directory.peers.learn(nodes.collect());
                    tracing::info!(node = node.node_id, "the cluster admitted this node; catching up");
                    return Ok(joined);
                }
                Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument) => {
                    return Err(status.message().to_owned());
                }
                Err(status) => tracing::info!(address, why = status.message(), "cannot join yet; retrying"),
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn ask(server: &Server, address: &str, request: JoinNodeRequest) -> Result<JoinNodeResponse, tonic::Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(CALL_TIMEOUT);
    let channel = server.directory.peers.connector().connect(&endpoint).await;
    let channel = channel.map_err(|_| tonic::Status::unavailable("no connection"))?;
    Ok(AdminClient::new(channel).join_node(request).await?.into_inner())
}
