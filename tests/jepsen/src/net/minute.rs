//! A proxy with an idle timeout, like many corporate proxies: it closes a connection that has been silent for a while.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

pub struct ImpatientProxy {
    pub address: SocketAddr,
    task: JoinHandle<()>,
}

impl Drop for ImpatientProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ImpatientProxy {
    /// Passes one connection on to `target`.
    pub async fn start(target: SocketAddr, silence_max: Duration) -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let task = tokio::spawn(async move {
            let Ok((client, _)) = listener.accept().await else { return };
            if let Ok(server) = TcpStream::connect(target).await {
                pass(client, server, silence_max).await;
            }
        });
        Ok(Self { address, task })
    }
}

/// Forwards both directions until either side closes, or the server is silent for `silence_max`.
async fn pass(mut client: TcpStream, mut server: TcpStream, silence_max: Duration) {
    let (mut asked, mut answered) = ([0; 16 << 10], [0; 16 << 10]);
    loop {
        let written = tokio::select! {
            read = client.read(&mut asked) => match read {
                Ok(1..) => server.write_all(&asked[..read.unwrap_or_default()]).await,
                Ok(0) | Err(_) => return,
            },
            read = server.read(&mut answered) => match read {
                Ok(1..) => client.write_all(&answered[..read.unwrap_or_default()]).await,
                Ok(0) | Err(_) => return,
            },
            () = tokio::time::sleep(silence_max) => return,
        };
        if written.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn active_connections_stay_open_and_idle_connections_are_closed() {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let target = server.local_addr().expect("its address");
        let proxy = ImpatientProxy::start(target, Duration::from_millis(300)).await.expect("it listens");
        let mut client = TcpStream::connect(proxy.address).await.expect("it accepts");
        let (mut accepted, _) = server.accept().await.expect("it passes on");
        let mut byte = [0; 1];
        for _ in 0..3 {
            client.write_all(b"a").await.expect("open");
            accepted.read_exact(&mut byte).await.expect("it arrives");
        }
        assert_eq!(client.read(&mut byte).await.expect("closed, not reset"), 0);
    }
}
