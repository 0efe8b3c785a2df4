//! What the server's packages share: settings, logs and metrics, TLS, connections, clocks and encodings. Nothing here
//! knows of storage, Raft or the cluster.

pub mod abridge;
pub mod audit;
pub mod blocking;
pub mod client;
pub mod clock;
pub mod config;
pub mod http_client;
pub mod http_json;
pub mod kept;
pub mod listener;
pub mod nexus;
pub mod output;
pub mod panics;
pub mod periodic;
pub mod platform;
pub mod proto_json;
pub mod quorum;
pub mod rate_limit;
pub mod simulation;
pub mod storage_location;
pub mod telemetry;
pub mod tls;
pub mod token;
pub mod transport;
pub mod version;

pub use boxed::boxed;
