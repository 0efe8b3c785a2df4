//! The public API: Temporal's gRPC services. A handler looks up the request's namespace, validates the fields, and then
//! proposes an op or reads from a replica. Every decision that depends on stored state belongs to the state machine.
//!
//! ```text
//! connection ─► metrics ─► interceptor ─► memory ─► WorkflowService ─► handler ─► validate ─┬─► Router::propose
//!                                           ├─► OperatorService, MigrationService           ├─► Router::read ─► reads
//!                                           └─► health, reflection                          └─► Matching::poll, query
//! authorization: the interceptor authenticates the caller, the handler checks the caller's role in the namespace
//! Reject, RouteError, Fault ─► errors ─► gRPC status with Temporal's detail
//! ```
//!
//! `http` converts requests with JSON bodies to gRPC, and sends them the same way.
//!
//! Three modules protect the node from overload: `quotas` limits request rates and long polls, `admission` limits
//! workflow starts, and `memory` makes large messages wait.
//!
//! This folder writes no rows, keeps no durable state, and finds shards only through the router. The task and page
//! tokens that it hands out are authenticated, and valid in one namespace only.

mod admission;
mod archive_service;
mod authorization;
mod backlog_history;
pub mod call;
mod compression;
mod connections;
mod errors;
mod frontend;
mod gathered_writes;
mod health;
pub mod http;
mod interceptor;
mod memory;
mod migration;
mod nexus_endpoints;
mod operator_service;
mod quotas;
mod refused_change;
pub mod search_attributes;
mod serve;
mod server;
mod stored_usage;
pub mod versions;
pub mod workflow_service;

pub use backlog_history::BacklogHistory;
pub use everstep_validate as validate;
pub use frontend::{ApiParts, Frontend};
pub use memory::Memory;
pub use operator_service::OperatorService;
pub use server::serve;
pub use workflow_service::WorkflowService;
pub use workflow_service::concurrency::ConcurrencyService;
pub use workflow_service::trouble::Explainer;
