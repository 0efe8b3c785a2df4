//! Counts polls, closed runs and the outcomes of tasks, with Temporal's names and labels.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash};
use std::sync::LazyLock;
use std::time::Duration;

use metrics::Label;
use parking_lot::{Mutex, RwLock};
use proto::temporal::api::enums::v1::{TimeoutType, WorkflowExecutionStatus as Status, WorkflowTaskFailedCause};
use statemachine::retry_policy::timeout_name;
use statemachine::time::SECOND;
use statemachine::{Ending, Labels, ScheduleEvent, TaskType};

use crate::output::printable;

/// Temporal's value for a label that is not broken down.
const OMITTED: &str = "__omitted__";
/// Temporal's name for all sticky queues.
pub const STICKY: &str = "__sticky__";
/// Maximum number of task queues, and of combinations of a queue with types, that get series of their own.
const NAMED_MAX: usize = 500;
/// The same for namespaces, each of which has hundreds of series.
const NAMESPACES_MAX: usize = 200;

/// The hashes of the names that have series. Users choose the names, and a series stays until the process ends.
#[derive(Default)]
struct Named<const MAX: usize = NAMED_MAX>(RwLock<HashSet<u64>>);

static NAMESPACES: LazyLock<Named<NAMESPACES_MAX>> = LazyLock::new(Named::default);
static QUEUES: LazyLock<Named> = LazyLock::new(Named::default);
static TYPES: LazyLock<Named> = LazyLock::new(Named::default);

/// The outcomes of which `rate()` must not miss the first one.
const FAILURES: [Ending; 6] = [
    Ending::TaskFailed(WorkflowTaskFailedCause::NonDeterministicError),
    Ending::TaskFailed(WorkflowTaskFailedCause::WorkflowWorkerUnhandledFailure),
    Ending::Run(Status::Failed),
    Ending::Run(Status::TimedOut),
    Ending::Run(Status::Terminated),
    Ending::ActivityFailed,
];
/// The failures in series that are newer than the last scrape, if there was one.
static UNSCRAPED: Mutex<Option<HashMap<Labels, [u64; FAILURES.len()]>>> = Mutex::new(None);

impl<const MAX: usize> Named<MAX> {
    fn admits(&self, names: impl Hash, when_new: impl FnOnce()) -> bool {
        let known = self.0.read();
        let hash = known.hasher().hash_one(names);
        if known.contains(&hash) || known.len() >= MAX {
            return known.contains(&hash);
        }
        drop(known);
        self.0.write().insert(hash);
        when_new();
        true
    }
}

/// Returns a label whose value a user has chosen. The exporter takes two backslashes for an escaped one, so that different
/// names would share a series.
pub fn user_label(key: &'static str, name: impl Into<metrics::SharedString>) -> Label {
    let name = name.into();
    let is_plain = !name.contains(|letter: char| letter == '\\' || letter.is_control());
    Label::new(key, if is_plain { name } else { printable(&name).replace('\\', r"\\").into() })
}

fn has_series(namespace: &str) -> bool {
    NAMESPACES.admits(namespace, || ())
}

pub(super) fn namespace_label(namespace: metrics::SharedString) -> Label {
    user_label("namespace", if has_series(&namespace) { namespace } else { OMITTED.into() })
}

/// Returns the labels that all series of a namespace have.
pub fn labels(service: &'static str, operation: &'static str, namespace: String) -> Vec<Label> {
    let mut labels = Vec::with_capacity(7);
    labels.extend([
        Label::from_static_parts("operation", operation),
        Label::from_static_parts("service_name", service),
        namespace_label(namespace.into()),
    ]);
    labels
}

/// A task queue, as its series name it.
#[derive(Clone, Copy)]
pub struct Queue<'q> {
    pub namespace: &'q str,
    pub name: &'q str,
    pub task_type: TaskType,
}

pub fn type_name(task_type: TaskType) -> &'static str {
    match task_type {
        TaskType::Workflow => "Workflow",
        TaskType::Activity => "Activity",
        TaskType::Nexus => "Nexus",
    }
}

impl Queue<'_> {
    /// `operations` has one name for each type of task.
    fn labels(self, service: &'static str, operations: [&'static str; 3]) -> Vec<Label> {
        let is_named = has_series(self.namespace) && QUEUES.admits((self.namespace, self.name), || ());
        let name = if is_named { self.name } else { OMITTED };
        let mut labels = labels(service, operations[self.task_type as usize - 1], self.namespace.into());
        labels.extend([
            user_label("taskqueue", name.to_owned()),
            Label::from_static_parts("task_type", type_name(self.task_type)),
        ]);
        labels
    }

    /// Counts a worker's poll that ended without an error.
    pub fn polled(self, outcome: Poll, waited: Duration) {
        let labels = self.labels("matching", ["PollWorkflowTaskQueue", "PollActivityTaskQueue", "PollNexusTaskQueue"]);
        match outcome {
            Poll::Task => metrics::counter!("poll_success", labels.iter()).increment(1),
            Poll::Empty => metrics::counter!("poll_timeouts", labels.iter()).increment(1),
        }
        metrics::histogram!("poll_latency", labels).record(waited.as_secs_f64());
    }

    /// Records how many nanoseconds a task has waited for its worker.
    pub fn started(self, waited: i64) {
        let labels = self.labels("history", ["RecordWorkflowTaskStarted", "RecordActivityTaskStarted", OMITTED]);
        metrics::histogram!("task_schedule_to_start_latency", labels).record(waited.max(0) as f64 / SECOND as f64);
    }

    /// Counts tasks that were added while no worker was polling.
    pub fn added_without_poller(self, tasks: u64) {
        metrics::counter!("no_poller_tasks", self.labels("matching", ["TaskQueueMgr"; 3])).increment(tasks);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Poll {
    Task,
    Empty,
}

/// Creates a namespace's counters with value 0 when the namespace is first used. Prometheus' `rate()` misses a counter's
/// first increment if the series did not exist before it.
pub(super) fn begin(namespace: &str) {
    begin_endings(&omitted(namespace.into()));
    for event in [ScheduleEvent::Started { late: 0 }, ScheduleEvent::MissedCatchupWindow, ScheduleEvent::BufferOverrun]
    {
        count_schedule_event(namespace, event, 0);
    }
}

fn begin_endings(names: &Labels) {
    let kinds = || (1..=4).filter_map(|number| TimeoutType::try_from(number).ok());
    let runs = (2..=7).filter_map(|number| Status::try_from(number).ok()).map(Ending::Run);
    let tasks = [TimeoutType::StartToClose, TimeoutType::ScheduleToStart].map(Ending::TaskTimedOut);
    let activities = kinds().map(Ending::ActivityTimedOut).chain([
        Ending::ActivityCompleted,
        Ending::ActivityFailed,
        Ending::ActivityCanceled,
    ]);
    let failed =
        [WorkflowTaskFailedCause::NonDeterministicError, WorkflowTaskFailedCause::WorkflowWorkerUnhandledFailure]
            .map(Ending::TaskFailed);
    let of_workflow = runs.chain(tasks).chain(failed).filter(|_| ["", OMITTED].contains(&names.activity_type.as_str()));
    of_workflow
        .chain(activities.filter(|_| !names.activity_type.is_empty()))
        .for_each(|ending| count(names.clone(), ending, 0));
}

fn omitted(namespace: String) -> Labels {
    Labels { namespace, task_queue: OMITTED.into(), workflow_type: OMITTED.into(), activity_type: OMITTED.into() }
}

/// Counts a closed run, or the outcome of a task.
pub fn ended(names: Labels, ending: Ending) {
    let is_named = has_series(&names.namespace)
        && TYPES.admits(&names, || {
            begin_endings(&names);
            UNSCRAPED.lock().iter_mut().for_each(|all| all.extend([(names.clone(), [0; FAILURES.len()])]));
        });
    if let Some(at) = FAILURES.iter().position(|it| *it == ending)
        && let Some(held) = UNSCRAPED.lock().as_mut().and_then(|all| all.get_mut(&names))
    {
        held[at] += 1;
        return;
    }
    count(if is_named { names } else { omitted(names.namespace) }, ending, 1);
}

/// Renders a scrape, and then counts the failures whose series it has shown with 0.
pub(super) fn scrape(render: impl FnOnce() -> String) -> String {
    let held = UNSCRAPED.lock().replace(HashMap::new());
    let page = render();
    for (names, counts) in held.into_iter().flatten() {
        FAILURES
            .into_iter()
            .zip(counts)
            .filter(|(_, more)| *more > 0)
            .for_each(|(ending, more)| count(names.clone(), ending, more));
    }
    page
}

fn count(names: Labels, ending: Ending, more: u64) {
    const RUN: &str = "CompletionStats";
    const TASK: &str = "RespondWorkflowTaskFailed";
    let (name, operation) = match ending {
        Ending::Run(Status::Completed) => ("workflow_success", RUN),
        Ending::Run(Status::Failed) => ("workflow_failed", RUN),
        Ending::Run(Status::Canceled) => ("workflow_cancel", RUN),
        Ending::Run(Status::Terminated) => ("workflow_terminate", RUN),
        Ending::Run(Status::TimedOut) => ("workflow_timeout", RUN),
        Ending::Run(Status::ContinuedAsNew) => ("workflow_continued_as_new", RUN),
        Ending::Run(Status::Unspecified | Status::Running | Status::Paused) => return,
        Ending::TaskTimedOut(kind) => {
            return count_timeout(kind, "TimerActiveTaskWorkflowTaskTimeout", names.namespace, more);
        }
        Ending::TaskFailed(_) => ("failed_workflow_tasks", TASK),
        Ending::WorkerLost => ("everstep_tasks_of_dead_workers_total", "JudgeWorker"),
        Ending::ActivityCompleted => ("activity_success", "RespondActivityTaskCompleted"),
        Ending::ActivityFailed => ("activity_task_fail", "RespondActivityTaskFailed"),
        Ending::ActivityCanceled => ("activity_cancel", "RespondActivityTaskCanceled"),
        Ending::ActivityTimedOut(_) => ("activity_task_timeout", "TimerActiveTaskActivityTimeout"),
    };
    let mut labels = labels("history", operation, names.namespace.clone());
    labels.extend([user_label("taskqueue", names.task_queue), user_label("workflowType", names.workflow_type)]);
    labels.extend((![RUN, TASK].contains(&operation)).then(|| user_label("activityType", names.activity_type)));
    if let Ending::TaskFailed(cause) = ending {
        labels.push(Label::new(
            "failure",
            statemachine::text::pascal_case(cause.as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_"),
        ));
    }
    if let Ending::ActivityTimedOut(kind) = ending {
        count_timeout(kind, operation, names.namespace, more);
        labels.push(Label::from_static_parts("timeout_type", timeout_name(kind)));
    }
    metrics::counter!(name, labels).increment(more);
}

fn count_timeout(kind: TimeoutType, operation: &'static str, namespace: String, more: u64) {
    let name = match kind {
        TimeoutType::StartToClose => "start_to_close_timeout",
        TimeoutType::ScheduleToStart => "schedule_to_start_timeout",
        TimeoutType::ScheduleToClose => "schedule_to_close_timeout",
        TimeoutType::Heartbeat => "heartbeat_timeout",
        TimeoutType::Unspecified => return,
    };
    metrics::counter!(name, labels("history", operation, namespace)).increment(more);
}

/// Counts a hook's notices that were `delivered`, have `failed` or have `expired`.
pub fn notices(namespace: &str, outcome: &'static str, count: usize) {
    let mut labels = labels("history", "Hook", namespace.into());
    labels.push(Label::from_static_parts("outcome", outcome));
    metrics::counter!("everstep_hook_notices_total", labels).increment(count as u64);
}

/// Counts an event of a schedule.
pub fn schedule_event(namespace: &str, event: ScheduleEvent) {
    count_schedule_event(namespace, event, 1);
    if let ScheduleEvent::Started { late } = event {
        let labels = labels("worker", SCHEDULER, namespace.into());
        metrics::histogram!("schedule_action_delay", labels).record(late as f64 / SECOND as f64);
    }
}

const SCHEDULER: &str = "Scheduler";

fn count_schedule_event(namespace: &str, event: ScheduleEvent, more: u64) {
    let name = match event {
        ScheduleEvent::Started { .. } => "schedule_action_success",
        ScheduleEvent::MissedCatchupWindow => "schedule_missed_catchup_window",
        ScheduleEvent::BufferOverrun => "schedule_buffer_overruns",
    };
    metrics::counter!(name, labels("worker", SCHEDULER, namespace.into())).increment(more);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backslashes_in_names_reach_prometheus() {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        for name in [r"a\b", r"a\\b", r#"a\""#] {
            let count = || metrics::counter!("runs", vec![user_label("type", name)]).increment(1);
            metrics::with_local_recorder(&recorder, count);
        }
        let page = recorder.handle().render();
        for escaped in [r"a\\b", r"a\\\\b", r#"a\\\""#] {
            assert!(page.contains(&format!("runs{{type=\"{escaped}\"}} 1")), "{page}");
        }
    }

    #[test]
    fn a_namespace_keeps_its_backslashes() {
        assert_eq!(labels("history", "Run", r"a\b".into())[2].value(), r"a\\b");
    }

    #[test]
    fn names_beyond_the_limit_get_no_series() {
        let named = <Named>::default();
        assert_eq!((0..2 * NAMED_MAX).filter(|number| named.admits(number, || ())).count(), NAMED_MAX);
        assert!(named.admits(0_usize, || ()));
    }
}
