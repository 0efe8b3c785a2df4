//! Notes in a file beside the shard's rows how far its log has come, to detect lost entries at the next start. The WAL alone cannot
//! show a loss: without its end, it looks as if the node had never finished those writes.
//!
//! The note is the index of an entry that was synced and applied. It is updated about once a second and never synced itself. After a power
//! cut an older note or none may be left, which can hide a loss but never report a false one.

use std::io::Write;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{LogId, ShardLog, StoreError};

const FILE: &str = "LOGGED";

/// The note of one shard.
pub struct LogWatermark {
    path: PathBuf,
    watermark: Mutex<Option<u64>>,
}

impl LogWatermark {
    /// Reads the note in `directory`. Fails if the log ends before it.
    pub fn open(directory: &Path, log: &ShardLog) -> Result<Self, StoreError> {
        let path = directory.join(FILE);
        let watermark = fs_err::read_to_string(&path).ok().and_then(|text| decode(&text));
        let end = log.bounds().1.map(|id| id.index);
        if watermark > end {
            let end = end.map_or_else(|| "is empty".to_owned(), |end| format!("ends at entry {end}"));
            let (shard, watermark) = (log.shard(), watermark.unwrap_or_default());
            return Err(StoreError::corrupt(
                "log",
                format!(
                    "shard {shard}'s log {end} but had reached entry {watermark}: acknowledged entries are lost; replace this \
                     node"
                ),
            ));
        }
        Ok(Self { path, watermark: Mutex::new(watermark) })
    }

    /// Updates the note if more of the log has been synced and applied.
    pub fn advance(&self, log: &ShardLog, applied: Option<LogId>) -> std::io::Result<()> {
        let mut watermark = self.watermark.lock();
        let now = certain(log, applied);
        let Some(index) = now.filter(|_| now > *watermark) else { return Ok(()) };
        // Overwritten in place: cheaper than a rename, which also changes the directory.
        let mut file = fs_err::File::options().write(true).create(true).truncate(false).open(&self.path)?;
        file.write_all(encode(index).as_bytes())?;
        *watermark = now;
        Ok(())
    }

    /// Returns true if the note can be updated.
    pub fn is_behind(&self, log: &ShardLog, applied: Option<LogId>) -> bool {
        certain(log, applied) > *self.watermark.lock()
    }
}

/// Returns the last entry that is both synced and applied. Entries that are not applied yet may still be replaced by fewer others.
fn certain(log: &ShardLog, applied: Option<LogId>) -> Option<u64> {
    log.synced().min(applied.map(|id| id.index))
}

/// Encodes the index twice, with a fixed length, so that a partly written note is recognised as invalid.
pub fn encode(index: u64) -> String {
    format!("{index:020} {index:020}\n")
}

pub fn decode(text: &str) -> Option<u64> {
    let (first, second) = text.strip_suffix('\n')?.split_once(' ')?;
    let index = first.parse().ok()?;
    (first == second && text == encode(index)).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_note_is_none() {
        let (old, new) = (encode(199), encode(200));
        assert_eq!((decode(&old), decode(&new), decode("")), (Some(199), Some(200), None));
        for length in 0..new.len() {
            assert_eq!(decode(&new[..length]), None);
            let torn = decode(&format!("{}{}", &new[..length], &old[length..]));
            assert!(torn.is_none_or(|torn| torn == 199 || torn == 200), "{torn:?}");
        }
    }
}
