//! The audit log.

use std::path::PathBuf;

setting::section! {
    /// Audit log: who changed what, from where ([security](security.md#audit-log)).
    pub struct Audit: "audit." {
        /// Path of the audit log, which gets one JSON line for each change that a client or an operator requests.
        /// Absent: no audit log.
        file: Option<PathBuf> = None;
        /// Size at which the audit log is rotated: it is renamed to `FILE.1`, replacing the previous `FILE.1`.
        file_bytes: u64 as "setting::amount" = 100 << 20, min 1024;
    }
}
