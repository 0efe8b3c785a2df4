//! A state machine on a store in memory, driven by text scripts: they contain operations, answers, effects and history.
//! Tests, simulation and benchmarks use it, but not the server.
//!
//! Every script also checks that folding the history gives the stored state, that a second replica holds the same
//! bytes, and that an operation applied twice returns the same answer and changes nothing the second time. It runs in
//! every [`harness::Mode`] with equal results: with each op twice in the log, with random loss of effects, and with the
//! state closed and reopened after every line. src/raft/scripts_test.rs does the last on a real store.

mod batches;
mod callbacks;
mod changes;
mod failures;
pub mod fold;
pub mod harness;
pub mod leader_state;
mod namespaces;
pub mod postings;
pub mod print;
mod properties;
mod schedules;
pub mod script;
mod standalone;
mod updates;

#[cfg(test)]
mod scripts_test;

pub use harness::Harness;
