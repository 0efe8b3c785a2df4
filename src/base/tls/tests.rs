//! Tests handshakes between listeners, nodes and clients.

mod causes;
mod lifetime;

use std::path::Path;

use http::Uri;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;

use super::*;
use crate::listener::Listener;

const PEER_NAME: &str = "everstep-node";

fn peer_name() -> ServerName<'static> {
    ServerName::try_from(PEER_NAME).expect("a name")
}

/// Returns the time a number of days from now, in seconds since the epoch.
fn day(number: i64) -> i64 {
    chrono::Utc::now().timestamp() + number * certificate::DAY
}

fn files(folder: &Path, name: &str) -> Files {
    let file = |ending: &str| folder.join(format!("{name}.{ending}"));
    let trusted_cas = Some(("ca", folder.join("ca.pem")));
    Files { section: "peer_tls", certificate: file("pem"), key: file("key"), trusted_cas }
}

fn ca() -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    create_files(folder.path(), 2, &[], PEER_NAME).expect("created");
    folder
}

fn read(folder: &TempDir, name: &str) -> Credentials {
    files(folder.path(), name).read().expect("readable")
}

/// Starts a TLS listener that replies to each byte with that byte plus one.
async fn listen(server: &Arc<ServerTls>) -> Uri {
    let listener = Listener::bind("test", ([127, 0, 0, 1], 0).into(), 9).await.expect("a port");
    let mut listener = listener.with_tls(Some(server.clone()));
    let address = listener.local_addr().expect("it is bound");
    tokio::spawn(async move {
        loop {
            let (mut connection, _) = listener.next().await;
            tokio::spawn(async move {
                while let Ok(byte) = connection.read_u8().await {
                    connection.write_u8(byte + 1).await?;
                }
                Ok::<_, std::io::Error>(())
            });
        }
    });
    format!("http://{address}").parse().expect("an address")
}

/// Connects as a node and exchanges one byte. Returns whether the connection was encrypted.
async fn call(peer: &ClientTls, to: &Uri) -> Result<bool, std::io::Error> {
    let mut stream = peer.open(to).await?;
    stream.write_u8(1).await?;
    assert_eq!(stream.read_u8().await?, 2);
    Ok(matches!(stream, Stream::Tls(_)))
}

#[tokio::test]
async fn only_nodes_open_a_peer_port() {
    let (ours, theirs) = (ca(), ca());
    let server = ServerTls::new(&read(&ours, "node-1"), Clients::Named(peer_name()), true).expect("usable");
    let address = listen(&server).await;
    let as_caller = |credentials| ClientTls::of_node(&credentials, peer_name(), true).expect("usable");
    assert!(call(&as_caller(read(&ours, "node-2")), &address).await.expect("a node"));
    assert!(call(&as_caller(read(&ours, "client")), &address).await.is_err(), "the same CA, but no node");
    assert!(call(&as_caller(read(&theirs, "node-2")), &address).await.is_err(), "a node of another cluster");
    let mut plain = TcpStream::connect(address.authority().expect("an address").as_str()).await.expect("it connects");
    plain.write_u8(1).await.expect("sent");
    assert!(plain.read_u8().await.is_err(), "it does not use TLS");
}

#[tokio::test]
async fn nodes_without_tls_are_reached_until_it_is_required() {
    let folder = ca();
    let credentials = read(&folder, "node-1");
    let optional = ServerTls::new(&credentials, Clients::Named(peer_name()), false).expect("usable");
    let address = listen(&optional).await;
    let mut plain = TcpStream::connect(address.authority().expect("an address").as_str()).await.expect("it connects");
    plain.write_u8(7).await.expect("sent");
    assert_eq!(plain.read_u8().await.expect("answered"), 8);
    let peer = |required| ClientTls::of_node(&credentials, peer_name(), required).expect("usable");
    assert!(call(&peer(false), &address).await.expect("encrypted where both can"));

    let old = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let old_address: Uri = format!("http://{}", old.local_addr().expect("bound")).parse().expect("an address");
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = old.accept().await {
            // A server for HTTP/2 without TLS closes the connection after a handshake record.
            match connection.read_u8().await {
                Ok(1) => connection.write_u8(2).await.expect("sent"),
                _ => drop(connection),
            }
        }
    });
    assert!(!call(&peer(false), &old_address).await.expect("reached without TLS"));
    assert!(call(&peer(true), &old_address).await.is_err());
}

#[tokio::test]
async fn renewed_certificates_are_used_by_new_connections() {
    let (before, after) = (ca(), ca());
    let credentials = read(&before, "node-1");
    let server = ServerTls::new(&credentials, Clients::Named(peer_name()), true).expect("usable");
    let peer = ClientTls::of_node(&credentials, peer_name(), true).expect("usable");
    let address = listen(&server).await;
    let mut open = peer.open(&address).await.expect("connected");
    server.renew(&read(&after, "node-1")).expect("usable");
    assert!(call(&peer, &address).await.is_err(), "the old CA has no say any more");
    peer.renew(&read(&after, "node-2")).expect("usable");
    assert!(call(&peer, &address).await.expect("the new pair fits"));
    open.write_u8(1).await.expect("the old connection goes on");
    assert_eq!(open.read_u8().await.expect("answered"), 2);
}

#[tokio::test]
async fn certificates_are_issued_again_by_the_same_ca() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    create_files(&folder.path().join("tls"), 2, &["10.1.2.3".into(), "orders.example.com".into()], "everstep-node")
        .expect("created");
    let folder = folder.path().join("tls");
    let before = fs_err::read(folder.join("node-2.pem")).expect("readable");
    let client = ClientTls::of_node(&files(&folder, "node-1").read().expect("readable"), peer_name(), true);
    Folder::new(&folder, PEER_NAME).renew(&[]).expect("issued");
    assert_ne!(fs_err::read(folder.join("node-2.pem")).expect("readable"), before);
    let hosts = files(&folder, "node-2").read().expect("readable").own.hosts;
    assert_eq!(hosts, ["10.1.2.3", "127.0.0.1", "::1", "everstep-node", "localhost", "orders.example.com"]);
    let server = ServerTls::new(&files(&folder, "node-2").read().expect("readable"), Clients::Named(peer_name()), true);
    let address = listen(&server.expect("usable")).await;
    assert!(call(&client.expect("usable"), &address).await.expect("old and new certificates fit together"));
}

#[test]
fn errors_name_the_file_and_the_mistake() {
    let folder = ca();
    let path = |name: &str| folder.path().join(name);
    let refused = |change: &dyn Fn(&mut Files)| {
        let mut files = files(folder.path(), "node-1");
        change(&mut files);
        format!("{:#}", files.read().expect_err("refused"))
    };
    let missing = refused(&|files| files.certificate = path("gone.pem"));
    assert!(missing.starts_with("peer_tls.certificate: ") && missing.contains("gone.pem"), "{missing}");
    let swapped = refused(&|files| files.certificate = path("node-1.key"));
    assert!(swapped.ends_with("node-1.key: contains no certificate in PEM form"), "{swapped}");
    let no_key = refused(&|files| files.key = path("node-1.pem"));
    assert!(no_key.contains("peer_tls.key: ") && no_key.contains("contains no private key"), "{no_key}");
    let mut marked = b"\xef\xbb\xbf".to_vec();
    marked.extend(fs_err::read(path("node-1.pem")).expect("readable").iter().flat_map(|byte| match byte {
        b'\n' => b"\r\n".to_vec(),
        other => vec![*other],
    }));
    fs_err::write(path("windows.pem"), marked).expect("written");
    let mut windows = files(folder.path(), "node-1");
    windows.certificate = path("windows.pem");
    windows.read().expect("a Windows editor changes nothing");
}

#[test]
fn a_certificate_and_the_key_of_another_are_refused() {
    let folder = ca();
    let mut mixed = files(folder.path(), "node-1");
    mixed.key = folder.path().join("node-2.key");
    let why = ServerTls::new(&mixed.read().expect("readable"), Clients::Anyone, true).err().expect("refused");
    assert!(why.to_string().contains("cannot be used together"), "{why:#}");
}
