//! Finds out which nodes, links and replicas work, and reports what does not.

mod divergence;
pub(crate) mod monitor;
pub(crate) mod problems;
pub(crate) mod round_trips;
pub(crate) mod status;
pub mod survival;
