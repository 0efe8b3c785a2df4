//! The Nexus protocol over HTTP: conversions between its requests and responses and Temporal's messages.
//!
//! Inside Everstep a request is Temporal's `nexus.v1.Request`, and whatever comes of it is a [`Reply`]. So callers and
//! handlers need not know whether the other side is a workflow, a worker or an HTTP peer.
//!
//! This folder opens no socket and stores nothing.

pub mod client;
pub mod content;
pub mod failure;
pub mod headers;
pub mod links;
pub mod server;

use proto::everstep::nexus::v1::{Outcome, Reply, outcome, reply};
use proto::temporal::api::failure::v1::Failure;

/// The callback URL of operations whose handler runs in the same cluster.
pub const SYSTEM_CALLBACK: &str = "temporal://system";

pub fn reply(kind: reply::Kind) -> Reply {
    Reply { kind: Some(kind), ..Default::default() }
}

/// Returns the reply to a request that has failed.
pub fn error(failure: Failure) -> Reply {
    reply(reply::Kind::Error(failure))
}

pub fn outcome(kind: outcome::Kind) -> Outcome {
    Outcome { kind: Some(kind) }
}
