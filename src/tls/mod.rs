//! TLS on the ports of a node, and on its connections to other nodes.
//!
//! ```text
//! files ─► Section ─┬─► ServerTls ─► Listener: accepts connections
//!    ▲              └─► ClientTls ─► Connector: opens connections to other nodes
//!    ├── reload: reads changed files, new connections use them
//!    └── Folder: `everstep tls` writes them, with an CA of its own
//! ```
//! A certificate between nodes must contain the name that all nodes of the cluster share (`peer_tls.name`). So the certificate of a
//! client opens no peer port, even if the same CA has signed it, and a node may change its address.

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

pub use cause::explain;
pub use certificate::date;
pub use client::{ClientTls, Connector};
pub use credentials::{cas, Credentials, Files};
pub use folder::{create_files, CreatedFiles, Folder, Issued};
pub use reload::keep_current;
pub use section::Section;
pub use server::{Clients, ServerTls};
pub use stream::Stream;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{ring, CryptoProvider};

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

#[cfg(test)]
mod tests;
