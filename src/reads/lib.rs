//! Serves reads from the tables: history, describe, lists and counts, namespaces. Every function takes one or more read
//! views (`&dyn Kv`, taken by the caller after a read barrier) and returns a response or a Reject. Nothing here writes,
//! waits or uses the network.
//!
//! ```text
//!   api ─► router.fetch ───────► requests  ┬─► describe      one run's state
//!                                          ├─► history       pages of events, and the event to wait for at the end
//!                                          ├─► visibility ◄── query (text → tree → checked filter → evaluator)
//!                                          │     └─ page, count ─► records ─► plan (uses the index) ─► postings
//!                                          ├─► activities    one standalone activity, or the entry in its list
//!                                          ├─► pending, attention, trend    what only the web UI shows
//!                                          └─► namespaces    rows of the system shard
//! ```
//!
//! Other packages read data shards through `requests`, because the rows may be on another node.

pub mod activities;
pub mod archived;
pub mod attention;
mod batch;
mod count;
pub mod describe;
pub mod history;
#[cfg(test)]
mod index_test;
pub mod namespaces;
pub mod nexus;
mod page;
pub mod pending;
mod plan;
mod postings;
pub mod query;
mod records;
pub mod requests;
pub mod schedules;
pub mod search_attributes;
mod sorted;
mod successor;
pub mod trend;
pub mod unsent;
pub mod usage;
pub mod visibility;

pub use statemachine::reject::{Decided, Stop};
