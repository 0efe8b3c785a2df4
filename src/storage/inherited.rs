//! Notes in a file beside the shard's rows which program has opened them last, and where the log ended when another one had.
//!
//! A crash loses the rows of the last seconds, and their entries are applied again. If another program fails on one of them, it must
//! not conclude that nobody has ever applied it.

use std::path::Path;

use super::identity::{note, write_small_file};
use super::{LogId, ShardLog, StoreError};

const FILE: &str = "PROGRAM";

/// Returns the last log entry that another program than this one may have applied.
pub fn inherited(directory: &Path, log: &ShardLog, binary: &str) -> Result<Option<LogId>, StoreError> {
    let noted = note(directory, FILE)?;
    if let Some((last, _)) = noted.as_deref().and_then(decode).filter(|(_, noted)| *noted == binary.trim()) {
        return Ok(last);
    }
    let last = log.bounds().1;
    let LogId { term, leader, index } = last.unwrap_or(NONE);
    if let Err(error) = write_small_file(directory, FILE, &format!("{term} {leader} {index} {binary}")) {
        // Harmless: the next start assumes that the whole log is another program's.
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
