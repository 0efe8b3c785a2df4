//! Copies a snapshot of one shard: the files that the storage lacks, and then the manifest.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use everstep_storage::FileHash;
use proto::everstep::backup::v1::{
    CopySnapshotRequest, Files, SnapshotPart, SnapshotStart, copy_snapshot_request, snapshot_part,
};
use proto::everstep::peer::v1::{SnapshotFile, SnapshotManifest};
use statemachine::split::FIRST_INDEX;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::copies::Copies;
use super::objects::{SnapshotName, encode_manifest, file_path};
use super::source::{Replica, in_time};

/// Reason why a snapshot was not copied.
enum Failure {
    /// The source node failed, so another replica is worth trying.
    Node(anyhow::Error),
    Storage(anyhow::Error),
}

impl Copies {
    /// Returns whether some shard has no complete snapshot on which its newest log entries can be replayed.
    pub(super) fn lacks_a_base(&self) -> bool {
        let stored = &self.known().stored;
        stored.live_shards().into_iter().any(|shard| {
            let first = stored.shards[shard].stretches().last().map_or(0, |log| log.first);
            stored.newest_snapshot(shard).is_none_or(|snapshot| snapshot.index.saturating_add(1) < first)
        })
    }

    /// Returns whether the newest snapshot of some shard has lost a part, even if an older one can stand in for it.
    pub(super) fn has_incomplete_base(&self) -> bool {
        let stored = &self.known().stored;
        stored.live_shards().into_iter().map(|shard| &stored.shards[shard]).any(|objects| {
            objects.snapshots.keys().next_back().copied() != objects.complete_snapshots().next_back().map(|it| it.0)
        })
    }

    /// Returns whether some shard has an [unchecked](super::unchecked) newest snapshot, which a node could replace.
    pub(super) fn has_unchecked_base(&self) -> bool {
        let shards = self.known().stored.live_shards();
        shards.into_iter().any(|shard| self.unchecked_base(shard).is_some())
    }

    fn unchecked_base(&self, shard: usize) -> Option<SnapshotName> {
        let is_replaceable = self.source.has_checking_replica(shard);
        let known = self.known();
        let (newest, manifest) = known.stored.shards[shard].complete_snapshots().next_back()?;
        (is_replaceable && !manifest.is_checked).then_some(newest)
    }

    /// Copies a snapshot, unless the storage has one that includes every change.
    pub(super) async fn copy_snapshot(&self, shard: usize) -> anyhow::Result<()> {
        let (at_least, newest) = {
            let known = self.known();
            let objects = &known.stored.shards[shard];
            let before_log = objects.stretches().last().map(|log| log.first.saturating_sub(1));
            let before_log = before_log.or(objects.progress.map(|progress| progress.last)).unwrap_or_default();
            let newest = objects.complete_snapshots().next_back().map(|(snapshot, _)| snapshot.index);
            (
                before_log.max(known.changed[shard]).max(known.stored.origin_of(shard).map_or(0, |_| FIRST_INDEX + 1)),
                newest,
            )
        };
        let at_least = at_least.max(self.unchecked_base(shard).map_or(0, |base| base.index.saturating_add(1)));
        if newest >= Some(at_least) {
            return Ok(());
        }
        let (mut replicas, mut failures) = (self.source.replicas(shard).await?, Vec::new());
        replicas.sort_by_key(|replica| !replica.checks_snapshots);
        for mut replica in replicas {
            match self.copy_from(&mut replica, at_least).await {
                Ok(()) => return Ok(()),
                Err(Failure::Node(error)) => failures.push(self.source.failed(&replica, &error)),
                Err(Failure::Storage(error)) => return Err(error),
            }
        }
        Err(Replica::all_failed(&failures))
    }

    async fn copy_from(&self, replica: &mut Replica, at_least: u64) -> Result<(), Failure> {
        let shard = replica.shard as usize;
        let (requests, queue) = mpsc::channel(2);
        let send = |kind| {
            let sent = requests.try_send(CopySnapshotRequest { kind: Some(kind), at_least });
            sent.map_err(|_| Failure::Node(anyhow!("it has ended the call")))
        };
        send(copy_snapshot_request::Kind::Shard(replica.shard))?;
        let answer = in_time(replica.client.copy_snapshot(ReceiverStream::new(queue))).await;
        let mut parts = answer.map_err(Failure::Node)?.into_inner();
        let (name, manifest) = read_start(&mut parts).await.map_err(Failure::Node)?;
        if self.known().stored.shards[shard].complete_snapshots().any(|(stored, _)| stored.index == name.index) {
            return Ok(());
        }
        let mut stored = self.reusable_files(shard, &manifest).await.map_err(Failure::Storage)?;
        let missing = Vec::from_iter(manifest.files.iter().filter(|file| stored.insert(file_path(file))));
        let names = missing.iter().map(|file| file.name.clone()).collect();
        send(copy_snapshot_request::Kind::Files(Files { names }))?;
        for file in missing {
            self.copy_file(shard, file, &mut parts).await?;
            self.known().stored.shards[shard].add(&file_path(file), file.size);
        }
        let path = format!("{}/{}", self.folder(shard), name.path());
        self.storage.write(&path, encode_manifest(&manifest).into()).await.map_err(Failure::Storage)?;
        self.known().stored.shards[shard].snapshots.insert(name, Some(manifest));
        Ok(())
    }

    /// Returns the paths of a new snapshot's files that the storage has whole. Most were checked with the previous snapshot, unless
    /// that has lost its manifest.
    async fn reusable_files(&self, shard: usize, manifest: &SnapshotManifest) -> anyhow::Result<BTreeSet<String>> {
        let mut stored = manifest.clone();
        stored.files.retain(|file| self.known().stored.shards[shard].has_file(file));
        let damaged = self.checks.lock().await.damaged(&self.storage, &self.folder(shard), &stored).await?;
        Ok(stored.files.iter().map(file_path).filter(|path| !damaged.contains(path)).collect())
    }

    async fn copy_file(
        &self,
        shard: usize,
        file: &SnapshotFile,
        parts: &mut Streaming<SnapshotPart>,
    ) -> Result<(), Failure> {
        let path = format!("{}/{}", self.folder(shard), file_path(file));
        let mut upload = self.storage.upload(&path, file.size).await.map_err(Failure::Storage)?;
        let (mut left, mut hash) = (file.size, FileHash::new(file.hash_function()));
        let of_node = |error: anyhow::Error| Failure::Node(error.context(file.name.clone()));
        let received = async {
            while left > 0 {
                let data = read_data(parts, left).await.map_err(of_node)?;
                self.pacer.take(data.len() as f64).await;
                left -= data.len() as u64;
                hash.update(&data);
                upload.write(data).await.map_err(Failure::Storage)?;
            }
            match hash.matches(file) {
                true => Ok(()),
                false => Err(of_node(anyhow!("the file does not match its hash: the node's disk may be failing"))),
            }
        };
        match received.await {
            Ok(()) => upload.finish().await.map_err(Failure::Storage),
            Err(failure) => {
                upload.abort().await;
                Err(failure)
            }
        }
    }
}

async fn read_start(parts: &mut Streaming<SnapshotPart>) -> anyhow::Result<(SnapshotName, SnapshotManifest)> {
    let snapshot_part::Kind::Start(SnapshotStart { manifest: Some(manifest), time }) = next_part(parts).await? else {
        bail!("it sent no manifest");
    };
    let index = manifest.last.as_ref().context("its snapshot is empty")?.index;
    Ok((SnapshotName { index, time }, manifest))
}

async fn read_data(parts: &mut Streaming<SnapshotPart>, bytes_max: u64) -> anyhow::Result<Bytes> {
    let snapshot_part::Kind::Data(data) = next_part(parts).await? else { bail!("unexpected message") };
    ensure!(data.len() as u64 <= bytes_max, "it sent too much");
    Ok(data)
}

async fn next_part(parts: &mut Streaming<SnapshotPart>) -> anyhow::Result<snapshot_part::Kind> {
    in_time(parts.message()).await?.and_then(|part| part.kind).context("it stopped sending")
}
