//! Serves the matching RPCs that other nodes send.

use std::sync::atomic::Ordering;
use std::time::Duration;

use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::matching_server::Matching as MatchingRpc;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::messages::{Delivery, Offered, Poll, PollSource, QueueHome, Reason};
use super::queue::Queue;
use super::service::{Matching, Registered};
use super::topology::Lanes;
use super::wire;

/// Maximum wait of a poll that a peer registers here. It matches the longest poll that a client can make.
const POLL_WAIT_MAX: Duration = Duration::from_secs(120);

/// Implements the `Matching` service of peer.proto, which is served on the peer port.
#[derive(Clone)]
pub struct PeerService {
    matching: Matching,
}

impl PeerService {
    pub fn new(matching: Matching) -> Self {
        Self { matching }
    }
}

#[tonic::async_trait]
impl MatchingRpc for PeerService {
    async fn poll_task(
        &self,
        request: Request<peer::PollTaskRequest>,
    ) -> Result<Response<peer::PollTaskResponse>, Status> {
        self.matching.poll_for_peer(request.into_inner()).await.map(Response::new)
    }

    async fn cancel_polls(
        &self,
        request: Request<peer::CancelPollsRequest>,
    ) -> Result<Response<peer::CancelPollsResponse>, Status> {
        let peer::CancelPollsRequest { node, poll_ids } = request.into_inner();
        self.matching.with_inner(|inner, now| {
            for &poller in poll_ids.into_iter().filter_map(|poll| inner.registered.get(&(node, poll))) {
                inner.core.end(now, poller, Delivery::Empty);
            }
        });
        Ok(Response::new(peer::CancelPollsResponse {}))
    }

    async fn offer_tasks(
        &self,
        request: Request<peer::OfferTasksRequest>,
    ) -> Result<Response<peer::OfferTasksResponse>, Status> {
        self.matching.offer_from_peer(request.into_inner()).map(Response::new)
    }

    async fn pull_tasks(
        &self,
        request: Request<peer::PullTasksRequest>,
    ) -> Result<Response<peer::PullTasksResponse>, Status> {
        let Lanes { tasks, next } = self.matching.read_tables(request.into_inner()).await?;
        let tasks = tasks.iter().map(|task| wire::task(task, Reason::Ready)).collect();
        Ok(Response::new(peer::PullTasksResponse { tasks, next: next.map(Into::into) }))
    }

    async fn refund_task(
        &self,
        request: Request<peer::RefundTaskRequest>,
    ) -> Result<Response<peer::RefundTaskResponse>, Status> {
        let (task, _) = wire::task_from(request.into_inner().task.unwrap_or_default())?;
        self.matching.with_inner(|inner, now| inner.core.refund(now, &task));
        Ok(Response::new(peer::RefundTaskResponse {}))
    }

    async fn complete_query(
        &self,
        request: Request<peer::CompleteQueryRequest>,
    ) -> Result<Response<peer::CompleteQueryResponse>, Status> {
        let request = request.into_inner();
        let found = self.matching.complete_query_here(Box::new(request));
        Ok(Response::new(peer::CompleteQueryResponse { found }))
    }

    async fn end_worker_polls(
        &self,
        request: Request<peer::EndWorkerPollsRequest>,
    ) -> Result<Response<peer::EndWorkerPollsResponse>, Status> {
        let request = request.into_inner();
        self.matching.end_worker_polls(&request.namespace_id, &request.sticky_queue, &request.worker_instance_key);
        Ok(Response::new(peer::EndWorkerPollsResponse {}))
    }

    async fn forget_polls(
        &self,
        request: Request<peer::ForgetPollsRequest>,
    ) -> Result<Response<peer::ForgetPollsResponse>, Status> {
        let queues = request.into_inner().queues.into_iter();
        let queues = queues.map(|queue| wire::queue_from(Some(queue))).collect::<Result<Vec<_>, _>>()?;
        self.matching.with_inner(|inner, now| inner.core.forget_polls(now, queues));
        Ok(Response::new(peer::ForgetPollsResponse {}))
    }

    async fn describe_queue(
        &self,
        request: Request<peer::DescribeQueueRequest>,
    ) -> Result<Response<peer::DescribeQueueResponse>, Status> {
        let request = request.into_inner();
        let queue = wire::queue_from(request.queue)?;
        Ok(Response::new(self.matching.describe_here(&queue, request.polls_only).await))
    }

    async fn take_page(
        &self,
        request: Request<peer::TakePageRequest>,
    ) -> Result<Response<peer::TakePageResponse>, Status> {
        Ok(Response::new(peer::TakePageResponse { page: self.matching.take_page_here(request.get_ref()) }))
    }

    async fn get_signs(
        &self,
        request: Request<peer::GetSignsRequest>,
    ) -> Result<Response<peer::GetSignsResponse>, Status> {
        Ok(Response::new(self.matching.liveness().signs(request.get_ref())))
    }

    async fn find_workers(
        &self,
        request: Request<peer::FindWorkersRequest>,
    ) -> Result<Response<peer::FindWorkersResponse>, Status> {
        Ok(Response::new(self.matching.find_workers_here(request.get_ref())))
    }
}

impl Matching {
    /// Parks a poller of another node here. If that node cancels the RPC, an unsent task returns to the queue.
    async fn poll_for_peer(&self, request: peer::PollTaskRequest) -> Result<peer::PollTaskResponse, Status> {
        let queue = wire::queue_from(request.queue)?;
        if self.home_of(&queue) == QueueHome::Elsewhere || !self.shared.is_open.load(Ordering::Acquire) {
            return Ok(peer::PollTaskResponse { moved: true, ..Default::default() });
        }
        if request.expects_backlog
            && self.with_inner(|inner, _| inner.core.queues.get(&queue).is_some_and(Queue::may_skip_backlog))
        {
            return Ok(peer::PollTaskResponse { backlog_is_gone: true, ..Default::default() });
        }
        let deadline = Instant::now() + Duration::from_nanos(request.timeout.max(0) as u64).min(POLL_WAIT_MAX);
        let poll = Poll {
            queue,
            home: QueueHome::Here,
            source: PollSource::Remote,
            sticky: false,
            poller: request.poller.unwrap_or_default(),
            rate: request.max_tasks_per_second,
            more_urgent_than: request.more_urgent_than,
        };
        let registered = self.register(poll, Some((request.node, request.poll_id)));
        let delivery = match registered.map_err(|exhausted| Status::resource_exhausted(exhausted.to_string()))? {
            Registered::Served(delivery) => delivery,
            Registered::Parked(mut ticket) => ticket.wait(deadline).await,
        };
        Ok(match delivery {
            Delivery::Task(task) => {
                let further = self.with_inner(|inner, now| inner.core.take_further(now, &task, request.further_max));
                let further = further.iter().map(|task| wire::task(task, Reason::Ready)).collect();
                peer::PollTaskResponse { task: Some(wire::task(&task, Reason::Ready)), further, ..Default::default() }
            }
            Delivery::Moved => peer::PollTaskResponse { moved: true, ..Default::default() },
            Delivery::Empty | Delivery::Started(_) => peer::PollTaskResponse::default(),
        })
    }

    fn offer_from_peer(&self, request: peer::OfferTasksRequest) -> Result<peer::OfferTasksResponse, Status> {
        for peer::FreedPlace { queue, lane } in request.freed {
            let queue = wire::queue_from(queue)?;
            self.with_inner(|inner, _| inner.core.concurrency.freed(&queue, &lane));
        }
        let tasks = request.tasks.into_iter().map(wire::task_from).collect::<Result<Vec<_>, _>>()?;
        let homes: Vec<QueueHome> = tasks.iter().map(|(task, _)| self.home_of(&task.queue)).collect();
        let offered = self.with_inner(|inner, now| {
            let offer = |((task, reason), home)| match home {
                QueueHome::Here => wire::offered(&inner.core.offer(now, task, reason, home)),
                QueueHome::Elsewhere => wire::offered(&Offered::Away(Box::new(task))),
            };
            tasks.into_iter().zip(homes).map(offer).map(|offered| offered as i32).collect()
        });
        Ok(peer::OfferTasksResponse { offered })
    }
}
