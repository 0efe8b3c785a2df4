//! Checks schedules and their changes (Temporal: service/frontend/workflow_handler.go,
//! validateStartWorkflowArgsForSchedule).

use everstep_base::config::Limits;
use proto::Message;
use proto::temporal::api::common::v1::Memo;
use proto::temporal::api::enums::v1::{ScheduleOverlapPolicy, WorkflowIdReusePolicy};
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{Schedule, SchedulePatch};
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use statemachine::reject::code;
use statemachine::schedule::{NOTES_BYTES_MAX, spec};
use statemachine::workflow::options;
use statemachine::{Format, Reject};

use super::{Checked, blob, memo, priority, refuse, required, retry_policy, start_task_queue, timeout};

/// An example of the timestamp that a schedule appends to its workflow ids. It counts towards the id's length limit.
const TIME_IN_ID: &str = "-2009-11-10T23:00:00Z";

/// Validates a schedule, and replaces its spec with the canonical form. Only the schedule's shard can tell whether the
/// time zone exists.
pub fn definition(schedule: &mut Option<Schedule>, limits: &Limits, format: Format) -> Checked {
    let schedule = schedule.get_or_insert_default();
    let canonical = spec::canonical(schedule.spec.get_or_insert_default()).map_err(refuse)?;
    schedule.spec = Some(canonical);
    overlap_policy(schedule.policies.as_ref().map(|policies| policies.overlap_policy).unwrap_or_default())?;
    let workflow = started_workflow(schedule);
    action(workflow.ok_or_else(|| refuse("Only StartWorkflow action is supported for schedules"))?, limits, format)
}

/// Validates a schedule's own memo. Together with the workflow's input, it must fit into a blob (Temporal:
/// validateSchedulePayloadSize).
pub fn own_memo(sent: Option<&Memo>, schedule: &mut Option<Schedule>, limits: &Limits) -> Checked {
    let input = schedule.as_mut().and_then(started_workflow).and_then(|workflow| workflow.input.as_ref());
    if sent.map_or(0, Message::encoded_len) + input.map_or(0, Message::encoded_len) > limits.blob_bytes {
        return Err(refuse("Blob data size exceeds limit."));
    }
    memo(sent, limits)
}

/// Returns the workflow that a schedule starts.
pub fn started_workflow(schedule: &mut Schedule) -> Option<&mut NewWorkflowExecutionInfo> {
    match schedule.action.as_mut()?.action.as_mut()? {
        Action::StartWorkflow(workflow) => Some(workflow),
    }
}

fn action(workflow: &mut NewWorkflowExecutionInfo, limits: &Limits, format: Format) -> Checked {
    super::workflow_id(&format!("{}{TIME_IN_ID}", workflow.workflow_id), limits)?;
    let workflow_type = workflow.workflow_type.as_ref().map(|kind| kind.name.as_str());
    required("WorkflowType", workflow_type.unwrap_or_default())?;
    start_task_queue(&mut workflow.task_queue)?;
    timeout("WorkflowExecutionTimeoutSeconds", &mut workflow.workflow_execution_timeout)?;
    timeout("WorkflowRunTimeoutSeconds", &mut workflow.workflow_run_timeout)?;
    timeout("WorkflowTaskTimeoutSeconds", &mut workflow.workflow_task_timeout)?;
    if !workflow.cron_schedule.is_empty() {
        return Err(refuse("Scheduled workflow must not contain CronSchedule"));
    }
    if !matches!(
        workflow.workflow_id_reuse_policy(),
        WorkflowIdReusePolicy::Unspecified | WorkflowIdReusePolicy::AllowDuplicate
    ) {
        return Err(refuse("Scheduled workflow must not contain WorkflowIDReusePolicy"));
    }
    // Temporal checks the remaining fields only when the schedule starts a workflow, where no client sees the error.
    retry_policy(&mut workflow.retry_policy.clone(), statemachine::retry_policy::Defaults::TEMPORAL)?;
    priority(workflow.priority.as_ref())?;
    blob(workflow.input.as_ref(), limits)?;
    blob(workflow.header.as_ref(), limits)?;
    memo(workflow.memo.as_ref(), limits)?;
    let queue = workflow.task_queue.as_ref().map(|queue| queue.name.as_str()).unwrap_or_default();
    options::check_override(workflow.versioning_override.as_ref(), queue, format)
}

fn overlap_policy(number: i32) -> Checked {
    match ScheduleOverlapPolicy::try_from(number) {
        Ok(_) => Ok(()),
        Err(_) => Err(refuse(format!("unknown overlap policy {number}"))),
    }
}

pub fn patch(patch: Option<&SchedulePatch>) -> Checked {
    let patch = patch.ok_or_else(|| refuse("Patch is not set on request."))?;
    if patch.time_skipping_config.as_ref().is_some_and(|config| *config != Default::default()) {
        return Err(Reject::new(code::UNIMPLEMENTED, "time skipping is not supported"));
    }
    if patch.pause.len() > NOTES_BYTES_MAX || patch.unpause.len() > NOTES_BYTES_MAX {
        return Err(refuse("Schedule notes exceeds limit."));
    }
    overlap_policy(patch.trigger_immediately.as_ref().map(|trigger| trigger.overlap_policy).unwrap_or_default())?;
    for backfill in &patch.backfill_request {
        overlap_policy(backfill.overlap_policy)?;
        if backfill.start_time.is_none() || backfill.end_time.is_none() {
            return Err(refuse("a backfill needs a start time and an end time"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::{RetryPolicy, WorkflowType};
    use proto::temporal::api::schedule::v1::{BackfillRequest, ScheduleAction, SchedulePolicies};
    use proto::temporal::api::taskqueue::v1::TaskQueue;

    use super::*;

    fn refusal(change: impl FnOnce(&mut Schedule)) -> String {
        let workflow = NewWorkflowExecutionInfo {
            workflow_id: "w".into(),
            workflow_type: Some(WorkflowType { name: "T".into() }),
            task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
            ..Default::default()
        };
        let action = Some(ScheduleAction { action: Some(Action::StartWorkflow(workflow)) });
        let mut schedule = Schedule { action, ..Default::default() };
        change(&mut schedule);
        let checked = definition(&mut Some(schedule), &Limits::default(), Format::NEWEST);
        checked.map_or_else(|reject| reject.message().to_owned(), |()| "ok".into())
    }

    fn refusal_of_workflow(change: impl FnOnce(&mut NewWorkflowExecutionInfo)) -> String {
        refusal(|schedule| change(started_workflow(schedule).expect("it has one")))
    }

    #[test]
    fn a_schedule_starts_a_workflow() {
        assert_eq!(refusal(|_| ()), "ok");
        assert_eq!(refusal(|schedule| schedule.action = None), "Only StartWorkflow action is supported for schedules");
        let policies = SchedulePolicies { overlap_policy: 99, ..Default::default() };
        assert_eq!(refusal(|schedule| schedule.policies = Some(policies)), "unknown overlap policy 99");
    }

    #[test]
    fn a_workflow_that_could_never_start_is_refused_at_once() {
        let attempts = RetryPolicy { maximum_attempts: -1, ..Default::default() };
        let refused = refusal_of_workflow(|workflow| workflow.retry_policy = Some(attempts));
        assert_eq!(refused, "MaximumAttempts cannot be negative on retry policy.");
        assert_eq!(refusal_of_workflow(|workflow| workflow.workflow_id = "x".repeat(979)), "ok");
        let refused = refusal_of_workflow(|workflow| workflow.workflow_id = "x".repeat(980));
        assert_eq!(refused, "WorkflowId length exceeds limit.");
    }

    #[test]
    fn a_backfill_needs_a_start_and_an_end_time() {
        let start_time = Some(prost_types::Timestamp { seconds: 1, nanos: 0 });
        let request = BackfillRequest { start_time, ..Default::default() };
        let refused = patch(Some(&SchedulePatch { backfill_request: vec![request], ..Default::default() }));
        assert_eq!(refused.expect_err("no end").message(), "a backfill needs a start time and an end time");
    }
}
