//! Routes ops and reads to their shard's leader, and retries across elections until the caller's deadline.
//!
//! An op is encoded once and keeps its op id on every attempt. An attempt can end with an unknown outcome, for example
//! when the leader dies after appending the entry. Retrying is safe because ops are idempotent. But if no later attempt
//! succeeds, the caller must get `RouteError::Unknown`, even if the last attempt was clearly refused: the earlier entry
//! may still be committed.
//!
//! Reads are served by the local replica after a read barrier. Only the read index comes from the leader.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use opentelemetry::KeyValue;
use parking_lot::Mutex;
use proto::everstep::admin::v1::BackupStatus;
use proto::everstep::peer::v1 as peer;
use proto::temporal::api::query::v1::WorkflowQuery;
use rand::Rng;
use statemachine::{budget, op, Rule};
use tokio::sync::watch;
use tokio::time::{sleep, timeout_at, Instant};

use super::failed_entries::{decide_failed_entries, Undecided};
use super::health::Troubles;
use super::leader::{EncodedOp, Proposer};
use super::proposal_client::{Failure, ProposalClient};
use super::read_barrier::Barriers;
use super::round_trips::RoundTrips;
use super::status::NodeMetadata;
use super::tasks::Tasks;
use super::{
    Buffered, Committed, Directory, Draining, LeaderHooks, QueryResults, Reservations, RouteError, Target, SYSTEM_SHARD,
};
use crate::raft::{Group, Groups, Leadership, OpenError, ProposeError, ReadError, ReadView, Work};
use crate::telemetry::traces;

/// Maximum delay between two attempts. The delay grows exponentially from `RETRY_DELAY_MIN`, with jitter.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(5);
/// Maximum age of a leader hint from another node. A fresh hint is followed once; later attempts use the leader that
/// the local replica knows.
const HINT_LIFETIME: Duration = Duration::from_millis(50);

pub struct RouterOptions {
    pub directory: Arc<Directory>,
    pub groups: Arc<Groups>,
    pub tasks: Tasks,
    pub limits: statemachine::limits::Limits,
    pub hooks: Arc<dyn LeaderHooks>,
    /// Reserves the pollers that wait on this node.
    pub reservations: Arc<dyn Reservations>,
    pub metadata: NodeMetadata,
}

pub struct Router {
    pub directory: Arc<Directory>,
    pub(super) groups: Arc<Groups>,
    pub(super) proposer: Proposer,
    pub(super) draining: Draining,
    pub(super) metadata: NodeMetadata,
    proposal_client: ProposalClient,
    barriers: Barriers,
    pub(super) troubles: watch::Sender<Troubles>,
    pub(super) undecided: Undecided,
    pub(super) round_trips: RoundTrips,
    /// The continuous backup's status. `None` if no continuous backup is configured.
    pub(super) backup: Mutex<Option<BackupStatus>>,
    pub(super) tasks: Tasks,
    limits: statemachine::limits::Limits,
}

/// Outcome of one attempt to reach a shard's leader.
pub(super) enum Attempt<T> {
    Done(T),
    /// Nothing was committed, because the node is not the leader. Holds the leader's id, if the node knows it.
    NotLeader(Option<u64>),
    /// The op may have been committed.
    Unknown(String),
    /// Nothing was committed: the leader's disk is full.
    Full,
}

impl Router {
    pub fn new(options: RouterOptions) -> Arc<Self> {
        Arc::new(Self {
            proposer: Proposer::new(&options.limits, options.hooks, options.reservations),
            proposal_client: ProposalClient::default(),
            barriers: Barriers::new(options.tasks.clone()),
            directory: options.directory,
            groups: options.groups,
            draining: Draining::default(),
            metadata: options.metadata,
            troubles: watch::Sender::default(),
            undecided: Undecided::default(),
            round_trips: RoundTrips::default(),
            backup: Mutex::default(),
            tasks: options.tasks,
            limits: options.limits,
        })
    }

    /// Starts the group of a shard on this node.
    pub(super) async fn start_shard(self: &Arc<Self>, shard: u32) -> Result<Arc<Group>, OpenError> {
        let group = self.groups.start_shard(shard).await?;
        if self.directory.add(&group) {
            self.tasks
                .spawn("failed entries", decide_failed_entries(self.clone(), shard, group.failed_entries().watch()));
        }
        Ok(group)
    }

    /// Returns whether this node has stored data that it has not opened yet, so that it may belong to a cluster.
    pub(super) fn is_opening(&self) -> bool {
        self.groups.has_data(SYSTEM_SHARD) && self.directory.local(SYSTEM_SHARD).is_none()
    }

    /// Returns whether this node's disk is too full for the ops of running workflows.
    pub fn disk_is_full(&self) -> bool {
        !self.groups.disk().accepts(Work::Running)
    }

    /// Commits an op. The answer may be a Reject.
    ///
    /// The future is boxed and holds the op encoded, because every caller's future contains it and is copied with it.
    pub fn propose<'r>(
        &'r self,
        target: Target<'_>,
        op: op::Op,
        deadline: Instant,
    ) -> BoxFuture<'r, Result<Committed, RouteError>> {
        self.propose_with_query_results(target, &op, QueryResults::new(), deadline)
    }

    /// Commits an op and passes query results along to the leader. Only `CompleteWorkflowTask` ops have query results.
    pub fn propose_with_query_results<'r>(
        &'r self,
        target: Target<'_>,
        op: &op::Op,
        query_results: QueryResults,
        deadline: Instant,
    ) -> BoxFuture<'r, Result<Committed, RouteError>> {
        let caller = if matches!(op.kind, Some(op::op::Kind::Deliver(_))) { 0 } else { self.directory.this_node() };
        let call = self.check_ready(target).map(|()| {
            let call = EncodedOp::new(self.directory.shard_of(target), op, query_results, self.directory.format());
            EncodedOp { caller, ..call }
        });
        if let Some(refused) = call.as_ref().ok().and_then(|call| self.refusal(op, call)) {
            return Box::pin(std::future::ready(refused));
        }
        Box::pin(async move {
            let call = call.as_ref().map_err(RouteError::clone)?;
            let shard = || vec![KeyValue::new("everstep.shard", i64::from(call.shard))];
            loop {
                let committed = traces::step("propose", shard, self.commit_at_leader(call, deadline)).await?;
                // An op that needs several entries is proposed until it is finished.
                if !committed.answer.repeat || Instant::now() >= deadline {
                    return Ok(committed);
                }
            }
        })
    }

    /// Returns the op's outcome if it is refused without being proposed, because the cluster is read-only or the op is
    /// too heavy for a log entry's budget.
    fn refusal(&self, op: &op::Op, call: &EncodedOp) -> Option<Result<Committed, RouteError>> {
        let reject = match self.directory.standstill_for(op) {
            Some(standstill) => standstill.refusal(),
            None if call.format.has(Rule::EntryBudget) => Ok(budget::check_weight(op, &call.op, &self.limits).err()?),
            None => return None,
        };
        let answer = reject.map(|reject| op::Answer { kind: Some(reject.into()), ..Default::default() });
        Some(answer.map(|answer| Committed {
            shard: call.shard,
            index: 0,
            time: 0,
            answer,
            queries: Default::default(),
        }))
    }

    async fn commit_at_leader(&self, call: &EncodedOp, deadline: Instant) -> Result<Committed, RouteError> {
        let mut unknown = None;
        let outcome = self
            .retry_at_leader(
                call.shard,
                deadline,
                |group, leader| {
                    let known = *group.leadership().borrow();
                    async move {
                        // Each attempt names a term, so that an attempt delayed by the network is refused in any later
                        // term.
                        if known.leader != Some(leader) {
                            return Attempt::NotLeader(None);
                        }
                        if leader == self.directory.this_node() {
                            self.propose_here(group, call, known.term).await
                        } else {
                            // Boxed, so that the large forwarding future does not inflate the future of local
                            // proposals.
                            Box::pin(self.forward(&group, leader, call, known.term)).await
                        }
                    }
                },
                &mut unknown,
            )
            .await;
        match (outcome, unknown) {
            (Some(Ok(committed)), _) => Ok(committed),
            (_, Some(why)) => Err(RouteError::Unknown { why: self.waits_at_entry(call.shard).unwrap_or(why) }),
            (Some(Err(error)), None) => Err(error),
            (None, None) => Err(RouteError::unavailable(self.no_leader(call.shard))),
        }
    }

    /// Commits an op only if this node leads the shard, without forwarding or retries. For ops that a leader generates
    /// itself: after an election, the new leader generates its own.
    pub(crate) async fn propose_locally(&self, shard: u32, op: op::Op) -> Result<Committed, ProposeError> {
        let group = self.groups.group(shard).filter(|_| self.directory.standstill_for(&op).is_none());
        let group = group.ok_or(ProposeError::NotLeader { leader: None })?;
        self.proposer
            .propose(&group, &EncodedOp::new(shard, &op, QueryResults::new(), self.directory.format()), None)
            .await
    }

    async fn propose_here(&self, group: Arc<Group>, call: &EncodedOp, term: u64) -> Attempt<Committed> {
        match self.proposer.propose(&group, call, Some(term)).await {
            Ok(committed) => Attempt::Done(committed),
            Err(ProposeError::NotLeader { leader }) => Attempt::NotLeader(leader),
            Err(ProposeError::Unknown { why }) => Attempt::Unknown(why),
            Err(ProposeError::DiskFull) => Attempt::Full,
        }
    }

    async fn forward(&self, group: &Group, leader: u64, call: &EncodedOp, term: u64) -> Attempt<Committed> {
        use peer::propose_response::Outcome;
        metrics::counter!("everstep_router_forwards").increment(1);
        let Ok(mut client) = self.directory.peers.client(leader) else { return Attempt::NotLeader(None) };
        let answered = match self.proposal_client.call(leader, client.clone(), call.to_peer(term)).await {
            Err(Failure::NeedsUnaryCall) => match Box::pin(client.propose(call.to_peer(term))).await {
                Ok(response) => Ok(response.into_inner()),
                Err(status) if refused_at_connect(&status) => Err(Failure::Unsent),
                Err(status) => Err(Failure::Unknown(status.to_string())),
            },
            answered => answered,
        };
        let response = match answered {
            Ok(response) => response,
            Err(Failure::Unknown(why)) => return Attempt::Unknown(format!("node {leader}: {why}")),
            Err(Failure::Unsent | Failure::NeedsUnaryCall) => return Attempt::NotLeader(None),
        };
        match response.outcome {
            Some(Outcome::Committed(committed)) => {
                group.note_committed(term, leader, committed.index);
                Attempt::Done(Committed {
                    shard: call.shard,
                    index: committed.index,
                    time: committed.time,
                    answer: committed.answer.unwrap_or_default(),
                    queries: committed.queries,
                })
            }
            Some(Outcome::NotLeader(other)) => Attempt::NotLeader((other.leader > 0).then_some(other.leader)),
            Some(Outcome::Unknown(why)) => Attempt::Unknown(why),
            Some(Outcome::DiskFull(_)) => Attempt::Full,
            None => Attempt::Unknown(format!("node {leader} sent an empty answer")),
        }
    }

    /// Returns a linearizable read view of the target's shard: it includes every write acknowledged before the read
    /// began.
    pub async fn read(self: &Arc<Self>, target: Target<'_>, deadline: Instant) -> Result<ReadView, RouteError> {
        self.check_ready(target)?;
        let shard = self.directory.shard_of(target);
        let attributes = || vec![KeyValue::new("everstep.shard", i64::from(shard))];
        traces::step("read barrier", attributes, self.barriers.pass(self, shard, deadline)).await?;
        self.directory.local(shard).ok_or_else(|| RouteError::unavailable(format!("shard {shard} is not on this node")))
    }

    /// Passes one read barrier: gets the read index from the leader and waits until it is applied here.
    pub(super) async fn read_barrier(&self, shard: u32, deadline: Instant) -> Result<(), RouteError> {
        let tried = |group: Arc<Group>, leader: u64| async move {
            if leader == self.directory.this_node() {
                self.read_index_here(&group).await
            } else {
                self.read_index_of(leader, shard).await
            }
        };
        match self.retry_at_leader(shard, deadline, tried, &mut None).await {
            Some(Ok(index)) => self.wait_applied(shard, index, deadline).await,
            Some(Err(error)) => Err(error),
            None => Err(RouteError::unavailable(self.no_leader(shard))),
        }
    }

    pub(super) async fn read_index_here(&self, group: &Group) -> Attempt<u64> {
        match group.read_index().await {
            Ok(index) => Attempt::Done(index),
            Err(ReadError::NotLeader { leader }) => Attempt::NotLeader(leader),
            Err(error) => Attempt::Unknown(error.to_string()),
        }
    }

    async fn read_index_of(&self, leader: u64, shard: u32) -> Attempt<u64> {
        use peer::read_index_response::Outcome;
        let Ok(mut client) = self.directory.peers.client(leader) else { return Attempt::NotLeader(None) };
        match client.read_index(peer::ReadIndexRequest { shard }).await.map(|response| response.into_inner().outcome) {
            Ok(Some(Outcome::Index(index))) => Attempt::Done(index),
            Ok(Some(Outcome::NotLeader(other))) => Attempt::NotLeader((other.leader > 0).then_some(other.leader)),
            Ok(Some(Outcome::Unavailable(why))) => Attempt::Unknown(why),
            Ok(None) => Attempt::Unknown(format!("node {leader} sent an empty answer")),
            Err(status) => Attempt::Unknown(format!("node {leader}: {status}")),
        }
    }

    /// Waits until this node's replica has applied `index`, for example that of a [`Committed`] op.
    pub async fn wait_applied(&self, shard: u32, index: u64, deadline: Instant) -> Result<(), RouteError> {
        let Some(group) = self.groups.group(shard) else {
            return Err(RouteError::unavailable(format!("shard {shard} is not on this node")));
        };
        match timeout_at(deadline, group.wait_applied(index)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(RouteError::unavailable(error.to_string())),
            Err(_) => {
                let behind = || format!("this node's replica of shard {shard} is behind");
                Err(RouteError::unavailable(self.waits_at_entry(shard).unwrap_or_else(behind)))
            }
        }
    }

    /// Attaches a query to the run's next workflow task and waits for its answer.
    pub async fn query_buffered(
        &self,
        namespace_id: &str,
        workflow_id: &str,
        run_id: &str,
        query: WorkflowQuery,
        deadline: Instant,
    ) -> Result<Buffered, RouteError> {
        let run =
            peer::RunRef { namespace_id: namespace_id.into(), workflow_id: workflow_id.into(), run_id: run_id.into() };
        let shard = self.directory.shard_of(Target::Workflow { namespace_id, workflow_id });
        let tried = |_: Arc<Group>, leader: u64| {
            let (run, query) = (run.clone(), query.clone());
            async move { self.buffer_query_at(leader, shard, run, query).await }
        };
        match self.retry_at_leader(shard, deadline, tried, &mut None).await {
            Some(outcome) => outcome,
            None => Err(RouteError::unavailable("the query was not answered in time")),
        }
    }

    async fn buffer_query_at(
        &self,
        leader: u64,
        shard: u32,
        run: peer::RunRef,
        query: WorkflowQuery,
    ) -> Attempt<Buffered> {
        use peer::buffer_query_response::Outcome;
        if leader == self.directory.this_node() {
            let buffered = self.proposer.hooks.buffer_query(shard, run, query).await;
            return buffered.map_or(Attempt::NotLeader(None), Attempt::Done);
        }
        let Ok(mut client) = self.directory.peers.client(leader) else { return Attempt::NotLeader(None) };
        let request = peer::BufferQueryRequest { shard, run: Some(run), query: Some(query) };
        match client.buffer_query(request).await.map(|response| response.into_inner().outcome) {
            Ok(Some(Outcome::Result(result))) => Attempt::Done(Buffered::Answered(result)),
            Ok(Some(Outcome::Dispatch(_))) => Attempt::Done(Buffered::Dispatch),
            Ok(Some(Outcome::Full(_))) => Attempt::Done(Buffered::Full),
            Ok(Some(Outcome::NotLeader(other))) => Attempt::NotLeader((other.leader > 0).then_some(other.leader)),
            Ok(None) => Attempt::Unknown(format!("node {leader} sent an empty answer")),
            Err(status) => Attempt::Unknown(format!("node {leader}: {status}")),
        }
    }

    fn check_ready(&self, target: Target<'_>) -> Result<(), RouteError> {
        let ready = !matches!(target, Target::Workflow { .. }) || self.directory.has_slot_map();
        ready.then_some(()).ok_or_else(|| self.not_ready())
    }

    /// Calls `attempt` with the current leader until the outcome is certain. Returns `None` at the deadline. Sets
    /// `unknown` if any attempt ends with an unknown outcome.
    async fn retry_at_leader<T, F, Fut>(
        &self,
        shard: u32,
        deadline: Instant,
        mut attempt: F,
        unknown: &mut Option<String>,
    ) -> Option<Result<T, RouteError>>
    where
        F: FnMut(Arc<Group>, u64) -> Fut,
        Fut: std::future::Future<Output = Attempt<T>>,
    {
        let Some(group) = self.groups.group(shard) else {
            return Some(Err(RouteError::unavailable(format!("shard {shard} is not on this node"))));
        };
        let mut leadership = group.leadership();
        let mut retries = Retries::new(deadline);
        loop {
            let leader = retries.leader(&mut leadership).await?;
            let elsewhere = leader != self.directory.this_node();
            let tried = tokio::select! {
                tried = timeout_at(deadline, attempt(group.clone(), leader)) => tried.ok(),
                () = another_leader(leader, &mut leadership), if elsewhere => None,
            };
            let tried = tried.unwrap_or_else(|| Attempt::Unknown(format!("node {leader} did not answer")));
            match tried {
                Attempt::Done(done) => return Some(Ok(done)),
                Attempt::Full => return Some(Err(RouteError::DiskFull)),
                Attempt::NotLeader(hint) => retries.hint(leader, hint),
                Attempt::Unknown(why) => {
                    tracing::debug!(shard, leader, why, "call to the shard's leader has an unknown outcome; retrying");
                    *unknown = Some(why);
                }
            }
            metrics::counter!("everstep_router_retries").increment(1);
            if !retries.pause(leader, &mut leadership).await {
                return None;
            }
        }
    }
}

/// Returns whether a failed RPC certainly never reached the other node's handler.
pub(super) fn refused_at_connect(status: &tonic::Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            return io.kind() == std::io::ErrorKind::ConnectionRefused;
        }
        cause = error.source();
    }
    status.code() == tonic::Code::FailedPrecondition
}

/// Waits until a node other than `leader` leads, possibly in the same term.
async fn another_leader(leader: u64, leadership: &mut watch::Receiver<Leadership>) {
    let before = *leadership.borrow();
    let later = |now: &Leadership| *now != before && now.leader.is_some_and(|now| now != leader);
    if leadership.wait_for(later).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Retry state for one op or read: which node to try next, and how long to back off first.
struct Retries {
    deadline: Instant,
    count: u32,
    hint: Option<(u64, Instant)>,
}

impl Retries {
    fn new(deadline: Instant) -> Self {
        Self { deadline, count: 0, hint: None }
    }

    /// Returns the node to try: the latest leader hint, or the leader known to the local replica. Waits until one
    /// exists.
    async fn leader(&mut self, leadership: &mut watch::Receiver<Leadership>) -> Option<u64> {
        if let Some((leader, until)) = self.hint.take() {
            if Instant::now() < until {
                return Some(leader);
            }
        }
        let known = timeout_at(self.deadline, leadership.wait_for(|now| now.leader.is_some())).await.ok()?;
        known.ok()?.leader
    }

    fn hint(&mut self, asked: u64, leader: Option<u64>) {
        let other = leader.filter(|&leader| leader != asked);
        self.hint = other.map(|leader| (leader, Instant::now() + HINT_LIFETIME));
    }

    /// Backs off before the next attempt, but returns early when a different leader becomes known. Returns false at the
    /// deadline.
    async fn pause(&mut self, asked: u64, leadership: &mut watch::Receiver<Leadership>) -> bool {
        let most = RETRY_DELAY_MIN.saturating_mul(1 << self.count.min(5)).min(RETRY_DELAY_MAX);
        self.count += 1;
        let pause = rand::rng().random_range(most / 2..=most);
        let changed = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != asked));
        tokio::select! {
            () = sleep(pause) => {}
            _ = changed => {}
        }
        Instant::now() < self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hint_is_followed_once_and_then_the_local_replica() {
        let (sender, mut leadership) = watch::channel(Leadership { term: 3, leader: Some(1) });
        let mut retries = Retries::new(Instant::now() + Duration::from_secs(1));
        retries.hint(1, Some(2));
        assert_eq!(retries.leader(&mut leadership).await, Some(2));
        assert_eq!(retries.leader(&mut leadership).await, Some(1));
        retries.hint(1, Some(1));
        assert_eq!(retries.hint, None);
        drop(sender);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_does_not_wait_for_a_leader_that_was_replaced() {
        for (next, ends) in [
            (Leadership { term: 5, leader: None }, false),
            (Leadership { term: 6, leader: Some(1) }, false),
            (Leadership { term: 5, leader: Some(3) }, true),
            (Leadership { term: 6, leader: Some(3) }, true),
        ] {
            let (sender, mut leadership) = watch::channel(Leadership { term: 5, leader: Some(1) });
            let mut moved = Box::pin(another_leader(1, &mut leadership));
            assert!(tokio::time::timeout(RETRY_DELAY_MAX, &mut moved).await.is_err(), "nothing happened");
            sender.send_replace(next);
            assert_eq!(tokio::time::timeout(RETRY_DELAY_MAX, moved).await.is_ok(), ends, "{next:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_ends_the_pause_and_no_leader_ends_at_the_deadline() {
        let (sender, mut leadership) = watch::channel(Leadership { term: 3, leader: Some(1) });
        let mut retries = Retries::new(Instant::now() + Duration::from_secs(1));
        retries.count = 10;
        sender.send_replace(Leadership { term: 4, leader: Some(2) });
        let before = Instant::now();
        assert!(retries.pause(1, &mut leadership).await);
        assert_eq!(Instant::now(), before);
        sender.send_replace(Leadership { term: 5, leader: None });
        assert_eq!(retries.leader(&mut leadership).await, None);
        assert_eq!(Instant::now(), before + Duration::from_secs(1));
    }
}
