//! Tests the matching core by itself, and the async shell with three nodes in one process.

mod backlog;
mod concurrency;
mod core;
mod expected_polls;
mod lane_pages;
mod nexus_claims;
mod pages;
mod queries;
mod rates;
mod shell;
mod simulated_limits;
mod simulation;
mod standing_polls;
mod support;
mod three_nodes;
mod waiting_tasks;
