//! Looks for damage in a state store's files. Ordinary reads cannot, because caches answer them.

use rocksdb::{ErrorKind, ReadOptions, DB};

use super::checkpoint::is_immutable;
use super::generation::RemovableDirectory;
use super::{SnapshotReader, StateStore, StoreError};

const READAHEAD_BYTES: usize = 2 << 20;

impl StateStore {
    /// Reads all rows, indexes and filters from the disk, through a second database on links to the same files, and the other files
    /// of the newest snapshot. Returns [`StoreError::Corrupt`] if a checksum does not match.
    pub fn verify_files(&self) -> Result<(), StoreError> {
        let links = RemovableDirectory::new(self.begin_checkpoint()?.directory);
        links.retire();
        if let Some(snapshot) = self.checkpoint() {
            let names = snapshot.manifest().files.iter().map(|file| file.name.clone());
            let others = Vec::from_iter(names.filter(|name| !is_immutable(name) || !links.path().join(name).exists()));
            let mut reader = SnapshotReader::of_files(snapshot, &others);
            while reader.read(READAHEAD_BYTES)?.is_some() {}
        }
        let scan = || {
            let db = DB::open_for_read_only(&self.resources.uncached_options(links.path()), links.path(), false)?;
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            options.set_readahead_size(READAHEAD_BYTES);
            let mut rows = db.raw_iterator_opt(options);
            rows.seek_to_first();
            while rows.valid() {
                rows.next();
            }
            rows.status()
        };
        scan().map_err(|error| match error.kind() {
            ErrorKind::Corruption => StoreError::corrupt("state store", error),
            _ => StoreError::io("verifying a state store", error),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use crate::{LogId, Resources, StateStore, StorageConfig, StoreError};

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
            let (bytes, file) = (fs_err::read(&path).expect("read"), std::fs::File::options().write(true).open(&path));
            let file = file.expect("it opens");
            for (offset, byte) in bytes.into_iter().enumerate().step_by(step) {
                file.write_all_at(&[!byte], offset as u64).expect("damaged");
                assert!(matches!(store.verify_files(), Err(StoreError::Corrupt { .. })), "{path:?} at {offset}");
                let snapshot = store.finish_checkpoint(store.begin_checkpoint().expect("linked"));
                assert!(snapshot.is_err_and(|error| error.to_string().contains("is damaged")), "{path:?} at {offset}");
                file.write_all_at(&[byte], offset as u64).expect("mended");
                damaged += 1;
            }
        }
        assert!(damaged > 10, "only {damaged} places");
        let folders = || fs_err::read_dir(directory.path()).expect("it exists").count();
        let (snapshot, before) = (store.finish_checkpoint(store.begin_checkpoint().expect("linked")), folders());
        store.verify_files().expect("the files are whole");
        assert_eq!(folders(), before, "the links are removed");
        fs_err::write(snapshot.expect("the files are whole").directory().join("CURRENT"), "").expect("damaged");
        assert!(matches!(store.verify_files(), Err(StoreError::Corrupt { .. })));
    }
}
