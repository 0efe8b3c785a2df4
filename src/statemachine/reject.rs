//! Refusals that are the same on every replica. Each has the gRPC code and the errordetails message that Temporal's
//! SDKs expect (Temporal: api-go serviceerror/*.go).

use prost::Name;
use proto::Message;
use proto::temporal::api::enums::v1::{ResourceExhaustedCause, ResourceExhaustedScope};
use proto::temporal::api::errordetails::v1 as details;

use crate::op;
pub use crate::op::reject::Limit;

/// The google.rpc.Code values that Everstep uses.
pub mod code {
    pub const UNKNOWN: i32 = 2;
    pub const INVALID_ARGUMENT: i32 = 3;
    pub const DEADLINE_EXCEEDED: i32 = 4;
    pub const NOT_FOUND: i32 = 5;
    pub const ALREADY_EXISTS: i32 = 6;
    pub const PERMISSION_DENIED: i32 = 7;
    pub const RESOURCE_EXHAUSTED: i32 = 8;
    pub const FAILED_PRECONDITION: i32 = 9;
    pub const ABORTED: i32 = 10;
    pub const UNIMPLEMENTED: i32 = 12;
    pub const INTERNAL: i32 = 13;
    pub const UNAVAILABLE: i32 = 14;
    pub const DATA_LOSS: i32 = 15;
}

/// An error for the caller that is the same on every replica.
#[derive(Debug, Clone, PartialEq)]
pub struct Reject(pub Box<op::Reject>);

impl Reject {
    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self(Box::new(op::Reject { code, message: message.into(), detail: None, ..Default::default() }))
    }

    pub fn with_detail<M: Message + Name>(code: i32, message: impl Into<String>, detail: &M) -> Self {
        let any = prost_types::Any {
            type_url: format!("type.googleapis.com/{}", M::full_name()),
            value: Message::encode_to_vec(detail),
        };
        Self(Box::new(op::Reject { code, message: message.into(), detail: Some(any), ..Default::default() }))
    }

    pub fn invalid_argument(message: impl Into<String>) -> Self {
        Self::new(code::INVALID_ARGUMENT, message)
    }

    pub fn failed_precondition(message: impl Into<String>) -> Self {
        Self::new(code::FAILED_PRECONDITION, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::with_detail(code::NOT_FOUND, message, &details::NotFoundFailure::default())
    }

    pub fn namespace_not_found(namespace: &str) -> Self {
        Self::with_detail(
            code::NOT_FOUND,
            format!("Namespace {namespace} is not found."),
            &details::NamespaceNotFoundFailure { namespace: namespace.into() },
        )
    }

    pub fn already_started(request_id: &str, run_id: &str) -> Self {
        Self::with_detail(
            code::ALREADY_EXISTS,
            "Workflow execution is already running. WorkflowId: , RunId: .",
            &details::WorkflowExecutionAlreadyStartedFailure {
                start_request_id: request_id.into(),
                run_id: run_id.into(),
                ..Default::default()
            },
        )
    }

    /// A limit is reached that will clear as work completes: the caller should back off and retry.
    pub fn resource_exhausted(cause: ResourceExhaustedCause, message: impl Into<String>) -> Self {
        Self::with_detail(
            code::RESOURCE_EXHAUSTED,
            message,
            &details::ResourceExhaustedFailure { cause: cause as i32, scope: ResourceExhaustedScope::Namespace as i32 },
        )
    }

    /// The run is closed (Temporal: consts.ErrWorkflowCompleted).
    pub fn workflow_completed() -> Self {
        Self::not_found("workflow execution already completed")
    }

    /// The task token does not belong to the workflow task that is running.
    pub fn workflow_task_not_found() -> Self {
        Self::not_found("Workflow task not found.")
    }

    pub fn at_limit(mut self, limit: Limit) -> Self {
        self.0.set_limit(limit);
        self
    }

    pub fn limit(&self) -> Limit {
        match self.0.limit() {
            Limit::None => crate::legacy::rejects::limit_of(self),
            limit => limit,
        }
    }

    pub fn code(&self) -> i32 {
        self.0.code
    }

    pub fn message(&self) -> &str {
        &self.0.message
    }
}

/// Turns a Reject into an ordinary answer, for an op that refuses the request but keeps its writes.
impl From<op::Reject> for Reject {
    fn from(reject: op::Reject) -> Self {
        Self(Box::new(reject))
    }
}

impl From<Reject> for op::answer::Kind {
    fn from(reject: Reject) -> Self {
        Self::Reject(*reject.0)
    }
}

/// Why deciding an op stopped: the request is refused (Reject), or this node has failed (Fault).
#[derive(Debug)]
pub enum Stop {
    Reject(Reject),
    Fault(crate::Fault),
}

impl From<Reject> for Stop {
    fn from(reject: Reject) -> Self {
        Self::Reject(reject)
    }
}

impl From<crate::Fault> for Stop {
    fn from(fault: crate::Fault) -> Self {
        Self::Fault(fault)
    }
}

/// Result of deciding an op.
pub type Decided<T> = Result<T, Stop>;
