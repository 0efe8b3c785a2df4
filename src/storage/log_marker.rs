//! Marks a log with which its node must not start again. A marker is a file in the log's directory, and contains the
//! reason.

use std::io::Write;
use std::path::Path;

use super::StoreError;
use super::identity::note;
use super::options::sync_dir;

/// The log has lost acknowledged entries, and is never opened again.
pub(super) const LOST: &str = "LOST";
/// The log is whole, but the cluster has another history. A recovery can open it. Such a log has `LOST` too, because
/// versions before 0.4.0 know only that.
pub(super) const DIVERGED: &str = "DIVERGED";

/// Fails with the reason if the log has the marker.
pub(super) fn check(directory: &Path, marker: &str) -> Result<(), StoreError> {
    match note(directory, marker)? {
        Some(why) if marker == DIVERGED => Err(StoreError::io("this node has diverged", why)),
        Some(why) if note(directory, DIVERGED)?.is_none() => Err(StoreError::corrupt("log", why)),
        _ => Ok(()),
    }
}

/// Marks the log. The marker is on disk when this returns.
pub(super) fn set(directory: &Path, marker: &str, why: &str) -> std::io::Result<()> {
    let mut file = fs_err::File::create(directory.join(marker))?;
    writeln!(file, "{why}")?;
    file.sync_all()?;
    sync_dir(directory)
}
