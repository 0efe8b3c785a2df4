//! Lets a job that terminates or cancels workflows, or signals confirmed ones, follow them to their next runs.
//!
//! A workflow can continue as new at two moments. If the job has already read the run, the target has the chain's first
//! run id, and the operation goes to the chain's latest run. If the job has not read the run yet, the run has left the
//! list's open part, and its successor stands in the part that the job has passed. So after the open runs, the job
//! reads the runs that were open when it began and have closed since, and takes those whose chain goes on.

use std::collections::BTreeSet;

use proto::everstep::batch::v1::Target;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use statemachine::workflow::run::{Run, find};
use statemachine::{Fault, Kv, state, tables};

use crate::query::{DIVISION, Query, Record};

/// Returns the query for the runs that were open at `until`, and have closed in a way that allows a next run. It names
/// the namespace division so that it hides no run; the job's own query decides about that.
pub(super) fn closed_since(until: i64) -> String {
    format!(
        "StartTime <= {until} AND CloseTime > {until} \
         AND ExecutionStatus IN ('ContinuedAsNew', 'Completed', 'Failed', 'TimedOut', 'Terminated') \
         AND ({DIVISION} IS NULL OR {DIVISION} IS NOT NULL)"
    )
}

/// Selects the targets among the runs that have closed since the job began.
pub(super) struct Continued<'j> {
    pub(super) namespace_id: &'j str,
    /// The job's UUID, which is the request id of its cancel requests and signals.
    pub(super) job: &'j str,
    pub(super) query: &'j Query,

    /// First run ids of the job's targets that have no result yet.
    pub(super) in_progress: BTreeSet<String>,
}

impl Continued<'_> {
    /// Returns the target for a closed run that matched the job's query while it was open, if its chain has an open run
    /// that the job has not reached.
    pub(super) fn target(&self, rows: &dyn Kv, closed: WorkflowExecutionInfo) -> Result<Option<Target>, Fault> {
        let open = WorkflowExecutionInfo { status: Status::Running as i32, close_time: None, ..closed };
        let Some(run) = open.execution.as_ref().filter(|_| self.query.matches(&Record(&open))) else { return Ok(None) };
        let Some(run) = find(rows, self.namespace_id, &run.workflow_id, &run.run_id)? else { return Ok(None) };
        if self.in_progress.contains(&run.row.first_run_id) {
            return Ok(None);
        }
        let state::Run { workflow_id, run_id, first_run_id, .. } = *run.row;
        let closed = Target { workflow_id, run_id, first_run_id, number: 0 };
        Ok(unreached_run(rows, self.namespace_id, self.job, &closed)?.map(|run_id| Target { run_id, ..closed }))
    }
}

/// Returns the id of the open run of a target's chain, unless the target's run or a later one has the job's cancel request or
/// signal.
pub(super) fn unreached_run(
    rows: &dyn Kv,
    namespace_id: &str,
    job: &str,
    target: &Target,
) -> Result<Option<String>, Fault> {
    let find = |run_id: &str| find(rows, namespace_id, &target.workflow_id, run_id);
    let has_it =
        |run: &Run| Ok::<_, Fault>(run.row.cancel_request_id == job || tables::signal_seen(rows, run.key, job)?);
    let mut next = find("")?.filter(|latest| latest.is_open() && latest.row.first_run_id == target.first_run_id);
    let open = next.as_ref().map(|latest| latest.row.run_id.clone());
    if open.is_none() || find(&target.run_id)?.as_ref().map_or(Ok(false), has_it)? {
        return Ok(None);
    }
    while let Some(run) = next.filter(|run| run.row.run_id != target.run_id) {
        if has_it(&run)? {
            return Ok(None);
        }
        next = if run.row.replaced_run_id.is_empty() { None } else { find(&run.row.replaced_run_id)? };
    }
    Ok(open)
}
