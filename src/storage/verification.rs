//! Looks for damage in a state store's files. Ordinary reads cannot, because caches answer them.

use std::path::Path;

use rocksdb::{DB, ErrorKind, ReadOptions};
use tokio_util::sync::CancellationToken;

use super::checkpoint::is_immutable;
use super::generation::RemovableDirectory;
use super::{Resources, SnapshotReader, StateStore, StoreError, file_checksums};

const READAHEAD_BYTES: usize = 2 << 20;
/// In a generation's directory: the number of the last file without a checksum that was read through.
const CHECKED: &str = "CHECKED";

impl StateStore {
    /// Reads all rows from the disk, and the other files of the newest snapshot. Returns [`StoreError::Corrupt`] if they are damaged.
    pub fn verify_files(&self, stop: &CancellationToken) -> Result<(), StoreError> {
        let generation = self.generation();
        let links = RemovableDirectory::new(self.begin_checkpoint()?.directory);
        links.retire();
        let verified = scan(links.path(), &self.resources, stop).and_then(|()| self.verify_snapshot(links.path()));
        // Damage is reported once, so that an operator can let the node go on with it.
        if let (Some(last), Ok(()) | Err(StoreError::Corrupt { .. })) = (generation.last_unchecked, &verified) {
            fs_err::write(generation.path().join(CHECKED), last.to_string()).ok();
        }
        verified
    }

    /// Returns true if the store was opened with files that lack a checksum, and that `verify_files` has never read.
    pub fn has_unchecked_files(&self) -> bool {
        self.generation().last_unchecked.is_some()
    }

    fn verify_snapshot(&self, verified: &Path) -> Result<(), StoreError> {
        let Some(snapshot) = self.checkpoint() else { return Ok(()) };
        let names = snapshot.manifest().files.iter().map(|file| file.name.clone());
        let others = Vec::from_iter(names.filter(|name| !is_immutable(name) || !verified.join(name).exists()));
        let mut reader = SnapshotReader::of_files(snapshot, &others);
        while reader.read(READAHEAD_BYTES)?.is_some() {}
        Ok(())
    }
}

/// Returns the highest number of a file in a generation's directory that nothing has checked.
pub(super) fn last_unchecked(directory: &Path) -> Option<u64> {
    let checked = fs_err::read_to_string(directory.join(CHECKED)).ok().and_then(|text| text.parse::<u64>().ok());
    file_checksums::last_without(directory).filter(|last| checked < Some(*last))
}

/// Reads all rows, indexes and filters of the closed database in `directory`, which makes RocksDB check them.
pub(super) fn scan(directory: &Path, resources: &Resources, stop: &CancellationToken) -> Result<(), StoreError> {
    let failed = |error: rocksdb::Error| match error.kind() {
        ErrorKind::Corruption => StoreError::corrupt("state store", error),
        _ => StoreError::io("verifying a state store", error),
    };
    let db = DB::open_for_read_only(&resources.uncached_options(directory), directory, false).map_err(failed)?;
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_readahead_size(READAHEAD_BYTES);
    let mut rows = db.raw_iterator_opt(options);
    rows.seek_to_first();
    while rows.valid() {
        if stop.is_cancelled() {
            return Err(StoreError::io("verifying a state store", "it was canceled"));
        }
        rows.next();
    }
    rows.status().map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proto::everstep::peer::v1::SnapshotManifest;

    use super::*;
    use crate::checkpoint::{HashCache, write_manifest};
    use crate::{Checkpoint, LogId, StorageConfig};

    #[test]
    fn damage_is_found_although_the_rows_are_cached_and_gets_into_no_snapshot() {
        let directory = tempfile::tempdir().expect("a directory");
        let store = StateStore::open(directory.path(), &Resources::new(StorageConfig::default())).expect("it opens");
        let value = |row| Vec::from_iter((0..if row == 0 { 8192 } else { 4 }).map(|_| rand::random::<u8>()));
        let rows = Vec::from_iter((0..2000_u16).map(|row| (row.to_be_bytes().to_vec(), Some(value(row)))));
        store.write(rows.clone(), LogId { term: 1, leader: 1, index: 1 }, Default::default(), 100).expect("written");
        store.flush().expect("flushed");
        store.compact().expect("compacted");
        for (key, value) in rows {
            assert_eq!(store.generation().db.get(key).expect("it is read"), value);
        }

        let mut damaged = 0;
        for path in fs_err::read_dir(directory.path().join("gen-1")).expect("it exists").flatten().map(|it| it.path()) {
            // The steps reach rows, filter and index in the table.
            let step = match path.extension().and_then(|it| it.to_str()) {
                Some("sst") => 1500,
                Some("blob") => 5000,
                _ => continue,
            };
            let (bytes, file) = (fs_err::read(&path).expect("read"), fs_err::File::options().write(true).open(&path));
            let file = file.expect("it opens");
            for (offset, byte) in bytes.into_iter().enumerate().step_by(step) {
                file.file().write_all_at(&[!byte], offset as u64).expect("damaged");
                assert!(
                    matches!(store.verify_files(&Default::default()), Err(StoreError::Corrupt { .. })),
                    "{path:?} at {offset}"
                );
                let snapshot = store.finish_checkpoint(store.begin_checkpoint().expect("linked"));
                assert!(snapshot.is_err_and(|error| error.to_string().contains("is damaged")), "{path:?} at {offset}");
                file.file().write_all_at(&[byte], offset as u64).expect("mended");
                damaged += 1;
            }
        }
        assert!(damaged > 10, "only {damaged} places");
        let folders = || fs_err::read_dir(directory.path()).expect("it exists").count();
        let (snapshot, before) = (store.finish_checkpoint(store.begin_checkpoint().expect("linked")), folders());
        store.verify_files(&Default::default()).expect("the files are whole");
        assert_eq!(folders(), before, "the links are removed");
        fs_err::write(snapshot.expect("the files are whole").directory().join("CURRENT"), "").expect("damaged");
        assert!(matches!(store.verify_files(&Default::default()), Err(StoreError::Corrupt { .. })));
    }

    /// Writes a state store as versions before 0.4.0 did, and returns its blob file.
    fn write_without_checksums(directory: &Path) -> std::path::PathBuf {
        let (mut options, generation) = (rocksdb::Options::default(), directory.join("gen-1"));
        options.create_if_missing(true);
        options.set_enable_blob_files(true);
        options.set_min_blob_size(4096);
        let db = rocksdb::DB::open(&options, &generation).expect("it opens");
        db.put(b"key", [7; 8192]).and_then(|()| db.flush()).expect("written");
        let files = fs_err::read_dir(generation).expect("it exists").flatten().map(|file| file.path());
        files.filter(|path| path.extension().is_some_and(|it| it == "blob")).max().expect("the value has a file")
    }

    #[test]
    fn files_of_earlier_versions_are_read_through_once_and_before_they_are_hashed_or_received() {
        let (directory, other) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
        let open = |path| StateStore::open(path, &Resources::new(StorageConfig::default())).expect("it opens");
        assert!(!open(other.path()).has_unchecked_files());
        // The second round stands for a rollback and another upgrade.
        for is_damaged in [false, true] {
            let blob = fs_err::File::options().write(true).open(write_without_checksums(directory.path()));
            blob.and_then(|blob| blob.file().write_all_at(&[7 + u8::from(is_damaged)], 4000)).expect("written");
            let store = open(directory.path());
            assert_eq!(store.finish_checkpoint(store.begin_checkpoint().expect("linked")).is_err(), is_damaged);

            // An earlier version makes a snapshot of whatever it finds.
            let links = store.begin_checkpoint().expect("linked").directory;
            let files = HashCache::default().list(&links, Default::default(), || Ok(())).expect("they are read");
            let manifest = SnapshotManifest { files, ..Default::default() };
            let mut receiver = open(other.path()).receive(manifest.clone()).expect("there is room");
            let mut reader =
                SnapshotReader::new(Checkpoint::new(RemovableDirectory::new(links.clone()), manifest.clone()).into());
            while let Some(chunk) = reader.read(1 << 20).expect("the hashes match") {
                receiver.write(&chunk).expect("the hashes match");
            }
            assert_eq!(matches!(receiver.finish(), Err(StoreError::Corrupt { .. })), is_damaged);

            assert!(store.has_unchecked_files());
            assert_eq!(store.verify_files(&Default::default()).is_err(), is_damaged);
            store.checkpoint().iter().for_each(|own| own.retire());
            drop((store, reader));

            // The hashes of that snapshot vouch for nothing in the next one.
            write_manifest(&links, &manifest).expect("written");
            fs_err::rename(&links, directory.path().join("snap-100")).expect("renamed");
            let store = open(directory.path());
            assert!(!store.has_unchecked_files() && store.checkpoint().is_some_and(|it| !it.manifest().is_checked));
            assert_eq!(store.finish_checkpoint(store.begin_checkpoint().expect("linked")).is_err(), is_damaged);
            store.checkpoint().iter().for_each(|own| own.retire());
        }
    }
}
