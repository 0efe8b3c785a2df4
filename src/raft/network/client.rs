//! Implements openraft's network: one client per shard, peer and purpose, over the shared connections to the peer.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use proto::everstep::peer::v1::{self as peer, control_reply, control_request};
use tokio::time::Instant;

use super::super::codec;
use super::super::log::Log;
use super::super::types::{RaftLogId, RaftVote, TypeConfig};
use super::append::{self, request_to_peer, result_from_peer};
use super::control::Failure;
use super::lost_entries::{self, check_acknowledged};
use super::{Peer, Peers, Recipients, snapshot};
use crate::storage::{Checkpoint, LogStore};

type C = TypeConfig;
type Results<'s> = BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>;

/// Creates the clients of one shard.
#[derive(Clone)]
pub struct Factory {
    pub shard: u32,
    pub peers: Arc<Peers>,
    /// This node's log store, which is marked as damaged if a snapshot turns out to be corrupt on disk.
    pub logs: Arc<LogStore>,
    pub log: Log,
    pub recipients: Arc<Recipients>,
}

impl Factory {
    fn client(&self, target: u64, is_heartbeat: bool) -> Client {
        Client {
            shard: self.shard,
            node: self.peers.identity.node,
            target,
            answer_timeout: self.peers.answer_timeout,
            peer: self.peers.peer(target),
            logs: self.logs.clone(),
            source: append::Source {
                shard: self.shard,
                appended: self.log.appended(),
                recipients: self.recipients.clone(),
            },
            is_heartbeat,
            acknowledged: None,
            responded_at: None,
        }
    }
}

impl RaftNetworkFactory<C> for Factory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> Client {
        self.client(target, true)
    }
}

pub struct Client {
    shard: u32,
    node: u64,
    target: u64,
    answer_timeout: Duration,
    peer: Arc<Peer>,
    logs: Arc<LogStore>,
    source: append::Source,
    /// Heartbeats are appends without entries; they use the control connection.
    is_heartbeat: bool,
    /// The last entry that the target has acknowledged. openraft creates a new client for each term in which this node leads.
    acknowledged: Option<RaftLogId>,
    /// When the target responded to the latest request, if it did.
    responded_at: Option<Instant>,
}

impl Client {
    async fn control(
        &self,
        action: RPCTypes,
        kind: control_request::Kind,
        option: &RPCOption,
    ) -> Result<control_reply::Kind, RPCError<C>> {
        // A heartbeat may take its full interval, so the heartbeat interval is the longest round trip that a cluster
        // tolerates.
        let ttl = if action == RPCTypes::AppendEntries { option.hard_ttl() } else { option.soft_ttl() };
        self.peer.control.call(self.shard, kind, ttl).await.map_err(|failure| match failure {
            Failure::Unreachable(why) => RPCError::Unreachable(Unreachable::from_string(why)),
            Failure::Timeout(timeout) => {
                RPCError::Timeout(Timeout { action, id: self.node, target: self.target, timeout })
            }
        })
    }

    async fn urgent_append(
        &self,
        request: AppendEntriesRequest<C>,
        option: &RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let kind = control_request::Kind::Heartbeat(request_to_peer(self.shard, &request));
        match self.control(RPCTypes::AppendEntries, kind, option).await? {
            control_reply::Kind::Heartbeat(reply) => {
                self.peer.bulk.note_disk(reply.disk);
                result_from_peer(reply)
            }
            _ => Err(mismatch()),
        }
    }

    /// Sends a heartbeat. openraft puts the last entry that the target has acknowledged into `prev_log_id`, so a target that reports a
    /// conflict there has lost that entry.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<C>,
        option: &RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let (vote, acknowledged) = (request.vote, request.prev_log_id);
        match (self.urgent_append(request, option).await?, acknowledged) {
            (Err(AppendError::Conflict { .. }), Some(acknowledged)) => {
                Err(self.expose(&vote, &acknowledged, option).await)
            }
            (answer, _) => Ok(answer),
        }
    }

    /// Informs the target that its log has lost an acknowledged entry, and reports it to openraft as unreachable.
    async fn expose(&self, vote: &RaftVote, acknowledged: &RaftLogId, option: &RPCOption) -> RPCError<C> {
        let (shard, node, index) = (self.shard, self.target, acknowledged.index);
        if self.peer.record_loss(shard) {
            tracing::error!(
                shard,
                node,
                index,
                "a node has lost log entries that it had acknowledged; replace the node"
            );
        }
        let kind = control_request::Kind::LogLost(peer::LogLost {
            vote: Some(codec::vote_to_peer(vote)),
            acknowledged: Some(codec::log_id_to_peer(acknowledged)),
        });
        if let Err(error) = self.control(RPCTypes::AppendEntries, kind, option).await {
            // No response is expected, because the node stops itself. If it keeps running, the next heartbeat repeats
            // the notice.
            tracing::debug!(shard, node, %error, "no answer from a node that has lost log entries");
        }
        lost_entries::unreachable()
    }

    async fn ask_vote(&self, kind: control_request::Kind, option: &RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        match self.control(RPCTypes::Vote, kind, option).await? {
            control_reply::Kind::Vote(reply) => {
                let last = reply.last.as_ref().map(codec::log_id_from_peer);
                Ok(VoteResponse::new(codec::vote_from_peer(reply.vote.as_ref()), last, reply.granted))
            }
            _ => Err(mismatch()),
        }
    }
}

fn mismatch() -> RPCError<C> {
    RPCError::Network(NetworkError::from_string("the answer does not match the request"))
}

fn vote_to_peer(request: &VoteRequest<C>) -> peer::VoteRequest {
    peer::VoteRequest {
        vote: Some(codec::vote_to_peer(&request.vote)),
        last: request.last_log_id.as_ref().map(codec::log_id_to_peer),
        transfer: request.leadership_transfer_from.is_some(),
    }
}

impl RaftNetworkV2<C> for Client {
    type SnapshotData = Arc<Checkpoint>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        self.urgent_append(request, &option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Results<'s>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            if self.is_heartbeat {
                let Some(request) = input.next().await else {
                    return Ok(Box::pin(futures::stream::empty()) as Results<'s>);
                };
                let result = self.heartbeat(request, &option).await;
                return Ok(Box::pin(futures::stream::iter([result])) as Results<'s>);
            }
            let Some(first) = self.source.first_request(&mut input).await else {
                return Ok(Box::pin(futures::stream::empty()) as Results<'s>);
            };
            let has_just_responded = self.responded_at.take().is_some_and(|at| at.elapsed() < option.hard_ttl());
            let first = append::FirstRequest { is_sent_at_once: has_just_responded, ..first };
            // openraft allows a stream one heartbeat interval, which is too short for entries that wait for a disk.
            let answer_timeout = self.answer_timeout.max(option.soft_ttl());
            let results =
                append::open(self.peer.bulk.clone(), self.source.clone(), first, input, answer_timeout).await?;
            Ok(Box::pin(results.map(move |answer| {
                self.responded_at = answer.is_ok().then(Instant::now);
                check_acknowledged(&mut self.acknowledged, answer)
            })) as Results<'s>)
        })
    }

    async fn vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        self.ask_vote(control_request::Kind::Vote(vote_to_peer(&request)), &option).await
    }

    async fn pre_vote(&mut self, request: VoteRequest<C>, option: RPCOption) -> Result<VoteResponse<C>, RPCError<C>> {
        self.ask_vote(control_request::Kind::PreVote(vote_to_peer(&request)), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: openraft::alias::SnapshotOf<C, Arc<Checkpoint>>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let sent = snapshot::send(&self.peer, self.shard, &vote, snapshot.snapshot, option.soft_ttl());
        tokio::select! {
            vote = sent => match vote {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(snapshot::Failure::Unreachable(why)) => {
                    Err(StreamingError::Unreachable(Unreachable::from_string(why)))
                }
                // No follower could use this snapshot, and the rows themselves may be damaged as well.
                Err(snapshot::Failure::Damaged(error)) => {
                    self.logs.forbid_reopening(&format!("{error} (shard {}); replace this node", self.shard))
                }
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        let kind = control_request::Kind::Transfer(peer::TransferRequest {
            from: Some(codec::vote_to_peer(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(codec::log_id_to_peer),
        });
        match self.control(RPCTypes::TransferLeader, kind, &option).await? {
            control_reply::Kind::Transfer(reply) if reply.accepted => Ok(Ok(())),
            control_reply::Kind::Transfer(reply) => Ok(Err(match reply.vote {
                Some(vote) => TransferLeaderError::VoteChanged {
                    expected: *request.from_leader(),
                    actual: codec::vote_from_peer(Some(&vote)),
                },
                None => TransferLeaderError::LogNotFlushed {
                    expected: request.last_log_id().cloned(),
                    actual: reply.last.as_ref().map(codec::log_id_from_peer),
                },
            })),
            _ => Err(mismatch()),
        }
    }
}
