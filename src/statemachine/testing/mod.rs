//! Runs the state machine on an in-memory store, driven by text scripts of operations with their expected answers,
//! effects and history. Tests, the simulation and benchmarks use this module; the server does not.
//!
//! Every script also checks that folding the history gives the stored state, that a second replica holds the same
//! bytes, and that an operation applied twice returns the same answer and changes nothing the second time. A script
//! must give the same output in every [`harness::Mode`]: with each op twice in the log, with lost effects, and with the
//! store reopened after every line. src/raft/scripts_test.rs runs the reopening mode on a real store.

pub mod archive;
mod batches;
mod callbacks;
mod changes;
mod commands;
mod deployments;
mod failures;
pub mod fold;
pub mod harness;
pub mod leader_state;
mod namespaces;
pub mod nexus;
pub mod places;
pub mod postings;
pub mod print;
mod properties;
mod schedules;
pub mod script;
mod splits;
mod standalone;
mod troubles;
mod updates;

#[cfg(test)]
pub(crate) mod scripts_test;

pub use harness::Harness;
