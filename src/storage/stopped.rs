//! Reads the data directory of a stopped node without changing it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::{DB, Direction, IteratorMode, Options};

use super::generation::Generation;
use super::log_rows::{
    ENTRIES, EntryRow, Field, META, Payload, decode_entry, decode_log_id, entry_key, family, meta_key,
};
use super::state_store::{LIVE, Progress, read_progress};
use super::{LogEntry, LogId, ReadView, StoreError, payload_files};

/// Files of a node that is not running.
pub struct StoppedNode {
    directory: PathBuf,
    log: DB,
}

/// Log entries of a shard on disk. The newest ones may still be in the WAL, which is read too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoredLog {
    pub first: u64,
    pub last: u64,
    pub bytes: u64,
}

impl StoppedNode {
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        if !directory.join("log").is_dir() {
            // Check first, because RocksDB would create the missing directory.
            return Err(StoreError::io("data directory", "it contains no data of a node"));
        }
        let log = DB::open_cf_for_read_only(&Options::default(), directory.join("log"), [ENTRIES, META], false);
        let log = log.map_err(|error| StoreError::io("opening the log", error))?;
        Ok(Self { directory: directory.to_owned(), log })
    }

    /// Returns the shards that have a replica on this node.
    pub fn shards(&self) -> Result<Vec<u32>, StoreError> {
        let entries = fs_err::read_dir(self.directory.join("state"));
        let entries = entries.map_err(|error| StoreError::io("data directory", error))?;
        let numbers = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let mut shards: Vec<u32> = numbers.collect();
        shards.sort_unstable();
        Ok(shards)
    }

    pub fn log(&self, shard: u32) -> Result<StoredLog, StoreError> {
        let io = |error| StoreError::io("reading the log", error);
        let entries = self.log.cf_handle(ENTRIES).ok_or_else(|| StoreError::corrupt("log", "it has no entries"))?;
        let (from, mut stored) = (entry_key(shard, 0), StoredLog::default());
        for row in self.log.iterator_cf(entries, IteratorMode::From(&from, Direction::Forward)) {
            let (key, value) = row.map_err(io)?;
            let Some(index) = key.strip_prefix(&shard.to_be_bytes()).and_then(|index| index.try_into().ok()) else {
                break;
            };
            stored.last = u64::from_be_bytes(index);
            if stored.bytes == 0 {
                stored.first = stored.last;
            }
            stored.bytes += (key.len() + value.len()) as u64;
            if let Payload::InFile(location) = decode_entry(&key, &value)?.payload {
                stored.bytes += location.length;
            }
        }
        Ok(stored)
    }

    /// Returns the last entry of a shard that the node knew to be committed.
    pub fn committed(&self, shard: u32) -> Result<Option<LogId>, StoreError> {
        let stored = self.log.get_cf(family(&self.log, META)?, meta_key(shard, Field::Committed));
        stored.map_err(|error| StoreError::io("reading the log", error))?.map(|value| decode_log_id(&value)).transpose()
    }

    pub fn last_entry(&self, shard: u32) -> Result<Option<LogId>, StoreError> {
        Ok(self.row(shard, self.log(shard)?.last)?.map(|row| row.id))
    }

    pub fn entry(&self, shard: u32, index: u64) -> Result<Option<LogEntry>, StoreError> {
        let Some(EntryRow { id, kind, payload }) = self.row(shard, index)? else { return Ok(None) };
        let payload = match payload {
            Payload::InRow(payload) => payload,
            Payload::InFile(location) => payload_files::read(self.log.path(), location)?.ok_or_else(|| {
                StoreError::corrupt("log", format!("entry {index} of shard {shard} lacks its payload"))
            })?,
        };
        Ok(Some(LogEntry { id, kind, payload }))
    }

    fn row(&self, shard: u32, index: u64) -> Result<Option<EntryRow>, StoreError> {
        let key = entry_key(shard, index);
        let stored = self.log.get_cf(family(&self.log, ENTRIES)?, key);
        let stored = stored.map_err(|error| StoreError::io("reading the log", error))?;
        stored.map(|value| decode_entry(&key, &value)).transpose()
    }

    /// Returns the rows of a shard, as far as they were flushed.
    pub fn rows(&self, shard: u32) -> Result<ReadView, StoreError> {
        Ok(ReadView::new(Arc::new(self.generation(shard)?)))
    }

    /// Returns how far the flushed rows of a shard go.
    pub fn progress(&self, shard: u32) -> Result<Progress, StoreError> {
        read_progress(&self.generation(shard)?)
    }

    fn generation(&self, shard: u32) -> Result<Generation, StoreError> {
        let directory = self.directory.join("state").join(shard.to_string());
        let live =
            fs_err::read_to_string(directory.join(LIVE)).map_err(|error| StoreError::io("data directory", error))?;
        Generation::open_stopped(directory.join(live.trim()))
    }
}
