//! Imported schedules. A copy is dormant until its import is finished, and then takes the times that became due after
//! the source had stopped.

use proto::everstep::migration::v1::{PutSchedule, RemoveSchedule};
use proto::everstep::schedule::v1::{Action, Schedule as Row};
use proto::temporal::api::enums::v1::{ScheduleOverlapPolicy as Policy, WorkflowExecutionStatus as Status};
use proto::temporal::api::schedule::v1::ScheduleInfo;

use super::{Schedule, action, advance, create};
use crate::op::NamespaceMetadata;
use crate::reject::Decided;
use crate::tables::RunKey;
use crate::time::{nanos_of_timestamp, nanos_or_zero};
use crate::{Context, Fault, Reject, Rule};

/// Maximum number of recent and running workflows in a schedule's description.
const ACTIONS_MAX: usize = 1000;
const COUNT_MAX: i64 = 1 << 53;

pub fn put(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, op: &PutSchedule) -> Decided<()> {
    let described = op.described.as_deref().cloned().unwrap_or_default();
    let info = described.info.unwrap_or_default();
    let definition = create::with_defaults(ctx, described.schedule);
    find(ctx, namespace, &op.schedule_id)?.map_or(Ok(()), |old| old.remove(ctx))?;
    let (id, create_request_id) = (ctx.new_id(), ctx.new_id());
    let key = RunKey::new(&namespace.id, &op.schedule_id, &id)
        .ok_or_else(|| Fault::corrupt("schedule op", "a new id is no UUID"))?;
    let time = |time: Option<prost_types::Timestamp>| time.as_ref().map_or(0, nanos_of_timestamp).clamp(0, ctx.now);
    let count = |count: i64| count.clamp(0, COUNT_MAX);
    let may_overlap = definition.policies.is_some_and(|policies| policies.overlap_policy() == Policy::AllowAll);
    let actions = actions(&info, may_overlap)?;
    let handled = (ctx.has(Rule::ImportsNominalTimes) && op.handled > 0).then(|| op.handled.min(ctx.now));
    // No token of the source or of an earlier copy may fit the schedule later.
    let earlier_token = sequence_number(&described.conflict_token).filter(|_| ctx.has(Rule::ImportsConflictTokens));
    let row = Row {
        handled: handled.unwrap_or_default(),
        namespace: Some(NamespaceMetadata { search_attributes: Default::default(), ..namespace.clone() }),
        schedule_id: op.schedule_id.clone(),
        create_request_id,
        schedule: Some(definition),
        memo: described.memo,
        search_attributes: described.search_attributes,
        conflict_token: count(earlier_token.and_then(|token| token.try_into().ok()).unwrap_or(0)) + 1,
        create_time: time(info.create_time),
        update_time: time(info.update_time),
        last_event_time: ctx.now,
        last_action: actions.len() as u64,
        actions,
        last_result: op.last_result.clone(),
        last_failure: op.last_failure.clone(),
        action_count: count(info.action_count),
        missed_catchup_window: count(info.missed_catchup_window),
        overlap_skipped: count(info.overlap_skipped),
        buffer_dropped: count(info.buffer_dropped),
        dormant: true,
        taken_until: handled.unwrap_or_else(|| continues_after(&info, op.taken_until)).clamp(1, ctx.now.max(1)),
        ..Default::default()
    };
    let schedule = Schedule { key, row };
    schedule.write_visible(ctx)?;
    schedule.store(ctx, 0);
    Ok(())
}

/// Reads a conflict token. It is a counter, whose byte order depends on the kind of Temporal's scheduler.
pub fn sequence_number(token: &[u8]) -> Option<u64> {
    let token = token.try_into().ok()?;
    Some(u64::from_be_bytes(token).min(u64::from_le_bytes(token)))
}

/// Returns the time after which a schedule's due times remain to be taken, given that it was working until
/// `taken_until`. Times in its buffer are not described, so they are all found again after the last started action.
pub fn continues_after(info: &ScheduleInfo, taken_until: i64) -> i64 {
    let started =
        info.recent_actions.iter().filter_map(|action| action.schedule_time.as_ref()).map(nanos_of_timestamp).max();
    let changed =
        [info.create_time, info.update_time].iter().flatten().map(nanos_of_timestamp).max().unwrap_or_default();
    match started {
        Some(started) if info.buffer_size > 0 => started.max(changed),
        _ => taken_until.max(started.unwrap_or_default()).max(changed),
    }
}

/// Returns the running workflows that are no longer among the recent actions, and then those actions.
fn actions(info: &ScheduleInfo, may_overlap: bool) -> Decided<Vec<Action>> {
    if info.recent_actions.len() + info.running_workflows.len() > ACTIONS_MAX {
        return Err(Reject::invalid_argument(format!("the schedule lists more than {ACTIONS_MAX} workflows")).into());
    }
    let time = |time: &Option<prost_types::Timestamp>| time.as_ref().map_or(0, nanos_of_timestamp).max(0);
    let is_recent = |run| info.recent_actions.iter().any(|action| action.start_workflow_result.as_ref() == Some(run));
    let older = info.running_workflows.iter().filter(|run| !is_recent(run)).map(|run| (run, 0, 0, Status::Running));
    let recent = info.recent_actions.iter().filter_map(|action| {
        Some((
            action.start_workflow_result.as_ref()?,
            time(&action.schedule_time),
            time(&action.actual_time),
            action.start_workflow_status(),
        ))
    });
    let actions = older.chain(recent).filter(|(run, ..)| !run.run_id.is_empty()).zip(1..);
    let actions = actions.map(|((run, due, start_time, status), number)| {
        let is_awaited = info.running_workflows.contains(run);
        let status = match status {
            _ if is_awaited => Status::Running,
            // The source no longer follows this workflow, and does not say how it has ended.
            Status::Unspecified => Status::Completed,
            status => status,
        };
        let (workflow_id, run_id) = (run.workflow_id.clone(), run.run_id.clone());
        let overlapping = may_overlap || (status == Status::Running && !is_awaited);
        Action {
            number,
            workflow_id,
            run_id,
            due,
            start_time,
            status: status as i32,
            overlapping,
            ..Default::default()
        }
    });
    Ok(actions.collect())
}

/// Returns a schedule's earlier copy.
fn find(ctx: &Context<'_, '_>, namespace: &NamespaceMetadata, schedule_id: &str) -> Decided<Option<Schedule>> {
    match Schedule::stored_by_id(ctx.txn, &namespace.id, schedule_id)? {
        Some(found) if !found.row.dormant => Err(Reject::invalid_argument("another schedule has this id").into()),
        found => Ok(found),
    }
}

pub fn remove(ctx: &mut Context<'_, '_>, namespace: &NamespaceMetadata, op: &RemoveSchedule) -> Decided<()> {
    find(ctx, namespace, &op.schedule_id)?.map_or(Ok(()), |schedule| schedule.remove(ctx))
}

pub fn wake(ctx: &mut Context<'_, '_>, key: RunKey) -> Decided<()> {
    let Some(mut schedule) = Schedule::stored(ctx.txn, key)?.filter(|schedule| schedule.row.dormant) else {
        return Ok(());
    };
    (schedule.row.dormant, schedule.row.woken) = (false, ctx.now);
    // Jitter may delay an earlier nominal time until after `taken_until`.
    let jitter = nanos_or_zero(schedule.spec().jitter.as_ref()).max(0);
    schedule.set_handled(
        schedule.row.taken_until.saturating_sub(jitter).max(schedule.row.create_time).max(schedule.row.handled),
    );
    action::ask_again(ctx, &schedule)?;
    advance::advance(ctx, schedule)
}
