//! Retried calls: a node repeats a call after an election, and by then its workflow id may have a newer run.
//!
//! Every run remembers its recent calls. A call without a run id goes to the latest run. Before it changes anything
//! there, this module looks for the call in the runs that were the latest shortly before.

use super::{run, Run};
use crate::reject::Decided;
use crate::time::SECOND;
use crate::Context;

/// Runs that were replaced longer ago than this are not searched: no caller waits that long for an answer, so no call is
/// retried for as long.
const SEARCH_PERIOD: i64 = 120 * SECOND;
/// Maximum number of earlier runs that are searched. Only an id that gets several runs per second has more in this
/// time.
const RUNS_SEARCHED_MAX: usize = 16;

/// Returns the run that this call was applied to before: the latest run of the workflow id or an earlier one.
pub fn find_run(ctx: &Context<'_, '_>, namespace_id: &str, workflow_id: &str) -> Decided<Option<Run>> {
    let Some(latest) = run::find(ctx.txn, namespace_id, workflow_id, "")? else { return Ok(None) };
    let taken = match latest.has_applied(&ctx.op_id) {
        true => Some(latest),
        false => find_earlier_run(ctx, &latest, |run| Ok(run.has_applied(&ctx.op_id)))?,
    };
    taken.iter().try_for_each(|run| run.repeat_refusal(ctx))?;
    Ok(taken)
}

/// Returns the newest run before `latest` for which `is_the_one` is true.
pub fn find_earlier_run(
    ctx: &Context<'_, '_>,
    latest: &Run,
    is_the_one: impl Fn(&Run) -> Decided<bool>,
) -> Decided<Option<Run>> {
    find_since(ctx, latest, ctx.now.saturating_sub(SEARCH_PERIOD), RUNS_SEARCHED_MAX, is_the_one)
}

/// Returns the newest run before `latest` for which `is_the_one` is true, among at most `runs_max` that were replaced at `time` or later.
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
