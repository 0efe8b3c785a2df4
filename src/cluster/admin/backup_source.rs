//! The `Source` gRPC service, which streams shard snapshots and log entries to backups. It runs on the peer port, like
//! `Admin`.

use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::audit::AuditLog;
use everstep_base::blocking;
use everstep_base::listener::Client;
use everstep_raft::Group;
use everstep_storage::SnapshotReader;
use futures::StreamExt;
use futures::stream::BoxStream;
use proto::everstep::backup::v1::source_server::Source;
use proto::everstep::backup::v1::{
    CopyLogRequest, CopySnapshotRequest, LogPart, ReadTimeRequest, ReadTimeResponse, SnapshotPart, SnapshotStart,
    copy_snapshot_request, snapshot_part,
};
use statemachine::op::{Op, Tick, answer, op};
use statemachine::tables;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::{SYSTEM_SHARD, Server, Target};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CHUNK_BYTES: usize = 1 << 20;
const LOG_PART_BYTES: usize = 4 << 20;
/// Maximum number of snapshot or log parts buffered per response stream.
const QUEUE_MAX: usize = 4;

type Parts<T> = BoxStream<'static, Result<T, Status>>;

pub struct BackupSource {
    server: Arc<Server>,
    audit: Option<Arc<AuditLog>>,
}

impl BackupSource {
    pub fn new(server: Arc<Server>, audit: Option<Arc<AuditLog>>) -> Self {
        Self { server, audit }
    }

    /// Commits a Tick, so that every later entry has a later time. Returns its index if it has fired nothing.
    async fn tick(&self, shard: u32) -> Result<Option<u64>, Status> {
        let (tick, deadline) = (Op { kind: Some(op::Kind::Tick(Tick { max: 1 })) }, Instant::now() + REQUEST_TIMEOUT);
        let ticked = self.server.router.propose(Target::Shard(shard), tick, deadline).await.map_err(unavailable)?;
        let fired = match ticked.answer.kind {
            Some(answer::Kind::Tick(tick)) => tick.fired > 0 || tick.more,
            Some(answer::Kind::Reject(reject)) if ticked.index == 0 => {
                return Err(Status::failed_precondition(reject.message));
            }
            _ => true,
        };
        self.server.router.wait_applied(shard, ticked.index, deadline).await.map_err(unavailable)?;
        Ok((!fired).then_some(ticked.index))
    }

    fn group(&self, shard: u32) -> Result<Arc<Group>, Status> {
        let group = self.server.groups.group(shard);
        group.ok_or_else(|| Status::failed_precondition(format!("shard {shard} is not on this node")))
    }
}

#[tonic::async_trait]
impl Source for BackupSource {
    async fn copy_snapshot(
        &self,
        request: Request<Streaming<CopySnapshotRequest>>,
    ) -> Result<Response<Parts<SnapshotPart>>, Status> {
        let client = request.extensions().get::<Client>().cloned();
        let mut requests = request.into_inner();
        let Some(first) = requests.message().await? else { return Err(Status::invalid_argument("an empty request")) };
        let record = self.audit.as_ref().map(|log| log.begin(&first, "", client.as_ref()));
        let Some(copy_snapshot_request::Kind::Shard(shard)) = first.kind else {
            return Err(Status::invalid_argument("the first message must name the shard"));
        };
        let group = self.group(shard)?;
        let unchecked = group.store().checkpoint().filter(|it| !it.manifest().is_checked).and_then(|it| it.last());
        let at_least = first.at_least.max(unchecked.map_or(0, |last| last.index + 1));
        self.server
            .router
            .wait_applied(shard, at_least, Instant::now() + REQUEST_TIMEOUT)
            .await
            .map_err(unavailable)?;
        let checkpoint = group.snapshot_with(at_least).await.map_err(internal)?;
        let time = tables::shard_time(&group.read_view()).map_err(internal)?;
        let start = SnapshotStart { manifest: Some(checkpoint.manifest().clone()), time };
        if let Some(record) = record {
            record.end(Code::Ok);
        }
        Ok(transfer(&group, |parts| async move {
            if parts.send(Ok(SnapshotPart { kind: Some(snapshot_part::Kind::Start(start)) })).await.is_err() {
                return Ok(());
            }
            let Ok(Some(second)) = requests.message().await else { return Ok(()) };
            let Some(copy_snapshot_request::Kind::Files(files)) = second.kind else { return Ok(()) };
            send_files(SnapshotReader::of_files(checkpoint, &files.names), &parts).await
        }))
    }

    async fn copy_log(&self, request: Request<CopyLogRequest>) -> Result<Response<Parts<LogPart>>, Status> {
        let CopyLogRequest { shard, from } = request.into_inner();
        let group = self.group(shard)?;
        group.log_hold().lease(from.saturating_sub(1));
        let idle_tick = if self.server.directory.is_retired(shard) { None } else { self.tick(shard).await? };
        let rows = group.read_view();
        let (last, row) = (rows.applied().map_err(internal)?, tables::shard_row(&rows).map_err(internal)?);
        let end = last.map_or(0, |last| last.index) + 1;
        // No later entry changes a retired shard, not even at the same time.
        let (time, is_idle) = (row.time + i64::from(row.access.is_retired), idle_tick == Some(from) && end == from + 1);
        if row.access.is_retired && end <= from {
            return Ok(Response::new(futures::stream::iter([Ok(LogPart { time, ..LogPart::default() })]).boxed()));
        }
        let (source, last) = (group.clone(), LogPart { entries: Vec::new(), time, is_idle });
        Ok(transfer(&group, |parts| async move { send_log(&source, from..end, last, &parts).await }))
    }

    async fn read_time(&self, _: Request<ReadTimeRequest>) -> Result<Response<ReadTimeResponse>, Status> {
        let uuid = self.server.directory.uuid().ok_or_else(|| Status::unavailable("it belongs to no cluster yet"))?;
        self.tick(SYSTEM_SHARD).await?;
        let time = tables::shard_time(&self.group(SYSTEM_SHARD)?.read_view()).map_err(internal)?;
        Ok(Response::new(ReadTimeResponse { uuid, time }))
    }
}

/// Streams the parts that `send` reads from a replica, and then its error, if any.
fn transfer<T: Send + 'static, F: Future<Output = Result<(), Status>> + Send + 'static>(
    group: &Group,
    send: impl FnOnce(mpsc::Sender<Result<T, Status>>) -> F,
) -> Response<Parts<T>> {
    let (parts, queue) = mpsc::channel(QUEUE_MAX);
    let sent = group.transfers.clone().run_until_cancelled_owned(send(parts.clone()));
    tokio::spawn(async move {
        let sent = sent.await.unwrap_or_else(|| Err(Status::unavailable("the replica is being replaced; try again")));
        if let Err(status) = sent {
            parts.send(Err(status)).await.ok();
        }
    });
    Response::new(ReceiverStream::new(queue).boxed())
}

fn unavailable(error: crate::RouteError) -> Status {
    Status::unavailable(error.to_string())
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Streams the snapshot's files. Stops early if the client disconnects.
async fn send_files(
    mut files: SnapshotReader,
    parts: &mpsc::Sender<Result<SnapshotPart, Status>>,
) -> Result<(), Status> {
    loop {
        let (read, rest) = blocking::spawn(move || (files.read(CHUNK_BYTES), files)).await.map_err(internal)?;
        files = rest;
        let Some(data) = read.map_err(internal)? else { return Ok(()) };
        if parts.send(Ok(SnapshotPart { kind: Some(snapshot_part::Kind::Data(data.into())) })).await.is_err() {
            return Ok(());
        }
    }
}

/// Streams the log entries in the range `left`, and stops early if the client disconnects. `last` supplies the final
/// part's fields other than its entries.
async fn send_log(
    group: &Group,
    mut left: Range<u64>,
    last: LogPart,
    parts: &mpsc::Sender<Result<LogPart, Status>>,
) -> Result<(), Status> {
    while !left.is_empty() {
        let entries = group.log_entries(left.start, left.end, LOG_PART_BYTES).await.map_err(internal)?;
        let entries = entries.ok_or_else(|| Status::out_of_range("the log begins later"))?;
        left.start += entries.len() as u64;
        let rest = if left.is_empty() { last.clone() } else { LogPart::default() };
        if parts.send(Ok(LogPart { entries, ..rest })).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}
