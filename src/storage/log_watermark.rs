//! Records how far a shard's log has reached, to detect lost entries at the next start.
//!
//! The WAL alone cannot reveal such a loss: a WAL that lost its end looks as if the last writes had never happened. Yet
//! the node may have acknowledged those entries, and must not vote without them.
//!
//! The watermark is the index of an entry that was both synced and applied, kept in a file beside the shard's rows. The
//! file is updated about once a second and never synced. A power cut may leave an older watermark or none, which can
//! hide a loss but never report a false one.

use std::io::Write;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{LogId, ShardLog, StoreError};

const FILE: &str = "LOGGED";

/// One shard's log watermark and the file that stores it.
pub struct LogWatermark {
    path: PathBuf,
    watermark: Mutex<Option<u64>>,
}

impl LogWatermark {
    /// Reads the watermark in `directory`. Fails if the log ends before the watermark, because entries were then lost.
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

    /// Raises the watermark if more of the log has been synced and applied.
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

    /// Returns true if `advance` would raise the watermark.
    pub fn is_behind(&self, log: &ShardLog, applied: Option<LogId>) -> bool {
        certain(log, applied) > *self.watermark.lock()
    }
}

/// Returns the last entry that is both synced and applied. Unapplied entries do not count, because a new leader may
/// still truncate them.
fn certain(log: &ShardLog, applied: Option<LogId>) -> Option<u64> {
    log.synced().min(applied.map(|id| id.index))
}

/// Encodes the index twice at a fixed length, so that a torn write is recognised as invalid.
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
    fn a_torn_watermark_is_ignored() {
        let (old, new) = (encode(199), encode(200));
        assert_eq!((decode(&old), decode(&new), decode("")), (Some(199), Some(200), None));
        for length in 0..new.len() {
            assert_eq!(decode(&new[..length]), None);
            let torn = decode(&format!("{}{}", &new[..length], &old[length..]));
            assert!(torn.is_none_or(|torn| torn == 199 || torn == 200), "{torn:?}");
        }
    }
}
