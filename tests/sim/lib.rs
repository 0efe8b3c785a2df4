//! Deterministic simulation of the state machine: shards with their leaders and followers, clients and workers, in one
//! thread and controlled by one seed. See README.md.
//!
//! ```text
//!   seed ─► Settings + list of Steps ─► World ── propose ─► Shard: log ─► leader's rows ─► answer, effects
//!                                         │                          └──► followers' rows, in batches, later
//!                                         └── every 512 steps ─► invariants/*
//! ```
//!
//! A step is a kind of action and a random number that determines its details. Any part of a list of steps is therefore a valid list, too,
//! which lets `shrink` reduce a failing one. Nothing here uses a clock, a thread or a hash map.

pub mod api;
pub mod coverage;
pub mod digest;
mod entries;
pub mod invariants;
pub mod known_faults;
pub mod ledger;
pub mod namespaces;
pub mod ops;
pub mod random;
pub mod seeds;
pub mod settings;
pub mod shard;
pub mod shrink;
pub mod steps;
pub mod targets;
pub mod trace;
pub mod trial;
pub mod values;
pub mod versions;
pub mod view;
pub mod workers;
pub mod world;

pub use random::Random;
pub use settings::Settings;
pub use trial::{Trial, Verdict};
pub use world::World;

/// An invariant that does not hold, with a description of the violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub what: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.invariant, trace::shorten(&self.what))
    }
}

pub type Checked<T = ()> = Result<T, Violation>;

/// Returns true if two values are equal. Unlike `==`, this treats NaN as equal to itself.
pub fn is_same<T: PartialEq + std::fmt::Debug>(left: &T, right: &T) -> bool {
    left == right || format!("{left:?}") == format!("{right:?}")
}

/// Turns a fault of the state machine into a violation.
pub fn sound<T>(result: Result<T, statemachine::Fault>) -> Checked<T> {
    result.map_err(|fault| Violation { invariant: "no_fault", what: fault.to_string() })
}

/// Returns a violation of `invariant` unless `holds` is true.
pub fn require(holds: bool, invariant: &'static str, what: impl FnOnce() -> String) -> Checked {
    if holds {
        return Ok(());
    }
    Err(Violation { invariant, what: what() })
}
