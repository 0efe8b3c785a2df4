//! Copies one shard: the files of its newest snapshot, and its log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure, Context};
use bytes::Bytes;
use prost::Message;
use proto::everstep::backup::v1::source_client::SourceClient;
use proto::everstep::backup::v1::{
    copy_snapshot_request, snapshot_part, CopyLogRequest, CopySnapshotRequest, Files, SnapshotPart, SnapshotStart,
};
use proto::everstep::peer::v1::SnapshotFile;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::log_piece::PieceWriter;
use super::objects::{file, LogName, ShardObjects, SnapshotName};
use super::pace::Pace;
use super::source::{refused, SourceCluster};
use super::Storage;
use crate::storage::{blocking, FileHash};

/// Time without a message after which a node counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// While files are copied, the log is copied this often: a node keeps only a part of it.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Snapshots that are tried if the log is purged faster than their files can be copied.
const SNAPSHOTS_TRIED: usize = 3;

pub(super) struct ShardCopy {
    storage: Arc<Storage>,
    client: SourceClient<Channel>,
    shard: u32,
    /// Folder of the shard in the storage.
    folder: String,
    objects: ShardObjects,
    /// Index of the next log entry to copy; 0 if a snapshot is needed first.
    next: u64,
    /// The shard can be restored up to this time.
    until: i64,
    pace: Arc<Pace>,
}

/// Outcome of copying the log.
#[derive(PartialEq, Eq)]
enum Log {
    Copied,
    /// The node no longer has the next entry.
    Purged,
}

impl ShardCopy {
    pub(super) async fn open(
        storage: Arc<Storage>,
        cluster: &SourceCluster,
        shard: u32,
        pace: Arc<Pace>,
    ) -> anyhow::Result<Self> {
        let folder = format!("{}/{shard}", cluster.uuid);
        let objects = ShardObjects::list(&storage, &folder).await?;
        let newest = objects.snapshots.last();
        let last = newest.and_then(|newest| objects.log_after(newest.index).last().copied());
        let next = last.map_or_else(|| newest.map_or(0, |newest| newest.index + 1), |last| last.last + 1);
        let until = last.map_or(0, |last| last.time);
        Ok(Self { storage, client: cluster.connect(shard)?, shard, folder, objects, next, until, pace })
    }

    /// Copies everything that was committed before the call. Returns the time up to which the shard can now be restored.
    pub(super) async fn copy(&mut self, with_snapshot: bool) -> anyhow::Result<i64> {
        self.copy_all(with_snapshot).await.with_context(|| format!("shard {}", self.shard))?;
        Ok(self.until)
    }

    async fn copy_all(&mut self, with_snapshot: bool) -> anyhow::Result<()> {
        if self.next > 0 && self.copy_log().await? == Log::Copied && !with_snapshot {
            return Ok(());
        }
        for _ in 0..SNAPSHOTS_TRIED {
            if self.copy_snapshot().await? == Log::Copied && self.copy_log().await? == Log::Copied {
                return Ok(());
            }
        }
        bail!("its log is purged faster than a snapshot can be copied: use a faster connection")
    }

    async fn copy_snapshot(&mut self) -> anyhow::Result<Log> {
        let (requests, queue) = mpsc::channel(2);
        let request = |kind| CopySnapshotRequest { kind: Some(kind) };
        requests.send(request(copy_snapshot_request::Kind::Shard(self.shard))).await?;
        let answer = timeout(SILENCE_MAX, self.client.copy_snapshot(ReceiverStream::new(queue))).await;
        let mut parts = answer.context("the node does not answer")?.map_err(|status| refused(&status))?.into_inner();
        let Some(snapshot_part::Kind::Start(SnapshotStart { manifest: Some(manifest), time })) =
            next_part(&mut parts).await?
        else {
            bail!("the node sent no manifest");
        };
        let index = manifest.last.as_ref().context("the snapshot is empty")?.index;
        if self.next <= index && self.next > 0 && self.copy_log().await? == Log::Purged {
            self.next = 0;
        }
        if self.next == 0 {
            self.next = index + 1;
        }
        if self.objects.snapshots.iter().any(|snapshot| snapshot.index == index) {
            return Ok(Log::Copied);
        }
        let mut known: BTreeSet<String> = self.objects.files.keys().cloned().collect();
        let missing: Vec<SnapshotFile> =
            manifest.files.iter().filter(|found| known.insert(file(&found.hash))).cloned().collect();
        let names = missing.iter().map(|file| file.name.clone()).collect();
        requests.send(request(copy_snapshot_request::Kind::Files(Files { names }))).await?;
        let mut log_copied = Instant::now();
        for found in missing {
            self.copy_file(&found, &mut parts).await.with_context(|| found.name.clone())?;
            self.objects.files.insert(file(&found.hash), found.size);
            if log_copied.elapsed() >= LOG_INTERVAL {
                if self.copy_log().await? == Log::Purged {
                    return Ok(Log::Purged);
                }
                log_copied = Instant::now();
            }
        }
        let name = SnapshotName { index, time };
        self.write(&name.path(), manifest.encode_to_vec().into()).await?;
        self.objects.snapshots.push(name);
        Ok(Log::Copied)
    }

    async fn copy_file(&self, found: &SnapshotFile, parts: &mut Streaming<SnapshotPart>) -> anyhow::Result<()> {
        let path = format!("{}/{}", self.folder, file(&found.hash));
        if found.size == 0 {
            return self.storage.write(&path, Bytes::new()).await;
        }
        let (mut left, mut hash) = (found.size, FileHash::new(found.hash_function()));
        let mut upload = self.storage.upload(&path).await?;
        let received = async {
            while left > 0 {
                let Some(snapshot_part::Kind::Data(data)) = next_part(parts).await? else {
                    bail!("unexpected message")
                };
                self.pace.take(data.len()).await;
                left = left.checked_sub(data.len() as u64).context("the node sent too much")?;
                hash.update(&data);
                upload.write(data).await?;
            }
            ensure!(hash.matches(found), "the data does not match its hash");
            Ok(())
        };
        match received.await {
            Ok(()) => upload.finish().await,
            Err(error) => {
                upload.abort().await;
                Err(error)
            }
        }
    }

    /// Copies the log up to everything that was committed before the call.
    async fn copy_log(&mut self) -> anyhow::Result<Log> {
        let request = CopyLogRequest { shard: self.shard, from: self.next };
        let answer = timeout(SILENCE_MAX, self.client.copy_log(request)).await.context("the node does not answer")?;
        let mut parts = answer.map_err(|status| refused(&status))?.into_inner();
        let mut piece = PieceWriter::new(self.next);
        loop {
            let part = timeout(SILENCE_MAX, parts.message()).await.context("the node stopped sending")?;
            let part = match part {
                Err(status) if status.code() == Code::OutOfRange => return Ok(Log::Purged),
                part => {
                    part.map_err(|status| refused(&status))?.context("the node's log ends before the stored one")?
                }
            };
            blocking::in_place(|| piece.add(&part.entries))?;
            let is_last = part.time > 0;
            if is_last {
                // Entries that follow may have this very time.
                self.until = self.until.max(part.time - 1);
            }
            if is_last || piece.is_full() {
                piece = self.write_piece(piece).await?;
            }
            if is_last {
                return Ok(Log::Copied);
            }
        }
    }

    /// Stores a piece of the log and returns the next one.
    async fn write_piece(&mut self, piece: PieceWriter) -> anyhow::Result<PieceWriter> {
        if !piece.is_empty() {
            let (first, last, data) = blocking::in_place(|| piece.finish())?;
            let name = LogName { first, last, time: self.until };
            self.write(&name.path(), data).await?;
            self.objects.log.push(name);
            self.next = last + 1;
        }
        Ok(PieceWriter::new(self.next))
    }

    async fn write(&self, path: &str, data: Bytes) -> anyhow::Result<()> {
        self.storage.write(&format!("{}/{path}", self.folder), data).await
    }
}

async fn next_part(parts: &mut Streaming<SnapshotPart>) -> anyhow::Result<Option<snapshot_part::Kind>> {
    let part = timeout(SILENCE_MAX, parts.message()).await.context("the node stopped sending")?;
    Ok(part.map_err(|status| refused(&status))?.context("the node stopped sending")?.kind)
}
