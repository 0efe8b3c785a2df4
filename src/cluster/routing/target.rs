//! Targets of ops and reads, and the result of a committed op.

use std::collections::BTreeMap;

use proto::temporal::api::query::v1::{WorkflowQuery, WorkflowQueryResult};
use statemachine::{Reject, op};

/// The shard that stores the namespaces, the nodes and the slot map.
pub const SYSTEM_SHARD: u32 = 0;

/// Identifies a shard, directly or by a workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target<'a> {
    System,
    Workflow { namespace_id: &'a str, workflow_id: &'a str },
    Shard(u32),
}

impl<'a> Target<'a> {
    /// Returns the workflow, or the standalone activity, that a task belongs to.
    pub fn of_task(task: &'a op::TaskRef) -> Self {
        Self::Workflow { namespace_id: &task.namespace_id, workflow_id: &task.workflow_id }
    }

    /// Returns the slot by which the target is routed, unless it names a shard.
    pub(crate) fn slot(self) -> Option<u16> {
        match self {
            Self::Workflow { namespace_id, workflow_id } => Some(statemachine::slot_of(namespace_id, workflow_id)),
            Self::System | Self::Shard(_) => None,
        }
    }
}

/// Answers to queries that were sent with a workflow task, by query id.
pub type QueryResults = BTreeMap<String, WorkflowQueryResult>;
/// Queries to send with a workflow task, by query id.
pub type Queries = BTreeMap<String, WorkflowQuery>;

/// An op that was committed and applied at the leader. The answer may be a refusal: `op::answer::Kind::Reject`.
#[derive(Debug, Clone)]
pub struct Committed {
    pub shard: u32,
    pub index: u64,
    /// The shard's time after the op, in nanoseconds since the epoch; 0 if unknown.
    pub time: i64,
    pub answer: op::Answer,
    /// Queries to send to the worker with the workflow task that the op started.
    pub queries: Queries,
}

impl Committed {
    /// Returns the outcome of an op that was not proposed.
    pub(super) fn refused(shard: u32, reject: Reject) -> Self {
        let answer = op::Answer { kind: Some(reject.into()), ..Default::default() };
        Self { shard, index: 0, time: 0, answer, queries: Queries::default() }
    }
}

/// Result of a query that waited for a workflow task.
#[expect(clippy::large_enum_variant, reason = "few of these exist at a time")]
#[derive(Debug, Clone, PartialEq)]
pub enum Buffered {
    Answered(WorkflowQueryResult),
    /// The run has no workflow task to wait for any more. Read the run again and send the query through matching.
    Dispatch,
    /// Too many queries wait for this run.
    Full,
}
