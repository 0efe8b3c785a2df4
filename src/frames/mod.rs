//! Carries gRPC calls between nodes in simple frames (`Frame` in peer.proto). HTTP/2 costs about twice as much for small messages
//! (docs/adr/0008-frames.md). Callers and services are tonic's and do not notice the difference.
//!
//! ```text
//!   client ─► Channel ─► Connection ═══ TCP or TLS ═══ Connection ─► Routes ─► service
//!                └─► tonic's channel ═══ HTTP/2 ═══ tonic's server ─────┘
//! ```
//! The caller begins with a greeting. Nodes that do not know it, and operators' programs, use HTTP/2 on the same port.

mod channel;
mod connection;
mod headers;
mod server;
#[cfg(test)]
mod tests;

use tokio::io::{AsyncRead, AsyncWrite};

pub use channel::{open_tcp, tcp, Channel, Open, Settings};
pub use connection::Connection;
pub use server::serve;

/// First line of both sides.
const GREETING: &[u8; 18] = b"everstep frames 1\n";

/// A connection of any kind.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}
