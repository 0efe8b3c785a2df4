//! Opens an archived run by its stub.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use everstep_base::{blocking, boxed};
use everstep_cluster::{Consistency, Target};
use everstep_reads::requests::{FoundStub, GetStub};
use parking_lot::Mutex;
use statemachine::MemoryKv;
use statemachine::archive::{Stub, file_of};
use statemachine::state::Namespace;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::folders::Folders;
use crate::runs_file::{Head, again_if_damaged, digest};
use crate::{Archive, ArchiveError, record};

const CACHED_RUNS_MAX: usize = 64;
/// Another cluster with the same storage may erase a run, which leaves this cluster's stub.
const CACHED_FOR: Duration = Duration::from_secs(30);

/// The runs that were opened last, so that the pages of one history need one read of the storage.
pub(crate) struct Opened {
    /// The most recently used come last.
    cached: Mutex<VecDeque<Cached>>,
    /// A permit for each KiB that reading and decoding takes.
    loading: Semaphore,
    bytes_max: u64,
}

#[derive(Clone)]
struct Cached {
    digest: Bytes,
    bytes: u64,
    loaded: Instant,
    rows: Arc<MemoryKv>,
}

impl Opened {
    /// The cache and the loads may each take `bytes_max`, or else what a single run needs.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max.min(256 << 20);
        Self { cached: Mutex::default(), loading: Semaphore::new(bytes_max >> 10), bytes_max: bytes_max as u64 }
    }

    fn get(&self, stub: &Stub) -> Option<Arc<MemoryKv>> {
        let mut cached = self.cached.lock();
        cached.retain(|it| it.loaded.elapsed() < CACHED_FOR);
        let at = cached.iter().position(|it| it.digest == stub.digest)?;
        let found = cached.remove(at)?;
        cached.push_back(found.clone());
        Some(found.rows)
    }

    fn insert(&self, stub: &Stub, rows: Arc<MemoryKv>) {
        let mut cached = self.cached.lock();
        let is_full = |cached: &VecDeque<Cached>| {
            cached.len() >= CACHED_RUNS_MAX
                || cached.iter().map(|it| it.bytes).sum::<u64>() + stub.plain_bytes > self.bytes_max
        };
        while is_full(&cached) && cached.pop_front().is_some() {}
        cached.push_back(Cached { digest: stub.digest.clone(), bytes: stub.plain_bytes, loaded: Instant::now(), rows });
    }
}

impl Archive {
    /// Returns the stub of a run, or without a run id that of the workflow's latest archived run.
    #[boxed]
    pub async fn stub(
        &self,
        namespace: &Namespace,
        ids: (&str, &str),
        deadline: Instant,
    ) -> Result<FoundStub, ArchiveError> {
        let (workflow_id, run_id) = ids;
        let read =
            GetStub { namespace_id: namespace.id.clone(), workflow_id: workflow_id.into(), run_id: run_id.into() };
        let target = Target::Workflow { namespace_id: &namespace.id, workflow_id };
        Ok(self.router.fetch(target, read, Consistency::Linearizable, deadline).await?)
    }

    /// Returns the rows of an archived run, on which the reads of one workflow work as on a shard. `ids` are the workflow id
    /// and the run id, which may be empty.
    #[boxed]
    pub async fn open(
        &self,
        namespace: &Namespace,
        ids: (&str, &str),
        deadline: Instant,
    ) -> Result<Option<Arc<MemoryKv>>, ArchiveError> {
        let FoundStub { run_id, stub: Some(stub) } = self.stub(namespace, ids, deadline).await? else {
            return Ok(None);
        };
        if let Some(rows) = self.opened.get(&stub) {
            return Ok(Some(rows));
        }
        let needed = (stub.bytes + 2 * stub.plain_bytes).min(self.opened.bytes_max) >> 10;
        let _loading = self.opened.loading.acquire_many(needed.max(1) as u32).await;
        if let Some(rows) = self.opened.get(&stub) {
            return Ok(Some(rows));
        }
        let rows =
            load(&self.folders(namespace)?, &stub, (ids.0, &run_id)).await.inspect_err(note_damage)?.map(Arc::new);
        rows.iter().for_each(|rows| self.opened.insert(&stub, rows.clone()));
        Ok(rows)
    }
}

/// Returns `None` for an erased run, whose stub a restore has brought back.
async fn load(folders: &Folders<'_>, stub: &Stub, ids: (&str, &str)) -> Result<Option<MemoryKv>, ArchiveError> {
    let name = folders.runs(file_of(stub));
    let record = again_if_damaged(|| folders.read(&name, stub.offset..stub.offset + stub.bytes)).await?;
    let decode = || record::decode(&record, (&folders.namespace.id, ids.0, ids.1));
    if let Some(rows) = blocking::in_place(|| (digest(&record) == stub.digest).then(decode).flatten()) {
        return Ok(Some(rows));
    }
    let entries = Head::read(folders, file_of(stub)).await?.contents.entries;
    match entries.iter().any(|entry| entry.digest == stub.digest && entry.info.is_empty()) {
        true => Ok(None),
        false => Err(folders.damaged(&name, &format!("the record of the run {} was changed", ids.1))),
    }
}

pub(crate) fn note_damage(error: &ArchiveError) {
    if let ArchiveError::Damaged(problem) = error {
        tracing::error!(problem, "an object of the archive is damaged or missing");
        metrics::counter!("everstep_archive_damaged_reads_total").increment(1);
    }
}
