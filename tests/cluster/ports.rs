//! Picks ports for test nodes whose addresses must be known before they start.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns unused loopback addresses whose ports are below the ephemeral range of outgoing connections.
///
/// No address is returned twice, because the tests of a process run concurrently, and the process id selects the port
/// range, so that test processes started together do not collide. A port is probed by connecting, not by binding: a
/// child process of another test could inherit a bound socket and hold the port for a moment.
pub fn free_addresses() -> impl Iterator<Item = SocketAddr> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let first = 27_000 + (std::process::id() % 45) as u16 * 100;
    let ports = std::iter::repeat_with(move || first + TAKEN.fetch_add(1, Ordering::Relaxed));
    let addresses = ports.take_while(|port| *port < 32_000).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    addresses.filter(|address| TcpStream::connect(address).is_err())
}
