//! What the Rust tests share: free ports, data directories, and waiting for a condition.

use std::cell::RefCell;
use std::fmt::Debug;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

/// Below the ephemeral range of outgoing connections, and below the ports that `everstep dev` picks for its nodes.
const PORTS: Range<u16> = 12_000..16_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns an unused loopback address, for a node whose address must be known before it starts.
///
/// No other test gets the address while this process lives, even if the node is down: the process holds the UDP port
/// of the same number. The TCP port is probed by connecting, not by binding, because a child process of another test
/// could inherit a bound socket and hold the port for a moment.
pub fn free_address() -> SocketAddr {
    // Tests begin at different ports, so that none meets the last requests of the test before it.
    let first = std::process::id() as usize * 16 % PORTS.len();
    let ports = PORTS.cycle().skip(first).take(PORTS.len());
    let mut addresses = ports.map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let claim = |address: &SocketAddr| UdpSocket::bind(address).map(std::mem::forget).is_ok();
    addresses.find(|address| claim(address) && TcpStream::connect(address).is_err()).expect("there are free ports")
}

pub type TempDir = Arc<tempfile::TempDir>;

/// Returns a directory that lasts until the test's thread ends, and so longer than its runtime. A node's tasks run as long as
/// that, and end the process if a file cannot be created.
pub fn tempdir() -> TempDir {
    thread_local!(static KEPT: RefCell<Vec<TempDir>> = const { RefCell::new(Vec::new()) });
    let directory = Arc::new(tempfile::tempdir().expect("a temporary directory"));
    KEPT.with_borrow_mut(|kept| kept.push(directory.clone()));
    directory
}

/// Repeats `attempt` until it succeeds. After `patience`, panics with `what` and the last error.
pub async fn until_ok<T, E: Debug>(
    what: &str,
    patience: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let mut last = None;
    let attempts = async {
        loop {
            match attempt().await {
                Ok(found) => return found,
                Err(error) => last = Some(error),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let found = timeout(patience, attempts).await;
    found.unwrap_or_else(|_| panic!("not within {patience:?}: {what}\nlast seen: {last:#?}"))
}

/// Reads a value until it is as `wanted`, and returns it.
pub async fn until_seen<T: Debug>(
    what: &str,
    patience: Duration,
    mut read: impl AsyncFnMut() -> T,
    wanted: impl Fn(&T) -> bool,
) -> T {
    until_ok(what, patience, async || match read().await {
        seen if wanted(&seen) => Ok(seen),
        seen => Err(seen),
    })
    .await
}

/// Waits until a condition holds.
pub async fn until(what: &str, patience: Duration, holds: impl AsyncFnMut() -> bool) {
    until_seen(what, patience, holds, |holds| *holds).await;
}
