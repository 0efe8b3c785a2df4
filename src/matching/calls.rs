//! RPCs between the matching services of different nodes.

use std::time::Duration;

use everstep_cluster::Peer;
use futures::future::join_all;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::matching_client::MatchingClient;
use tokio::time::timeout;
use tonic::Status;

use super::service::Matching;

/// Timeout for RPCs to peers, except long polls.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum message size. A query's answer may be as large as a client's message.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A request from one node's matching service to another's.
#[derive(Debug, Clone)]
pub enum Call {
    PollTask(Box<peer::PollTaskRequest>),
    CancelPolls(peer::CancelPollsRequest),
    OfferTasks(peer::OfferTasksRequest),
    PullTasks(peer::PullTasksRequest),
    RefundTask(Box<peer::RefundTaskRequest>),
    CompleteQuery(Box<peer::CompleteQueryRequest>),
    EndWorkerPolls(peer::EndWorkerPollsRequest),
    ForgetPolls(peer::ForgetPollsRequest),
    DescribeQueue(peer::DescribeQueueRequest),
    FindWorkers(peer::FindWorkersRequest),
    GetSigns(peer::GetSignsRequest),
    TakePage(peer::TakePageRequest),
}

/// The response to the [`Call`] variant of the same name.
#[derive(Debug, Clone)]
pub enum Reply {
    PollTask(Box<peer::PollTaskResponse>),
    CancelPolls(peer::CancelPollsResponse),
    OfferTasks(peer::OfferTasksResponse),
    PullTasks(peer::PullTasksResponse),
    RefundTask(peer::RefundTaskResponse),
    CompleteQuery(peer::CompleteQueryResponse),
    EndWorkerPolls(peer::EndWorkerPollsResponse),
    ForgetPolls(peer::ForgetPollsResponse),
    DescribeQueue(Box<peer::DescribeQueueResponse>),
    FindWorkers(peer::FindWorkersResponse),
    GetSigns(peer::GetSignsResponse),
    TakePage(peer::TakePageResponse),
}

/// Sends one request to the peer port of a node.
pub async fn send(peer: Peer, call: Call) -> Result<Reply, Status> {
    metrics::counter!("everstep_peer_requests_total", "kind" => "matching").increment(1);
    let mut client = MatchingClient::new(peer).max_decoding_message_size(MESSAGE_BYTES_MAX);
    Ok(match call {
        Call::PollTask(request) => Reply::PollTask(Box::new(client.poll_task(*request).await?.into_inner())),
        Call::CancelPolls(request) => Reply::CancelPolls(client.cancel_polls(request).await?.into_inner()),
        Call::OfferTasks(request) => Reply::OfferTasks(client.offer_tasks(request).await?.into_inner()),
        Call::PullTasks(request) => Reply::PullTasks(client.pull_tasks(request).await?.into_inner()),
        Call::RefundTask(request) => Reply::RefundTask(client.refund_task(*request).await?.into_inner()),
        Call::CompleteQuery(request) => Reply::CompleteQuery(client.complete_query(*request).await?.into_inner()),
        Call::EndWorkerPolls(request) => Reply::EndWorkerPolls(client.end_worker_polls(request).await?.into_inner()),
        Call::ForgetPolls(request) => Reply::ForgetPolls(client.forget_polls(request).await?.into_inner()),
        Call::DescribeQueue(request) => {
            Reply::DescribeQueue(Box::new(client.describe_queue(request).await?.into_inner()))
        }
        Call::FindWorkers(request) => Reply::FindWorkers(client.find_workers(request).await?.into_inner()),
        Call::GetSigns(request) => Reply::GetSigns(client.get_signs(request).await?.into_inner()),
        Call::TakePage(request) => Reply::TakePage(client.take_page(request).await?.into_inner()),
    })
}

impl Matching {
    /// Sends a request to another node. Returns `None` if the request fails or times out.
    pub(super) async fn call(&self, node: u64, call: Call) -> Option<Reply> {
        let reply = timeout(CALL_TIMEOUT, self.shared.topology.call(node, call)).await;
        let reply = reply.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
        reply.inspect_err(|status| tracing::debug!(node, %status, "a call to the matching of a peer failed")).ok()
    }

    /// Sends a request to all other live nodes, and returns the responses that arrive in time.
    pub(super) async fn call_others(&self, call: Call) -> Vec<Reply> {
        self.call_each_other(call).await.into_iter().flatten().collect()
    }

    /// Like [`Self::call_others`], with `None` for each node whose response is missing.
    pub(super) async fn call_each_other(&self, call: Call) -> Vec<Option<Reply>> {
        let this = self.shared.topology.this_node();
        let others = self.shared.topology.alive_nodes().into_iter().filter(|&node| node != this);
        join_all(others.map(|node| self.call(node, call.clone()))).await
    }
}
