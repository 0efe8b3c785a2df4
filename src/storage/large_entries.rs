//! Keeps the payloads of large log entries out of RocksDB, which would write them twice
//! (docs/internals/adr/0010-payload-files.md). Decides which entries go to payload files, and when a file is removed.
//!
//! All shards share the payload files. For each file that a shard uses, a metadata row records the shard's last entry
//! in that file, and is deleted when that entry is purged. These rows change in the same write batch as the entries, so
//! even after a crash, a file without such a row holds nothing that the log needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use proto::everstep::peer::v1::EntryKind;
use rocksdb::{ColumnFamily, DB, IteratorMode, WriteBatch};

use super::log_rows::{self, FileUse, META, family};
use super::payload_files::{self, FileWriter, Location};
use super::{LogEntry, StoreError, failpoint};

/// Minimum payload size for a payload file. Smaller payloads stay in their RocksDB rows.
const PAYLOAD_BYTES_MIN: usize = 8 << 10;
/// Minimum total size of a batch's large payloads for using a payload file. Below it, the file's extra fsync would cost
/// more than it saves.
pub(super) const BATCH_BYTES_MIN: usize = 128 << 10;
/// Target size of a payload file. The file is closed after the batch that reaches this size.
pub(super) const FILE_BYTES: u64 = 16 << 20;

/// Returns true if the entry's payload may go to a payload file. Entries of format 1 never do, because the node may
/// still be rolled back to a binary that cannot read such files.
pub(super) fn is_large(entry: &LogEntry) -> bool {
    entry.payload.len() >= PAYLOAD_BYTES_MIN && entry.kind == EntryKind::ProposalWithFormat as u8
}

/// The payload files of a log, and the shards that use them.
pub(super) struct LargeEntries {
    directory: PathBuf,
    is_direct: bool,
    files: BTreeSet<u64>,
    /// Each shard's last entry in each payload file, keyed by file number and shard.
    uses: BTreeMap<(u64, u32), FileUse>,
    last_number: u64,
    /// The payload file being appended to; `None` until a payload needs a new file. Files from before a restart are
    /// never appended to.
    writer: Option<FileWriter>,
}

impl LargeEntries {
    /// Loads the list of payload files. Fails if a file in use is missing or too short, and removes unused files left
    /// by a crash.
    pub(super) fn open(db: &DB) -> Result<Self, StoreError> {
        let directory = db.path().to_owned();
        let mut uses = BTreeMap::new();
        for row in db.iterator_cf(family(db, META)?, IteratorMode::Start) {
            let (key, value) = row.map_err(|error| StoreError::io("opening the log", error))?;
            let Some((shard, file)) = log_rows::decode_file_key(&key) else { continue };
            let (used, path) = (log_rows::decode_file_use(&value)?, payload_files::path(&directory, file));
            let length = fs_err::metadata(&path).map_err(|error| StoreError::io("opening the log", error))?.len();
            if length < used.end {
                let why = format!("{} has {length} bytes, but had at least {}", path.display(), used.end);
                return Err(StoreError::corrupt("log", why));
            }
            uses.insert((file, shard), used);
        }
        let files = payload_files::list(&directory).map_err(|error| StoreError::io("opening the log", error))?;
        let files = BTreeSet::from_iter(files);
        let (is_direct, last_number) =
            (everstep_base::platform::takes_direct_writes(&directory), files.last().copied().unwrap_or(0));
        let mut opened = Self { directory, is_direct, files, uses, last_number, writer: None };
        opened.remove_unused();
        Ok(opened)
    }

    /// Appends the entry's payload to a file. The caller must `sync` before it writes the batch.
    pub(super) fn append(
        &mut self,
        batch: &mut WriteBatch,
        meta: &ColumnFamily,
        shard: u32,
        entry: &LogEntry,
    ) -> io::Result<Location> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => {
                self.last_number += 1;
                self.files.insert(self.last_number);
                none.insert(FileWriter::create(&self.directory, self.last_number, self.is_direct)?)
            }
        };
        let location = writer.append(&entry.payload)?;
        let used = FileUse { last_index: entry.id.index, end: writer.length() };
        batch.put_cf(meta, log_rows::file_key(shard, location.file), log_rows::encode_file_use(used));
        self.uses.insert((location.file, shard), used);
        Ok(location)
    }

    /// Makes the appended payloads durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        failpoint::hit("payloads.before_sync")?;
        self.writer.as_mut().map_or(Ok(()), FileWriter::sync)?;
        self.writer.take_if(|writer| writer.length() >= FILE_BYTES);
        failpoint::hit("payloads.after_sync")
    }

    /// Releases the payload files in which the shard has no entry after `index`.
    pub(super) fn purge(&mut self, batch: &mut WriteBatch, meta: &ColumnFamily, shard: u32, index: u64) {
        self.uses.retain(|&(file, user), used| {
            let is_purged = user == shard && used.last_index <= index;
            if is_purged {
                batch.delete_cf(meta, log_rows::file_key(shard, file));
            }
            !is_purged
        });
    }

    /// Removes the payload files that no shard uses. All write batches must be durable first, or a crash could bring
    /// back rows that point to a removed file.
    pub(super) fn remove_unused(&mut self) {
        let used: BTreeSet<u64> = self.uses.keys().map(|&(file, _)| file).collect();
        self.writer.take_if(|writer| !used.contains(&writer.number()));
        for &file in self.files.difference(&used) {
            if let Err(error) = fs_err::remove_file(payload_files::path(&self.directory, file)) {
                tracing::warn!(%error, "cannot remove an old file of the log; the next start will try again");
            }
        }
        self.files = used;
    }
}
