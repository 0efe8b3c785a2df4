//! Reads the checksums that RocksDB computes while it writes table and blob files. They show damage from before a file's first snapshot,
//! which the snapshot's hash would vouch for.
//!
//! The Rust bindings do not return them, so they are read from RocksDB's manifest: a WAL whose writes are lists of tagged fields (see its
//! `db/version_edit.cc`).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use rocksdb::Options;

use super::wal;

const NEW_TABLE: u64 = 103;
const NEW_BLOB_FILE: u64 = 400;
/// Tags from this one on have a length.
const FIRST_WITH_LENGTH: u64 = 1 << 13;
const END_OF_TABLE: u64 = 1;
const CHECKSUM_OF_TABLE: u64 = 7;

type Checksums = BTreeMap<u64, Option<u32>>;

/// Makes RocksDB record a CRC-32C of each file.
pub(super) fn enable(options: &mut Options) {
    let enabled = options.get_options_from_string("file_checksum_gen_factory=FileChecksumGenCrc32cFactory");
    *options = enabled.expect("RocksDB has this option");
}

/// Returns the checksums of the database in `directory`, by file number. Files of versions before 0.4.0 have none.
pub(super) fn read(directory: &Path) -> io::Result<Checksums> {
    let manifest = fs_err::read(directory.join(fs_err::read_to_string(directory.join("CURRENT"))?.trim()))?;
    let mut checksums = BTreeMap::new();
    let read = wal::writes(&manifest)
        .and_then(|edits| edits.iter().try_for_each(|edit| Fields(edit).add_checksums(&mut checksums)));
    read.map(|()| checksums)
        .ok_or_else(|| io::Error::other(format!("the manifest in {} is damaged", directory.display())))
}

/// Returns the highest number of a file that lacks a checksum, or may lack one.
pub(super) fn last_without(directory: &Path) -> Option<u64> {
    let Ok(checksums) = read(directory) else {
        return fs_err::read_dir(directory).ok()?.flatten().filter_map(|file| number(file.file_name().to_str()?)).max();
    };
    checksums.into_iter().rfind(|(_, checksum)| checksum.is_none()).map(|(number, _)| number)
}

/// Returns the number of a table or blob file.
pub(super) fn number(name: &str) -> Option<u64> {
    name.strip_suffix(".sst").or(name.strip_suffix(".blob"))?.parse().ok()
}

/// The unread fields of one change of the manifest.
struct Fields<'f>(&'f [u8]);

impl<'f> Fields<'f> {
    fn add_checksums(&mut self, checksums: &mut Checksums) -> Option<()> {
        while !self.0.is_empty() {
            let (number, checksum) = match self.number()? {
                NEW_TABLE => self.table()?,
                NEW_BLOB_FILE => self.blob_file()?,
                tag => {
                    self.skip_field(tag)?;
                    continue;
                }
            };
            checksums.insert(number, checksum.try_into().ok().map(u32::from_be_bytes));
        }
        Some(())
    }

    fn table(&mut self) -> Option<(u64, &'f [u8])> {
        let [_level, number, _size] = [self.number()?, self.number()?, self.number()?];
        // The ranges of keys and of sequence numbers.
        self.skip(0, 2)?;
        self.skip(2, 0)?;
        let mut checksum = &[][..];
        loop {
            match self.number()? {
                END_OF_TABLE => return Some((number, checksum)),
                CHECKSUM_OF_TABLE => checksum = self.bytes()?,
                _ => self.skip(0, 1)?,
            }
        }
    }

    fn blob_file(&mut self) -> Option<(u64, &'f [u8])> {
        let number = self.number()?;
        // The count and size of its values, and the name of the checksum's function.
        self.skip(2, 1)?;
        let (checksum, _end) = (self.bytes()?, self.number()?);
        Some((number, checksum))
    }

    fn skip_field(&mut self, tag: u64) -> Option<()> {
        match tag {
            // The comparator's name.
            1 | FIRST_WITH_LENGTH.. => self.skip(0, 1),
            // Counters, and ids of column families.
            2..=4 | 9 | 10 | 200 | 203 | 300 => self.skip(1, 0),
            // A deleted table.
            6 => self.skip(2, 0),
            // The garbage in a blob file.
            401 => self.skip(4, 0),
            _ => None,
        }
    }

    fn skip(&mut self, numbers: usize, strings: usize) -> Option<()> {
        (0..numbers).try_for_each(|_| self.number().map(drop))?;
        (0..strings).try_for_each(|_| self.bytes().map(drop))
    }

    fn number(&mut self) -> Option<u64> {
        prost::encoding::decode_varint(&mut self.0).ok()
    }

    fn bytes(&mut self) -> Option<&'f [u8]> {
        let length = self.number()?.try_into().ok()?;
        self.0.split_off(..length)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::generation::Generation;
    use crate::{Resources, StorageConfig};

    #[test]
    fn every_file_has_its_checksum_after_compactions_and_restarts() {
        let (directory, resources) =
            (tempfile::tempdir().expect("a directory"), Resources::new(StorageConfig::default()));
        for _ in 0..2 {
            let generation = Generation::open(directory.path().to_owned(), &resources).expect("it opens");
            // Long keys make changes of the manifest span its blocks.
            for row in (0..12_u8).map(|row| [row % 5; 3000]) {
                generation.db.put(row, Vec::from_iter((0..5000).map(|_| rand::random::<u8>()))).expect("written");
                generation.db.flush().expect("flushed");
            }
            generation.compact().expect("compacted");
            drop(generation);
            let (found, mut kinds) = (read(directory.path()).expect("the manifest is whole"), BTreeSet::new());
            for file in fs_err::read_dir(directory.path()).expect("it exists").flatten() {
                let Some(number) = number(&file.file_name().to_string_lossy()) else { continue };
                assert_eq!(found[&number], Some(crc32c::crc32c(&fs_err::read(file.path()).expect("it is read"))));
                kinds.insert(file.path().extension().map(ToOwned::to_owned));
            }
            assert_eq!((kinds.len(), last_without(directory.path())), (2, None));
        }
    }
}
