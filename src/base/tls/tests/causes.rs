//! Tests that the explanation of a failed connection names the TLS mistake, whichever side made it.

use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_client::HealthClient;
use tonic::transport::Endpoint;

use super::*;
use crate::client::TlsFlags;

/// Calls a port as a CLI command does, once with an eager and once with a lazy connection. Returns both error
/// explanations.
async fn explanations(address: &Uri, flags: &TlsFlags) -> [String; 2] {
    let (connector, endpoint) = (flags.connector(Some(PEER_NAME)).expect("usable"), Endpoint::from(address.clone()));
    let call = async |channel| {
        explain(&HealthClient::new(channel).check(HealthCheckRequest::default()).await.expect_err("refused"))
    };
    let at_once = match connector.connect(&endpoint).await {
        Ok(channel) => call(channel).await,
        Err(error) => explain(&error),
    };
    [at_once, call(connector.connect_lazy(&endpoint)).await].map(Option::unwrap_or_default)
}

fn flags(trusted: &TempDir, own: Option<(&TempDir, &str)>) -> TlsFlags {
    let own = own.map(|(folder, name)| files(folder.path(), name));
    let (tls_cert, tls_key) = own.map(|files| (files.certificate, files.key)).unzip();
    TlsFlags { tls_ca: Some(trusted.path().join("ca.pem")), tls_cert, tls_key, tls_name: None }
}

async fn peer_port(folder: &TempDir) -> Uri {
    listen(&ServerTls::new(&read(folder, "node-1"), Clients::Named(peer_name()), true).expect("usable")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_mistake_is_named() {
    let (ours, theirs, expired) = (ca(), ca(), tempfile::tempdir().expect("a folder"));
    Folder::new(expired.path(), PEER_NAME).at(day(-830)).create(1, &[]).expect("created");
    let (port, expired_port) = (peer_port(&ours).await, peer_port(&expired).await);
    Folder::new(expired.path(), PEER_NAME).add_node(2, &[]).expect("added");
    let current = ServerTls::new(&read(&expired, "node-2"), Clients::Named(peer_name()), true).expect("usable");
    let current_port = listen(&current).await;
    let named = TlsFlags { tls_name: Some("orders.test".into()), ..flags(&ours, Some((&ours, "node-2"))) };
    let cases = [
        (&port, flags(&theirs, None), "the certificate of the server is from an unknown CA"),
        (&expired_port, flags(&expired, None), "the certificate of the server expired at 20"),
        (&port, named, "the certificate of the server lacks the name orders.test"),
        (&port, flags(&ours, None), "the server demands a client certificate"),
        (&port, flags(&ours, Some((&ours, "client"))), "the server refuses our certificate: it is not that of a node"),
        (&port, flags(&ours, Some((&theirs, "node-1"))), "the server refuses our certificate: it is from a CA"),
        (
            &current_port,
            flags(&expired, Some((&expired, "node-1"))),
            "the server refuses our certificate: it has expired",
        ),
        (&port, TlsFlags::default(), "the server closed the connection: it expects TLS (--tls-ca)"),
    ];
    // A refusal races with the client's first request.
    for (address, flags, expected) in cases.iter().cycle().take(10 * cases.len()) {
        for found in explanations(address, flags).await {
            assert!(found.starts_with(expected), "{expected:?}: {found:?}");
        }
    }
    assert_eq!(explain(&tonic::Status::not_found("an answer of the server")), None);
}

#[tokio::test]
async fn a_port_without_tls_is_named() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = format!("http://{}", listener.local_addr().expect("bound")).parse().expect("an address");
    tokio::spawn(async move { axum::serve(listener, axum::Router::new()).await });
    for found in explanations(&address, &flags(&ca(), None)).await {
        assert!(found.starts_with("the server does not answer with TLS"), "{found}");
    }
}
