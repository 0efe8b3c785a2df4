//! Removes an unfinished write from the end of the log's WAL after a power cut.
//!
//! The pages of the last write reach the disk in any order, so a later one may be there without an earlier one. RocksDB treats that as
//! corruption and refuses to open the log. If nothing follows the damage, it is safe to remove that write: each write waits for the sync of
//! the one before it, so the last one was never acknowledged.
//!
//! The WAL's format is RocksDB's (see its `db/log_format.h`): 32 KiB blocks of fragments, each laid out as checksum u32
//! | length u16 | kind u8 | bytes. A write is either one `Whole` fragment, or a `First`, any number of `Middle` and a
//! `Last` fragment.

use std::io;
use std::path::{Path, PathBuf};

const BLOCK: usize = 32 << 10;
const HEADER: usize = 4 + 2 + 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Whole,
    First,
    Middle,
    Last,
}

/// Removes the last write if it is damaged. Returns `false` if nothing is damaged, or if another write follows the damage.
pub(super) fn cut_unfinished_write(directory: &Path) -> io::Result<bool> {
    let Some(path) = newest(directory)? else { return Ok(false) };
    let wal = fs_err::read(&path)?;
    let Some(end) = end_before_damage(&wal) else { return Ok(false) };
    let file = fs_err::File::options().write(true).open(&path)?;
    file.set_len(end as u64)?;
    file.sync_all()?;
    tracing::warn!(wal = %path.display(), bytes = wal.len() - end, "removed an unfinished write from the end of the log");
    Ok(true)
}

/// Returns the newest WAL that is not empty. Their names are increasing numbers.
fn newest(directory: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest = None;
    for entry in fs_err::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let number: Option<u64> = name.strip_suffix(".log").and_then(|number| number.parse().ok());
        if let Some(number) = number.filter(|_| entry.metadata().is_ok_and(|found| found.len() > 0)) {
            newest = newest.max(Some((number, entry.path())));
        }
    }
    Ok(newest.map(|(_, path)| path))
}

/// Returns the end of the last complete write, if only damaged bytes follow it and no other write begins among them.
pub fn end_before_damage(wal: &[u8]) -> Option<usize> {
    let (mut at, mut end) = (0, 0);
    while at < wal.len() {
        let Some((kind, length)) = fragment(wal, at) else {
            let begins = |at| matches!(fragment(wal, at), Some((Kind::Whole | Kind::First, _)));
            return (!(at + 1..wal.len()).any(begins)).then_some(end);
        };
        at += HEADER + length;
        if matches!(kind, Kind::Whole | Kind::Last) {
            end = at;
        }
        at = after_padding(at);
    }
    None
}

/// Returns the complete writes in a file of this format, unless it is damaged.
pub(super) fn writes(wal: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut at, mut write, mut writes) = (0, Vec::new(), Vec::new());
    while at < wal.len() {
        let (kind, length) = fragment(wal, at)?;
        write.extend(&wal[at + HEADER..][..length]);
        if matches!(kind, Kind::Whole | Kind::Last) {
            writes.push(std::mem::take(&mut write));
        }
        at = after_padding(at + HEADER + length);
    }
    Some(writes)
}

/// Skips the end of a block if it is too short for a fragment.
fn after_padding(at: usize) -> usize {
    if BLOCK - at % BLOCK < HEADER { at.next_multiple_of(BLOCK) } else { at }
}

/// Returns the kind and length of the fragment at `at`; `None` if there is none or it is damaged.
fn fragment(wal: &[u8], at: usize) -> Option<(Kind, usize)> {
    let block = &wal[at..wal.len().min(at - at % BLOCK + BLOCK)];
    let header = block.get(..HEADER)?;
    let kind = match header[6] {
        1 => Kind::Whole,
        2 => Kind::First,
        3 => Kind::Middle,
        4 => Kind::Last,
        _ => return None,
    };
    let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
    let content = block.get(HEADER - 1..HEADER + length)?;
    let checksum = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    // Checksums are stored masked, as in RocksDB's `util/crc32c.h`.
    let masked = crc32c::crc32c(content).rotate_right(15).wrapping_add(0xa282_ead8);
    (masked == checksum).then_some((kind, length))
}
