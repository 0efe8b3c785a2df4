//! The archive of closed workflows, in a folder or a bucket (docs/internals/adr/0020-archive.md).
//!
//! ```text
//!   waiting rows ─► upload ─► NUMBER.runs: a table of contents and a record for each run ─► open, list
//!                     │   └─► NUMBER.parquet: the index, which only other programs read
//!                     ▼
//!                   Settle: a stub for each run, and a row for the file ─► walk ─► verify, erase, prune
//! ```
//!
//! A run is archived at least once, because a new leader or a restored cluster repeats an upload. A record never moves, so the
//! stubs of every restored moment stay true.

mod current;
mod erase;
mod erased;
mod error;
mod flush;
mod folders;
mod gather;
mod give_up;
mod index;
mod list;
mod lost;
mod new_file;
mod open;
mod prune;
mod record;
mod runs_file;
mod salvage;
#[cfg(feature = "testing")]
mod testing;
mod upload;
mod verify;
mod walk;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
pub use current::CurrentArchive;
pub use error::ArchiveError;
use everstep_base::kept::KeptLists;
use everstep_base::{boxed, config};
use everstep_cluster::{Router, Server};
pub use everstep_objectstore::patiently;
use everstep_objectstore::{Keys, Storage};
use folders::Folders;
use statemachine::archive::Root;
use statemachine::state::Namespace;
use tokio::sync::{Mutex, Semaphore};

/// Timeout of one proposal or read of a shard.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A request of an administrator begins no further work after this time, and returns a cursor.
const STEP_TIME: Duration = Duration::from_secs(5);
/// Number of runs in one op.
const PAGE_RUNS: usize = 256;
/// Maximum number of files for which a list or a command has requests under way. One at a time, a day's files would take ten seconds.
const READS_MAX: usize = 32;
/// Maximum number of lists that read the storage at once.
const LISTS_MAX: usize = 4;
/// A file ends with the run that reaches this size, or a thirty-second of the node's memory.
const FILE_BYTES_MAX: usize = 32 << 20;

pub struct Archive {
    server: Arc<Server>,
    router: Arc<Router>,
    /// `None` without `archive.storage`.
    storage: Option<Storage>,
    delay: Duration,
    file_bytes: usize,
    opened: open::Opened,
    lists: Semaphore,
    kept_matches: KeptLists<everstep_reads::archived::Matches>,
    large_heads: runs_file::LargeHeads,
    /// Each of these two is locked while a whole file may be in memory.
    uploading: Mutex<()>,
    maintaining: Mutex<()>,
}

impl Archive {
    /// Opens the configured storage and reads its keys, without a request to it.
    pub fn open_storage(settings: &config::Archive) -> anyhow::Result<Option<Storage>> {
        let Some(location) = &settings.storage else { return Ok(None) };
        let keys = Keys::read(&settings.key_files).context("archive.key_files")?;
        // Only files of runs, and the folders that may have some, show whether the storage is encrypted.
        let is_data = |name: &str| !name.contains('/') || name.ends_with(folders::RUNS);
        Ok(Some(Storage::open(location).context("archive.storage")?.with_keys(keys).with_data_names(is_data)))
    }

    pub fn new(server: Arc<Server>, storage: Option<Storage>, delay: Duration, memory_bytes: usize) -> Arc<Self> {
        let file_bytes = (memory_bytes / 32).min(FILE_BYTES_MAX);
        Arc::new(Self {
            router: server.router.clone(),
            server,
            storage,
            delay,
            file_bytes,
            opened: open::Opened::new(memory_bytes / 16),
            lists: Semaphore::new(LISTS_MAX),
            kept_matches: KeptLists::new(memory_bytes),
            large_heads: runs_file::LargeHeads::new(file_bytes),
            uploading: Mutex::default(),
            maintaining: Mutex::default(),
        })
    }

    /// Returns the URI of this node's storage, if it has one.
    pub fn uri(&self) -> Option<String> {
        let location = self.storage.as_ref()?.absolute_location().ok()?;
        let scheme = if location.contains("://") { "" } else { "file://" };
        Some(format!("{scheme}{}", location.trim_end_matches('/')))
    }

    /// Marks the storage as that of a new archive. That also shows that this node can write to it.
    #[boxed]
    pub async fn create_root(&self) -> Result<Root, ArchiveError> {
        let (Some(storage), Some(uri)) = (&self.storage, self.uri()) else { return Err(ArchiveError::NoStorage) };
        let root = Root { uri, id: format!("{:032x}", rand::random::<u128>()) };
        storage.write_plain(&folders::marker(&root), Default::default()).await?;
        Ok(root)
    }

    fn folders<'a>(&'a self, namespace: &'a Namespace) -> Result<Folders<'a>, ArchiveError> {
        Folders::of(self.storage.as_ref().ok_or(ArchiveError::NoStorage)?, &self.large_heads, namespace)
    }

    /// Fails unless this node reaches the storage in which a namespace's archive is.
    #[boxed]
    pub async fn check_storage(&self, namespace: &Namespace) -> Result<(), ArchiveError> {
        self.folders(namespace)?.check_marker().await
    }
}
