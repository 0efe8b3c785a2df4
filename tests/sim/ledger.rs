//! The ledger remembers what later states must agree with: acknowledged signals, applied messages, and history batches
//! seen before.

use std::collections::{BTreeMap, BTreeSet};

use statemachine::tables::{RunKey, id_text};

use crate::view::Deadline;

#[derive(Debug, Clone, Default)]
pub struct Ledger {
    /// Names of acknowledged signals, by run id.
    pub signals: BTreeMap<String, BTreeSet<String>>,
    /// Names of signals whose requests were repeated later.
    pub repeated_signals: BTreeSet<String>,
    /// First run ids of the chains that a known bug may have cut off from their parents or children.
    pub cut_off: BTreeSet<String>,
    /// Runs whose deletion cuts their chain off from its children, by the chain's first run id.
    pub reset_bases: BTreeMap<String, BTreeSet<String>>,
    /// Messages that have taken effect, by source shard and id.
    pub delivered: BTreeSet<(u32, u64)>,
    /// Hash of each batch of history that was seen, by shard, run and first event.
    pub batches: BTreeMap<(usize, RunKey), BTreeMap<i64, u64>>,
    /// Hash of each run's row when the run was last checked.
    pub verified: BTreeMap<(usize, RunKey), u64>,
    /// Time of each shard's last op.
    pub times: BTreeMap<usize, i64>,
    /// Hash of the outcome of each closed standalone activity and batch operation, by run id.
    pub outcomes: BTreeMap<String, u64>,
    /// Deadlines that were parked at some time.
    pub parked_deadlines: BTreeSet<Deadline>,
    /// Nodes that were seen as removed.
    pub removed_nodes: BTreeSet<u64>,
    /// The longest retention that an operator has asked for, in ns.
    pub retention_max: i64,
}

impl Ledger {
    /// Remembers an acknowledged signal, which must then be in the run exactly once.
    pub fn remember_signal(&mut self, run_id: String, name: String) {
        self.signals.entry(run_id).or_default().insert(name);
    }

    /// Forgets everything about a deleted run.
    pub fn forget_run(&mut self, shard: usize, key: RunKey) {
        self.signals.remove(&id_text(&key.run));
        self.verified.remove(&(shard, key));
        self.batches.remove(&(shard, key));
    }
}
