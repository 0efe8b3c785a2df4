//! Snapshots on disk: hard links to the files of a flushed state store, and a manifest with the name, size and hash of each file.

use std::collections::BTreeMap;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use parking_lot::Mutex;
use proto::Message;
use proto::everstep::peer::v1::{HashFunction, SnapshotFile, SnapshotManifest};

use super::generation::RemovableDirectory;
use super::options::sync_dir;
use super::{FileHash, LogId, StoreError, file_checksums};

pub(super) const MANIFEST: &str = "snapshot.manifest";

/// A complete snapshot in its own directory. A retired snapshot's files are removed when its last holder drops it.
pub struct Checkpoint {
    directory: RemovableDirectory,
    manifest: SnapshotManifest,
}

impl Checkpoint {
    pub(super) fn new(directory: RemovableDirectory, manifest: SnapshotManifest) -> Self {
        Self { directory, manifest }
    }

    /// Opens the snapshot in `directory`. Returns `None` if the manifest is missing, or if a file is missing or has another size.
    pub(super) fn open(directory: &Path) -> Option<Self> {
        let bytes = fs_err::read(directory.join(MANIFEST)).ok()?;
        let manifest = SnapshotManifest::decode(bytes.as_slice()).ok()?;
        let complete = manifest.files.iter().all(|file| {
            let length = fs_err::metadata(directory.join(&file.name)).map(|found| found.len());
            length.is_ok_and(|length| length == file.size)
        });
        complete.then(|| Self::new(RemovableDirectory::new(directory.to_path_buf()), manifest))
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    /// Returns the last applied entry that the snapshot includes.
    pub fn last(&self) -> Option<LogId> {
        self.manifest.last.as_ref().map(|id| LogId { term: id.term, leader: id.leader, index: id.index })
    }

    /// Removes the files as soon as the last holder drops the snapshot.
    pub(super) fn retire(&self) {
        self.directory.retire();
    }

    /// Creates the directory `to` with the snapshot's files: immutable ones are linked, others copied.
    pub(super) fn link_to(&self, to: &Path) -> std::io::Result<()> {
        fs_err::create_dir_all(to)?;
        for file in &self.manifest.files {
            let (source, target) = (self.directory().join(&file.name), to.join(&file.name));
            if is_immutable(&file.name) {
                fs_err::hard_link(source, target)?;
            } else {
                fs_err::copy(source, &target)?;
                fs_err::File::open(&target)?.sync_all()?;
            }
        }
        sync_dir(to)
    }
}

/// Returns true for table and blob files, the only files of a database that never change once they are written.
pub(super) fn is_immutable(name: &str) -> bool {
    file_checksums::number(name).is_some()
}

/// Caches the hashes of immutable table and blob files. Each file is hashed only once, which saves reads and ensures
/// that later corruption on disk never gets a matching hash.
#[derive(Default)]
pub(super) struct HashCache(Mutex<Hashes>);

#[derive(Clone, Default)]
struct Hashes {
    files: BTreeMap<FileId, SnapshotFile>,
    /// They come from a snapshot of a version before 0.4.0, and may be those of damaged files.
    are_unchecked: bool,
}

/// Identifies a file across all its hard links, and distinguishes it from a later file of the same name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FileId {
    name: String,
    size: u64,
    inode: u64,
    modified: (i64, i64),
}

impl FileId {
    fn of(name: &str, found: &std::fs::Metadata) -> Self {
        let modified = (found.mtime(), found.mtime_nsec());
        Self { name: name.to_owned(), size: found.len(), inode: found.ino(), modified }
    }
}

impl HashCache {
    pub(super) fn copy(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }

    /// Replaces the cached hashes with those in a snapshot's manifest. Later snapshots share most of its files through
    /// hard links.
    pub(super) fn reset_to(&self, checkpoint: &Checkpoint) -> std::io::Result<()> {
        let mut hashes = BTreeMap::new();
        for file in checkpoint.manifest.files.iter().filter(|file| is_immutable(&file.name)) {
            let found = fs_err::metadata(checkpoint.directory().join(&file.name))?;
            hashes.insert(FileId::of(&file.name, &found), file.clone());
        }
        *self.0.lock() = Hashes { files: hashes, are_unchecked: !checkpoint.manifest.is_checked };
        Ok(())
    }

    /// Lists the files of a checkpoint directory and forgets the hashes of files that are gone. New files are hashed with `function`,
    /// unless they have changed since they were written, which is an error. If nothing shows whether a file is whole, `scan` must.
    pub(super) fn list(
        &self,
        directory: &Path,
        function: HashFunction,
        scan: impl FnOnce() -> Result<(), StoreError>,
    ) -> std::io::Result<Vec<SnapshotFile>> {
        let (known, checksums) = (self.0.lock().clone(), file_checksums::read(directory)?);
        let (mut files, mut hashes, mut needs_scan) = (Vec::new(), BTreeMap::new(), known.are_unchecked);
        for entry in fs_err::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let found = entry.metadata()?;
            let (size, key) = (found.len(), FileId::of(&name, &found));
            let file = match known.files.get(&key) {
                Some(file) => file.clone(),
                None => {
                    let written = file_checksums::number(&name).and_then(|number| *checksums.get(&number)?);
                    needs_scan |= written.is_none() && is_immutable(&name);
                    let hash = hash_file(&entry.path(), function, written)?.to_vec().into();
                    SnapshotFile { name, size, hash, hash_function: function.into() }
                }
            };
            if is_immutable(&file.name) {
                hashes.insert(key, file.clone());
            }
            files.push(file);
        }
        if needs_scan {
            scan()?;
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        *self.0.lock() = Hashes { files: hashes, are_unchecked: false };
        Ok(files)
    }
}

fn hash_file(path: &Path, function: HashFunction, written: Option<u32>) -> std::io::Result<[u8; 32]> {
    let mut file = fs_err::File::open(path)?;
    let (mut hash, mut checksum) = (FileHash::new(function), 0);
    let mut buffer = vec![0; 256 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 if written.is_none_or(|written| written == checksum) => return Ok(hash.finish()),
            0 => return Err(std::io::Error::other(format!("{} is damaged; replace this node", path.display()))),
            length => {
                hash.update(&buffer[..length]);
                checksum = crc32c::crc32c_append(checksum, &buffer[..length]);
            }
        }
    }
}

/// Writes the manifest durably, which completes the snapshot in `directory`.
pub(super) fn write_manifest(directory: &Path, manifest: &SnapshotManifest) -> Result<(), StoreError> {
    let io = |error: std::io::Error| StoreError::io("writing a snapshot manifest", error);
    let path = directory.join(MANIFEST);
    fs_err::write(&path, manifest.encode_to_vec()).map_err(io)?;
    fs_err::File::open(&path).and_then(|file| file.sync_all()).map_err(io)?;
    sync_dir(directory).map_err(io)
}
