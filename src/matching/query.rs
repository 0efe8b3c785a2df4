//! Queries and Nexus tasks: tasks that exist in memory only. The worker's answer is sent to the node where the caller waits.

use std::collections::HashMap;
use std::time::Duration;

use everstep_base::boxed;
use parking_lot::Mutex;
use proto::everstep::nexus::v1::Reply as NexusReply;
use proto::everstep::peer::v1 as peer;
use proto::everstep::peer::v1::offer_tasks_response::Offered as WireOffered;
use proto::temporal::api::nexus::v1::Request as NexusRequest;
use proto::temporal::api::workflowservice::v1::RespondQueryTaskCompletedRequest;
use statemachine::{QueueKey, Rule};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::calls::{Call, Reply};
use super::messages::{Offered, Reason};
use super::service::Matching;
use super::types::{Exhausted, Task, span};

/// The worker's answer to a query.
pub type QueryAnswer = RespondQueryTaskCompletedRequest;

const STICKY_WINDOW: Duration = Duration::from_nanos(span::STICKY_WINDOW as u64);
pub const QUERY_WINDOW: Duration = Duration::from_nanos(span::QUERY_WINDOW as u64);
/// A sticky worker must get at least this long to answer a query before a timeout makes the run drop its sticky queue.
const STICKY_WAIT_MIN: Duration = Duration::from_secs(1);
/// Interval for checking whether the sticky worker has gone.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the next try when the home is full, unknown or unreachable.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);
/// Time before the deadline at which a query fails if no worker polls (Temporal: returnEmptyTaskTimeBudget).
const NO_POLLER_MARGIN: Duration = Duration::from_secs(1);

/// A query for a worker. The sticky queue is tried first, then the normal queue.
#[derive(Debug, Clone)]
pub struct QueryRequest {
    /// The run's sticky queue, if it has one, and how long the sticky worker may take to pick up a task.
    pub sticky: Option<(QueueKey, Duration)>,
    pub normal: QueueKey,
    /// The query itself. `asking_node`, `id`, `sticky` and `deadline` are set by matching.
    pub task: peer::QueryTask,
    pub deadline: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// Temporal responds with FAILED_PRECONDITION and this text.
    #[error("no poller seen for task queue recently, worker may be down")]
    NoPoller,
    #[error("the query was not answered in time")]
    Deadline,
    #[error(transparent)]
    Exhausted(#[from] Exhausted),
}

enum QueryOutcome {
    Answered(Box<peer::CompleteQueryRequest>),
    Unpolled,
    TimedOut,
}

impl Matching {
    /// Sends the query to a worker and waits for the answer. Dropping the future cancels the query.
    #[boxed]
    pub async fn query(&self, request: QueryRequest) -> Result<QueryAnswer, QueryError> {
        let QueryRequest { sticky, normal, mut task, deadline } = request;
        let mut pending = self.register_query()?;
        task.asking_node = self.shared.topology.this_node();
        task.id = pending.id;
        if let Some((sticky, sticky_timeout)) = sticky {
            let sticky_wait = (deadline.saturating_duration_since(Instant::now()) / 2)
                .min(sticky_timeout.clamp(STICKY_WAIT_MIN, STICKY_WINDOW));
            task.sticky = true;
            match self.query_at(&sticky, &mut task, Instant::now() + sticky_wait, &mut pending).await {
                QueryOutcome::Answered(answer) => return Ok(answer.answer.unwrap_or_default()),
                // With a short deadline, a timeout does not mean that the worker is gone.
                QueryOutcome::TimedOut if sticky_wait < STICKY_WAIT_MIN => {}
                QueryOutcome::TimedOut | QueryOutcome::Unpolled => {
                    // Drop the run's sticky queue, so that its next query or task does not wait for this worker too.
                    self.shared.source.unanswered(task.clone());
                }
            }
        }
        task.sticky = false;
        let normal_until =
            deadline.checked_sub(NO_POLLER_MARGIN).unwrap_or(deadline).max(Instant::now() + NO_POLLER_MARGIN / 2);
        if let QueryOutcome::Answered(answer) =
            self.query_at(&normal, &mut task, normal_until.min(deadline), &mut pending).await
        {
            return Ok(answer.answer.unwrap_or_default());
        }
        if !self.has_recent_poller(&normal, QUERY_WINDOW).await {
            return Err(QueryError::NoPoller);
        }
        match timeout_at(deadline, &mut pending.receiver).await {
            Ok(Ok(answer)) => Ok(answer.answer.unwrap_or_default()),
            Ok(Err(_)) | Err(_) => Err(QueryError::Deadline),
        }
    }

    /// Sends a Nexus task to a worker and waits for the reply. A worker that comes after `wait_max` does not get the task.
    #[boxed]
    pub async fn nexus_task(
        &self,
        queue: &QueueKey,
        request: NexusRequest,
        wait_max: Option<Duration>,
        deadline: Instant,
    ) -> Result<NexusReply, QueryError> {
        let mut pending = self.register_query()?;
        let asking_node = self.shared.topology.this_node();
        let start_by = wait_max.map_or(0, |wait| self.time() + wait.as_nanos() as i64);
        let mut task =
            peer::QueryTask { asking_node, start_by, id: pending.id, nexus: Some(request), ..Default::default() };
        match self.query_at(queue, &mut task, deadline, &mut pending).await {
            QueryOutcome::Answered(answer) => Ok(answer.nexus.unwrap_or_default()),
            _ if self.has_recent_poller(queue, STICKY_WINDOW).await => Err(QueryError::Deadline),
            _ => Err(QueryError::NoPoller),
        }
    }

    /// Returns the time that is left until a task's deadline.
    pub fn time_until(&self, deadline: i64) -> Duration {
        Duration::from_nanos(deadline.saturating_sub(self.time()).try_into().unwrap_or_default())
    }

    /// Sends a worker's answer to the node where the caller waits. Returns `false` if the caller is gone.
    #[boxed]
    pub async fn complete_query(&self, asking_node: u64, id: u64, answer: QueryAnswer) -> bool {
        self.complete_at(asking_node, Box::new(peer::CompleteQueryRequest { id, answer: Some(answer), nexus: None }))
            .await
    }

    /// Like [`Self::complete_query`], for a Nexus task.
    #[boxed]
    pub async fn complete_nexus_task(&self, asking_node: u64, id: u64, reply: NexusReply) -> bool {
        self.complete_at(asking_node, Box::new(peer::CompleteQueryRequest { id, answer: None, nexus: Some(reply) }))
            .await
    }

    /// Tells the sender of a Nexus request that no worker has got it, and that none will.
    pub fn answer_too_late(&self, &peer::QueryTask { asking_node, id, .. }: &peer::QueryTask) {
        let (matching, reply) = (self.clone(), NexusReply { is_too_late: true, ..Default::default() });
        self.shared.runtime.spawn(async move { matching.complete_nexus_task(asking_node, id, reply).await });
    }

    /// Returns false if a worker has got this Nexus task before, or if its sender no longer waits. There can be several copies,
    /// because a task is offered again when its queue's home moves. A claim is a `CompleteQuery` without an answer.
    #[boxed]
    pub async fn claim_nexus_task(&self, asking_node: u64, id: u64) -> bool {
        let claim = Box::new(peer::CompleteQueryRequest { id, answer: None, nexus: None });
        if asking_node == self.shared.topology.this_node() {
            return self.complete_query_here(claim);
        }
        if !self.shared.topology.has(Rule::NexusTaskClaims) {
            return true;
        }
        let reply = timeout(CLAIM_TIMEOUT, self.call(asking_node, Call::CompleteQuery(claim))).await;
        !matches!(reply, Ok(Some(Reply::CompleteQuery(response))) if !response.found)
    }

    async fn complete_at(&self, asking_node: u64, answer: Box<peer::CompleteQueryRequest>) -> bool {
        if asking_node == self.shared.topology.this_node() {
            return self.complete_query_here(answer);
        }
        let reply = self.call(asking_node, Call::CompleteQuery(answer)).await;
        matches!(reply, Some(Reply::CompleteQuery(response)) if response.found)
    }

    pub(super) fn complete_query_here(&self, answer: Box<peer::CompleteQueryRequest>) -> bool {
        let mut queries = self.shared.queries.lock();
        let Some(caller) = queries.waiting.get_mut(&answer.id) else { return false };
        match &answer.nexus {
            None if answer.answer.is_none() => !std::mem::replace(&mut caller.is_claimed, true),
            Some(reply) if reply.is_too_late && caller.is_claimed => false,
            _ => queries.waiting.remove(&answer.id).is_some_and(|caller| caller.sender.send(answer).is_ok()),
        }
    }

    /// Returns whether the queue was polled within the window, on this node or at its home. Returns `true` if unknown.
    pub async fn has_recent_poller(&self, queue: &QueueKey, window: Duration) -> bool {
        let nanos = window.as_nanos() as i64;
        if self.with_inner(|inner, now| inner.core.has_recent_poller(now, queue, nanos)) {
            return true;
        }
        let Some(home) = self.home_elsewhere(queue) else { return self.shared.topology.home(queue).is_none() };
        let request = peer::DescribeQueueRequest { queue: Some(super::wire::queue(queue)), polls_only: true };
        match self.call(home, Call::DescribeQueue(request)).await {
            Some(Reply::DescribeQueue(response)) => response.last_poll > 0 && response.last_poll + nanos > self.time(),
            _ => true,
        }
    }

    /// Offers the query to one queue, and again whenever the queue's home moves. Returns when the query is answered, at
    /// `until`, or when the queue is sticky and has no poller.
    async fn query_at(
        &self,
        queue: &QueueKey,
        task: &mut peer::QueryTask,
        until: Instant,
        pending: &mut PendingQuery,
    ) -> QueryOutcome {
        task.deadline = self.time() + until.saturating_duration_since(Instant::now()).as_nanos() as i64;
        let task = Task::query(queue.clone(), task.clone(), self.time());
        let mut placed_at = None;
        loop {
            let home = self.shared.topology.home(queue);
            let mut next_check = CHECK_INTERVAL;
            if placed_at.is_none() || placed_at != Some(home) {
                let placed = tokio::select! {
                    biased;
                    placed = self.place_query(&task) => placed,
                    () = self.wait_for_home_move(queue, home) => Placed::No,
                };
                match placed {
                    Placed::Yes => placed_at = Some(home),
                    Placed::Unpolled => return QueryOutcome::Unpolled,
                    Placed::No => (placed_at, next_check) = (None, RETRY_DELAY),
                }
            } else if task.sticky && !self.has_recent_poller(queue, STICKY_WINDOW).await {
                return QueryOutcome::Unpolled;
            }
            tokio::select! {
                biased;
                answer = &mut pending.receiver => match answer {
                    Ok(answer) => return QueryOutcome::Answered(answer),
                    Err(_) => return QueryOutcome::TimedOut,
                },
                () = sleep_until(until) => return QueryOutcome::TimedOut,
                () = self.wait_for_home_move(queue, home) => {}
                () = sleep(next_check) => {}
            }
        }
    }

    async fn place_query(&self, task: &Task) -> Placed {
        let home = self.home_of(&task.queue);
        let offered = self.with_inner(|inner, now| inner.core.offer(now, task.clone(), Reason::Ready, home));
        let offered = match (offered, self.home_elsewhere(&task.queue)) {
            (Offered::Away(task), Some(home)) => self.call_offer(home, &[(*task, Reason::Ready)]).await.pop(),
            (offered, _) => Some(super::wire::offered(&offered)),
        };
        match offered {
            Some(WireOffered::Taken | WireOffered::Kept | WireOffered::Known) => Placed::Yes,
            Some(WireOffered::Unpolled) => Placed::Unpolled,
            Some(WireOffered::Full | WireOffered::Moved | WireOffered::Unspecified) | None => Placed::No,
        }
    }

    fn register_query(&self) -> Result<PendingQuery, Exhausted> {
        let (sender, receiver) = oneshot::channel();
        let mut queries = self.shared.queries.lock();
        if queries.waiting.len() >= self.shared.queries.limit {
            return Err(Exhausted::Queries);
        }
        queries.next += 1;
        let id = queries.next;
        queries.waiting.insert(id, Caller { sender, is_claimed: false });
        Ok(PendingQuery { id, receiver, matching: self.clone() })
    }
}

enum Placed {
    Yes,
    No,
    Unpolled,
}

/// A query that waits for its answer. Dropping it cancels the query.
struct PendingQuery {
    id: u64,
    receiver: oneshot::Receiver<Box<peer::CompleteQueryRequest>>,
    matching: Matching,
}

impl Drop for PendingQuery {
    fn drop(&mut self) {
        self.matching.shared.queries.lock().waiting.remove(&self.id);
    }
}

/// Queries whose clients wait on this node for a worker's answer.
pub(super) struct Queries {
    limit: usize,
    inner: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    next: u64,
    waiting: HashMap<u64, Caller>,
}

struct Caller {
    sender: oneshot::Sender<Box<peer::CompleteQueryRequest>>,
    is_claimed: bool,
}

impl Queries {
    /// `first` must exceed all query ids that this node used before its restart.
    pub(super) fn new(limit: usize, first: u64) -> Self {
        Self { limit, inner: Mutex::new(Waiting { next: first, waiting: HashMap::new() }) }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Waiting> {
        self.inner.lock()
    }
}
