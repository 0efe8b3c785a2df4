//! A consistent view of one shard's rows.

use std::ops::RangeInclusive;
use std::sync::Arc;

use rocksdb::ReadOptions;
use sha2::{Digest, Sha256};
use statemachine::kv::Visit;
use statemachine::tables::{self, Access};
use statemachine::{Fault, Kv, split};

use super::generation::Generation;
use super::state_store::{META_APPLIED, META_PREFIX};
use super::{LogId, StoreError, fatal, log_rows};

type DatabaseSnapshot<'a> = rocksdb::Snapshot<'a>;

self_cell::self_cell!(
    struct Frozen {
        owner: Arc<Generation>,
        #[covariant]
        dependent: DatabaseSnapshot,
    }
);

/// A shard's rows as they were when the read view was created. Cheap to clone, but a long-lived view keeps old row
/// versions on disk.
#[derive(Clone)]
pub struct ReadView {
    frozen: Arc<Frozen>,
    /// In the child of a split, the rows of all other slots are hidden.
    slots: Option<RangeInclusive<u16>>,
}

impl ReadView {
    pub(super) fn new(generation: Arc<Generation>) -> Self {
        let slots = generation.own_slots.read().as_ref().map(|own| own.slots.clone());
        Self { frozen: Arc::new(Frozen::new(generation, |generation| generation.db.snapshot())), slots }
    }

    fn hides(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_some_and(|slots| split::is_foreign(slots, key))
    }

    /// Returns the last applied entry that this read view includes.
    pub fn applied(&self) -> Result<Option<LogId>, StoreError> {
        let value = self
            .on_disk(|| self.frozen.borrow_dependent().get(META_APPLIED))
            .map_err(|error| StoreError::io("reading a state store", error))?;
        value.map(|value| log_rows::decode_log_id(&value)).transpose()
    }

    /// Returns the access in the shard's row. Every read checks it, so the row is read only if the access may differ from the latest.
    pub fn access(&self) -> Result<Access, Fault> {
        let latest = *self.frozen.borrow_owner().access.read();
        match latest {
            Some((access, since)) if since <= self.frozen.borrow_dependent().sequence_number() => Ok(access),
            _ => Ok(tables::shard_row(self)?.access),
        }
    }

    /// Returns a SHA-256 hash over all rows of the state machine. Replicas with the same applied index have the same hash.
    pub fn digest(&self) -> Result<[u8; 32], Fault> {
        let mut hash = Sha256::new();
        let mut options = Self::bounded(&[], META_PREFIX);
        // Bypass the block cache, so that this full scan does not evict frequently read rows.
        options.fill_cache(false);
        let mut rows = self.frozen.borrow_dependent().raw_iterator_opt(options);
        self.on_disk(|| rows.seek_to_first());
        while let Some((key, value)) = rows.item() {
            for part in [key, value].into_iter().filter(|_| !self.hides(key)) {
                hash.update((part.len() as u64).to_be_bytes());
                hash.update(part);
            }
            self.on_disk(|| rows.next());
        }
        rows.status().map_err(fault)?;
        Ok(hash.finalize().into())
    }

    fn on_disk<T>(&self, read: impl FnOnce() -> T) -> T {
        self.frozen.borrow_owner().waits.during(read)
    }

    fn bounded(from: &[u8], to: &[u8]) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        options
    }
}

/// Converts a read error. If the disk failed or returned corrupt data, the process stops instead: such a node must neither answer clients
/// nor vote.
fn fault(error: rocksdb::Error) -> Fault {
    match error.kind() {
        rocksdb::ErrorKind::Corruption | rocksdb::ErrorKind::IOError => fatal::stop("reading a state store", error),
        _ => Fault::Storage(error.to_string()),
    }
}

impl Kv for ReadView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        if self.hides(key) {
            return Ok(None);
        }
        self.on_disk(|| self.frozen.borrow_dependent().get(key)).map_err(fault)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault> {
        let (heads, snapshot) = (&self.frozen.borrow_owner().queue_heads, self.frozen.borrow_dependent());
        let head = heads.empty_until(from, snapshot.sequence_number());
        let begin = head.as_deref().unwrap_or(from);
        if begin >= to {
            return Ok(());
        }
        let mut rows = snapshot.raw_iterator_opt(Self::bounded(begin, to));
        self.on_disk(|| rows.seek_to_first());
        while rows.key().is_some_and(|key| self.hides(key)) {
            self.on_disk(|| rows.next());
        }
        rows.status().map_err(fault)?;
        heads.note_empty(from, rows.key().unwrap_or(to), snapshot.sequence_number());
        while let Some((key, value)) = rows.item() {
            if !self.hides(key) && !visit(key, value) {
                return Ok(());
            }
            self.on_disk(|| rows.next());
        }
        rows.status().map_err(fault)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), Fault> {
        if from >= to {
            return Ok(());
        }
        let mut rows = self.frozen.borrow_dependent().raw_iterator_opt(Self::bounded(from, to));
        self.on_disk(|| rows.seek_to_last());
        while let Some((key, value)) = rows.item() {
            if !self.hides(key) && !visit(key, value) {
                return Ok(());
            }
            self.on_disk(|| rows.prev());
        }
        rows.status().map_err(fault)
    }
}
