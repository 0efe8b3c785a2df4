//! The inside of the `everstep` binary, for its tests and benchmarks. This is no API for other programs: any item may
//! change in any version. Applications use Temporal's SDKs.
//!
//! Each module is a package in `src`, or a part of the package `base`. ARCHITECTURE.md shows how they stand on each other.

pub use everstep_api as api;
pub use everstep_archive as archive;
pub use everstep_auth as auth;
pub use everstep_backup as backup;
pub use everstep_base::{
    audit, client, config, listener, nexus, proto_json, telemetry, tls, token, transport, version,
};
pub use everstep_batches as batches;
pub use everstep_bench as bench;
pub use everstep_chaos as chaos;
pub use everstep_cli as cli;
pub use everstep_cluster as cluster;
pub use everstep_effects as effects;
pub use everstep_matching as matching;
pub use everstep_migration as migration;
pub use everstep_node as node;
pub use everstep_objectstore as objectstore;
pub use everstep_raft as raft;
pub use everstep_reads as reads;
pub use everstep_storage as storage;
pub use everstep_web as web;
