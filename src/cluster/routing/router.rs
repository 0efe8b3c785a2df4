//! Routes ops and reads to their shard's leader, and retries across elections until the caller's deadline.
//!
//! An op is encoded once and keeps its op id on every attempt. An attempt can end with an unknown outcome, for example
//! when the leader dies after appending the entry. Retrying is safe because ops are idempotent. But if no later attempt
//! succeeds, the caller must get `RouteError::Unknown`, even if the last attempt was clearly refused: the earlier entry
//! may still be committed.
//!
//! The slot map is only a hint. If a shard answers that it does not own the slot, the router reads the map again and
//! tries the new owner, still with the same op id.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use everstep_base::boxed;
use everstep_base::telemetry::traces;
use everstep_raft::{Group, Groups, Leadership, ProposeError, ReadError, Work};
use futures::future::BoxFuture;
use opentelemetry::KeyValue;
use parking_lot::Mutex;
use proto::everstep::peer::v1 as peer;
use proto::temporal::api::query::v1::WorkflowQuery;
use statemachine::{Rule, budget, op};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::leader::{EncodedOp, Proposer};
use super::proposal_client::{Failure, ProposalClient};
use super::read_barrier::Barriers;
use super::reservations::PollForwarder;
use super::retries::{Retries, another_leader};
use super::searches::Searches;
use crate::tasks::Tasks;
use crate::{
    Buffered, Committed, Directory, LeaderHooks, QueryResults, ReadOnly, Reservations, RouteError, SYSTEM_SHARD, Target,
};

/// Longest wait for a new slot map, before a shard that has refused a slot is tried again.
const MOVED_DELAY: Duration = Duration::from_millis(200);

pub struct RouterOptions {
    pub directory: Arc<Directory>,
    pub groups: Arc<Groups>,
    pub tasks: Tasks,
    pub hooks: Arc<dyn LeaderHooks>,
    /// Reserves the pollers that wait on this node.
    pub reservations: Arc<dyn Reservations>,
}

/// Explains in the router's errors why a shard is unavailable.
pub(crate) trait Diagnosis: Send + Sync {
    fn no_leader(&self, shard: u32) -> String;

    /// Returns an explanation if the shard's local replica is stuck at a failed entry.
    fn waits_at_entry(&self, shard: u32) -> Option<String>;
}

pub struct Router {
    pub directory: Arc<Directory>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) proposer: Proposer,
    polls: Arc<PollForwarder>,
    proposal_client: ProposalClient,
    pub(super) this: Weak<Self>,
    pub(super) barriers: Barriers,
    /// When each shard was last read on another node, unless the local replica has passed a barrier since.
    pub(super) remote_reads: Mutex<BTreeMap<u32, Instant>>,
    pub(super) searches: Searches,
    pub(super) background_searches: Searches,
    pub(super) blocking_reads: Searches,
    pub(super) diagnosis: Box<dyn Diagnosis>,
}

/// Outcome of one attempt to reach a shard's leader.
pub(crate) enum Attempt<T> {
    Done(T),
    /// Nothing was committed, because the node is not the leader. Holds the leader's id, if the node knows it.
    NotLeader(Option<u64>),
    /// The op may have been committed.
    Unknown(String),
    /// Nothing was committed: the leader's disk is full.
    Full,
}

impl Router {
    pub(crate) fn new(options: RouterOptions, diagnosis: Box<dyn Diagnosis>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            remote_reads: Mutex::default(),
            searches: Searches::default(),
            background_searches: Searches::in_background(),
            blocking_reads: Searches::of_single_objects(),
            polls: PollForwarder::new(options.reservations.clone(), options.groups.config().round_trip),
            proposer: Proposer::new(options.directory.clone(), options.hooks, options.reservations),
            proposal_client: ProposalClient::default(),
            barriers: Barriers::new(options.tasks.clone()),
            directory: options.directory,
            groups: options.groups,
            diagnosis,
        })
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
        op: impl Borrow<op::Op>,
        deadline: Instant,
    ) -> BoxFuture<'r, Result<Committed, RouteError>> {
        self.propose_for_client(target, "", op.borrow(), QueryResults::new(), deadline)
    }

    /// Commits the op of a client or a worker, unless an export has sealed its namespace. Query results go along to the leader; only
    /// `CompleteWorkflowTask` ops have any.
    pub fn propose_for_client<'r>(
        &'r self,
        target: Target<'_>,
        namespace_id: &str,
        op: &op::Op,
        query_results: QueryResults,
        deadline: Instant,
    ) -> BoxFuture<'r, Result<Committed, RouteError>> {
        let caller = if matches!(op.kind, Some(op::op::Kind::Deliver(_))) { 0 } else { self.directory.this_node() };
        let call = self.check_ready(target).map(|()| {
            let call = EncodedOp::new(self.directory.shard_of(target), op, query_results, self.directory.format());
            EncodedOp { caller, slot: target.slot(), namespace_id: namespace_id.into(), ..call }
        });
        if let Some(refused) = call.as_ref().ok().and_then(|call| self.refusal(op, call)) {
            return Box::pin(std::future::ready(refused));
        }
        let needs_lease = op.kind.as_ref().is_some_and(|kind| !self.directory.passes_unchecked(kind));
        Box::pin(async move {
            let (mut call, mut unknown) = (call?, None);
            loop {
                let shard = || vec![KeyValue::new("everstep.shard", i64::from(call.shard))];
                let committing = self.commit_at_leader(&call, deadline, &mut unknown);
                let committed = match traces::step("propose", shard, committing).await {
                    Err(RouteError::Split) => {
                        let owner = Box::pin(self.find_owner(call.shard, call.slot, deadline)).await;
                        call.shard =
                            owner.map_err(|error| unknown.clone().map_or(error, |why| RouteError::Unknown { why }))?;
                        continue;
                    }
                    committed => committed?,
                };
                if needs_lease && self.directory.has_lease_ended() {
                    return Err(RouteError::Unknown { why: crate::ReadOnly::Unchecked.explain().into() });
                }
                // An op that needs several entries is proposed until it is finished.
                if !committed.answer.repeat || Instant::now() >= deadline {
                    return Ok(committed);
                }
            }
        })
    }

    /// Commits an op and waits until this node's replica, if there is one, has applied it. A Reject is an error.
    #[boxed]
    pub async fn commit(&self, shard: u32, kind: op::op::Kind, deadline: Instant) -> Result<op::answer::Kind, Status> {
        let unavailable = |error: RouteError| Status::unavailable(error.to_string());
        let op = op::Op { kind: Some(kind) };
        let committed = self.propose(Target::Shard(shard), op, deadline).await.map_err(unavailable)?;
        let answer = match committed.answer.kind {
            Some(op::answer::Kind::Reject(reject)) => return Err(Status::new(reject.code.into(), reject.message)),
            answer => answer.ok_or_else(|| Status::internal("a committed op has no answer"))?,
        };
        if self.directory.replica(shard).is_some() {
            self.wait_applied(shard, committed.index, deadline).await.map_err(unavailable)?;
        }
        Ok(answer)
    }

    /// Returns a slot's owner according to the latest slot map, after a shard has refused the slot.
    pub(super) async fn find_owner(&self, shard: u32, slot: Option<u16>, deadline: Instant) -> Result<u32, RouteError> {
        let slot = slot.ok_or(RouteError::Split)?;
        self.await_split(shard, deadline)
            .await
            .map_err(|_| RouteError::unavailable(format!("slot {slot} is moving to another shard")))?;
        Ok(self.directory.owner_of(slot))
    }

    /// Waits a moment for the slot map to name the children of a shard.
    pub(crate) async fn await_split(&self, shard: u32, deadline: Instant) -> Result<(), RouteError> {
        let (mut changed, until) =
            (self.directory.row_versions.watch_cluster(), deadline.min(Instant::now() + MOVED_DELAY));
        while !self.directory.rows().is_split(shard) && timeout_at(until, changed.changed()).await.is_ok() {}
        (Instant::now() < deadline).then_some(()).ok_or(RouteError::Split)
    }

    /// Commits an op that changes nothing. Unlike a read, it comes after all that the shard's leader has taken.
    pub async fn commit_nothing(&self, target: Target<'_>, deadline: Instant) -> Result<Committed, RouteError> {
        let empty = op::Op { kind: Some(op::op::Kind::AckOutbox(op::AckOutbox::default())) };
        self.propose(target, empty, deadline).await
    }

    /// Returns the op's outcome if it is refused without being proposed, because the cluster is read-only or the op is
    /// too heavy for a log entry's budget.
    fn refusal(&self, op: &op::Op, call: &EncodedOp) -> Option<Result<Committed, RouteError>> {
        let reject = match self.directory.read_only_for(op) {
            Some(read_only) => read_only.refusal(),
            None if call.format.has(Rule::EntryBudget) => {
                Ok(budget::check_weight(op, &call.op, self.directory.live.entry_steps()).err()?)
            }
            None => return None,
        };
        Some(reject.map(|reject| Committed::refused(call.shard, reject)))
    }

    async fn commit_at_leader(
        &self,
        call: &EncodedOp,
        deadline: Instant,
        unknown: &mut Option<String>,
    ) -> Result<Committed, RouteError> {
        let outcome = self
            .retry_at_leader(
                call.shard,
                deadline,
                |known, leader| {
                    async move {
                        // Each attempt names a term, so that an attempt delayed by the network is refused in any later
                        // term.
                        if known.leader != Some(leader) {
                            return Attempt::NotLeader(None);
                        }
                        if leader == self.directory.this_node() {
                            self.propose_here(call, known.term).await
                        } else {
                            // Boxed, so that the large forwarding future does not inflate the future of local
                            // proposals.
                            Box::pin(self.forward(leader, call, known.term)).await
                        }
                    }
                },
                unknown,
            )
            .await;
        match (outcome, unknown.clone()) {
            (Some(Ok(Committed { answer: op::Answer { moved: true, .. }, .. }) | Err(RouteError::Split)), _) => {
                Err(RouteError::Split)
            }
            (Some(Ok(committed)), _) if !committed.answer.read_only => Ok(committed),
            (_, Some(why)) => {
                Err(RouteError::Unknown { why: self.diagnosis.waits_at_entry(call.shard).unwrap_or(why) })
            }
            (Some(Ok(_)), None) => {
                Err(RouteError::unavailable(self.directory.read_only().unwrap_or(ReadOnly::Sealed).explain()))
            }
            (Some(Err(error)), None) => Err(error),
            (None, None) => Err(RouteError::unavailable(self.diagnosis.no_leader(call.shard))),
        }
    }

    /// Commits an op only if this node leads the shard, without forwarding or retries. For ops that a leader generates
    /// itself: after an election, the new leader generates its own.
    #[boxed]
    pub async fn propose_locally(&self, shard: u32, op: &op::Op) -> Result<Committed, ProposeError> {
        let group = self.groups.group(shard).filter(|_| self.directory.read_only_for(op).is_none());
        let group = group.ok_or(ProposeError::NotLeader { leader: None })?;
        let call = EncodedOp::new(shard, op, QueryResults::new(), self.directory.format());
        match self.proposer.propose(&group, &call, None).await? {
            committed if committed.answer.read_only || committed.answer.moved => {
                Err(ProposeError::NotLeader { leader: None })
            }
            committed => Ok(committed),
        }
    }

    async fn propose_here(&self, call: &EncodedOp, term: u64) -> Attempt<Committed> {
        let Some(group) = self.groups.group(call.shard) else { return Attempt::NotLeader(None) };
        match self.proposer.propose(&group, call, Some(term)).await {
            Ok(committed) => Attempt::Done(committed),
            Err(ProposeError::NotLeader { leader }) => Attempt::NotLeader(leader),
            Err(ProposeError::Unknown { why }) => Attempt::Unknown(why),
            Err(ProposeError::DiskFull) => Attempt::Full,
        }
    }

    async fn forward(&self, leader: u64, call: &EncodedOp, term: u64) -> Attempt<Committed> {
        // A reserved poll gets its task from this node's replica.
        let Some(group) = self.directory.replica(call.shard) else {
            return self.send(leader, call.shard, || call.to_peer(term, Vec::new())).await;
        };
        let (reserved, polls) = self.polls.reserve(&group, call).await;
        let _forwarding = group.forward(call.op_id.clone());
        let mut attempt = reserved.wait_for(self.send(leader, call.shard, || call.to_peer(term, polls.clone()))).await;
        if let Attempt::Done(committed @ Committed { index: 1.., .. }) = &attempt {
            group.note_committed(term, leader, committed.index, call.slot);
        }
        reserved.settle(group, &mut attempt);
        attempt
    }

    async fn send(&self, leader: u64, shard: u32, request: impl Fn() -> peer::ProposeRequest) -> Attempt<Committed> {
        use peer::propose_response::Outcome;
        metrics::counter!("everstep_router_forwards").increment(1);
        let Ok(mut client) = self.directory.peers.client(leader) else { return Attempt::NotLeader(None) };
        let answered = match self.proposal_client.call(leader, client.clone(), request()).await {
            Err(Failure::NeedsUnaryCall) => match Box::pin(client.propose(request())).await {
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
            Some(Outcome::Committed(committed)) => Attempt::Done(Committed {
                shard,
                index: committed.index,
                time: committed.time,
                answer: committed.answer.unwrap_or_default(),
                queries: committed.queries,
            }),
            Some(Outcome::NotLeader(other)) => Attempt::NotLeader((other.leader > 0).then_some(other.leader)),
            Some(Outcome::Unknown(why)) => Attempt::Unknown(why),
            Some(Outcome::DiskFull(_)) => Attempt::Full,
            None => Attempt::Unknown(format!("node {leader} sent an empty answer")),
        }
    }

    /// Passes one read barrier: gets the read index from the leader and waits until it is applied here.
    pub(crate) async fn read_barrier(&self, shard: u32, deadline: Instant) -> Result<(), RouteError> {
        let tried = |_, leader: u64| async move {
            if let Some(group) = self.groups.group(shard).filter(|_| leader == self.directory.this_node()) {
                self.read_index_here(&group).await
            } else {
                self.read_index_of(leader, shard).await
            }
        };
        match self.retry_at_leader(shard, deadline, tried, &mut None).await {
            Some(Ok(index)) => self.wait_applied(shard, index, deadline).await,
            Some(Err(error)) => Err(error),
            None => Err(RouteError::unavailable(self.diagnosis.no_leader(shard))),
        }
    }

    pub(crate) async fn read_index_here(&self, group: &Group) -> Attempt<u64> {
        match group.read_index().await {
            Ok(index) => Attempt::Done(index),
            Err(ReadError::NotLeader { leader }) => Attempt::NotLeader(leader),
            Err(error) => Attempt::Unknown(error.to_string()),
        }
    }

    async fn read_index_of(&self, leader: u64, shard: u32) -> Attempt<u64> {
        use peer::read_index_response::Outcome;
        let Ok(mut client) = self.directory.peers.client(leader) else { return Attempt::NotLeader(None) };
        metrics::counter!("everstep_peer_requests_total", "kind" => "read").increment(1);
        let vote = self.groups.group(shard).and_then(|group| group.vote());
        let request = peer::ReadIndexRequest { shard, node: self.directory.this_node(), vote };
        match client.read_index(request).await.map(|response| response.into_inner().outcome) {
            Ok(Some(Outcome::Index(index))) => Attempt::Done(index),
            Ok(Some(Outcome::Committed(index))) => {
                if let Some((group, vote)) = self.groups.group(shard).zip(vote) {
                    group.note_read_index(&vote, index);
                }
                Attempt::Done(index)
            }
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
                Err(RouteError::unavailable(self.diagnosis.waits_at_entry(shard).unwrap_or_else(behind)))
            }
        }
    }

    /// Attaches a query to the run's next workflow task and waits for its answer.
    #[boxed]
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
        let tried = |_, leader: u64| {
            let (run, query) = (run.clone(), query.clone());
            async move { self.buffer_query_at(leader, shard, run, query).await }
        };
        match self.retry_at_leader(shard, deadline, tried, &mut None).await {
            Some(Err(RouteError::Split)) => Ok(Buffered::Dispatch),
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

    /// Returns the error for requests that need the cluster record before this node has it.
    pub fn not_ready(&self) -> RouteError {
        RouteError::unavailable(match self.groups.group(SYSTEM_SHARD) {
            Some(group) if group.status().voters.is_empty() => "the cluster is not bootstrapped yet".into(),
            Some(group) if !group.has_leader() => self.diagnosis.no_leader(SYSTEM_SHARD),
            Some(_) | None => "this node is starting".into(),
        })
    }

    pub(super) fn check_ready(&self, target: Target<'_>) -> Result<(), RouteError> {
        let ready = !matches!(target, Target::Workflow { .. }) || self.directory.has_slot_map();
        ready.then_some(()).ok_or_else(|| self.not_ready())
    }

    /// Calls `attempt` with the current leader until the outcome is certain. Returns `None` at the deadline. Sets
    /// `unknown` if any attempt ends with an unknown outcome.
    pub(super) async fn retry_at_leader<T, F, Fut>(
        &self,
        shard: u32,
        deadline: Instant,
        mut attempt: F,
        unknown: &mut Option<String>,
    ) -> Option<Result<T, RouteError>>
    where
        F: FnMut(Leadership, u64) -> Fut,
        Fut: std::future::Future<Output = Attempt<T>>,
    {
        let mut leadership = self.directory.leadership(shard);
        let mut retries = Retries::new(deadline);
        let is_split = || self.directory.rows().is_split(shard);
        loop {
            if is_split() {
                return Some(Err(RouteError::Split));
            }
            if self.directory.group(shard).is_none()
                && !self.directory.rows().ranges.iter().any(|range| range.shard == shard)
                && !is_split()
            {
                return Some(Err(RouteError::unavailable(format!("shard {shard} is not on this node"))));
            }
            let Some(leader) = retries.leader(&mut leadership).await else {
                return is_split().then_some(Err(RouteError::Split));
            };
            let (elsewhere, known) = (leader != self.directory.this_node(), *leadership.borrow());
            let tried = tokio::select! {
                tried = timeout_at(deadline, attempt(known, leader)) => tried.ok(),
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
pub(crate) fn refused_at_connect(status: &tonic::Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            return io.kind() == std::io::ErrorKind::ConnectionRefused;
        }
        cause = error.source();
    }
    status.code() == tonic::Code::FailedPrecondition
}
