//! Serves other nodes' Raft RPCs: checks the caller's identity and passes each message to the shard's group.

use std::sync::{Arc, Weak};

use futures::StreamExt;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest, VoteRequest,
};
use proto::everstep::peer::v1::raft_server::Raft;
use proto::everstep::peer::v1::{self as peer, control_reply, control_request, snapshot_chunk};
use statemachine::state::MemberState;
use statemachine::tables;
use tonic::{Request, Response, Status, Streaming};

use super::flow_control::window;
use super::removal::is_before_tombstone;
use super::types::TypeConfig;
use super::{Group, Groups, codec, early_election, machine, metric};
use crate::storage::{DiskState, StoreError, blocking};

/// Maximum number of one peer's control messages that are handled concurrently.
const CONTROL_MAX: usize = 1024;
/// The system shard, whose rows list the cluster's members.
const SYSTEM_SHARD: u32 = 0;

type Replies<T> = tonic::codegen::BoxStream<T>;

pub struct Service {
    groups: Weak<Groups>,
}

impl Service {
    pub fn new(groups: &Arc<Groups>) -> Self {
        Self { groups: Arc::downgrade(groups) }
    }

    /// Returns the groups and the calling node's id, or refuses an RPC from another cluster, from a removed node or for
    /// another node.
    fn admit<T>(&self, request: &Request<T>) -> Result<(Arc<Groups>, u64), Status> {
        let groups = self.groups.upgrade().ok_or_else(|| Status::unavailable("this node is stopping"))?;
        let from = groups.identity().admit(request.metadata())?;
        refuse_if_removed(&groups, from)?;
        Ok((groups, from))
    }
}

/// Refuses RPCs from nodes that were removed from the cluster. Removed nodes that return with old disk images may form
/// a majority of the voters they remember and elect a leader. That leader would overwrite this node's log, because Raft
/// follows any higher term.
fn refuse_if_removed(groups: &Groups, from: u64) -> Result<(), Status> {
    let member = match groups.group(SYSTEM_SHARD) {
        Some(system) => {
            tables::member(&system.read_view(), from).map_err(|fault| Status::internal(fault.to_string()))?
        }
        None if groups.has_data(SYSTEM_SHARD) => return Err(Status::unavailable("this node is starting")),
        None => None,
    };
    match member.is_some_and(|member| member.state() == MemberState::Removed) {
        true => Err(Status::failed_precondition(format!("node {from} is no longer a member"))),
        false => Ok(()),
    }
}

fn group(groups: &Groups, shard: u32) -> Result<Arc<Group>, Status> {
    groups.group(shard).ok_or_else(|| not_started(shard))
}

fn not_started(shard: u32) -> Status {
    Status::unavailable(format!("shard {shard} is not started here"))
}

/// One peer's incoming control messages. The end of the stream suggests that the peer has died, and triggers early
/// elections.
struct ControlStream {
    groups: Weak<Groups>,
    from: u64,
    requests: Streaming<peer::ControlRequest>,
}

impl ControlStream {
    async fn next(&mut self) -> Option<(Arc<Groups>, peer::ControlRequest)> {
        loop {
            let request = self.requests.message().await.ok()??;
            let groups = self.groups.upgrade()?;
            if !groups.is_cut(self.from) {
                return Some((groups, request));
            }
        }
    }
}

impl Drop for ControlStream {
    fn drop(&mut self) {
        if let Some(groups) = self.groups.upgrade() {
            early_election::connection_lost(&groups, self.from);
        }
    }
}

#[tonic::async_trait]
impl Raft for Service {
    async fn control(
        &self,
        request: Request<Streaming<peer::ControlRequest>>,
    ) -> Result<Response<Replies<peer::ControlReply>>, Status> {
        let (groups, from) = self.admit(&request)?;
        let stream = ControlStream { groups: Arc::downgrade(&groups), from, requests: request.into_inner() };
        let requests = futures::stream::unfold(stream, |mut stream| async { Some((stream.next().await?, stream)) });
        let replies = requests.map(|(groups, request)| async move {
            let id = request.id;
            let kind = answer(&groups, request).await.unwrap_or_else(control_reply::Kind::Failure);
            Ok(peer::ControlReply { id, kind: Some(kind) })
        });
        // Respond in any order, so that a shard that waits for its disk does not delay the others.
        Ok(Response::new(replies.buffer_unordered(CONTROL_MAX).boxed()))
    }

    async fn append(
        &self,
        request: Request<Streaming<peer::AppendRequest>>,
    ) -> Result<Response<Replies<peer::AppendReply>>, Status> {
        let (groups, from) = self.admit(&request)?;
        let mut requests = request.into_inner();
        // The first message names the shard. The response headers must not wait for it, because the caller waits for them first.
        let replies = async move {
            let first = match requests.message().await {
                Ok(Some(first)) => first,
                Ok(None) => return futures::stream::empty().boxed(),
                Err(status) => return futures::stream::iter([Err(status)]).boxed(),
            };
            match group(&groups, first.shard) {
                Ok(group) => append(groups, from, group, first, requests),
                Err(status) => futures::stream::iter([Err(status)]).boxed(),
            }
        };
        Ok(Response::new(futures::stream::once(replies).flatten().boxed()))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<peer::SnapshotChunk>>,
    ) -> Result<Response<peer::SnapshotReply>, Status> {
        let (groups, from) = self.admit(&request)?;
        if groups.is_cut(from) {
            return Err(Status::unavailable("cut off"));
        }
        let mut chunks = request.into_inner();
        let Some(snapshot_chunk::Kind::Header(header)) = chunks.message().await?.and_then(|chunk| chunk.kind) else {
            return Err(Status::invalid_argument("the first message of a snapshot must be its header"));
        };
        let group = group(&groups, header.shard)?;
        let manifest = header.manifest.unwrap_or_default();
        let (store, disk) = (group.store().clone(), group.disk.clone());
        let failed = |error: StoreError| Status::internal(error.to_string());
        let bytes = manifest.files.iter().fold(0_u64, |sum, file| sum.saturating_add(file.size));
        let receiver = run_blocking(move || disk.has_room_for(bytes).then(|| store.receive(manifest))).await?;
        let no_room = || Status::resource_exhausted(format!("no room on the disk for a snapshot of {bytes} bytes"));
        let mut receiver = receiver.ok_or_else(no_room)?.map_err(failed)?;
        let ended = || not_started(header.shard);
        while let Some(chunk) = group.transfers.run_until_cancelled(chunks.message()).await.ok_or_else(ended)?? {
            let Some(snapshot_chunk::Kind::Data(data)) = chunk.kind else {
                return Err(Status::invalid_argument("a snapshot must have one header only"));
            };
            if groups.disk() == DiskState::Full {
                return Err(Status::resource_exhausted("the disk is full"));
            }
            receiver = run_blocking(move || receiver.write(&data).map(|()| receiver)).await?.map_err(failed)?;
        }
        let finished = run_blocking(move || receiver.finish()).await?;
        let warn = |error: &StoreError| tracing::warn!(shard = header.shard, from, %error, "refusing a snapshot");
        let checkpoint = finished.inspect_err(warn).map_err(failed)?;
        tracing::info!(shard = header.shard, last = ?checkpoint.last(), "received a snapshot");
        let vote = codec::vote_from_peer(header.vote.as_ref());
        groups.check_snapshot(&group, &vote, checkpoint.manifest()).await?;
        let snapshot = machine::to_openraft(checkpoint).map_err(failed)?;
        let installed = group.raft().install_full_snapshot(vote, snapshot).await;
        let reply = installed.map_err(|fatal| Status::unavailable(fatal.to_string()))?;
        metrics::counter!(metric::SNAPSHOTS_RECEIVED).increment(1);
        Ok(Response::new(peer::SnapshotReply { vote: Some(codec::vote_to_peer(&reply.vote)) }))
    }
}

async fn run_blocking<T: Send + 'static>(piece: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    blocking::spawn(piece).await.map_err(|error| Status::internal(error.to_string()))
}

fn append(
    groups: Arc<Groups>,
    from: u64,
    group: Arc<Group>,
    first: peer::AppendRequest,
    requests: Streaming<peer::AppendRequest>,
) -> Replies<peer::AppendReply> {
    // An invalid request ends the input; the requests before it are still answered.
    let (refuse, refused) = tokio::sync::oneshot::channel();
    let (raft, shard) = (group.raft().clone(), first.shard);
    let (window, releaser) = window();
    let (disk, deferred_commit) = (group.disk.clone(), group.deferred_commit.clone());
    // A leader whose disk hangs never ends its stream, which must not keep a stopped replica open.
    let group = Arc::downgrade(&group);
    let input = futures::stream::iter([Ok(first)]).chain(requests).scan(Some(refuse), move |refuse, request| {
        let taken = request.and_then(|request| {
            if groups.is_cut(from) {
                return Err(Status::unavailable("cut off"));
            }
            if request.shard != shard {
                return Err(Status::invalid_argument("all requests of a stream must be for the same shard"));
            }
            let group = group.upgrade().ok_or_else(|| not_started(shard))?;
            group.record_contact(&codec::vote_from_peer(request.vote.as_ref()));
            // Empty entries are accepted even when the disk is full: a new leader's first entry is empty, and reads wait for it.
            let adds = request.entries.iter().any(|entry| !entry.payload.is_empty());
            if adds && groups.disk() == DiskState::Full {
                return Err(Status::resource_exhausted("the disk is full"));
            }
            let bytes = request.entries.iter().map(|entry| entry.payload.len()).sum();
            let mut request =
                request_from_peer(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
            groups.check_append(&group, &request);
            group.deferred_commit.defer(&mut request, bytes);
            Ok((request, bytes))
        });
        let taken = match taken {
            Ok(taken) => Some(taken),
            Err(status) => {
                refuse.take().map(|refuse| refuse.send(status));
                None
            }
        };
        std::future::ready(taken)
    });
    let input = input.then(move |(request, bytes)| {
        let window = window.clone();
        async move { window.reserve(bytes).await.then_some(request) }
    });
    let input = input.take_while(|request| std::future::ready(request.is_some())).filter_map(std::future::ready);
    let results = raft.stream_append(input).map(move |result| {
        releaser.release_oldest();
        match result {
            Ok(result) => Ok(peer::AppendReply {
                commit_can_wait: !deferred_commit.is_awaited(),
                ..result_to_peer(result, disk.state())
            }),
            Err(fatal) => Err(Status::unavailable(fatal.to_string())),
        }
    });
    let end = futures::stream::once(refused).filter_map(|refused| std::future::ready(refused.ok().map(Err)));
    results.chain(end).boxed()
}

fn request_from_peer(request: peer::AppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, StoreError> {
    Ok(AppendEntriesRequest {
        vote: codec::vote_from_peer(request.vote.as_ref()),
        prev_log_id: request.previous.as_ref().map(codec::log_id_from_peer),
        entries: request.entries.into_iter().map(codec::entry_from_peer).collect::<Result<_, _>>()?,
        leader_commit: request.committed.as_ref().map(codec::log_id_from_peer),
    })
}

fn result_to_peer(result: AppendResult<TypeConfig>, disk: DiskState) -> peer::AppendReply {
    use peer::append_reply::{ConflictHint, Flushed, Result as Kind};
    let (kind, hint) = match result {
        Ok(last) => (Kind::Flushed(Flushed { last: last.as_ref().map(codec::log_id_to_peer) }), None),
        Err(AppendError::Conflict { log_id, hint }) => (Kind::Conflict(codec::log_id_to_peer(&log_id)), hint),
        Err(AppendError::HigherVote(vote)) => (Kind::HigherVote(codec::vote_to_peer(&vote)), None),
    };
    let hint = hint.map(|hint| ConflictHint { entries: hint.log_ids.iter().map(codec::log_id_to_peer).collect() });
    peer::AppendReply { result: Some(kind), disk: disk.number(), commit_can_wait: false, hint }
}

/// Handles one control message. An error is returned as text for the calling node's log.
async fn answer(groups: &Groups, request: peer::ControlRequest) -> Result<control_reply::Kind, String> {
    let group = groups.group(request.shard).ok_or_else(|| format!("shard {} is not started here", request.shard))?;
    let raft = group.raft();
    match request.kind {
        Some(control_request::Kind::Heartbeat(request)) => {
            let result = heartbeat(groups, &group, request).await?;
            Ok(control_reply::Kind::Heartbeat(result_to_peer(result, groups.disk())))
        }
        Some(control_request::Kind::Vote(request) | control_request::Kind::PreVote(request))
            if is_before_tombstone(
                &group.log,
                request.last.as_ref().map(|last| codec::log_id_to_store(&codec::log_id_from_peer(last))),
            ) =>
        {
            Err("the candidate lacks entries that this node once had".to_owned())
        }
        Some(control_request::Kind::Vote(request)) => {
            let response = raft.vote(vote_from_peer(&group, &request)).await.map_err(|error| error.to_string())?;
            Ok(control_reply::Kind::Vote(vote_to_peer(&response)))
        }
        Some(control_request::Kind::PreVote(request)) => {
            let response = raft.pre_vote(vote_from_peer(&group, &request)).await.map_err(|error| error.to_string())?;
            Ok(control_reply::Kind::Vote(vote_to_peer(&response)))
        }
        // A request without a last entry only calls an election, and its sender has not checked this replica.
        Some(control_request::Kind::Transfer(request)) if request.last.is_none() && !group.may_lead() => {
            Err("this replica must not lead".to_owned())
        }
        Some(control_request::Kind::Transfer(request)) => {
            let last = request.last.as_ref().map(codec::log_id_from_peer);
            let from = codec::vote_from_peer(request.from.as_ref());
            let request = TransferLeaderRequest::new(from, request.to, last);
            let response = raft.handle_transfer_leader(request).await.map_err(|error| error.to_string())?;
            Ok(control_reply::Kind::Transfer(transfer_to_peer(response.err())))
        }
        Some(control_request::Kind::LogLost(claim)) => {
            match find_loss(&group, &claim).map_err(|error| error.to_string())? {
                Some(why) => groups.forbid_reopening(&why),
                None => Err("the entry is not lost, or this node follows another leader".to_owned()),
            }
        }
        None => Err("unknown kind of control message".to_owned()),
    }
}

/// Handles an append without entries. openraft answers nothing while it waits for room in the log's queue, so a leader would lose its quorum
/// to disks that are merely slow. But a heartbeat only has to confirm the leader, which needs no disk.
async fn heartbeat(
    groups: &Groups,
    group: &Group,
    request: peer::AppendRequest,
) -> Result<AppendResult<TypeConfig>, String> {
    let mut request = request_from_peer(request).map_err(|error| error.to_string())?;
    group.record_contact(&request.vote);
    groups.check_append(group, &request);
    group.deferred_commit.defer(&mut request, 0);
    let (vote, previous) = (codec::vote_to_store(&request.vote), request.prev_log_id);
    // Without a commit index, a leader of version 0.3.0 asks whether this node has an entry on disk.
    let only_confirms = request.entries.is_empty() && request.leader_commit.is_some();
    let mut response = std::pin::pin!(group.raft().append_entries(request));
    let response = match tokio::time::timeout(group.config.heartbeat / 4, &mut response).await {
        Ok(response) => response,
        Err(_) if only_confirms && group.log.vote() == Some(vote) => return Ok(Ok(previous)),
        Err(_) => response.await,
    };
    response.map_err(|error| error.to_string())
}

/// Checks a leader's claim that this node has lost an entry that it had acknowledged. Returns the reason to stop for good if the claim is
/// true and this node follows that leader.
fn find_loss(group: &Group, claim: &peer::LogLost) -> Result<Option<String>, StoreError> {
    let leader = codec::vote_to_store(&codec::vote_from_peer(claim.vote.as_ref()));
    let Some(acknowledged) = claim.acknowledged.as_ref().map(codec::log_id_from_peer) else { return Ok(None) };
    let was_dropped = Some(codec::log_id_to_store(&acknowledged)) <= group.log.tombstone();
    if was_dropped || group.log.vote() != Some(leader) || group.log.contains(codec::log_id_to_store(&acknowledged))? {
        return Ok(None);
    }
    let end = group.log.bounds().1.map_or(0, |end| end.index);
    Ok(Some(format!(
        "shard {}'s log ends at entry {end} and has lost entry {}, which it had acknowledged to node {}: an older copy of the data was \
         restored, or the disk lost its last writes; replace this node. If it has run alone since, keep its data directory",
        group.shard, acknowledged.index, leader.node
    )))
}

/// Decodes a request for a vote. One that follows a transfer overrides the lease of whichever leader this node follows, because no
/// read relies on a lease.
fn vote_from_peer(group: &Group, request: &peer::VoteRequest) -> VoteRequest<TypeConfig> {
    let last = request.last.as_ref().map(codec::log_id_from_peer);
    let mut vote = VoteRequest::new(codec::vote_from_peer(request.vote.as_ref()), last);
    vote.leadership_transfer_from = group.log.vote().filter(|_| request.transfer).map(codec::vote_from_store);
    vote
}

fn vote_to_peer(response: &openraft::raft::VoteResponse<TypeConfig>) -> peer::VoteReply {
    peer::VoteReply {
        vote: Some(codec::vote_to_peer(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(codec::log_id_to_peer),
    }
}

fn transfer_to_peer(error: Option<TransferLeaderError<TypeConfig>>) -> peer::TransferReply {
    let why = error.as_ref().map(ToString::to_string).unwrap_or_default();
    match error {
        None => peer::TransferReply { accepted: true, ..Default::default() },
        Some(TransferLeaderError::VoteChanged { actual, .. }) => {
            peer::TransferReply { why, vote: Some(codec::vote_to_peer(&actual)), ..Default::default() }
        }
        Some(TransferLeaderError::LogNotFlushed { actual, .. }) => {
            peer::TransferReply { why, last: actual.as_ref().map(codec::log_id_to_peer), ..Default::default() }
        }
    }
}
