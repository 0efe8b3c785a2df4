//! The error of a request, and what it means for the migration.

use everstep_base::client::OTHER_CLUSTER;
use tonic::{Code, Status};

const READS_OF_ITEMS: &[&str] = &[
    "DescribeActivityExecution",
    "DescribeBatchOperation",
    "DescribeNexusOperationExecution",
    "DescribeSchedule",
    "DescribeWorkflowExecution",
    "GetWorkflowExecutionHistory",
    "GetWorkflowExecutionHistoryReverse",
];

/// A request that has failed for good.
#[derive(Debug, thiserror::Error)]
#[error("{method} at {address}: {}{}", text(status), advice(method, status))]
pub struct Failed {
    pub(super) address: String,
    pub(super) method: &'static str,
    pub status: Status,
    /// A condition has kept the last attempt from being sent.
    pub is_withheld: bool,
}

fn text(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(cause) => std::iter::successors(Some(cause), |cause| cause.source()).last().unwrap_or(cause).to_string(),
        None => format!("{} ({:?})", status.message(), status.code()),
    }
}

fn advice(method: &str, status: &Status) -> &'static str {
    match (method, status.code()) {
        ("UpdateNamespace", Code::PermissionDenied) => {
            "; once a command has written the namespace's data, `finish` and `undo` need that permission"
        }
        _ => "",
    }
}

impl Failed {
    /// Returns whether the run, schedule or deployment that the request names does not exist, although its namespace does.
    pub fn is_missing(&self) -> bool {
        self.status.code() == Code::NotFound && !self.status.message().starts_with("Namespace ")
    }

    /// Returns whether the connection has failed, so that the status is not the server's.
    pub(super) fn is_unreached(&self) -> bool {
        std::error::Error::source(&self.status).is_some()
    }

    /// Returns whether the server was away or busy, so that the same request may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown};
        matches!(self.status.code(), Unavailable | ResourceExhausted | DeadlineExceeded | Cancelled | Aborted | Unknown)
            && !is_too_large(&self.status)
    }

    /// Returns whether the failure says nothing about the request, or about the server's configuration.
    pub fn is_inconclusive(&self) -> bool {
        self.is_transient() || self.is_unreached()
    }

    /// Returns whether the server lacks the feature, or keeps it from this caller.
    pub fn is_not_offered(&self) -> bool {
        matches!(self.status.code(), Code::Unimplemented | Code::PermissionDenied)
    }

    /// Returns whether the failure concerns this request's item alone, so that the others can go on.
    pub fn is_about_item(&self) -> bool {
        use Code::{AlreadyExists, DataLoss, Internal, InvalidArgument, OutOfRange, Unimplemented};
        matches!(self.status.code(), InvalidArgument | AlreadyExists | OutOfRange | Unimplemented | Internal | DataLoss)
            || is_too_large(&self.status)
            || (READS_OF_ITEMS.contains(&self.method)
                && (self.is_failed_precondition() || self.status.code() == Code::PermissionDenied))
    }

    /// Returns whether the server does not show the history that was asked for.
    pub fn is_unreadable_history(&self) -> bool {
        self.method.starts_with("GetWorkflowExecutionHistory") && (self.is_missing() || self.is_about_item())
    }

    /// Returns whether this request's precondition has failed, and not that of the whole command.
    pub fn is_failed_precondition(&self) -> bool {
        self.status.code() == Code::FailedPrecondition && self.status.message() != OTHER_CLUSTER
    }

    /// Returns whether Temporal cannot query a scheduler until its next workflow task.
    pub(super) fn is_between_tasks(&self) -> bool {
        let reasons = ["Workflow Task in failed state", "Workflow task is not scheduled yet"];
        self.is_failed_precondition() && reasons.iter().any(|reason| self.status.message().contains(reason))
    }

    pub fn with_status(self, status: Status) -> Self {
        Self { status, ..self }
    }
}

pub(super) fn is_too_large(status: &Status) -> bool {
    status.code() == Code::ResourceExhausted && status.message().contains("larger than max")
}

/// Returns whether the status shows that its request will not take effect. The others also stand for a broken connection.
pub(super) fn is_refusal(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, Internal, Unavailable, Unknown};
    !matches!(status.code(), Aborted | Cancelled | DataLoss | DeadlineExceeded | Internal | Unavailable | Unknown)
}
