//! Tests a rolling switch of a running cluster to TLS, while clients start workflows.

use std::time::Duration;

use everstep::client::TlsFlags;
use everstep::config::Config;
use everstep::node::Node;
use everstep::tls::{CreatedFiles, create_files};
use futures::future::{join_all, try_join_all};
use proto::everstep::admin::v1::ClusterStatusRequest;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::temporal::api::workflowservice::v1::GetSystemInfoRequest;
use proto::temporal::api::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tokio_util::sync::CancellationToken;
use tonic::transport::Endpoint;

use super::in_process::{configs, starts};

/// Returns a node's configuration with TLS for both the API and the peer port.
fn encrypted(config: &Config, files: &CreatedFiles, required: bool) -> Config {
    let mut config = config.clone();
    let (certificate, key) = files.nodes[config.node_id as usize - 1].clone();
    let ca = Some(files.ca.clone());
    (config.tls.certificate, config.tls.key, config.tls.ca) =
        (Some(certificate.clone()), Some(key.clone()), ca.clone());
    (config.peer_tls.certificate, config.peer_tls.key, config.peer_tls.ca) = (Some(certificate), Some(key), ca);
    (config.tls.required, config.peer_tls.required) = (required, required);
    config
}

/// Restarts each node in turn with TLS, while the other two start workflows. Returns the new configurations.
async fn change_over(nodes: &mut Vec<Node>, configs: &[Config], files: &CreatedFiles, required: bool) -> Vec<Config> {
    let mut changed = Vec::new();
    for (index, config) in configs.iter().enumerate() {
        let leaving = nodes.remove(index);
        let (stop, namespace) = (CancellationToken::new(), nodes[0].namespaces().by_name("default").await);
        let namespace = namespace.expect("it was bootstrapped");
        let load = nodes.iter().map(|node| {
            let name = format!("{required}-{index}-{}", node.router().directory.this_node());
            tokio::spawn(starts(node.router().clone(), namespace.clone(), name, stop.clone()))
        });
        let load = tokio::spawn(join_all(load));
        leaving.shutdown().await;
        let config = encrypted(config, files, required);
        nodes.insert(index, Node::start(config.clone()).await.expect("it takes part again"));
        tokio::time::sleep(Duration::from_millis(500)).await;
        stop.cancel();
        for counted in load.await.expect("the load ends") {
            assert!(counted.expect("no start fails").0 > 0);
        }
        changed.push(config);
    }
    changed
}

/// Returns the command-line TLS flags for a client with this certificate and key.
fn flags(files: &CreatedFiles, (certificate, key): &(std::path::PathBuf, std::path::PathBuf)) -> TlsFlags {
    TlsFlags {
        tls_ca: Some(files.ca.clone()),
        tls_cert: Some(certificate.clone()),
        tls_key: Some(key.clone()),
        tls_name: None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_switches_to_tls_without_a_failed_request() {
    let folder = testkit::tempdir();
    let path = |name: &str| folder.path().join(name);
    let files = create_files(&path("certificates"), 3, &[], "everstep-node").expect("created");
    let plain = configs(folder.path());
    let mut nodes = try_join_all(plain.clone().into_iter().map(Node::start)).await.expect("three nodes start");
    let optional = change_over(&mut nodes, &plain, &files, false).await;
    let required = change_over(&mut nodes, &optional, &files, true).await;

    let api = Endpoint::from_shared(format!("http://{}", nodes[0].api_address())).expect("an address");
    let peer = Endpoint::from_shared(format!("http://{}", required[0].listen.peer)).expect("an address");
    assert!(!answers(api.connect_lazy()).await, "clients without TLS are refused");
    let client = flags(&files, &files.client).connector(None).expect("readable");
    assert!(answers(client.connect_lazy(&api)).await, "a client with a certificate is served");
    let mut operator = AdminClient::new(client.connect_lazy(&peer));
    operator.cluster_status(ClusterStatusRequest {}).await.expect_err("a client's certificate opens no peer port");
    let node = flags(&files, &files.nodes[1]).connector(None).expect("readable");
    let mut operator = AdminClient::new(node.connect_lazy(&peer));
    let status = operator.cluster_status(ClusterStatusRequest {}).await.expect("that of a node does").into_inner();
    assert!(status.nodes.iter().all(|node| node.up), "{status:?}");
    join_all(nodes.into_iter().map(Node::shutdown)).await;
}

async fn answers(channel: tonic::transport::Channel) -> bool {
    WorkflowServiceClient::new(channel).get_system_info(GetSystemInfoRequest {}).await.is_ok()
}
