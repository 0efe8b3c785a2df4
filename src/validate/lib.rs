//! Validates request fields before anything is proposed. Missing, malformed and oversized fields are refused with
//! Temporal's messages (service/frontend/errors.go; the golden scenarios compare them). Checks that depend on stored
//! state belong to the state machine.
//!
//! Functions that take `&mut` also fill in the same defaults as Temporal's frontend.

pub mod callback;
mod link;
pub mod namespace;
mod payload;
mod policy;
mod retry;
pub mod schedule;
mod start;
mod timeout;
pub mod url;

pub use callback::callbacks;
use everstep_base::config::Limits;
pub use link::links;
pub use payload::{blob, blob_is_too_big, memo, shortened_failure};
pub use policy::{signal_with_start_policies, start_policies};
use proto::temporal::api::common::v1::{Priority, WorkflowExecution};
use proto::temporal::api::enums::v1::TaskQueueKind;
use proto::temporal::api::taskqueue::v1::TaskQueue;
pub use retry::retry_policy;
pub use start::{no_time_skipping, signal_with_start, start};
use statemachine::workflow::cron;
use statemachine::{Format, Reject, tables};
pub use timeout::timeout;

/// Prefix of Temporal's task queue partition names. Users' task queue names must not start with it.
const PARTITION_PREFIX: &str = "/_sys/";
/// Temporal's queue for system workflows in each namespace.
const SYSTEM_QUEUE: &str = "temporal-sys-per-ns-tq";
const FAIRNESS_KEY_BYTES_MAX: usize = 64;
/// Maximum length of ids and names (Temporal: limit.maxIDLength).
pub const ID_BYTES_MAX: usize = 1000;

pub type Checked = Result<(), Reject>;

pub fn refuse(message: impl Into<String>) -> Reject {
    Reject::invalid_argument(message)
}

pub fn namespace_name(name: &str) -> Checked {
    if name.is_empty() {
        return Err(refuse("Namespace is empty."));
    }
    length("Namespace", name)
}

/// Checks the length of an id. `what` is the field's name in Temporal's message: `WorkflowId`, `RequestId`, `Identity`, ...
pub fn length(what: &str, value: &str) -> Checked {
    if value.len() > ID_BYTES_MAX {
        return Err(refuse(format!("{what} length exceeds limit.")));
    }
    Ok(())
}

/// Refuses a worker's or an activity's `session_options`, which ask that a workflow's tasks go to one worker.
pub fn no_session<T>(options: Option<&T>) -> Checked {
    options.map_or(Ok(()), |_| Err(refuse("session_options are not supported")))
}

pub fn required(what: &str, value: &str) -> Checked {
    if value.is_empty() {
        return Err(refuse(format!("{what} is not set on request.")));
    }
    length(what, value)
}

pub fn workflow_id(id: &str, limits: &Limits) -> Checked {
    match id.len() {
        0 => Err(refuse("WorkflowId is not set on request.")),
        bytes if bytes > limits.workflow_id_bytes => Err(refuse("WorkflowId length exceeds limit.")),
        _ => Ok(()),
    }
}

/// Validates a request id, and generates one if it is missing, so that the op stays idempotent when the server itself
/// retries the proposal.
pub fn request_id(id: &mut String) -> Checked {
    if id.is_empty() {
        *id = uuid::Uuid::new_v4().to_string();
    }
    length("RequestId", id)
}

/// Validates the workflow id and run id in a request. An empty run id means the current run.
pub fn execution<'e>(
    execution: Option<&'e WorkflowExecution>,
    limits: &Limits,
) -> Result<&'e WorkflowExecution, Reject> {
    let execution = execution.ok_or_else(|| refuse("Execution is not set on request."))?;
    workflow_id(&execution.workflow_id, limits)?;
    if !execution.run_id.is_empty() && tables::id_bytes(&execution.run_id).is_none() {
        return Err(refuse("Invalid RunId."));
    }
    Ok(execution)
}

/// Checks a task queue and sets its kind if the caller did not.
pub fn task_queue(queue: &mut Option<TaskQueue>) -> Checked {
    let queue = queue.as_mut().ok_or_else(|| refuse("taskQueue is not set"))?;
    if queue.name.is_empty() {
        return Err(refuse("missing task queue name"));
    }
    if queue.name.len() > ID_BYTES_MAX || queue.normal_name.len() > ID_BYTES_MAX {
        return Err(refuse("taskQueue length exceeds limit"));
    }
    if queue.name.starts_with(PARTITION_PREFIX) || queue.normal_name.starts_with(PARTITION_PREFIX) {
        return Err(refuse(format!("task queue name cannot start with reserved prefix {PARTITION_PREFIX}")));
    }
    if queue.kind == TaskQueueKind::Unspecified as i32 {
        queue.kind = TaskQueueKind::Normal as i32;
    }
    Ok(())
}

/// Returns true if `name` has the form of a Temporal task queue partition, `/_sys/QUEUE/NUMBER`. The root partition
/// does not match, because it has the queue's own name.
pub fn is_partition(name: &str) -> bool {
    let partition = name.strip_prefix(PARTITION_PREFIX).and_then(|rest| rest.rsplit_once('/'));
    partition.is_some_and(|(queue, number)| !queue.is_empty() && number.parse::<u32>().is_ok())
}

/// Validates the task queue of a start request, which must not be Temporal's internal per-namespace queue.
pub fn start_task_queue(queue: &mut Option<TaskQueue>) -> Checked {
    task_queue(queue)?;
    if queue.as_ref().is_some_and(|queue| queue.name == SYSTEM_QUEUE) {
        return Err(refuse(format!("cannot use internal per-namespace task queue:{SYSTEM_QUEUE}")));
    }
    Ok(())
}

pub fn cron_schedule(schedule: &str, format: Format) -> Checked {
    if schedule.is_empty() {
        return Ok(());
    }
    length("CronSchedule", schedule)?;
    cron::check(schedule, format).map_err(refuse)
}

pub fn priority(priority: Option<&Priority>) -> Checked {
    let Some(priority) = priority else { return Ok(()) };
    if priority.priority_key < 0 {
        return Err(refuse("priority key can't be negative"));
    }
    if priority.fairness_key.len() > FAIRNESS_KEY_BYTES_MAX {
        return Err(refuse("fairness key length exceeds limit"));
    }
    if priority.fairness_weight < 0.0 {
        return Err(refuse("must be greater than zero"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(checked: Checked) -> String {
        checked.map_or_else(|reject| reject.message().to_owned(), |()| "ok".into())
    }

    #[test]
    fn names_and_ids() {
        let long = "x".repeat(1001);
        let cases = [
            (namespace_name(""), "Namespace is empty."),
            (namespace_name(&long), "Namespace length exceeds limit."),
            (namespace_name(&long[1..]), "ok"),
            (required("SignalName", ""), "SignalName is not set on request."),
            (required("SignalName", &long), "SignalName length exceeds limit."),
        ];
        for (checked, expected) in cases {
            assert_eq!(message(checked), expected);
        }
    }

    #[test]
    fn a_missing_request_id_is_generated() {
        let mut id = String::new();
        assert_eq!(message(request_id(&mut id)), "ok");
        assert_eq!(id.len(), 36);
    }

    #[test]
    fn executions() {
        let run = "11111111-2222-4333-8444-555555555555";
        let of = |workflow_id: &str, run_id: &str| WorkflowExecution {
            workflow_id: workflow_id.into(),
            run_id: run_id.into(),
        };
        let cases = [
            (None, "Execution is not set on request."),
            (Some(of("", run)), "WorkflowId is not set on request."),
            (Some(of("w", "no-uuid")), "Invalid RunId."),
            (Some(of("w", "")), "ok"),
            (Some(of("w", run)), "ok"),
        ];
        for (given, expected) in cases {
            assert_eq!(message(execution(given.as_ref(), &Limits::default()).map(|_| ())), expected);
        }
    }

    #[test]
    fn task_queues() {
        let named = |name: &str| Some(TaskQueue { name: name.into(), ..Default::default() });
        let cases = [
            (None, "taskQueue is not set"),
            (named(""), "missing task queue name"),
            (named(&"x".repeat(1001)), "taskQueue length exceeds limit"),
            (named("/_sys/q/1"), "task queue name cannot start with reserved prefix /_sys/"),
            (named(SYSTEM_QUEUE), "cannot use internal per-namespace task queue:temporal-sys-per-ns-tq"),
            (named("q"), "ok"),
        ];
        for (mut queue, expected) in cases {
            assert_eq!(message(start_task_queue(&mut queue)), expected);
        }
        let mut queue = named("q");
        assert_eq!(message(task_queue(&mut queue)), "ok");
        assert_eq!(queue.map(|queue| queue.kind), Some(TaskQueueKind::Normal as i32));
    }

    #[test]
    fn partitions_have_names_of_their_own() {
        assert!(is_partition("/_sys/q/1") && is_partition("/_sys/a/b/12"));
        for name in ["q", "q/1", "/_sys/q", "/_sys/q/one", "/_sys//1"] {
            assert!(!is_partition(name), "{name}");
        }
    }

    #[test]
    fn priorities() {
        let of = |priority_key, fairness_key: &str, fairness_weight| Priority {
            priority_key,
            fairness_key: fairness_key.into(),
            fairness_weight,
        };
        let cases = [
            (of(-1, "", 0.0), "priority key can't be negative"),
            (of(0, &"x".repeat(65), 0.0), "fairness key length exceeds limit"),
            (of(6, "x", -0.5), "must be greater than zero"),
            (of(6, &"x".repeat(64), 5000.0), "ok"),
        ];
        for (given, expected) in cases {
            assert_eq!(message(priority(Some(&given))), expected);
        }
    }
}
