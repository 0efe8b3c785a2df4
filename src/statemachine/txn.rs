//! Transactions: the writes of a batch of log entries are buffered in memory, on top of the store, until they are
//! written together.

use std::collections::BTreeMap;

use crate::budget::Budget;
use crate::kv::{Kv, Visit};
use crate::quarantine::Suspect;
use crate::tables::shape_of;
use crate::{Effect, Fault};

/// New value of a key; `None` deletes the key.
type Change = Option<Vec<u8>>;

/// The buffered writes of a batch of proposals. Reads see these writes at once. Each proposal begins with a savepoint,
/// so that a Reject undoes only that proposal's writes.
pub struct Txn<'a> {
    base: &'a dyn Kv,
    writes: BTreeMap<Vec<u8>, Change>,
    /// The undo log: for each write since the last savepoint, the key and its previous entry in `writes`.
    undo: Vec<(Vec<u8>, Option<Change>)>,
    effects: Vec<Effect>,
    /// Sum of the checksums of the writes that were kept since [`Txn::take_hash`].
    hash: u64,
    /// The budget of the entry that is being applied. Reads fail once it is spent.
    pub budget: Budget,
    /// The workflow or other entity that the current entry is working on. Still readable after a panic, so that the
    /// entity can be quarantined.
    pub suspect: Suspect<'a>,
}

/// A point within a transaction to roll back to; see [`Txn::mark`].
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    writes: usize,
    effects: usize,
}

impl<'a> Txn<'a> {
    pub fn new(base: &'a dyn Kv) -> Self {
        Self {
            base,
            writes: BTreeMap::new(),
            undo: Vec::new(),
            effects: Vec::new(),
            hash: 0,
            budget: Budget::default(),
            suspect: Suspect::default(),
        }
    }

    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.set(key, Some(value));
    }

    pub fn delete(&mut self, key: Vec<u8>) {
        self.set(key, None);
    }

    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.budget.write(&key, value.as_deref().unwrap_or_default(), shape_of(&key));
        let before = self.writes.insert(key.clone(), value);
        self.undo.push((key, before));
    }

    pub fn effect(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Keeps the writes since the last savepoint, sets a new savepoint and returns the effects.
    pub fn set_savepoint(&mut self) -> Vec<Effect> {
        self.undo.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        self.undo.dedup_by(|a, b| a.0 == b.0);
        for (key, _) in self.undo.drain(..) {
            let of_key = crc32c::crc32c(&key);
            let value = self.writes.get(&key).and_then(Option::as_deref);
            let checksum = value.map_or(!of_key, |value| crc32c::crc32c_append(of_key, value));
            self.hash = self.hash.wrapping_add(u64::from(checksum));
        }
        std::mem::take(&mut self.effects)
    }

    /// Sets a savepoint, and returns a hash of the writes since the last call. It does not depend on their order, or on
    /// the entries that share the transaction.
    pub fn take_hash(&mut self) -> u64 {
        self.set_savepoint();
        std::mem::take(&mut self.hash)
    }

    /// Undoes all writes since the last savepoint.
    pub fn roll_back(&mut self) {
        self.roll_back_to(Mark { writes: 0, effects: 0 });
    }

    /// Returns the current point, for [`Txn::roll_back_to`].
    pub fn mark(&self) -> Mark {
        Mark { writes: self.undo.len(), effects: self.effects.len() }
    }

    /// Undoes all writes since the mark.
    pub fn roll_back_to(&mut self, mark: Mark) {
        self.effects.truncate(mark.effects);
        while self.undo.len() > mark.writes {
            let Some((key, before)) = self.undo.pop() else { break };
            match before {
                Some(value) => self.writes.insert(key, value),
                None => self.writes.remove(&key),
            };
        }
    }

    /// Returns all writes of the batch in key order; `None` deletes a key.
    pub fn into_writes(self) -> BTreeMap<Vec<u8>, Option<Vec<u8>>> {
        self.writes
    }

    /// Runs a scan whose rows draw on the budget. It ends before the row that exceeds the budget.
    fn counted(
        &self,
        visit: &mut Visit<'_>,
        scan: impl FnOnce(&mut Visit<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.budget.seek();
        scan(&mut |key, value| {
            self.budget.read(value, shape_of(key));
            self.budget.check().is_ok() && visit(key, value)
        })?;
        self.budget.check()
    }
}

impl Kv for Txn<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let value = match self.writes.get(key) {
            Some(value) => value.clone(),
            None => self.base.get(key)?,
        };
        self.budget.seek();
        self.budget.read(value.as_deref().unwrap_or_default(), shape_of(key));
        self.budget.check().map(|()| value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault> {
        if from >= to {
            return Ok(());
        }
        let overlay = self.writes.range(from.to_vec()..to.to_vec());
        self.counted(visit, |visit| {
            merge(overlay, |written, key| written < key, visit, |visit| self.base.scan(from, to, visit))
        })
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault> {
        if from >= to {
            return Ok(());
        }
        let overlay = self.writes.range(from.to_vec()..to.to_vec()).rev();
        self.counted(visit, |visit| {
            merge(overlay, |written, key| written > key, visit, |visit| self.base.scan_back(from, to, visit))
        })
    }
}

/// Visits the rows of a store merged with the changes of an overlay. Both come in the same order; `is_before(a, b)`
/// compares a key of the overlay with a key of the store in that order.
fn merge<'w>(
    overlay: impl Iterator<Item = (&'w Vec<u8>, &'w Change)>,
    is_before: impl Fn(&[u8], &[u8]) -> bool,
    visit: &mut Visit<'_>,
    scan_base: impl FnOnce(&mut Visit<'_>) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut overlay = overlay.peekable();
    let mut open = true;
    scan_base(&mut |key, value| {
        while let Some((written, change)) = overlay.next_if(|(written, _)| is_before(written, key)) {
            if let Some(change) = change {
                open = visit(written, change);
                if !open {
                    return false;
                }
            }
        }
        open = match overlay.next_if(|(written, _)| written.as_slice() == key) {
            Some((_, Some(change))) => visit(key, change),
            Some((_, None)) => true,
            None => visit(key, value),
        };
        open
    })?;
    for (written, change) in overlay {
        if !open {
            break;
        }
        if let Some(change) = change {
            open = visit(written, change);
        }
    }
    Ok(())
}
