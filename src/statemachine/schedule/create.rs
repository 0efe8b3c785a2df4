//! Creates schedules.

use proto::everstep::schedule::v1::{Answer, Created, Schedule as Row, answer::Kind};
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy;
use proto::temporal::api::errordetails::v1::WorkflowExecutionAlreadyStartedFailure;
use proto::temporal::api::schedule::v1::Schedule as Definition;

use super::{Schedule, advance, patch};
use crate::op::{NamespaceMetadata, answer};
use crate::reject::{Decided, code};
use crate::tables::{self, RunKey};
use crate::time::{DAY, SECOND, duration, nanos_of};
use crate::{Context, Fault, Reject, Rule, checked};

const FIRST_CONFLICT_TOKEN: i64 = 1;
const CATCHUP_WINDOW_DEFAULT: i64 = 365 * DAY;
const CATCHUP_WINDOW_MIN: i64 = 10 * SECOND;

pub fn decide(ctx: &mut Context<'_, '_>, op: checked::CreateSchedule<'_>) -> Decided<answer::Kind> {
    let checked::CreateSchedule { namespace, request, .. } = op;
    if tables::namespace_here(ctx.txn, &namespace.id)?.dropped {
        return Err(Reject::namespace_not_found(&namespace.name).into());
    }
    let old = Schedule::stored_by_id(ctx.txn, &namespace.id, &request.schedule_id)?;
    let mut calls = Vec::new();
    if let Some(old) = old {
        if old.row.create_request_id == request.request_id {
            return Ok(created());
        }
        if !old.is_deleted() {
            return Err(already_registered(&request.schedule_id).into());
        }
        calls.clone_from(&old.row.calls);
        old.remove(ctx)?;
    }
    let id = ctx.new_id();
    let key = RunKey::new(&namespace.id, &request.schedule_id, &id)
        .ok_or_else(|| Fault::corrupt("schedule op", "a new id is no UUID"))?;
    let row = Row {
        namespace: Some(NamespaceMetadata { search_attributes: Default::default(), ..namespace.clone() }),
        schedule_id: request.schedule_id.clone(),
        create_request_id: request.request_id.clone(),
        schedule: Some(with_defaults(ctx, request.schedule.clone())),
        memo: request.memo.clone(),
        search_attributes: request.search_attributes.clone(),
        conflict_token: FIRST_CONFLICT_TOKEN,
        create_time: ctx.now,
        last_event_time: ctx.now,
        handled: ctx.now,
        calls,
        ..Default::default()
    };
    let mut schedule = Schedule { key, row };
    if let Some(patch) = &request.initial_patch {
        patch::apply(ctx, &mut schedule, patch)?;
    }
    schedule.write_visible(ctx)?;
    advance::advance(ctx, schedule)?;
    Ok(created())
}

fn created() -> answer::Kind {
    answer::Kind::Schedule(Answer { kind: Some(Kind::Created(Created { conflict_token: FIRST_CONFLICT_TOKEN })) })
}

fn already_registered(schedule_id: &str) -> Reject {
    Reject::with_detail(
        code::ALREADY_EXISTS,
        format!("schedule \"{schedule_id}\" is already registered"),
        &WorkflowExecutionAlreadyStartedFailure::default(),
    )
}

/// Returns a schedule's definition with defaults filled in, because Temporal's DescribeSchedule shows default policies.
pub fn with_defaults(ctx: &Context<'_, '_>, definition: Option<Definition>) -> Definition {
    let mut definition = definition.unwrap_or_default();
    definition.spec.get_or_insert_default();
    definition.action.get_or_insert_default();
    definition.state.get_or_insert_default();
    let policies = definition.policies.get_or_insert_default();
    if policies.overlap_policy() == ScheduleOverlapPolicy::Unspecified {
        policies.set_overlap_policy(ScheduleOverlapPolicy::Skip);
    }
    let is_given = |window: &i64| *window > 0 || !ctx.has(Rule::CatchupWindowDefault);
    let window = policies.catchup_window.as_ref().map(nanos_of).filter(is_given).unwrap_or(CATCHUP_WINDOW_DEFAULT);
    policies.catchup_window = Some(duration(window.max(CATCHUP_WINDOW_MIN)));
    definition
}
