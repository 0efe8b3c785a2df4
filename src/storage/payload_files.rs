//! Writes and reads payload files: `<number>.payloads` in the log's directory, with the payloads of large entries one after the other.
//! The files have no structure of their own: an entry's row holds its payload's location and checksum.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fs_err::os::unix::fs::{FileExt, OpenOptionsExt};

use super::StoreError;
use super::options::sync_dir;

const SUFFIX: &str = ".payloads";
/// Block size to which all writes are padded. O_DIRECT requires this, and it keeps a write from touching a block that
/// is already durable.
const BLOCK: usize = 4096;
/// Maximum size of one write.
const BUFFER_BYTES: usize = 256 * BLOCK;

/// Where a payload is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    pub(super) file: u64,
    pub(super) offset: u64,
    pub(super) length: u64,
    /// CRC-32C of the payload.
    pub(super) checksum: u64,
}

pub(super) fn path(directory: &Path, file: u64) -> PathBuf {
    directory.join(format!("{file:06}{SUFFIX}"))
}

/// Returns the numbers of all payload files.
pub(super) fn list(directory: &Path) -> io::Result<Vec<u64>> {
    let mut files = Vec::new();
    for entry in fs_err::read_dir(directory)? {
        let name = entry?.file_name();
        files.extend(name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse::<u64>().ok()));
    }
    Ok(files)
}

/// Reads a payload. Returns `None` if its file has been removed.
pub(super) fn read(directory: &Path, location: Location) -> Result<Option<Bytes>, StoreError> {
    let path = path(directory, location.file);
    let mut payload = vec![0; location.length as usize];
    match fs_err::File::open(&path).and_then(|file| file.read_exact_at(&mut payload, location.offset)) {
        Ok(()) if checksum(&payload) == location.checksum => Ok(Some(payload.into())),
        Ok(()) => {
            let why = format!("wrong checksum at byte {} of {}", location.offset, path.display());
            Err(StoreError::corrupt("log entry", why))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::io("reading the log", error)),
    }
}

fn checksum(payload: &[u8]) -> u64 {
    crc32c::crc32c(payload).into()
}

/// Appends payloads to a new file.
pub(super) struct FileWriter {
    number: u64,
    file: fs_err::File,
    written: u64,
    /// Holds the unwritten bytes, from offset `start` on. It never exceeds its capacity, so it is never reallocated and
    /// stays aligned for O_DIRECT.
    buffer: Vec<u8>,
    /// The first offset in `buffer` whose memory address is a multiple of `BLOCK`.
    start: usize,
}

impl FileWriter {
    /// Durably creates a payload file. With `is_direct`, writes bypass the page cache.
    pub(super) fn create(directory: &Path, number: u64, is_direct: bool) -> io::Result<Self> {
        let flags = if is_direct { everstep_base::platform::DIRECT_WRITES } else { 0 };
        let file =
            fs_err::File::options().write(true).create_new(true).custom_flags(flags).open(path(directory, number))?;
        sync_dir(directory)?;
        let mut buffer = Vec::<u8>::with_capacity(BLOCK + BUFFER_BYTES);
        let start = buffer.as_ptr().align_offset(BLOCK);
        buffer.resize(start, 0);
        Ok(Self { number, file, written: 0, buffer, start })
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn length(&self) -> u64 {
        self.written + self.buffered() as u64
    }

    /// Appends a payload. It can be read after the next `sync`.
    pub(super) fn append(&mut self, payload: &[u8]) -> io::Result<Location> {
        let (offset, mut rest) = (self.length(), payload);
        while let Some((fitting, later)) = rest.split_at_checked(BUFFER_BYTES - self.buffered()) {
            self.buffer.extend_from_slice(fitting);
            self.write_buffer()?;
            rest = later;
        }
        self.buffer.extend_from_slice(rest);
        Ok(Location { file: self.number, offset, length: payload.len() as u64, checksum: checksum(payload) })
    }

    /// Makes all appended payloads durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.buffer.resize(self.start + self.buffered().next_multiple_of(BLOCK), 0);
        self.write_buffer()?;
        self.file.sync_data()
    }

    fn buffered(&self) -> usize {
        self.buffer.len() - self.start
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.file.write_all(&self.buffer[self.start..])?;
        self.written = self.length();
        self.buffer.truncate(self.start);
        Ok(())
    }
}
