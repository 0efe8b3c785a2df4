//! The Everstep server: storage and Raft at the bottom, the API and the web UI on top, wired together by `node`. See
//! ARCHITECTURE.md.

pub mod api;
pub mod audit;
pub mod auth;
pub mod backup;
pub mod batches;
pub mod bench;
pub mod chaos;
pub mod cli;
pub mod client;
pub mod cluster;
pub mod config;
pub mod effects;
mod http_client;
pub mod listener;
pub mod matching;
pub mod migration;
pub mod nexus;
pub mod node;
mod output;
mod panics;
mod periodic;
pub mod proto_json;
pub mod raft;
mod rate_limit;
pub mod reads;
pub mod storage;
pub mod telemetry;
pub mod tls;
pub mod token;
pub mod transport;
pub mod version;
pub mod web;
