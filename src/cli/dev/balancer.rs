//! The TCP load balancer of `everstep dev`: forwards connections to live nodes, round robin. When a node dies, its
//! connections are closed at once, so that clients reconnect to another node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::io::{AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::fleet::{Fleet, PortKind};

const CONNECTIONS_MAX: usize = 4096;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new connection waits for a live node before it is closed.
const NO_NODE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);

pub(super) async fn listen(key: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.with_context(|| format!("{key}: cannot listen on {address}"))
}

/// Accepts connections until `stop` is cancelled. Connections beyond the limit wait in the kernel's accept queue.
pub(super) async fn run(listener: TcpListener, kind: PortKind, fleet: Arc<Fleet>, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        match accepted {
            Ok((client, _)) => {
                let (fleet, stop) = (Arc::clone(&fleet), stop.clone());
                tokio::spawn(async move {
                    stop.run_until_cancelled(forward(client, kind, &fleet)).await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn forward(client: TcpStream, kind: PortKind, fleet: &Fleet) {
    let Some((backend, alive)) = connect(kind, fleet).await else { return };
    alive.run_until_cancelled(exchange(client, backend)).await;
}

async fn connect(kind: PortKind, fleet: &Fleet) -> Option<(TcpStream, CancellationToken)> {
    let deadline = Instant::now() + NO_NODE_TIMEOUT;
    while Instant::now() < deadline {
        for (address, alive) in fleet.candidates(kind) {
            let attempt = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
            if let Ok(Ok(backend)) = attempt {
                return Some((backend, alive));
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    None
}

/// Copies bytes in both directions until the node closes the connection. A client that closes only its sending half
/// still gets its response.
async fn exchange(mut client: TcpStream, mut backend: TcpStream) {
    let _ = client.set_nodelay(true);
    let _ = backend.set_nodelay(true);
    let (mut from_client, mut to_client) = client.split();
    let (mut from_backend, mut to_backend) = backend.split();
    let upwards = async {
        if copy(&mut from_client, &mut to_backend).await.is_ok() && to_backend.shutdown().await.is_ok() {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = upwards => {}
        _ = copy(&mut from_backend, &mut to_client) => {
            let _ = to_client.shutdown().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use everstep_base::config::Config;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::dev::layout::Layout;
    use crate::dev::{FrontPorts, Plan};

    fn fleet() -> Arc<Fleet> {
        let ip = Ipv4Addr::LOCALHOST.into();
        let ports = FrontPorts { ip, web_ip: ip, api: 1, web: None, http: None, admin: None, metrics: None };
        let config = Config::default();
        let plan = Plan {
            nodes: 2,
            directory: None,
            ports,
            config,
            geography: Default::default(),
            restart: true,
            tls: false,
            warnings: Vec::new(),
        };
        Arc::new(Fleet::new(Layout::prepare(&plan).expect("prepared")))
    }

    async fn backend(fleet: &Fleet, index: usize) -> TcpListener {
        let node = &fleet.layout().state.nodes[index];
        TcpListener::bind(node.api).await.expect("the node's port is free")
    }

    #[tokio::test]
    async fn connections_go_to_a_live_node_and_close_when_it_dies() {
        let fleet = fleet();
        let stop = CancellationToken::new();
        let front = listen("test", SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await.expect("a free port");
        let address = front.local_addr().expect("bound");
        tokio::spawn(run(front, PortKind::Api, Arc::clone(&fleet), stop.clone()));
        // Node 1 is registered as alive but refuses connections; node 2 accepts them.
        let second = backend(&fleet, 1).await;
        fleet.started(1, None, 0);
        let alive = fleet.started(2, None, 0);
        fleet.serving(2, &alive);

        for _ in 0..2 {
            let mut client = TcpStream::connect(address).await.expect("connected");
            client.write_all(b"ping").await.expect("sent");
            let (mut served, _) = second.accept().await.expect("passed on");
            let mut bytes = [0; 4];
            served.read_exact(&mut bytes).await.expect("received");
            served.write_all(b"pong").await.expect("answered");
            client.read_exact(&mut bytes).await.expect("received");
            assert_eq!(&bytes, b"pong");
            if fleet.candidates(PortKind::Api).len() == 2 {
                fleet.ended(1, 0);
                continue;
            }
            fleet.ended(2, 0);
            assert_eq!(client.read(&mut bytes).await.unwrap_or(0), 0, "closed when the node died");
        }
        assert!(fleet.candidates(PortKind::Api).is_empty());
        stop.cancel();
    }
}
