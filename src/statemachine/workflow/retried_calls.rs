//! Recognises retried requests across the runs of a workflow id.
//!
//! A node retries a request whose outcome it does not know, for example after an election. Every run remembers the op
//! ids of its recent requests, so a retry that reaches the same run is recognised. But a request without a run id goes
//! to the latest run, and the workflow may have continued as new or been started again since the first try. The retry
//! would then take effect a second time, on the new run. So before such a request changes the latest run, this module
//! looks for it in the recently replaced runs, following each run's `replaced_run_id`.

use proto::temporal::api::workflowservice::v1::StartWorkflowExecutionRequest;

use super::{Run, run};
use crate::reject::Decided;
use crate::time::SECOND;
use crate::{Context, Rule};

/// Runs that were replaced longer ago than this are not searched for a retried request. No client waits this long for a
/// response, so no request is retried for this long.
const SEARCH_PERIOD: i64 = 120 * SECOND;
/// Maximum number of earlier runs that are searched for a retried request.
const RUNS_SEARCHED_MAX: usize = 16;

/// Returns the run to which this request was already applied, if any: the workflow id's latest run or an earlier run.
pub fn find_run(ctx: &Context<'_, '_>, namespace_id: &str, workflow_id: &str) -> Decided<Option<Run>> {
    let Some(latest) = run::find(ctx.txn, namespace_id, workflow_id, "")? else { return Ok(None) };
    let taken = match latest.has_applied(&ctx.op_id) {
        true => Some(latest),
        false => find_earlier_run(ctx, &latest, |run| Ok(run.has_applied(&ctx.op_id)))?,
    };
    taken.iter().try_for_each(|run| run.repeat_refusal(ctx))?;
    Ok(taken)
}

/// Returns the first run of the latest chain, if this start has created it and a later run has followed. Only starts
/// with callbacks are looked for: a Nexus handler repeats its start until the caller has recorded the reply.
pub fn find_first_run(
    ctx: &Context<'_, '_>,
    namespace_id: &str,
    request: &StartWorkflowExecutionRequest,
) -> Decided<Option<Run>> {
    if request.completion_callbacks.is_empty() || !ctx.has(Rule::Nexus) {
        return Ok(None);
    }
    let latest = run::find(ctx.txn, namespace_id, &request.workflow_id, "")?;
    let Some(latest) = latest.filter(|latest| latest.row.first_run_id != latest.row.run_id) else { return Ok(None) };
    let first = run::find(ctx.txn, namespace_id, &request.workflow_id, &latest.row.first_run_id)?;
    Ok(first.filter(|first| first.row.create_request_id == request.request_id))
}

/// Returns the newest run before `latest` that satisfies `is_the_one`, among those replaced within `SEARCH_PERIOD`.
pub fn find_earlier_run(
    ctx: &Context<'_, '_>,
    latest: &Run,
    is_the_one: impl Fn(&Run) -> Decided<bool>,
) -> Decided<Option<Run>> {
    find_since(ctx, latest, ctx.now.saturating_sub(SEARCH_PERIOD), RUNS_SEARCHED_MAX, is_the_one)
}

/// Returns the newest run before `latest` that satisfies `is_the_one`. Searches at most `runs_max` runs, and only runs
/// that were replaced at `time` or later.
pub fn find_since(
    ctx: &Context<'_, '_>,
    latest: &Run,
    time: i64,
    runs_max: usize,
    is_the_one: impl Fn(&Run) -> Decided<bool>,
) -> Decided<Option<Run>> {
    let row = &latest.row;
    let (namespace_id, workflow_id) = (&row.namespace_id, &row.workflow_id);
    let (mut before, mut replaced) = (row.replaced_run_id.clone(), row.start_time);
    for _ in 0..runs_max {
        if before.is_empty() || replaced < time {
            break;
        }
        let Some(run) = run::find(ctx.txn, namespace_id, workflow_id, &before)? else { break };
        if is_the_one(&run)? {
            return Ok(Some(run));
        }
        (before, replaced) = (run.row.replaced_run_id, run.row.start_time);
    }
    Ok(None)
}
