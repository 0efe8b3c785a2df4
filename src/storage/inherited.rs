//! Records which binary last opened a shard's rows, and where the log ended when the binary last changed.
//!
//! State stores have no WAL, so a crash loses the newest rows and their entries are applied again. If the node restarts
//! with a different binary that fails on such an entry, it must not conclude that the entry was never applied: the
//! previous binary may have applied and acknowledged it. The agreement on failed entries uses this record for that
//! reason.

use std::path::Path;

use super::identity::{note, write_small_file};
use super::{LogId, ShardLog, StoreError};

const FILE: &str = "PROGRAM";

/// Returns the last log entry that a different binary may have applied, and records `binary` as the shard's current
/// binary.
pub fn inherited(directory: &Path, log: &ShardLog, binary: &str) -> Result<Option<LogId>, StoreError> {
    let noted = note(directory, FILE)?;
    if let Some((last, _)) = noted.as_deref().and_then(decode).filter(|(_, noted)| *noted == binary.trim()) {
        return Ok(last);
    }
    let last = log.bounds().1;
    let LogId { term, leader, index } = last.unwrap_or(NONE);
    if let Err(error) = write_small_file(directory, FILE, &format!("{term} {leader} {index} {binary}")) {
        // Harmless: the next start assumes that a different binary may have applied the entire log.
        tracing::debug!(shard = log.shard(), %error, "cannot record the binary's version");
    }
    Ok(last)
}

const NONE: LogId = LogId { term: 0, leader: 0, index: 0 };

fn decode(text: &str) -> Option<(Option<LogId>, &str)> {
    let mut parts = text.splitn(4, ' ');
    let mut number = || parts.next()?.parse().ok();
    let last = LogId { term: number()?, leader: number()?, index: number()? };
    Some(((last != NONE).then_some(last), parts.next().unwrap_or_default()))
}
