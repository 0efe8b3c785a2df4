//! Sends a snapshot to one follower: a header, then all files as one sequence of chunks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use everstep_base::rate_limit::Pacer;
use parking_lot::Mutex;
use proto::everstep::peer::v1::{SnapshotChunk, SnapshotHeader, snapshot_chunk};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::super::types::RaftVote;
use super::super::{codec, metric};
use crate::storage::{Checkpoint, SnapshotReader, StoreError, blocking};

const CHUNK_BYTES: usize = 1 << 20;
const QUEUE_MAX: usize = 4;
/// Slowest transfer that is allowed: each 2 MiB of a snapshot extend its timeout by a second.
const BYTES_PER_SECOND_MIN: u64 = 2 << 20;

/// Reason why a snapshot was not installed.
pub enum Failure {
    Unreachable(String),
    /// The snapshot's files on this node do not match their hashes.
    Damaged(StoreError),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Unreachable(why)
    }
}

/// Sends the snapshot and waits until it is installed. Returns the follower's vote.
pub async fn send(
    peer: &super::Peer,
    shard: u32,
    vote: &RaftVote,
    checkpoint: Arc<Checkpoint>,
    ttl: Duration,
) -> Result<RaftVote, Failure> {
    let connection = &peer.snapshot;
    let bytes: u64 = checkpoint.manifest().files.iter().map(|file| file.size).sum();
    let timeout = ttl + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
    let header =
        SnapshotHeader { shard, vote: Some(codec::vote_to_peer(vote)), manifest: Some(checkpoint.manifest().clone()) };
    if connection.is_cut() {
        return Err("cut off".to_owned().into());
    }
    let mut connected = connection.connect()?;
    let (chunks, queue) = mpsc::channel(QUEUE_MAX);
    let request = connection.request(ReceiverStream::new(queue));
    let (started, last) = (Instant::now(), checkpoint.last());
    // Logged at debug level, because the attempt repeats for as long as the follower is down.
    tracing::debug!(shard, to = connection.target(), bytes, ?last, "sending a snapshot");
    let deadline = Arc::new(Mutex::new(tokio::time::Instant::now() + timeout));
    let reader = tokio::spawn(feed(checkpoint, header, chunks, peer.snapshot_pacer.clone(), deadline.clone()));
    let mut call = std::pin::pin!(connected.client.install_snapshot(request));
    let answered = loop {
        let until = *deadline.lock();
        match tokio::time::timeout_at(until, &mut call).await {
            Err(_) if *deadline.lock() > until => {}
            answered => break answered,
        }
    };
    match answered {
        Ok(Ok(reply)) => {
            metrics::counter!(metric::SNAPSHOTS_SENT).increment(1);
            let took = started.elapsed();
            tracing::info!(shard, to = connection.target(), bytes, ?last, ?took, "a follower has installed a snapshot");
            Ok(codec::vote_from_peer(reply.into_inner().vote.as_ref()))
        }
        Ok(Err(status)) => match reader.await {
            Ok(Err(error @ StoreError::Corrupt { .. })) => Err(Failure::Damaged(error)),
            Ok(Err(error)) => Err(error.to_string().into()),
            Ok(Ok(())) | Err(_) => Err(status.to_string().into()),
        },
        Err(_) => {
            connection.discard(connected.epoch);
            Err("timed out while sending a snapshot".to_owned().into())
        }
    }
}

/// Reads the snapshot's files into the send queue, and stops early if the RPC has ended. After a read error, the
/// follower sees an incomplete snapshot and rejects it.
async fn feed(
    checkpoint: Arc<Checkpoint>,
    header: SnapshotHeader,
    queue: mpsc::Sender<SnapshotChunk>,
    pacer: Arc<Pacer>,
    deadline: Arc<Mutex<tokio::time::Instant>>,
) -> Result<(), StoreError> {
    let chunk = |kind| SnapshotChunk { kind: Some(kind) };
    if queue.send(chunk(snapshot_chunk::Kind::Header(header))).await.is_err() {
        return Ok(());
    }
    let mut chunks = SnapshotReader::new(checkpoint);
    loop {
        let (read, rest) = blocking::spawn(move || (chunks.read(CHUNK_BYTES), chunks))
            .await
            .map_err(|error| StoreError::io("reading a snapshot", error))?;
        chunks = rest;
        let Some(data) = read? else { return Ok(()) };
        // Many snapshots may share the rate, so the wait for it does not count towards the timeout.
        let asked = tokio::time::Instant::now();
        pacer.take(data.len() as f64).await;
        *deadline.lock() += asked.elapsed();
        if queue.send(chunk(snapshot_chunk::Kind::Data(data.into()))).await.is_err() {
            return Ok(());
        }
    }
}
