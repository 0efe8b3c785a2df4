//! Terminates runs whose history exceeds the size or event count limit. The request that crossed the limit gets an
//! error, but its writes stay.

use super::{Run, close};
use crate::op::answer;
use crate::reject::Decided;
use crate::{Context, Reject, Rule};

/// Terminates an open run whose history exceeds a limit.
pub fn enforce(ctx: &mut Context<'_, '_>, run: &mut Run) -> Decided<()> {
    if !run.is_open() {
        return Ok(());
    }
    // A refused entry changes runs without passing the guards of `quarantine`.
    ctx.use_limits_of(&run.row.namespace_id)?;
    let reason = if run.row.next_event_id - 1 > ctx.limits.history_events {
        "Workflow history count exceeds limit."
    } else if run.row.history_size > ctx.limits.history_bytes {
        "Workflow history size exceeds limit."
    } else {
        return Ok(());
    };
    close::terminate_by_server(ctx, run, reason)?;
    close::end_chain(ctx, run)?;
    if ctx.refuses_over_limit {
        let reject = Reject::invalid_argument(reason);
        run.remember_refusal(&ctx.op_id, &reject);
        ctx.over_limit = Some(reject);
    }
    Ok(())
}

/// Decides a client's request, and answers with a Reject if the request pushes a run's history over a limit. A retry of
/// the request gets the same Reject.
pub fn within_limits<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    decide: impl FnOnce(&mut Context<'a, 'b>) -> Decided<answer::Kind>,
) -> Decided<answer::Kind> {
    ctx.refuses_over_limit = ctx.has(Rule::CallOverHistoryLimitRefused);
    let answer = decide(ctx)?;
    Ok(ctx.over_limit.take().map_or(answer, |reject| answer::Kind::Reject(*reject.0)))
}
