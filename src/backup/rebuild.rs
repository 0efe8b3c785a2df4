//! Rebuilds the replica of one shard from a snapshot and the log after it.

use std::path::Path;

use anyhow::Context;
use everstep_base::blocking;
use everstep_base::rate_limit::Pacer;
use everstep_raft::{Rebuild, StoppedNode};
use everstep_storage::{StorageConfig, StoreError};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};

use super::checks::{is_misdescribed, read_file, read_segment};
use super::objects::{SnapshotName, file_path};
use super::{Storage, StoredCluster};

/// Number of log segments, about 16 MiB each, that a restore reads ahead.
const SEGMENTS_AHEAD: usize = 4;

/// A damaged object: its shard and its path.
pub(super) type Damaged = (usize, String);

/// Installs a snapshot and applies the log up to `moment`. Stops at the first damaged object.
pub(super) fn rebuild<'r>(
    storage: &'r Storage,
    cluster: &'r StoredCluster,
    (shard, snapshot): (usize, SnapshotName),
    moment: i64,
    replica: &'r mut Rebuild,
) -> BoxFuture<'r, anyhow::Result<Option<Damaged>>> {
    Box::pin(async move {
        if let Some(parent) = cluster.parent_snapshot(shard).filter(|_| Some(snapshot) == cluster.inherited(shard)) {
            if let Some(damaged) = rebuild(storage, cluster, parent, i64::MAX, replica).await? {
                return Ok(Some(damaged));
            }
            blocking::in_place(|| {
                replica.change_rows(|store| {
                    store.become_child(shard as u32, None).and_then(|()| store.delete_foreign_rows())
                })
            })?;
        } else if let Some(path) = install(storage, cluster, (shard, snapshot), replica).await? {
            return Ok(Some((shard, path)));
        }
        Ok(replay(storage, cluster, (shard, snapshot), moment, replica).await?.map(|path| (shard, path)))
    })
}

/// Lets `work` use an empty replica in a temporary folder below `scratch`.
pub(super) async fn in_scratch<T>(
    scratch: &Path,
    shard: usize,
    work: impl AsyncFnOnce(&mut Rebuild) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let folder = tempfile::Builder::new().prefix("everstep-verify-").tempdir_in(scratch)?;
    let node = blocking::in_place(|| StoppedNode::open(folder.path(), 1, StorageConfig::default()))?;
    let mut replica = blocking::in_place(|| node.rebuild(u32::try_from(shard)?).map_err(anyhow::Error::from))?;
    let result = work(&mut replica).await;
    blocking::in_place(|| {
        drop(replica);
        node.close();
    });
    result
}

/// Returns the path of the first damaged object.
pub(super) async fn install(
    storage: &Storage,
    cluster: &StoredCluster,
    (shard, snapshot): (usize, SnapshotName),
    replica: &mut Rebuild,
) -> anyhow::Result<Option<String>> {
    let (folder, manifest) = (&cluster.folder(shard), cluster.manifest((shard, snapshot)).context("no snapshot")?);
    let Ok(mut receiver) = blocking::in_place(|| replica.receive(manifest.clone())) else {
        return Ok(Some(snapshot.path()));
    };
    for file in &manifest.files {
        let mut written = Ok(());
        let write = |data: &[u8]| {
            if written.is_ok() {
                written = receiver.write(data);
            }
        };
        if !read_file(storage, folder, file, write, &Pacer::unlimited()).await? {
            let is_whole = is_misdescribed(storage, folder, manifest, file).await?;
            return Ok(Some(if is_whole { snapshot.path() } else { file_path(file) }));
        }
        written?;
    }
    match blocking::in_place(|| replica.install(&receiver.finish()?)) {
        Err(StoreError::Corrupt { .. }) => Ok(Some(snapshot.path())),
        // RocksDB misses a file whose name is damaged in a manifest without a checksum.
        Err(error) if !manifest.is_checked && error.to_string().contains("No such file") => Ok(Some(snapshot.path())),
        installed => Ok(installed.map(|()| None)?),
    }
}

async fn replay(
    storage: &Storage,
    cluster: &StoredCluster,
    (shard, snapshot): (usize, SnapshotName),
    moment: i64,
    replica: &mut Rebuild,
) -> anyhow::Result<Option<String>> {
    let (folder, objects) = (&cluster.folder(shard), &cluster.shards[shard]);
    let read = |segment| async move { anyhow::Ok((segment, read_segment(storage, folder, segment).await?)) };
    let mut segments = stream::iter(objects.log_after(snapshot.index)).map(read).buffered(SEGMENTS_AHEAD);
    while let Some((segment, entries)) = segments.try_next().await? {
        let Some(entries) = entries else { return Ok(Some(segment.path())) };
        if !blocking::in_place(|| replica.apply(entries, moment))? || segment.time >= moment {
            break;
        }
    }
    Ok(None)
}
