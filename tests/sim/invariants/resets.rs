//! A reset's new run begins with the kept events of the base run. Unless the request excludes signals, the new run also
//! has the signals of the base run and of its continue-as-new successors. It always has the signals that the request
//! adds.

use proto::Message;
use proto::temporal::api::enums::v1::{ResetReapplyExcludeType, ResetReapplyType, WorkflowExecutionStatus as Status};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes as A;
use proto::temporal::api::workflow::v1::post_reset_operation::Variant;
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;
use statemachine::op::op::Kind;
use statemachine::op::{ResetWorkflow, answer};
use statemachine::state::Run;
use statemachine::workflow::run;
use statemachine::{Effect, Outcome, tables};

use super::signals_once;
use crate::coverage::Situation;
use crate::known_faults::KnownFault;
use crate::targets::Target;
use crate::world::Call;
use crate::{Checked, Violation, World, require, sound, view};

const NAME: &str = "resets";

/// An attempt of a reset, with the runs as they were before it.
pub struct Attempt<'c> {
    request: &'c ResetWorkflowExecutionRequest,
    base: Box<Run>,
    /// The open run of another chain, which the reset terminates.
    other: Option<Box<Run>>,
    has_draft: bool,
    /// Set if the reset would trigger a known bug.
    pub is_avoided: bool,
}

impl<'c> Attempt<'c> {
    /// Returns `None` unless the request resets a run that exists.
    pub fn of(world: &World, call: &'c Call) -> Checked<Option<Self>> {
        let Kind::ResetWorkflow(ResetWorkflow { namespace: Some(namespace), request: Some(request), .. }) = &call.kind
        else {
            return Ok(None);
        };
        let (shard, named) = (&world.shards[call.shard], request.workflow_execution.clone().unwrap_or_default());
        let find = |run_id: &str| sound(run::find(&shard.kv, &namespace.id, &named.workflow_id, run_id));
        let Some(base) = find(&named.run_id)? else { return Ok(None) };
        let other = find("")?.filter(|latest| latest.is_open() && latest.row.first_run_id != base.row.first_run_id);
        let splits = splits_activity(&view::events(&shard.kv, base.key)?, request.workflow_task_finish_event_id);
        Ok(Some(Self {
            request,
            other: other.map(|other| other.row),
            has_draft: sound(tables::reset_draft(&shard.kv, base.key))?
                .is_some_and(|draft| draft.request_id == request.request_id),
            is_avoided: splits && KnownFault::ResetWithinActivity.is_in(shard.format()),
            base: base.row,
        }))
    }

    /// Checks the new run if the attempt has created it.
    pub fn check(self, world: &mut World, outcome: &Outcome) -> Checked {
        let Some(answer::Kind::ResetWorkflow(made)) = &outcome.answer.kind else { return Ok(()) };
        let new = Target { run_id: made.run_id.clone(), ..Target::of_run(world, &self.base) };
        let is_created = |effect: &Effect| matches!(effect, Effect::RunChanged { run_id, .. } if *run_id == new.run_id);
        let is_known =
            new.run_id == self.base.run_id || self.base.resets.iter().any(|reset| reset.run_id == new.run_id);
        if is_known || !outcome.effects.iter().any(is_created) {
            return Ok(());
        }
        check_history(world, &new, &self.base, self.request)?;
        let has_children = new.run(world)?.is_some_and(|run| run.row.pending_children > 0);
        world.coverage.note(Situation::ResetWithChildren, has_children);
        world.coverage.note(Situation::ResetAlongChain, self.base.status() == Status::ContinuedAsNew);
        world.coverage.note(Situation::ResetWithOperations, !self.request.post_reset_operations.is_empty());
        world.coverage.note(Situation::ResetContinued, self.has_draft);
        self.note_known_faults(world);
        Ok(())
    }

    /// Records the chains that a known bug may cut off from their parents or children, so that the `answered` invariant
    /// tolerates them.
    fn note_known_faults(self, world: &mut World) {
        let (format, ledger) = (world.oldest_format(), &mut world.ledger);
        if KnownFault::DeletedBaseLosesChild.is_in(format) {
            ledger.reset_bases.entry(self.base.first_run_id.clone()).or_default().insert(self.base.run_id);
        }
        if KnownFault::ResetEndsOtherChainSilently.is_in(format) {
            ledger.cut_off.extend(self.other.map(|other| other.first_run_id));
        }
        if KnownFault::ResetOfClosedRunLosesChild.is_in(format) && self.base.close_time != 0 {
            ledger.cut_off.insert(self.base.first_run_id);
        }
    }
}

/// Returns true if an activity has started and not ended in the events before `finish`.
fn splits_activity(events: &[HistoryEvent], finish: i64) -> bool {
    let open = |event: &HistoryEvent| match event.attributes.as_ref() {
        Some(A::ActivityTaskStartedEventAttributes(_)) => 1,
        Some(A::ActivityTaskCompletedEventAttributes(a)) => -a.started_event_id.signum(),
        Some(A::ActivityTaskFailedEventAttributes(a)) => -a.started_event_id.signum(),
        Some(A::ActivityTaskTimedOutEventAttributes(a)) => -a.started_event_id.signum(),
        Some(A::ActivityTaskCanceledEventAttributes(a)) => -a.started_event_id.signum(),
        _ => 0,
    };
    events.iter().filter(|event| event.event_id < finish).map(open).sum::<i64>() > 0
}

/// Compares the new run's kept events with the base run's, and registers its signals for `signals_once` to check.
fn check_history(world: &mut World, new: &Target, base: &Run, request: &ResetWorkflowExecutionRequest) -> Checked {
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
