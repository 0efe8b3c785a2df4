//! Reapplies events from after the reset point to the new run: signals, updates, option changes, and the results of
//! children, signals and cancel requests initiated before that point. Requests to cancel or terminate this workflow are
//! not reapplied.

use proto::temporal::api::enums::v1::{ResetReapplyExcludeType, ResetReapplyType, UpdateAdmittedEventOrigin as Origin};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{HistoryEvent, WorkflowExecutionUpdateAdmittedEventAttributes};
use proto::temporal::api::update::v1::Request;
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest;

use crate::Context;
use crate::reject::Decided;
use crate::state::update::Stage;
use crate::tables;
use crate::update::admit::id_of;
use crate::workflow::run::Extras;
use crate::workflow::{Run, start};

/// Kinds of events that are not reapplied.
#[derive(Debug, Clone, Copy, Default)]
pub struct Excluded {
    signals: bool,
    updates: bool,
    pub nexus: bool,
    pub failures_of_children: bool,
}

impl Excluded {
    /// Combines the request's `reset_reapply_exclude_types` with the older `reset_reapply_type`.
    pub fn of(request: &ResetWorkflowExecutionRequest) -> Self {
        let mut excluded = match request.reset_reapply_type() {
            ResetReapplyType::Signal => Self { updates: true, ..Self::default() },
            ResetReapplyType::None => Self { signals: true, updates: true, ..Self::default() },
            ResetReapplyType::Unspecified | ResetReapplyType::AllEligible => Self::default(),
        };
        for kind in request.reset_reapply_exclude_types() {
            excluded.signals |= kind == ResetReapplyExcludeType::Signal;
            excluded.updates |= kind == ResetReapplyExcludeType::Update;
            excluded.nexus |= kind == ResetReapplyExcludeType::Nexus;
        }
        excluded
    }
}

/// Reapplies one event from the base run or a later run of its chain. Returns the successor's run id if the event is a
/// continue-as-new.
pub fn repeat(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    event: HistoryEvent,
    excluded: Excluded,
) -> Decided<Option<String>> {
    use Attributes as A;
    let extras = Extras { user_metadata: event.user_metadata, links: event.links, ..Default::default() };
    match event.attributes {
        Some(A::WorkflowExecutionSignaledEventAttributes(a)) if !excluded.signals => {
            run.add_with(ctx, A::WorkflowExecutionSignaledEventAttributes(a), extras)?;
        }
        Some(A::WorkflowExecutionUpdateAcceptedEventAttributes(a)) if !excluded.updates => {
            // An Accepted event without a request follows an Admitted event, from which the update is reapplied.
            if let Some(request) = a.accepted_request {
                admit(ctx, run, request)?;
            }
        }
        Some(A::WorkflowExecutionUpdateAdmittedEventAttributes(a)) if !excluded.updates => {
            if let Some(request) = a.request {
                admit(ctx, run, request)?;
            }
        }
        Some(A::WorkflowExecutionOptionsUpdatedEventAttributes(mut a)) => {
            // Callbacks for an update that has completed before the reset point are those of a later run's update with
            // the same id.
            for options in std::mem::take(&mut a.workflow_update_options) {
                let known = tables::update(ctx.txn, run.key, &options.update_id)?;
                if known.is_none_or(|known| known.stage() != Stage::Completed) {
                    a.workflow_update_options.push(options);
                }
            }
            start::attach(ctx, run, a, extras)?;
        }
        Some(A::WorkflowExecutionContinuedAsNewEventAttributes(a)) => return Ok(Some(a.new_execution_run_id)),
        _ => {}
    }
    Ok(None)
}

fn admit(ctx: &mut Context<'_, '_>, run: &mut Run, request: Request) -> Decided<()> {
    if tables::update(ctx.txn, run.key, id_of(&request))?.is_some() {
        return Ok(());
    }
    let admitted =
        WorkflowExecutionUpdateAdmittedEventAttributes { request: Some(request), origin: Origin::Reapply as i32 };
    run.add(ctx, Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(admitted))?;
    Ok(())
}

/// Reapplies results of children, signals and cancel requests that were initiated before the reset point and are
/// pending.
pub fn results(
    ctx: &mut Context<'_, '_>,
    run: &mut Run,
    event: &HistoryEvent,
    (finish, excluded): (i64, Excluded),
) -> Decided<()> {
    let Some(mut attributes) = event.attributes.clone() else { return Ok(()) };
    let is_failure_of_child = matches!(
        attributes,
        Attributes::ChildWorkflowExecutionFailedEventAttributes(_)
            | Attributes::ChildWorkflowExecutionTimedOutEventAttributes(_)
    );
    if is_failure_of_child && excluded.failures_of_children {
        return Ok(());
    }
    if let Some((initiated_event_id, started_event_id)) = of_child(&mut attributes) {
        if initiated_event_id >= finish {
            return Ok(());
        }
        let Some(child) = tables::child(ctx.txn, run.key, initiated_event_id)? else { return Ok(()) };
        if let Some(started_event_id) = started_event_id {
            *started_event_id = child.started_event_id;
        }
        run.add(ctx, attributes)?;
    } else if let Some(initiated_event_id) = of_external(&attributes) {
        let pending = tables::external(ctx.txn, run.key, initiated_event_id)?;
        if initiated_event_id < finish && pending.is_some() {
            run.add(ctx, attributes)?;
        }
    }
    Ok(())
}

/// Returns the initiated event id of the child that an event is about, and the field for the child's started event id
/// if the event closes the child.
fn of_child(attributes: &mut Attributes) -> Option<(i64, Option<&mut i64>)> {
    use Attributes as A;
    match attributes {
        A::StartChildWorkflowExecutionFailedEventAttributes(a) => Some((a.initiated_event_id, None)),
        A::ChildWorkflowExecutionStartedEventAttributes(a) => Some((a.initiated_event_id, None)),
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            Some((a.initiated_event_id, Some(&mut a.started_event_id)))
        }
        A::ChildWorkflowExecutionFailedEventAttributes(a) => {
            Some((a.initiated_event_id, Some(&mut a.started_event_id)))
        }
        A::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            Some((a.initiated_event_id, Some(&mut a.started_event_id)))
        }
        A::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            Some((a.initiated_event_id, Some(&mut a.started_event_id)))
        }
        A::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            Some((a.initiated_event_id, Some(&mut a.started_event_id)))
        }
        _ => None,
    }
}

/// If the event is the result of an outgoing signal or cancel request, returns that message's initiated event id.
fn of_external(attributes: &Attributes) -> Option<i64> {
    use Attributes as A;
    match attributes {
        A::ExternalWorkflowExecutionSignaledEventAttributes(a) => Some(a.initiated_event_id),
        A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => Some(a.initiated_event_id),
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => Some(a.initiated_event_id),
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => Some(a.initiated_event_id),
        _ => None,
    }
}
