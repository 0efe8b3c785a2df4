//! A TCP load balancer, as many deployments have: it passes each connection to the first node that accepts it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Connect timeout, after which the balancer tries the next node.
const TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the addresses to try for a new connection, in order of preference.
pub type Targets = Arc<dyn Fn() -> Vec<SocketAddr> + Send + Sync>;

pub struct Balancer {
    pub address: SocketAddr,
    task: JoinHandle<()>,
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Balancer {
    pub async fn start(targets: Targets) -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        Ok(Self { address, task: tokio::spawn(accept(listener, targets)) })
    }
}

async fn accept(listener: TcpListener, targets: Targets) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(connection(stream, targets()));
                }
                Err(_) => sleep(Duration::from_millis(10)).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Forwards a client's connection, or closes it if no node accepts it.
async fn connection(mut from: TcpStream, targets: Vec<SocketAddr>) {
    for target in targets {
        if let Ok(Ok(mut to)) = timeout(TIMEOUT, TcpStream::connect(target)).await {
            from.set_nodelay(true).ok();
            to.set_nodelay(true).ok();
            copy_bidirectional(&mut from, &mut to).await.ok();
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_connection_goes_to_the_first_target_that_accepts_it() {
        let gone = TcpListener::bind("127.0.0.1:0").await.expect("a port").local_addr().expect("an address");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let there = listener.local_addr().expect("an address");
        let balancer = Balancer::start(Arc::new(move || vec![gone, there])).await.expect("starts");
        let mut client = TcpStream::connect(balancer.address).await.expect("connects");
        client.write_all(b"hello").await.expect("is written");
        let (mut server, _) = listener.accept().await.expect("comes");
        let mut read = [0; 5];
        server.read_exact(&mut read).await.expect("arrives");
        assert_eq!(&read, b"hello");
    }
}
