//! Lets a job that terminates or cancels workflows follow them to their next runs.
//!
//! A workflow can continue as new at two moments. If the job has already read the run, the target has the chain's first
//! run id, and the operation goes to the chain's latest run. If the job has not read the run yet, the run has left the
//! list's open part, and its successor stands in the part that the job has passed. So after the open runs, the job
//! reads the runs that were open when it began and have closed since, and takes those whose chain goes on.

use std::collections::BTreeSet;

use everstep_reads::query::{Query, Record, DIVISION};
use proto::everstep::batch::v1::Target;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::StartBatchOperationRequest;
use statemachine::workflow::run::find;
use statemachine::{Fault, Kv};

/// Begins a job's position while the job reads the runs that have closed. No page token begins with these bytes.
pub(super) const CLOSED_RUNS: &[u8] = b"closed runs:";

/// Returns whether a request's operation is meant to end a whole chain of runs.
pub(super) fn are_followed(request: &StartBatchOperationRequest) -> bool {
    matches!(request.operation, Some(Operation::TerminationOperation(_) | Operation::CancellationOperation(_)))
}

/// Returns the query for the runs that were open at `until`, and have closed in a way that allows a next run. It names
/// the namespace division so that it hides no run; the job's own query decides about that.
pub(super) fn closed_since(until: i64) -> String {
    format!(
        "StartTime <= {until} AND CloseTime > {until} \
         AND ExecutionStatus IN ('ContinuedAsNew', 'Completed', 'Failed', 'TimedOut') \
         AND ({DIVISION} IS NULL OR {DIVISION} IS NOT NULL)"
    )
}

/// Selects the targets among the runs that have closed since the job began.
pub(super) struct Continued<'j> {
    pub(super) namespace_id: &'j str,
    /// The job's UUID, which is the request id of its cancel requests.
    pub(super) job: &'j str,
    pub(super) query: &'j Query,
    /// First run ids of the job's targets that have no result yet.
    pub(super) in_progress: BTreeSet<String>,
}

impl Continued<'_> {
    /// Returns the target for a closed run that matched the job's query while it was open, if its chain has an open run
    /// that the job has not reached. `rows` are those of the run's shard.
    pub(super) fn target(&self, rows: &dyn Kv, closed: WorkflowExecutionInfo) -> Result<Option<Target>, Fault> {
        let open = WorkflowExecutionInfo { status: Status::Running as i32, close_time: None, ..closed };
        let Some(run) = open.execution.as_ref().filter(|_| self.query.matches(&Record(&open))) else { return Ok(None) };
        let Some(run) = find(rows, self.namespace_id, &run.workflow_id, &run.run_id)? else { return Ok(None) };
        let Some(latest) = find(rows, self.namespace_id, &run.row.workflow_id, "")? else { return Ok(None) };
        let goes_on = latest.is_open() && latest.row.first_run_id == run.row.first_run_id;
        let is_reached = self.in_progress.contains(&run.row.first_run_id)
            || run.row.cancel_request_id == self.job
            || latest.row.cancel_request_id == self.job;
        let row = latest.row;
        let target =
            Target { workflow_id: row.workflow_id, run_id: row.run_id, first_run_id: row.first_run_id, number: 0 };
        Ok((goes_on && !is_reached).then_some(target))
    }
}
