//! Public API: Temporal's gRPC services. A handler decodes a call, finds its namespace, checks the fields, and then proposes an
//! op or reads. Every decision that depends on stored state belongs to the core.
//!
//! ```text
//!   connection ─► metrics ─► interceptor ─► fast lane ─► WorkflowService ─► handler ─► validate ─┬─► Router::propose
//!                                             └► routes ─► OperatorService                       ├─► Router::read ─► reads
//!                                                     └─► health, reflection                     └─► Matching::poll, query
//!   authorization: the interceptor asks for the caller, a handler for the role in its namespace
//!   Reject, RouteError, Fault ─► errors ─► gRPC status with Temporal's detail
//! ```
//!
//! This folder writes no rows, keeps no durable state, and finds shards only through the router. Its tokens are authenticated and
//! valid in one namespace only.

mod admission;
mod authorization;
mod backlog_history;
pub mod call;
mod compression;
mod connections;
mod errors;
mod frontend;
mod gathered_writes;
mod health;
mod interceptor;
mod memory;
mod operator_service;
mod quotas;
mod refused_change;
pub mod search_attributes;
mod searches;
mod serve;
mod server;
mod stored_usage;
pub mod token;
pub mod validate;
pub mod versions;
pub mod workflow_service;

pub use backlog_history::BacklogHistory;
pub use frontend::{ApiParts, Frontend};
pub use memory::Memory;
pub use operator_service::OperatorService;
pub use server::serve;
pub use workflow_service::WorkflowService;
