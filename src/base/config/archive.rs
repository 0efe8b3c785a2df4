//! The archive of closed workflows.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Error, ensure};

use crate::storage_location::StorageLocation;

setting::section! {
    /// Where namespaces may [archive](archive.md) their closed workflows. Part of the cluster's [policy](policy.md).
    pub struct Archive: "archive." {
        /// The root of all archives: a folder that all nodes share, or `s3://BUCKET/PREFIX`. Absent: no namespace can archive.
        storage: Option<String> = None;
        /// Files with keys that [encrypt](encryption.md) archived histories. Each key opens them alone. Empty: no encryption.
        key_files: Vec<PathBuf> = Vec::new();
        /// How long a closed workflow waits for others, with which it goes into one file. A shorter time makes more and smaller
        /// files.
        delay: Duration as "setting::duration" = Duration::from_secs(15 * 60), min Duration::from_secs(1);
    }
}

impl Archive {
    pub(super) fn check(&self, backup: Option<&str>) -> anyhow::Result<()> {
        self.check_bounds().map_err(Error::msg)?;
        ensure!(self.storage.is_some() || self.key_files.is_empty(), "archive.key_files: needs `archive.storage`");
        let parsed = [self.storage.as_deref(), backup].map(|text| text?.parse::<StorageLocation>().ok());
        if let [Some(own), Some(backup)] = parsed {
            let overlap = own.contains(&backup) || backup.contains(&own);
            ensure!(!overlap, "archive.storage: must be neither inside `backup.storage` nor around it");
        }
        Ok(())
    }
}
