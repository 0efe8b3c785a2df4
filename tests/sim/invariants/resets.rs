//! The new run of a reset begins with the kept events of its base. Unless the request excludes signals, it has those of the base and of
//! the runs that the base has continued as. It also has those that the request adds.

use prost::Message;
use proto::temporal::api::enums::v1::{ResetReapplyExcludeType, ResetReapplyType, WorkflowExecutionStatus as Status};
use proto::temporal::api::workflow::v1::post_reset_operation::Variant;
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;
use statemachine::state::Run;

use super::signals_once;
use crate::targets::Target;
use crate::{require, view, Checked, Violation, World};

const NAME: &str = "resets";

/// Checks an accepted reset. From now on, `signals_once` looks for the signals.
pub fn check(world: &mut World, new: &Target, base: &Run, request: &ResetWorkflowExecutionRequest) -> Checked {
    let history = |run_id: &str| {
        let target = Target { run_id: run_id.into(), ..Target::of_run(world, base) };
        let Some(run) = target.run(world)? else { return Ok(None) };
        Ok(Some((view::events(target.rows(world), run.key)?, run)))
    };
    let missing = || Violation { invariant: NAME, what: format!("{} or its base does not exist", new.run_id) };
    let ((events, _), (mut old, mut run)) = history(&new.run_id)?.zip(history(&base.run_id)?).ok_or_else(missing)?;
    let kept = request.workflow_task_finish_event_id as usize - 1;
    let is_same =
        events.iter().map(Message::encode_to_vec).take(kept).eq(old.iter().map(Message::encode_to_vec).take(kept));
    require(is_same, NAME, || format!("{} does not begin with {kept} events of {}", new.run_id, base.run_id))?;

    let excludes = request.reset_reapply_type() == ResetReapplyType::None
        || request.reset_reapply_exclude_types().any(|kind| kind == ResetReapplyExcludeType::Signal);
    while !excludes && run.status() == Status::ContinuedAsNew {
        let Some((more, next)) = history(&run.row.successor_run_id)? else { break };
        old.extend(more);
        run = next;
    }
    let taken = old.iter().take(if excludes { kept } else { usize::MAX }).filter_map(signals_once::name);
    let added = request.post_reset_operations.iter().filter_map(|operation| match operation.variant.as_ref()? {
        Variant::SignalWorkflow(signal) => Some(signal.signal_name.as_str()),
        Variant::UpdateWorkflowOptions(_) => None,
    });
    for name in taken.chain(added) {
        world.ledger.remember_signal(new.run_id.clone(), name.to_owned());
    }
    Ok(())
}
