//! The `Source` RPC service, from which backups copy the shards. On the peer port, like `Admin`.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::StreamExt;
use proto::everstep::backup::v1::source_server::Source;
use proto::everstep::backup::v1::{
    copy_snapshot_request, snapshot_part, CopyLogRequest, CopySnapshotRequest, LogPart, SnapshotPart, SnapshotStart,
};
use statemachine::op::{op, Op, Tick};
use statemachine::tables;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Router, Target};
use crate::audit::AuditLog;
use crate::listener::Client;
use crate::raft::Group;
use crate::storage::{blocking, SnapshotReader};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CHUNK_BYTES: usize = 1 << 20;
const LOG_PART_BYTES: usize = 4 << 20;
/// Parts that wait to be sent.
const QUEUE_MAX: usize = 4;

type Parts<T> = BoxStream<'static, Result<T, Status>>;

pub struct CopyService {
    router: Arc<Router>,
    audit: Option<Arc<AuditLog>>,
}

impl CopyService {
    pub fn new(router: Arc<Router>, audit: Option<Arc<AuditLog>>) -> Self {
        Self { router, audit }
    }

    fn group(&self, shard: u32) -> Result<Arc<Group>, Status> {
        let group = self.router.groups.group(shard);
        group.ok_or_else(|| Status::failed_precondition(format!("shard {shard} is not on this node")))
    }
}

#[tonic::async_trait]
impl Source for CopyService {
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
        let checkpoint = group.newest_snapshot().await.map_err(internal)?;
        let time = tables::shard_time(&group.snapshot()).map_err(internal)?;
        let start = SnapshotStart { manifest: Some(checkpoint.manifest().clone()), time };
        if let Some(record) = record {
            record.end(Code::Ok);
        }
        let (parts, queue) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(async move {
            if parts.send(Ok(SnapshotPart { kind: Some(snapshot_part::Kind::Start(start)) })).await.is_err() {
                return;
            }
            let Ok(Some(second)) = requests.message().await else { return };
            let Some(copy_snapshot_request::Kind::Files(files)) = second.kind else { return };
            if let Err(status) = send_files(SnapshotReader::of_files(checkpoint, &files.names), &parts).await {
                parts.send(Err(status)).await.ok();
            }
        });
        Ok(Response::new(ReceiverStream::new(queue).boxed()))
    }

    async fn copy_log(&self, request: Request<CopyLogRequest>) -> Result<Response<Parts<LogPart>>, Status> {
        let CopyLogRequest { shard, from } = request.into_inner();
        let group = self.group(shard)?;
        // Moves the shard's time, so that everything that is committed later is also dated later.
        let tick = Op { kind: Some(op::Kind::Tick(Tick { max: 1 })) };
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let unavailable = |error: super::RouteError| Status::unavailable(error.to_string());
        let ticked = self.router.propose(Target::Shard(shard), tick, deadline).await.map_err(unavailable)?;
        self.router.wait_applied(shard, ticked.index, deadline).await.map_err(unavailable)?;
        let rows = group.snapshot();
        let (last, time) = (rows.applied().map_err(internal)?, tables::shard_time(&rows).map_err(internal)?);
        let end = last.map_or(0, |last| last.index) + 1;
        let (parts, queue) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(async move {
            if let Err(status) = send_log(&group, from, end, time, &parts).await {
                parts.send(Err(status)).await.ok();
            }
        });
        Ok(Response::new(ReceiverStream::new(queue).boxed()))
    }
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Sends the files until the caller has left.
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

async fn send_log(
    group: &Group,
    mut from: u64,
    end: u64,
    time: i64,
    parts: &mpsc::Sender<Result<LogPart, Status>>,
) -> Result<(), Status> {
    while from < end {
        let entries = group.log_entries(from, end, LOG_PART_BYTES).await.map_err(internal)?;
        let entries = entries.ok_or_else(|| Status::out_of_range("the log begins later"))?;
        from += entries.len() as u64;
        let time = if from >= end { time } else { 0 };
        if parts.send(Ok(LogPart { entries, time })).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}
