//! The `Cluster` RPC service, called by the routers of other nodes.

use std::sync::Arc;

use everstep_base::telemetry::traces;
use everstep_raft::ProposeError;
use futures::StreamExt;
use futures::stream::BoxStream;
use proto::everstep::admin::v1 as admin;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::cluster_server::Cluster;
use tonic::{Request, Response, Status, Streaming};

use crate::routing::leader::EncodedOp;
use crate::routing::peers::Caller;
use crate::routing::proposal_server;
use crate::routing::sessions::{Session, Sessions};
use crate::{Buffered, Committed, Server};

/// Serves the proposals, reads and queries that other nodes forward to the shards that this node leads.
pub struct ClusterService {
    server: Arc<Server>,
    sessions: Arc<Sessions>,
}

impl ClusterService {
    pub fn new(server: Arc<Server>) -> Self {
        Self { server, sessions: Arc::default() }
    }
}

/// Commits a proposal from another node if this node leads the shard.
async fn propose(server: &Server, request: peer::ProposeRequest) -> peer::ProposeResponse {
    use peer::propose_response as response;
    let outcome = match commit(server, request).await {
        Ok(committed) => response::Outcome::Committed(response::Committed {
            index: committed.index,
            time: committed.time,
            answer: Some(committed.answer),
            queries: committed.queries,
        }),
        Err(ProposeError::NotLeader { leader }) => response::Outcome::NotLeader(not_leader(leader)),
        Err(ProposeError::Unknown { why }) => response::Outcome::Unknown(why),
        Err(ProposeError::DiskFull) => response::Outcome::DiskFull(response::DiskFull {}),
    };
    peer::ProposeResponse { outcome: Some(outcome) }
}

async fn commit(server: &Server, mut request: peer::ProposeRequest) -> Result<Committed, ProposeError> {
    let trace_parent = std::mem::take(&mut request.trace_parent);
    let group = server.groups.group(request.shard).ok_or(ProposeError::NotLeader { leader: None })?;
    let term = (request.term > 0).then_some(request.term);
    let call = EncodedOp::from_peer(request, server.directory.format());
    traces::continued(trace_parent, server.router.proposer.propose(&group, &call, term)).await
}

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn propose(&self, request: Request<peer::ProposeRequest>) -> Result<Response<peer::ProposeResponse>, Status> {
        Ok(Response::new(propose(&self.server, request.into_inner()).await))
    }

    async fn proposals(
        &self,
        request: Request<Streaming<peer::ProposalFrame>>,
    ) -> Result<Response<BoxStream<'static, Result<peer::OutcomeFrame, Status>>>, Status> {
        let caller = request.extensions().get::<Caller>();
        let Caller(from) = *caller.ok_or_else(|| Status::failed_precondition("missing caller node id"))?;
        let (server, sessions) = (Arc::downgrade(&self.server), self.sessions.clone());
        // Nodes of earlier versions send no session.
        let session = Session::of(request.metadata());
        if let Some(session) = session {
            sessions.open(from, session)?;
        }
        let commit = move |request| {
            let server = server.upgrade().filter(|server| !server.directory.peers.test_partition.is_cut(from))?;
            let is_newest = session.is_none_or(|session| sessions.is_newest(from, session));
            is_newest.then_some(async move { propose(&server, request).await })
        };
        Ok(Response::new(proposal_server::serve(request.into_inner(), commit).boxed()))
    }

    async fn read_index(
        &self,
        request: Request<peer::ReadIndexRequest>,
    ) -> Result<Response<peer::ReadIndexResponse>, Status> {
        use peer::read_index_response::Outcome;

        use crate::routing::router::Attempt;
        let peer::ReadIndexRequest { shard, node, vote } = request.into_inner();
        let outcome = match self.server.groups.group(shard) {
            None => Outcome::NotLeader(not_leader(None)),
            Some(group)
                if let Some(vote) = &vote
                    && let Some(index) = group.read_index_with(node, vote).await =>
            {
                Outcome::Committed(index)
            }
            Some(group) => match self.server.router.read_index_here(&group).await {
                Attempt::Done(index) => Outcome::Index(index),
                Attempt::NotLeader(leader) => Outcome::NotLeader(not_leader(leader)),
                Attempt::Unknown(why) => Outcome::Unavailable(why),
                Attempt::Full => Outcome::Unavailable("the disk is full".into()),
            },
        };
        Ok(Response::new(peer::ReadIndexResponse { outcome: Some(outcome) }))
    }

    async fn read(&self, request: Request<peer::ReadRequest>) -> Result<Response<peer::ReadResponse>, Status> {
        Ok(Response::new(peer::ReadResponse {
            outcome: Some(self.server.router.serve_read(request.into_inner()).await?),
        }))
    }

    async fn watch_run(
        &self,
        request: Request<peer::WatchRunRequest>,
    ) -> Result<Response<BoxStream<'static, Result<peer::WatchRunResponse, Status>>>, Status> {
        let notices = self.server.directory.notices(request.into_inner());
        Ok(Response::new(notices.map(|()| Ok(peer::WatchRunResponse {})).boxed()))
    }

    async fn announce_leader(
        &self,
        request: Request<peer::AnnounceLeaderRequest>,
    ) -> Result<Response<peer::AnnounceLeaderResponse>, Status> {
        let peer::AnnounceLeaderRequest { shard, term, leader } = request.into_inner();
        self.server.directory.leader_hints.note(shard, term, leader);
        Ok(Response::new(peer::AnnounceLeaderResponse {}))
    }

    async fn buffer_query(
        &self,
        request: Request<peer::BufferQueryRequest>,
    ) -> Result<Response<peer::BufferQueryResponse>, Status> {
        use peer::buffer_query_response as response;
        let peer::BufferQueryRequest { shard, run: Some(run), query: Some(query) } = request.into_inner() else {
            return Err(Status::invalid_argument("missing run or query"));
        };
        let outcome = match self.server.router.proposer.hooks.buffer_query(shard, run, query).await {
            Some(Buffered::Answered(result)) => response::Outcome::Result(result),
            Some(Buffered::Dispatch) => response::Outcome::Dispatch(response::Dispatch {}),
            Some(Buffered::Full) => response::Outcome::Full(response::Full {}),
            None => response::Outcome::NotLeader(not_leader(self.server.directory.leader_of(shard))),
        };
        Ok(Response::new(peer::BufferQueryResponse { outcome: Some(outcome) }))
    }

    async fn examine_entry(
        &self,
        request: Request<peer::ExamineEntryRequest>,
    ) -> Result<Response<peer::EntryState>, Status> {
        Ok(Response::new(peer::EntryState { state: Some(self.server.examine_entry(request.into_inner()).await?) }))
    }

    async fn relay(
        &self,
        request: Request<Streaming<peer::RelayChunk>>,
    ) -> Result<Response<BoxStream<'static, Result<peer::RelayChunk, Status>>>, Status> {
        self.server.directory.peers.relay(request.into_inner()).await.map(Response::new)
    }

    async fn node_status(
        &self,
        _request: Request<peer::NodeStatusRequest>,
    ) -> Result<Response<admin::NodeStatus>, Status> {
        Ok(Response::new(self.server.node_status()))
    }
}

fn not_leader(leader: Option<u64>) -> peer::NotLeader {
    peer::NotLeader { leader: leader.unwrap_or_default() }
}
