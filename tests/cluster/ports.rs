//! Ports for nodes that are told where to listen.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns addresses at which nobody listens, below the range of ports that the system gives to outgoing connections.
/// No address is returned twice, as the tests of a process run at the same time; processes started together have
/// different ranges. They are not bound here: a process started by another test could inherit the socket and keep the
/// port for a moment.
pub fn free_addresses() -> impl Iterator<Item = SocketAddr> {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let first = 27_000 + (std::process::id() % 45) as u16 * 100;
    let ports = std::iter::repeat_with(move || first + TAKEN.fetch_add(1, Ordering::Relaxed));
    let addresses = ports.take_while(|port| *port < 32_000).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    addresses.filter(|address| TcpStream::connect(address).is_err())
}
