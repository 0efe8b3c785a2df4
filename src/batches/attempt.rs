//! One attempt to apply a job's operation to a target.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use everstep_base::rate_limit::Pacer;
use everstep_cluster::{Consistency, FetchError, Target};
use everstep_reads::requests::{FindUnreachedRun, PlanReset, Read};
use proto::everstep::batch::v1::{Start, Target as BatchTarget};
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use statemachine::op::op::Kind;
use statemachine::op::{Op, answer};
use statemachine::reject::code;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Batches, operation};

/// Timeout of the proposal for one target.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// State that all attempts of one job share.
pub(super) struct Shared {
    pub(super) batches: Arc<Batches>,
    pub(super) start: Arc<Start>,
    /// The job's UUID.
    pub(super) run_id: String,
    /// Enforces the request's `max_operations_per_second`.
    pub(super) pacer: Pacer,
    pub(super) stopped: CancellationToken,
}

/// Outcome of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The operation was applied, or the target is gone.
    Done,
    /// The target does not allow the operation in its present state.
    Refused(String),
    /// The target is busy, or its shard has no leader.
    Unavailable(String),
    /// The job was stopped before the attempt began.
    Stopped,
}

impl From<FetchError> for Outcome {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Reject(reject) => refused(reject.code(), reject.message()),
            FetchError::Route(error) => Self::Unavailable(error.to_string()),
        }
    }
}

impl Shared {
    pub(super) async fn attempt(&self, target: &BatchTarget) -> Outcome {
        let turn = async {
            self.pacer.take(1.0).await;
            self.batches.pacer.take(self.batches.throttle.slowdown()).await;
        };
        tokio::select! {
            biased;
            () = self.stopped.cancelled() => return Outcome::Stopped,
            () = turn => {}
        }
        // The run id is empty only if the request named an execution that does not exist.
        if target.run_id.is_empty() {
            return Outcome::Done;
        }
        match self.op(target).await {
            Ok(kind) => self.propose(target, kind).await,
            Err(outcome) => outcome,
        }
    }

    async fn op(&self, target: &BatchTarget) -> Result<Kind, Outcome> {
        let (unknown, job) = (|| Outcome::Refused("this operation is not implemented".into()), self.run_id.clone());
        if matches!(self.operation(), Some(Operation::ResetOperation(_))) {
            let read = PlanReset { start: Some(Start::clone(&self.start)), job, target: Some(target.clone()) };
            let reset = self.fetch(target, read).await?.kind.ok_or_else(unknown)?;
            if self.start.failed_step.is_some() {
                self.resume_children(target).await?;
            }
            return Ok(reset);
        }
        let mut target = target.clone();
        if self.signals_chain(&target) {
            let read = FindUnreachedRun { namespace_id: self.namespace_id().into(), job, target: Some(target.clone()) };
            target =
                Some(self.fetch(&target, read).await?).filter(|open| !open.run_id.is_empty()).ok_or(Outcome::Done)?;
        }
        operation::op(&self.start, &self.run_id, &target).ok_or_else(unknown)
    }

    pub(super) async fn propose(&self, target: &BatchTarget, kind: Kind) -> Outcome {
        let (op, begun) = (Op { kind: Some(kind) }, Instant::now());
        let committed = self.batches.router.propose(self.route(target), op, begun + CALL_TIMEOUT).await;
        self.batches.throttle.record(begun.elapsed(), Instant::now());
        self.batches.applied_at.fetch_max(committed.as_ref().map_or(0, |committed| committed.time), Ordering::Relaxed);
        match committed.map(|committed| committed.answer.kind) {
            // The activity is already closed, or was already asked to end, so there is nothing left to do.
            Ok(Some(answer::Kind::Reject(reject)))
                if reject.code == code::FAILED_PRECONDITION && self.is_for_activities() =>
            {
                Outcome::Done
            }
            // The run has just closed, and the next attempt looks for its successor.
            Ok(Some(answer::Kind::Reject(reject))) if reject.code == code::NOT_FOUND && self.signals_chain(target) => {
                Outcome::Unavailable(reject.message)
            }
            Ok(Some(answer::Kind::Reject(reject))) => refused(reject.code, &reject.message),
            Ok(_) => Outcome::Done,
            Err(error) => Outcome::Unavailable(error.to_string()),
        }
    }

    pub(super) fn is_for_activities(&self) -> bool {
        self.operation().is_some_and(operation::is_for_activities)
    }

    /// Returns whether the job has a signal for whichever run of the target's chain is open.
    fn signals_chain(&self, target: &BatchTarget) -> bool {
        matches!(self.operation(), Some(Operation::SignalOperation(_))) && !target.first_run_id.is_empty()
    }

    fn operation(&self) -> Option<&Operation> {
        self.start.request.as_ref()?.operation.as_ref()
    }

    pub(super) fn namespace_id(&self) -> &str {
        self.start.namespace.as_ref().map_or("", |metadata| &metadata.id)
    }

    pub(super) async fn fetch<R: Read>(&self, target: &BatchTarget, read: R) -> Result<R::Output, FetchError> {
        self.batches
            .router
            .fetch(self.route(target), read, Consistency::Linearizable, Instant::now() + CALL_TIMEOUT)
            .await
    }

    fn route<'t>(&'t self, target: &'t BatchTarget) -> Target<'t> {
        Target::Workflow { namespace_id: self.namespace_id(), workflow_id: &target.workflow_id }
    }
}

fn refused(code: i32, message: &str) -> Outcome {
    match code {
        code::NOT_FOUND => Outcome::Done,
        code::RESOURCE_EXHAUSTED | code::UNAVAILABLE | code::ABORTED => Outcome::Unavailable(message.into()),
        _ => Outcome::Refused(message.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_that_is_gone_is_done() {
        assert_eq!(refused(code::NOT_FOUND, "workflow execution already completed"), Outcome::Done);
        assert_eq!(refused(code::INVALID_ARGUMENT, "no"), Outcome::Refused("no".into()));
        assert_eq!(refused(code::RESOURCE_EXHAUSTED, "later"), Outcome::Unavailable("later".into()));
    }
}
