//! Turns ops into Raft proposals on a shard's leader, and defines the hooks through which `effects` takes part.
//!
//! The state machine is deterministic, so the leader adds every input that could differ between nodes to the proposal:
//! the time, a random seed, the limits, the data format, and the polls reserved for new tasks.

use std::sync::Arc;

use bytes::Bytes;
use everstep_base::telemetry::traces;
use everstep_raft::{Command, Group, ProposeError, Work};
use futures::future::BoxFuture;
use opentelemetry::KeyValue;
use proto::Message;
use proto::everstep::peer::v1::{ProposeRequest, RunRef, TaskHints};
use proto::temporal::api::query::v1::WorkflowQuery;
use rand::Rng;
use statemachine::limits::Limits;
use statemachine::op_metadata::{self, Purpose};
use statemachine::{Format, Rule, op};

use super::callers::Calls;
use super::reservations::{Reservations, propose_reserved};
use super::sealed_namespaces::SealedNamespaces;
use super::target::{Buffered, Committed, Queries, QueryResults};
use crate::Directory;

/// Hooks for the workflow queries that a shard's leader buffers in memory. Implemented by `effects`.
pub trait LeaderHooks: Send + Sync + 'static {
    /// Returns the buffered queries to send with the run's newly started workflow task.
    fn task_started(&self, run: &RunRef) -> Queries;

    /// Called before a workflow task completion is proposed. The queries that the completion answers must wait for
    /// [`Self::task_completed`], even if the completion's effects arrive earlier.
    fn task_completing(&self, run: &RunRef, results: &QueryResults);

    /// Called after the run's workflow task has completed with these query results. `next` is true if the completion
    /// also started the next workflow task.
    fn task_completed(&self, run: &RunRef, results: QueryResults, next: bool);

    /// Holds a query until the run's next workflow task. Returns `None` if this node does not lead `shard`.
    fn buffer_query(&self, shard: u32, run: RunRef, query: WorkflowQuery) -> BoxFuture<'static, Option<Buffered>>;
}

/// An `op::Proposal` whose op is already encoded. Both have the same wire format, as a message field is encoded like a
/// bytes field.
#[derive(Clone, PartialEq, prost::Message)]
struct EncodedProposal {
    #[prost(message, optional, tag = "1")]
    time_and_seed: Option<op::TimeAndSeed>,
    #[prost(bytes = "bytes", tag = "2")]
    op: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    op_id: Bytes,
    #[prost(message, optional, tag = "4")]
    limits: Option<op::Limits>,
    #[prost(message, repeated, tag = "5")]
    reservations: Vec<op::Reservation>,
    #[prost(uint32, tag = "6")]
    format: u32,
    #[prost(uint32, optional, tag = "9")]
    slot: Option<u32>,
}
proto::impl_message!(EncodedProposal);

/// An op to be proposed, encoded once for all attempts.
#[derive(Debug, Clone)]
pub(crate) struct EncodedOp {
    pub(crate) shard: u32,
    /// The slot by which the op was routed. A shard that does not own it refuses the op.
    pub(crate) slot: Option<u16>,
    pub(crate) op: Bytes,
    pub(crate) op_id: Bytes,
    /// The run whose workflow task the op completes.
    pub(crate) run: Option<RunRef>,
    pub(crate) query_results: QueryResults,
    pub(crate) hints: Option<TaskHints>,
    /// The polls that the forwarding node has reserved.
    pub(crate) forwarded_polls: Vec<op::Reservation>,
    /// The data format whose rules the state machine uses to apply the op.
    pub(crate) format: Format,
    pub(crate) work: Work,
    /// The node that received the client's request, or 0 if no client caused the op.
    pub(crate) caller: u64,
    /// The namespace whose seal stops the op, or empty.
    pub(crate) namespace_id: String,
}

impl EncodedOp {
    /// Encodes an op for the cluster's current `format`, and gives it a random op id. A `SwitchFormat` op uses the new
    /// format instead, so that nodes that do not support that format refuse the entry.
    pub(crate) fn new(shard: u32, op: &op::Op, query_results: QueryResults, format: Format) -> Self {
        let mut op_id = [0; 8];
        rand::rng().fill_bytes(&mut op_id);
        let (run, hints) = (op_metadata::completed_run(op), op_metadata::task_hints(op));
        let work = match op_metadata::purpose(op) {
            Purpose::New => Work::New,
            Purpose::Running => Work::Running,
            Purpose::Upkeep => Work::Upkeep,
        };
        let format = op_metadata::switched_format(op).unwrap_or(format);
        let op = proto::buffer::encode(op);
        Self {
            shard,
            slot: None,
            op,
            op_id: Bytes::copy_from_slice(&op_id),
            run,
            query_results,
            hints,
            forwarded_polls: Vec::new(),
            format,
            work,
            caller: 0,
            namespace_id: String::new(),
        }
    }

    /// Builds the request that forwards this op to the leader of `term`.
    pub(crate) fn to_peer(&self, term: u64, reservations: Vec<op::Reservation>) -> ProposeRequest {
        ProposeRequest {
            shard: self.shard,
            slot: self.slot.map(u32::from),
            op: self.op.clone(),
            op_id: self.op_id.clone(),
            run: self.run.clone(),
            query_results: self.query_results.clone(),
            hints: self.hints.clone(),
            term,
            reservations,
            format: self.format.number(),
            work: self.work.number(),
            caller: self.caller,
            namespace_id: self.namespace_id.clone(),
            trace_parent: traces::current_parent(),
        }
    }

    /// Reads an op that another node has forwarded. Uses the newer of the two nodes' formats, because either node may
    /// not have seen the latest format switch yet.
    pub(crate) fn from_peer(request: ProposeRequest, format: Format) -> Self {
        Self {
            shard: request.shard,
            slot: request.slot.and_then(|slot| u16::try_from(slot).ok()),
            op: request.op,
            op_id: request.op_id,
            run: request.run,
            query_results: request.query_results,
            hints: request.hints,
            forwarded_polls: request.reservations,
            format: Format::from_number(request.format).unwrap_or_default().max(format),
            work: Work::from_number(request.work),
            caller: request.caller,
            namespace_id: request.namespace_id,
        }
    }
}

/// Proposes ops on shards that this node leads.
pub(crate) struct Proposer {
    /// The limits to put into each proposal. `None` stands for the defaults, which every replica knows.
    limits: Option<op::Limits>,
    pub(crate) hooks: Arc<dyn LeaderHooks>,
    reservations: Arc<dyn Reservations>,
    sealed: SealedNamespaces,
    pub(crate) calls: Calls,
}

impl Proposer {
    pub(crate) fn new(
        directory: Arc<Directory>,
        hooks: Arc<dyn LeaderHooks>,
        reservations: Arc<dyn Reservations>,
    ) -> Self {
        let limits = directory.live.file.core_limits();
        let limits = (limits != Limits::default()).then(|| limits.to_proposal());
        Self { limits, hooks, reservations, sealed: SealedNamespaces::new(directory), calls: Calls::default() }
    }

    /// Adds the proposal's time and seed to the op, and proposes it to the local Raft group. Fails if this node is not
    /// the leader, or not the leader of the given `term`.
    pub(crate) async fn propose(
        &self,
        group: &Arc<Group>,
        call: &EncodedOp,
        term: Option<u64>,
    ) -> Result<Committed, ProposeError> {
        if let Some(refused) = self.sealed.refusal(call.shard, &call.namespace_id) {
            return Ok(refused);
        }
        self.calls.count(call.shard, call.caller);
        let mut seed = [0; 16];
        rand::rng().fill_bytes(&mut seed);
        let reservations = self.reserve(group, call);
        let ids: Vec<u64> = reservations.iter().map(|reserved| reserved.id).collect();
        let proposal = EncodedProposal {
            format: if call.format.has(Rule::FormatIsStored) { call.format.number() } else { 0 },
            time_and_seed: Some(op::TimeAndSeed {
                now: everstep_base::clock::in_shard(group.earliest_time()),
                seed: Bytes::copy_from_slice(&seed),
            }),
            op: call.op.clone(),
            op_id: call.op_id.clone(),
            limits: self.limits.clone(),
            slot: call.slot.filter(|_| call.format.has(Rule::SlotRanges)).map(u32::from),
            reservations: call.forwarded_polls.iter().cloned().chain(reservations).collect(),
        };
        let (proposal, work) = (Command::new(proposal.encode_to_vec().into(), call.format), call.work);
        if let Some(run) = &call.run {
            self.hooks.task_completing(run, &call.query_results);
        }
        let shard = || vec![KeyValue::new("everstep.shard", i64::from(call.shard))];
        let mut applied = if ids.is_empty() {
            traces::step("replicate and apply", shard, group.propose_in(term, proposal, work)).await?
        } else {
            let group = group.clone();
            let proposing = async move { group.propose_in(term, proposal, work).await };
            let proposed = propose_reserved(self.reservations.clone(), proposing, ids);
            traces::step("replicate and apply", shard, proposed).await?
        };
        applied.answer.reserved.retain(|started| call.forwarded_polls.iter().any(|poll| poll.id == started.id));
        let queries = self.after(call, &applied.answer);
        Ok(Committed {
            shard: call.shard,
            index: applied.index,
            time: group.earliest_time(),
            answer: applied.answer,
            queries,
        })
    }

    fn reserve(&self, group: &Group, call: &EncodedOp) -> Vec<op::Reservation> {
        match &call.hints {
            Some(hints) if group.is_leader() => {
                self.reservations.reserve(call.shard, hints, call.format, &call.forwarded_polls)
            }
            Some(_) | None => Vec::new(),
        }
    }

    /// Passes a completed workflow task's query results to the hooks. If the op started a workflow task, returns the
    /// queries to send with it.
    fn after(&self, call: &EncodedOp, answer: &op::Answer) -> Queries {
        let started = match answer.kind.as_ref() {
            Some(op::answer::Kind::WorkflowTaskStarted(started)) => started.task.as_ref(),
            Some(op::answer::Kind::CompleteWorkflowTask(done)) => {
                if let Some(run) = &call.run {
                    self.hooks.task_completed(run, call.query_results.clone(), done.new_task.is_some());
                }
                done.new_task.as_ref().and_then(|task| task.task.as_ref())
            }
            _ => None,
        };
        started.map(|task| self.hooks.task_started(&op_metadata::run_of_task(task))).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoded_proposal_reads_as_a_proposal() {
        let op = op::Op { kind: Some(op::op::Kind::Tick(op::Tick { max: 7 })) };
        let call = EncodedOp::new(1, &op, QueryResults::new(), Format::V2);
        let time_and_seed = op::TimeAndSeed { now: 5, seed: Bytes::from_static(b"seed") };
        let limits = Limits { signals: 3, ..Limits::default() }.to_proposal();
        let encoded = EncodedProposal {
            time_and_seed: Some(time_and_seed.clone()),
            op: call.op.clone(),
            op_id: call.op_id.clone(),
            limits: Some(limits.clone()),
            reservations: vec![op::Reservation { id: 4, ..Default::default() }],
            format: call.format.number(),
            slot: Some(0),
        };
        let read = op::Proposal::decode(encoded.encode_to_vec().as_slice()).expect("it is a proposal");
        let expected = op::Proposal {
            time_and_seed: Some(time_and_seed),
            op: Some(op),
            op_id: call.op_id,
            limits: Some(limits),
            reservations: vec![op::Reservation { id: 4, ..Default::default() }],
            format: 2,
            slot: Some(0),
            ..Default::default()
        };
        assert_eq!(read, expected);
    }
}
