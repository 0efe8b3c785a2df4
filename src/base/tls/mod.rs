//! TLS and mTLS on a node's ports, and on its connections to other nodes.
//!
//! ```text
//! files ─► Section ─┬─► ServerTls ─► Listener: accepts connections
//!    ▲              └─► ClientTls ─► Connector: opens connections to other nodes
//!    ├── reload: checks the files every 10 seconds; new connections use changed files
//!    └── Folder: `everstep tls` writes them, with a CA of its own
//! ```
//! Nodes verify each other by a DNS name that all node certificates share (`peer_tls.name`), not by address. So the
//! peer port refuses a client's certificate even if the same CA signed it, and a node can change its address without
//! a new certificate.

mod ca;
mod cause;
mod certificate;
mod client;
mod credentials;
mod folder;
mod reload;
mod section;
mod server;
mod stream;

use std::sync::Arc;

pub use cause::explain;
pub use certificate::date;
pub use client::{ClientTls, Connector};
pub use credentials::{Credentials, Files, system_cas, trusted_cas};
pub use folder::{CreatedFiles, Folder, Issued, create_files};
pub use reload::keep_current;
pub use section::Section;
pub use server::{Clients, ServerTls};
pub use stream::Stream;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but the alternative adds a large C library to every build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

#[cfg(test)]
mod tests;
