//! Storage for a node's data: a plain folder, or the harness's FUSE file system, which can lose power, fail, stall and
//! fill up.
//!
//! ```text
//!   node ─► kernel ─► mount (FUSE) ─► volume (what is to go wrong) ─► tree (names) ─► content (bytes, backing files)
//! ```

mod content;
mod mount;
#[cfg(test)]
mod mount_test;
mod tree;
mod volume;

use std::path::Path;

use anyhow::Context;

use mount::Mounted;
pub use volume::{Failing, Volume};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Folder,
    /// The harness's FUSE file system. Needs root and /dev/fuse.
    Volume,
}

/// Name of the folder, next to the data directory, that holds a volume's backing files.
const BACKING: &str = "disk";

pub struct Disk {
    mounted: Option<parking_lot::Mutex<Mounted>>,
}

impl Disk {
    /// Prepares the storage for a node's data in `folder/data`.
    pub fn prepare(kind: Kind, folder: &Path) -> anyhow::Result<Self> {
        let data = folder.join("data");
        fs_err::create_dir_all(&data)?;
        if kind == Kind::Folder {
            return Ok(Self { mounted: None });
        }
        let mounted = Mounted::new(&data, &folder.join(BACKING))
            .with_context(|| format!("no file system at {}: it needs root and /dev/fuse", data.display()))?;
        Ok(Self { mounted: Some(parking_lot::Mutex::new(mounted)) })
    }

    pub fn volume(&self) -> anyhow::Result<std::sync::Arc<Volume>> {
        let mounted = self.mounted.as_ref().context("this node has no disk of its own that could break")?;
        Ok(mounted.lock().volume.clone())
    }

    /// Unmounts the file system and leaves its files in the folder. No process may still be using it.
    pub fn remove(&self) {
        let Some(mounted) = &self.mounted else { return };
        if let Err(error) = mounted.lock().take_down() {
            println!("a disk could not be taken away: {error}");
        }
    }
}
