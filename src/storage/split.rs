//! Makes the store of a split's child from that of its parent, without copying rows.
//!
//! The child links the parent's files. The rows of other slots, the *foreign rows*, are hidden at once, and each replica
//! deletes them in its own time.

use std::ops::RangeInclusive;

use bytes::Bytes;
use rocksdb::{DB, ReadOptions, WriteBatch, WriteOptions};
use statemachine::slot::{SHARD_WIDE, SLOTS};
use statemachine::{Txn, split};

use super::options::create_dir;
use super::state_store::{FIRST_GENERATION, META_PREFIX, META_SLOTS, read_progress};
use super::{LogId, Meta, StateStore, StoreError};

/// The log entry that stands for a child's first rows. No leader has made it.
pub const FIRST_ENTRY: LogId = LogId { term: 0, leader: 0, index: split::FIRST_INDEX };
const DELETIONS_PER_BATCH: usize = 1024;

/// The slots of a store that comes from a split.
#[derive(Debug, Clone)]
pub(super) struct OwnSlots {
    pub(super) slots: RangeInclusive<u16>,
    has_foreign_rows: bool,
}

impl OwnSlots {
    pub(super) fn read(db: &DB) -> Result<Option<Self>, StoreError> {
        match db.get(META_SLOTS).map_err(failed)?.as_deref() {
            None => Ok(None),
            Some(&[f0, f1, l0, l1, flag]) => Ok(Some(Self {
                slots: u16::from_be_bytes([f0, f1])..=u16::from_be_bytes([l0, l1]),
                has_foreign_rows: flag != 0,
            })),
            Some(_) => Err(StoreError::corrupt("slots of a state store", "wrong length")),
        }
    }

    fn add_to(&self, batch: &mut WriteBatch) {
        let ([f0, f1], [l0, l1]) = (self.slots.start().to_be_bytes(), self.slots.end().to_be_bytes());
        batch.put(META_SLOTS, [f0, f1, l0, l1, self.has_foreign_rows.into()]);
    }
}

impl StateStore {
    /// Builds the store of a child of this retired shard with a snapshot, and moves it into place.
    pub fn build_child(
        &self,
        place: &super::ReplicaDirectory,
        child: u32,
        membership: Bytes,
    ) -> Result<(), StoreError> {
        let directory = &place.staging()?;
        create_dir(directory).map_err(failed)?;
        self.flush()?;
        rocksdb::checkpoint::Checkpoint::new(&*self.generation().db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(directory.join(FIRST_GENERATION)))
            .map_err(failed)?;
        let mut store = Self::open(directory, &self.resources)?;
        store.hashes = self.hashes.copy();
        store.become_child(child, Some(membership))?;
        store.finish_checkpoint(store.begin_checkpoint()?)?;
        drop(store);
        place.adopt(directory)
    }

    /// Turns this retired shard's store into that of a child. This is not atomic, so the store must be a staged one.
    pub fn become_child(&self, child: u32, membership: Option<Bytes>) -> Result<(), StoreError> {
        let (rows, generation) = (self.read_view(), self.generation());
        let (mut txn, mut batch) = (Txn::new(&rows), WriteBatch::default());
        let own = OwnSlots { slots: split::inherit(&mut txn, child).map_err(failed)?, has_foreign_rows: true };
        let meta = Meta { membership, hashes: Some(Bytes::new()), terms: Some(Bytes::new()) };
        self.write(txn.into_writes(), FIRST_ENTRY, meta, 0)?;
        for foreign in [0..*own.slots.start(), own.slots.end() + 1..SLOTS].iter().filter(|slots| !slots.is_empty()) {
            batch.delete_range(foreign.start.to_be_bytes(), foreign.end.to_be_bytes());
        }
        own.add_to(&mut batch);
        self.write_unlogged(&generation.db, batch)?;
        generation.db.flush().map_err(failed)?;
        generation.settle_if_simulated()?;
        *generation.own_slots.write() = Some(own);
        *self.progress.lock() = read_progress(&generation)?;
        self.newest.lock().take().iter().for_each(|of_parent| of_parent.retire());
        Ok(())
    }

    pub fn has_foreign_rows(&self) -> bool {
        self.generation().own_slots.read().as_ref().is_some_and(|own| own.has_foreign_rows)
    }

    /// Rewrites the store's files without the foreign rows. Writes go on meanwhile.
    pub fn delete_foreign_rows(&self) -> Result<(), StoreError> {
        let generation = self.generation();
        let Some(mut own) = generation.own_slots.read().clone().filter(|own| own.has_foreign_rows) else {
            return Ok(());
        };
        let (mut options, mut batch) = (ReadOptions::default(), WriteBatch::default());
        options.fill_cache(false);
        options.set_iterate_upper_bound(META_PREFIX);
        let mut rows = generation.db.raw_iterator_opt(options);
        rows.seek(SHARD_WIDE.to_be_bytes());
        while let Some(key) = rows.key() {
            if split::is_foreign(&own.slots, key) {
                batch.delete(key);
            }
            if batch.len() >= DELETIONS_PER_BATCH {
                self.write_unlogged(&generation.db, std::mem::take(&mut batch))?;
            }
            rows.next();
        }
        rows.status().map_err(failed)?;
        drop(rows);
        self.write_unlogged(&generation.db, std::mem::take(&mut batch))?;
        generation.compact().map_err(failed)?;
        own.has_foreign_rows = false;
        own.add_to(&mut batch);
        self.write_unlogged(&generation.db, batch)?;
        generation.db.flush().map_err(failed)?;
        generation.settle_if_simulated()?;
        *generation.own_slots.write() = Some(own);
        Ok(())
    }

    fn write_unlogged(&self, db: &DB, batch: WriteBatch) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let _write_lock = self.write_lock.lock();
        db.write_opt(batch, &options).map_err(failed)
    }
}

fn failed(error: impl ToString) -> StoreError {
    StoreError::io("splitting a state store", error)
}

#[cfg(test)]
mod tests {
    use statemachine::split::layout;
    use statemachine::tables::{self, Access, DeadlineKey, DeadlineKind, RunKey, ShardRow, Table};
    use statemachine::{Format, Kv};

    use super::*;
    use crate::{ReplicaDirectory, Resources};

    #[test]
    fn a_child_shows_the_same_rows_before_and_after_it_has_deleted_the_foreign_ones() {
        let (folder, resources) = (tempfile::tempdir().expect("a directory"), Resources::new(Default::default()));
        let open =
            |shard| StateStore::open(ReplicaDirectory::new(folder.path(), shard).path(), &resources).expect("it opens");
        let (parent, run) = (open(1), |slot| RunKey { slot, run: [1; 16] });
        let rows = parent.read_view();
        let mut txn = Txn::new(&rows);
        for slot in 0..SLOTS {
            txn.put(run(slot).in_table(Table::History).done(), rand::random::<[u8; 32]>().into());
            DeadlineKey::new(1, DeadlineKind::Timer, run(slot)).put(&mut txn, "");
        }
        let access = Access { is_retired: true, ..Access::default() };
        tables::put_shard_row(&mut txn, ShardRow { access, format: Format::NEWEST, ..ShardRow::default() });
        tables::put_lineage(&mut txn, layout::splits_towards(layout::ranges(1, []), 4).collect());
        parent
            .write(txn.into_writes(), LogId { term: 3, leader: 1, index: 9 }, Meta::default(), 0)
            .expect("it is written");
        parent.build_child(&ReplicaDirectory::new(folder.path(), 3), 3, Bytes::new()).expect("it is built");

        let digest_of = |child: &StateStore| {
            let rows = child.read_view();
            assert!(
                DeadlineKey::due(&rows, 1, usize::MAX)
                    .expect("no fault")
                    .iter()
                    .map(|(key, _)| key.run.slot)
                    .eq(1024..2048)
            );
            assert!(
                (0..SLOTS)
                    .filter(|slot| rows.get(&run(*slot).in_table(Table::History).done()).expect("no fault").is_some())
                    .eq(1024..2048)
            );
            rows.digest().expect("no fault")
        };
        let child = open(3);
        assert_eq!(
            (child.has_foreign_rows(), child.checkpoint().and_then(|snapshot| snapshot.last())),
            (true, Some(FIRST_ENTRY))
        );
        let before = digest_of(&child);
        child.delete_foreign_rows().expect("they are deleted");
        drop(child);
        let child = open(3);
        assert_eq!((child.has_foreign_rows(), digest_of(&child)), (false, before));
        assert!(child.file_bytes() < parent.file_bytes() / 3, "{} of {}", child.file_bytes(), parent.file_bytes());
    }
}
