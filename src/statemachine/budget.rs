//! The budget of one log entry: a bound on the time and the memory that applying it takes.
//!
//! Every replica applies every entry, one at a time, so a costly entry delays everything else in its shard. Time cannot be
//! measured here, because all replicas must stop at the same point. Instead, work is counted in *steps* of about 100 ns and
//! in *bytes* of memory. The transaction counts every row that is read or written; loops that touch no rows call
//! [`Budget::spend_steps`].
//!
//! * Work that can continue in a later entry stops once the budget [is low](Budget::is_low): ticks, sweeps, resets, closing
//!   and deleting runs, searches for the times of a schedule.
//! * Once the budget is spent, every read fails with [`Fault::OverBudget`], and `apply` rolls the entry back. A
//!   client's request is rejected. If the leader would propose the same work again, the workflow or other entity that
//!   causes it is quarantined.
//!
//! Released formats depend on the prices below. `benches/costly_entries` measures what they amount to.

use std::cell::Cell;

use proto::weight::Shape;

use crate::limits::Limits;
use crate::reject::Limit;
use crate::{Fault, Reject};

/// Prices in steps: for a lookup or the start of a scan, for each row that is read, and for each write or delete.
const SEEK_STEPS: u64 = 20;
const VISIT_STEPS: u64 = 5;
const WRITE_STEPS: u64 = 25;
/// Number of bytes that one step pays for, when reading and when writing.
const READ_BYTES_PER_STEP: u64 = 128;
const WRITTEN_BYTES_PER_STEP: u64 = 48;
/// A written row is in memory three times: in the transaction, in the store's batch and in its memtable.
const COPIES_OF_WRITES: u64 = 3;
/// Estimated memory of a decoded message, in bytes per unit of weight. Weight measures how many parts an encoded
/// message has (`proto::weight`).
pub const BYTES_PER_WEIGHT: u64 = 160;
/// The cost of decoding rows is counted only after an entry has spent this many bytes. Most entries never do.
const UNWEIGHED_BYTES: u64 = 32 << 10;

/// Work, counted in steps and bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cost {
    pub steps: u64,
    pub bytes: u64,
}

impl Cost {
    pub const UNLIMITED: Self = Self { steps: u64::MAX, bytes: u64::MAX };

    /// Returns the budget that these limits give one log entry.
    pub fn of_entry(limits: &Limits) -> Self {
        Self { steps: limits.entry_steps, bytes: limits.entry_bytes }
    }

    /// Returns this cost divided by `parts`.
    pub fn part(self, parts: u64) -> Self {
        Self { steps: self.steps / parts, bytes: self.bytes / parts }
    }

    pub fn plus(self, other: Self) -> Self {
        Self { steps: self.steps.saturating_add(other.steps), bytes: self.bytes.saturating_add(other.bytes) }
    }

    pub fn exceeds(self, limit: Self) -> bool {
        self.steps > limit.steps || self.bytes > limit.bytes
    }
}

/// What a log entry has spent, and what it may spend. Reads cost too and take `&self`, so the counters are `Cell`s.
#[derive(Debug)]
pub struct Budget {
    size: Cost,
    /// The cost above which [`Budget::check`] fails. Equal to `size` unless the budget was extended or lifted.
    limit: Cell<Cost>,
    spent: Cell<Cost>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(Cost::UNLIMITED)
    }
}

impl Budget {
    pub fn new(size: Cost) -> Self {
        Self { size, limit: Cell::new(size), spent: Cell::default() }
    }

    pub fn size(&self) -> Cost {
        self.size
    }

    pub fn spent(&self) -> Cost {
        self.spent.get()
    }

    pub fn spend(&self, cost: Cost) {
        self.spent.set(self.spent().plus(cost));
    }

    /// Counts work that touches no rows. Fails if the budget is spent.
    pub fn spend_steps(&self, steps: usize) -> Result<(), Fault> {
        self.spend(Cost { steps: steps as u64, bytes: 0 });
        self.check()
    }

    /// Counts the decoding of a message, before it is decoded. Fails if the budget is spent.
    pub fn spend_on_decoding(&self, shape: Shape, encoded: &[u8]) -> Result<(), Fault> {
        self.read(encoded, Some(shape));
        self.check()
    }

    pub fn check(&self) -> Result<(), Fault> {
        match self.spent().exceeds(self.limit.get()) {
            true => Err(Fault::OverBudget),
            false => Ok(()),
        }
    }

    /// Returns whether more than a quarter of the budget is spent. Work that can continue in a later entry stops then,
    /// which leaves the rest of the budget for finishing the item in progress.
    pub fn is_low(&self) -> bool {
        self.spent().exceeds(self.size.part(4))
    }

    /// Returns whether more than half of the budget is spent. Optional work stops then.
    pub fn is_half_spent(&self) -> bool {
        self.spent().exceeds(self.size.part(2))
    }

    /// Raises the limit, if necessary, so that a quarter of the budget is left. After rolling back costly work, an op
    /// needs this reserve to record the failure.
    pub fn extend(&self) {
        let (limit, more) = (self.limit.get(), self.spent().plus(self.size.part(4)));
        self.limit.set(Cost { steps: limit.steps.max(more.steps), bytes: limit.bytes.max(more.bytes) });
    }

    /// Removes the hard limit, so that the entry finishes whatever it costs. [`Budget::is_low`] is not affected, so
    /// work that can be deferred still stops.
    pub fn lift(&self) {
        self.limit.set(Cost::UNLIMITED);
    }

    /// Returns a phrase for error messages that names the exceeded limit (steps or bytes) and the setting that raises
    /// it.
    pub fn excess(&self) -> String {
        match self.spent().steps > self.size.steps {
            true => format!("more than {} steps of work (limits.entry_steps)", self.size.steps),
            false => format!("more than {} bytes of memory (limits.entry_bytes)", self.size.bytes),
        }
    }

    pub(crate) fn seek(&self) {
        self.spend(Cost { steps: SEEK_STEPS, bytes: 0 });
    }

    pub(crate) fn read(&self, value: &[u8], shape: Option<Shape>) {
        let bytes = value.len() as u64;
        self.spend(Cost { steps: VISIT_STEPS + bytes / READ_BYTES_PER_STEP, bytes });
        let weight = self.weigh(value, shape);
        self.spend(Cost { steps: weight, bytes: weight * BYTES_PER_WEIGHT });
    }

    pub(crate) fn write(&self, key: &[u8], value: &[u8], shape: Option<Shape>) {
        let bytes = (key.len() + value.len()) as u64;
        self.spend(Cost { steps: WRITE_STEPS + bytes / WRITTEN_BYTES_PER_STEP, bytes: bytes * COPIES_OF_WRITES });
        self.spend(Cost { steps: self.weigh(value, shape), bytes: 0 });
    }

    fn weigh(&self, value: &[u8], shape: Option<Shape>) -> u64 {
        let counts = self.spent().bytes > UNWEIGHED_BYTES && self.size != Cost::UNLIMITED;
        shape.filter(|_| counts).map_or(0, |shape| shape.weigh(value))
    }
}

/// Rejects an encoded op that has so many parts (payloads, fields, commands) that decoding it would be too costly. The
/// check runs before the op is proposed, because replicas decode an entry before its budget starts counting.
pub fn check_weight(op: &crate::op::Op, encoded: &[u8], entry_steps: u64) -> Result<(), Reject> {
    use crate::op::op::Kind;
    // Task completions, schedules, batches, imports, settings and archives contain long lists by nature, so their limit is higher. Other
    // ops get less because their parts may be stored in rows that many later entries read.
    let has_lists = matches!(
        op.kind,
        Some(
            Kind::CompleteWorkflowTask(_)
                | Kind::Schedule(_)
                | Kind::Batch(_)
                | Kind::Migration(_)
                | Kind::PutSettings(_)
                | Kind::CopyLimits(_)
                | Kind::Archive(_)
                | Kind::Hooks(_)
        )
    );
    let most = entry_steps / if has_lists { 6 } else { 30 };
    // An encoded byte adds at most 3 to the weight, so a short op need not be weighed. A standby's op holds entries that
    // its primary has weighed.
    if encoded.len() as u64 * 3 <= most || matches!(op.kind, Some(Kind::Standby(_))) {
        return Ok(());
    }
    limit_weight(Shape::OP.weigh(encoded), most)
}

pub fn limit_weight(weight: u64, most: u64) -> Result<(), Reject> {
    if weight <= most {
        return Ok(());
    }
    let text = format!(
        "the request has too many parts, such as payloads, fields and commands: its weight is {weight}, and the limit is \
         {most} (it grows with limits.entry_steps)"
    );
    Err(Reject::invalid_argument(text).at_limit(Limit::OpWeight))
}

/// Returns whether a Reject comes from [`check_weight`].
pub fn is_too_heavy(reject: &Reject) -> bool {
    reject.limit() == Limit::OpWeight
}

/// Returns whether a Reject is due to one of the budget's settings, which an operator can raise.
pub fn is_too_costly(reject: &Reject) -> bool {
    matches!(reject.limit(), Limit::OpWeight | Limit::EntryBudget)
}
