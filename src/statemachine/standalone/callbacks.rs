//! Completion callbacks of standalone activities, and what else a start request attaches to a running activity.

use proto::temporal::api::common::v1::Callback;
use proto::temporal::api::workflowservice::v1::StartActivityExecutionRequest;

use super::Execution;
use crate::callback::{self, PER_RUN_MAX};
use crate::reject::Decided;
use crate::{Context, Reject, Rule, state, tables};

/// Maximum number of links that an activity collects.
const LINKS_MAX: usize = 100;

pub(super) fn attach(
    ctx: &mut Context<'_, '_>,
    execution: &mut Execution,
    sent: &[Callback],
    request_id: &str,
) -> Decided<()> {
    if sent.is_empty() || !ctx.has(Rule::Nexus) {
        return Ok(());
    }
    let attached = tables::callbacks(ctx.txn, execution.key)?;
    if attached.iter().any(|row| row.request_id == request_id) {
        return Ok(());
    }
    if attached.len() + sent.len() > PER_RUN_MAX {
        let text = format!("cannot attach more than {PER_RUN_MAX} callbacks to an activity");
        return Err(
            Reject::failed_precondition(format!("{text} ({} callbacks already attached)", attached.len())).into()
        );
    }
    for callback in sent {
        execution.touch().callbacks += 1;
        let row = callback::standby(execution.row.callbacks, callback, request_id, ctx.now);
        tables::put_callback(ctx.txn, execution.key, &state::Callback { of_activity: true, ..row });
    }
    Ok(())
}

/// Applies the `on_conflict_options` of a start that has found the activity running.
pub(super) fn on_conflict(
    ctx: &mut Context<'_, '_>,
    execution: &mut Execution,
    request: &StartActivityExecutionRequest,
) -> Decided<()> {
    let applies = ctx.has(Rule::Nexus) && execution.is_open() && execution.row.start_request_id != request.request_id;
    let options = request.on_conflict_options.filter(|_| applies).unwrap_or_default();
    if options.attach_completion_callbacks {
        attach(ctx, execution, &request.completion_callbacks, &request.request_id)?;
    }
    if options.attach_links && !request.links.is_empty() {
        let mut definition = tables::definition(ctx.txn, execution.key)?;
        let new: Vec<_> = request.links.iter().filter(|link| !definition.links.contains(link)).cloned().collect();
        definition.links.extend(new);
        if definition.links.len() > LINKS_MAX {
            return Err(Reject::failed_precondition(format!(
                "cannot attach more than {LINKS_MAX} links to an activity"
            ))
            .into());
        }
        tables::put_definition(ctx.txn, execution.key, &definition);
    }
    Ok(())
}

/// Deletes the callbacks of a deleted activity, which are never delivered.
pub(super) fn remove(ctx: &mut Context<'_, '_>, execution: &Execution) -> Decided<()> {
    callback::cancel_all(ctx, execution.key, execution.row.callbacks)?;
    (1..=execution.row.callbacks).for_each(|number| tables::delete_callback(ctx.txn, execution.key, number as u64));
    Ok(())
}
