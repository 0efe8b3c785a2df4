//! Finds a namespace's open workflows that make no progress, and groups them by cause, for the web UI.

use std::collections::{BTreeMap, BTreeSet};

use proto::temporal::api::failure::v1::Failure;
use statemachine::concurrency::lane;
use statemachine::concurrency::workflow::place_for;
use statemachine::deployment::version;
use statemachine::quarantine::SubjectKind;
use statemachine::reject::Decided;
use statemachine::tables::{self, List, NexusKey, RunKey};
use statemachine::text::truncate;
use statemachine::time::SECOND;
use statemachine::trouble::{self, RETRYING_ATTEMPT};
use statemachine::{Fault, Kv, Reject, Rule, TaskType, state};

use super::pending::{FailureMessage, failure_type, root_cause, task_failure};
use super::query::Query;
use super::records::Records;

/// A task that has waited this long may have no worker.
pub const WAIT_MIN: i64 = 5 * SECOND;
/// A worker that has not polled for this long is gone or has no free slot. A poll lasts a minute.
const POLL_AGE_MAX: i64 = 70 * SECOND;
/// Maximum number of groups in one [`Usage`].
const GROUPS_MAX: usize = 500;
/// Maximum number of runs listed per group, and (`RUNS_MAX`) in all groups of one [`Usage`]. Further runs are only
/// counted.
const GROUP_RUNS_MAX: usize = 1000;
const RUNS_MAX: usize = 10_000;
const MESSAGE_BYTES_MAX: usize = 300;
/// Encoded messages cannot be shortened, so they are kept only up to this size in total.
const ENCODED_BYTES_MAX: usize = 2 << 20;
/// Maximum number of quarantine rows read per shard.
const QUARANTINES_MAX: usize = 10_000;

/// Why a group's runs are stuck. Variants are ordered from most to least serious.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    Quarantined,
    TaskFails {
        workflow_type: String,
        pattern: String,
    },
    ActivityRetries {
        activity_type: String,
        pattern: String,
    },
    WorkerLost {
        activity_type: String,
    },
    OperationRetries {
        endpoint: String,
        pattern: String,
    },
    /// Children wait for a place in this lane, and each one's message is its parent's id. The caller finds out whether an
    /// ancestor holds the place.
    WaitsForParent {
        queue: String,
        lane: String,
    },
    /// Tasks wait in this queue. The caller asks matching whether it has workers.
    NoWorker {
        queue: String,
        task_type: TaskType,
        /// `deployment:build`, or empty for unversioned workers.
        version: String,
    },
}

impl Reason {
    /// Returns the name by which scripts know the reason. Most are values of the attribute EverstepTrouble.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Quarantined => "Quarantined",
            Self::TaskFails { .. } => "TaskFails",
            Self::ActivityRetries { .. } => "ActivityRetries",
            Self::WorkerLost { .. } => "WorkerLost",
            Self::OperationRetries { .. } => "OperationRetries",
            Self::WaitsForParent { .. } => "WaitsForPlace",
            Self::NoWorker { .. } => "WaitsForWorker",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct StuckRun {
    pub workflow_id: String,
    pub run_id: String,
    pub workflow_type: String,
    /// The root cause of the failure. `None` if nothing has failed, or if an encoded message is beyond the limit.
    pub message: Option<FailureMessage>,
    /// Attempt number of the failing workflow task or activity; 0 if the run is stuck for another reason.
    pub attempt: i32,
}

#[derive(Debug, Clone, Default)]
pub struct Group {
    pub count: usize,
    pub runs: Vec<StuckRun>,
    /// True if the failure messages are encoded, so that the runs are only known to share the failure type.
    pub is_encoded: bool,
}

/// A namespace's stuck runs, grouped by cause. Only a child that waits for a place can be in two groups.
#[derive(Debug, Clone, Default)]
pub struct Attention {
    pub groups: BTreeMap<Reason, Group>,
    /// True if there are more runs or reasons than could be looked at.
    pub is_partial: bool,
    failing: Usage,
    /// Runs with waiting tasks have separate limits. Most of their queues turn out to have workers, and these runs must
    /// not crowd out real failures.
    waiting: Usage,
    children: Usage,
}

/// Number of groups and listed runs that count against one set of limits.
#[derive(Debug, Clone, Default)]
struct Usage {
    groups: usize,
    runs: usize,
    encoded_bytes: usize,
}

impl Attention {
    pub fn count(&self) -> usize {
        self.groups.values().map(|group| group.count).sum()
    }

    pub fn add(&mut self, reason: Reason, mut run: StuckRun) {
        let used = match reason {
            Reason::NoWorker { .. } => &mut self.waiting,
            Reason::WaitsForParent { .. } => &mut self.children,
            _ => &mut self.failing,
        };
        if used.groups >= GROUPS_MAX && !self.groups.contains_key(&reason) {
            self.is_partial = true;
            return;
        }
        let group = self.groups.entry(reason).or_default();
        used.groups += usize::from(group.count == 0);
        group.count += 1;
        if let Some(FailureMessage::Encoded(payload)) = &run.message {
            group.is_encoded = true;
            used.encoded_bytes += proto::Message::encoded_len(payload);
            run.message.take_if(|_| used.encoded_bytes > ENCODED_BYTES_MAX);
        }
        if group.runs.is_empty() || group.runs.len() < GROUP_RUNS_MAX && used.runs < RUNS_MAX {
            group.runs.push(run);
            used.runs += 1;
        }
    }
}

/// Returns true if a poll at this time shows that its worker still takes tasks.
pub fn is_recent_poll(time: i64, now: i64) -> bool {
    now.saturating_sub(time) <= POLL_AGE_MAX
}

/// Adds a shard's stuck workflows to `found`, until `in_time` returns false. Only runs in trouble are read.
pub fn search(
    rows: &dyn Kv,
    namespace: &state::Namespace,
    now: i64,
    in_time: &dyn Fn() -> bool,
    found: &mut Attention,
) -> Decided<()> {
    let mut seen = BTreeSet::new();
    let subjects = tables::quarantines(rows, None, QUARANTINES_MAX)?
        .into_iter()
        .filter(|row| !row.releasing)
        .filter_map(|row| row.subject);
    for subject in
        subjects.filter(|subject| subject.kind() == SubjectKind::Workflow && subject.namespace_id == namespace.id)
    {
        // The run's own row may be what cannot be read.
        let Some(latest) = tables::current(rows, &namespace.id, &subject.id)?.filter(|latest| latest.close_time == 0)
        else {
            continue;
        };
        let key = RunKey::new(&namespace.id, &subject.id, &latest.run_id);
        let run = key.and_then(|key| tables::run(rows, key).ok().flatten()).unwrap_or_default();
        found.add(
            Reason::Quarantined,
            StuckRun { workflow_id: subject.id, run_id: latest.run_id, ..stuck(&run, None, 0) },
        );
        seen.extend(key);
    }
    // Behind an open circuit breaker, a Nexus operation makes no attempts, so nothing notes its trouble.
    for ready in NexusKey::page(rows, None, GROUP_RUNS_MAX, RUNS_MAX)?.ready {
        if now - ready.ready_time > POLL_AGE_MAX && seen.insert(ready.run) {
            examine(rows, (namespace, ready.run), now, found)?;
        }
    }
    // Before the format switch, no run has the attribute.
    let text = match tables::shard_row(rows)?.format.has(Rule::Troubles) {
        true => format!("{} IN ('{}')", trouble::TROUBLE, trouble::KINDS.map(trouble::name).join("', '")),
        false => "ExecutionStatus = 'Running'".into(),
    };
    let query = Query::for_list(&text, &BTreeMap::new(), List::Workflows).map_err(Reject::from)?;
    let mut fault = None;
    let is_complete =
        Records::new(rows, List::Workflows.id(&namespace.id), &query)?.visit_all(in_time, &mut |place, _| {
            let key = Some(RunKey::of_place(&place)).filter(|key| !seen.contains(key));
            fault = key.and_then(|key| examine(rows, (namespace, key), now, found).err());
            fault.is_none()
        })?;
    found.is_partial |= !is_complete;
    fault.map_or(Ok(()), |fault| Err(fault.into()))
}

fn examine(
    rows: &dyn Kv,
    (namespace, key): (&state::Namespace, RunKey),
    now: i64,
    found: &mut Attention,
) -> Result<(), Fault> {
    let is_running = |run: &state::Run| run.namespace_id == namespace.id && run.close_time == 0 && run.pause.is_none();
    let Some(run) = tables::run(rows, key)?.filter(|run| is_running(run)) else { return Ok(()) };
    if let Some(parent) =
        run.parent.as_ref().filter(|parent| run.awaits_place && parent.namespace_id == run.namespace_id)
    {
        let place = place_for(&run);
        let reason =
            Reason::WaitsForParent { queue: place.task_queue, lane: lane::name(&place.workflow_type, &place.key) };
        found.add(reason, stuck(&run, Some(FailureMessage::Text(parent.workflow_id.clone())), 0));
    }
    if let Some((reason, message, attempt)) = problem(rows, key, &run, now)? {
        found.add(reason, stuck(&run, message, attempt));
    }
    Ok(())
}

fn stuck(run: &state::Run, message: Option<FailureMessage>, attempt: i32) -> StuckRun {
    let [workflow_id, run_id, workflow_type] = [&run.workflow_id, &run.run_id, &run.workflow_type].map(String::clone);
    StuckRun { workflow_id, run_id, workflow_type, message, attempt }
}

/// Returns a run's most serious problem, with its failure message and attempt number.
fn problem(
    rows: &dyn Kv,
    key: RunKey,
    run: &state::Run,
    now: i64,
) -> Result<Option<(Reason, Option<FailureMessage>, i32)>, Fault> {
    if let Some(failure) = task_failure(rows, key, run)? {
        let (pattern, message) = summarise(&failure);
        let reason = Reason::TaskFails { workflow_type: run.workflow_type.clone(), pattern };
        return Ok(Some((reason, Some(message), run.task.as_ref().map_or(0, |task| task.attempt))));
    }
    let mut activities = if run.pending_activities > 0 { tables::activities(rows, key)? } else { Vec::new() };
    activities.retain(|activity| activity.pause.is_none());
    let is_lost = |activity: &&state::Activity| {
        trouble::of_activity(activity).is_some_and(|it| it.kind() == trouble::Kind::WorkerLost)
    };
    if let Some(activity) = activities.iter().find(is_lost) {
        let reason = Reason::WorkerLost { activity_type: activity.activity_type.clone() };
        return Ok(Some((reason, Some(FailureMessage::Text(activity.identity.clone())), activity.attempt)));
    }
    if let Some(activity) = activities.iter().find(|activity| activity.attempt >= RETRYING_ATTEMPT) {
        let (pattern, message) = activity.last_failure.as_ref().map(summarise).unzip();
        let activity_type = activity.activity_type.clone();
        let reason = Reason::ActivityRetries { activity_type, pattern: pattern.unwrap_or_default() };
        return Ok(Some((reason, message, activity.attempt)));
    }
    let operations = if run.pending_nexus_operations > 0 { tables::nexus_operations(rows, key)? } else { Vec::new() };
    for operation in operations.into_iter().filter(|operation| operation.started_time == 0) {
        // Behind an open circuit breaker, an operation makes no attempts.
        let attempts = operation.start_attempts.unwrap_or_default();
        if attempts.count + 1 >= RETRYING_ATTEMPT || now - operation.scheduled_time > POLL_AGE_MAX {
            let (pattern, message) = attempts.last_failure.as_ref().map(summarise).unzip();
            let reason =
                Reason::OperationRetries { endpoint: operation.endpoint, pattern: pattern.unwrap_or_default() };
            return Ok(Some((reason, message, attempts.count + 1)));
        }
    }
    let task = run.task.as_ref().filter(|task| task.queued);
    let task = task.map(|task| (task.scheduled_time, &run.task_queue, TaskType::Workflow, &task.queued_for));
    let queued = activities.iter().filter(|activity| activity.queued).map(|activity| {
        (
            activity.attempt_scheduled_time.max(activity.scheduled_time),
            &activity.task_queue,
            TaskType::Activity,
            &activity.queued_for,
        )
    });
    let longest = queued.chain(task).min_by_key(|(since, ..)| *since).filter(|(since, ..)| now - since >= WAIT_MIN);
    Ok(longest.map(|(_, queue, task_type, version)| {
        (
            Reason::NoWorker {
                queue: queue.clone(),
                task_type,
                version: version.as_ref().map(version::text).unwrap_or_default(),
            },
            None,
            0,
        )
    }))
}

/// Returns the pattern by which a failure is grouped, and the message of its root cause.
fn summarise(failure: &Failure) -> (String, FailureMessage) {
    let cause = root_cause(failure);
    match FailureMessage::of(cause) {
        FailureMessage::Text(text) => {
            let text = failure_type(cause).map(|kind| format!("{kind}: ")).unwrap_or_default() + &text;
            (pattern(&text), FailureMessage::Text(truncate(&text, MESSAGE_BYTES_MAX).into()))
        }
        // No pattern of a text begins with a space, so encoded and plain failures never share a group.
        encoded => (format!(" {}", truncate(failure_type(cause).unwrap_or_default(), MESSAGE_BYTES_MAX)), encoded),
    }
}

/// Masks ids and amounts in a failure message, so that similar failures fall into one group. Every word with a digit is
/// masked, except numbers from 400 to 599, which are often HTTP status codes.
fn pattern(message: &str) -> String {
    let words = truncate(message, MESSAGE_BYTES_MAX).split_whitespace().map(|word| {
        let core = word.trim_matches(|sign: char| !sign.is_alphanumeric());
        let is_status = core.len() == 3 && core.parse().is_ok_and(|code: u16| (400..600).contains(&code));
        match word.contains(|sign: char| sign.is_ascii_digit()) && !is_status {
            true => "…",
            false => word,
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::common::v1::Payload;

    use super::*;

    #[test]
    fn messages_that_differ_in_ids_have_one_pattern() {
        assert_eq!(pattern("order 4711: card declined"), pattern("order a-12: card declined"));
        assert_ne!(pattern("the bank answered 503."), pattern("the bank answered 404."));
    }

    #[test]
    fn exceeding_the_group_limit_marks_the_result_as_partial() {
        let (mut found, run) = (Attention::default(), stuck(&Default::default(), None, 0));
        (0..=GROUP_RUNS_MAX).for_each(|_| found.add(Reason::Quarantined, run.clone()));
        assert_eq!((found.count(), found.failing.runs, found.is_partial), (GROUP_RUNS_MAX + 1, GROUP_RUNS_MAX, false));
        for queue in 0..=GROUPS_MAX {
            found.add(
                Reason::NoWorker { version: String::new(), queue: queue.to_string(), task_type: TaskType::Activity },
                run.clone(),
            );
        }
        assert_eq!((found.groups.len(), found.is_partial), (1 + GROUPS_MAX, true));
    }

    #[test]
    fn failures_with_encoded_attributes_are_grouped_by_their_real_message() {
        let failure = |data: &str| Failure {
            message: "Encoded failure".into(),
            encoded_attributes: Some(Payload { data: data.to_owned().into(), ..Payload::default() }),
            ..Failure::default()
        };
        let plain = summarise(&failure(r#"{"message":"db down","stack_trace":""}"#));
        assert_eq!(plain, ("db down".into(), FailureMessage::Text("db down".into())));

        let (pattern, message) = summarise(&failure(&"x".repeat(ENCODED_BYTES_MAX / 3)));
        let (mut found, reason) = (Attention::default(), Reason::TaskFails { workflow_type: "W".into(), pattern });
        (0..4).for_each(|_| found.add(reason.clone(), stuck(&Default::default(), Some(message.clone()), 2)));
        let group = &found.groups[&reason];
        assert!(group.is_encoded);
        assert_eq!(group.runs.iter().map(|run| run.message.is_some()).collect::<Vec<_>>(), [true, true, false, false]);
    }

    #[test]
    fn busy_queues_do_not_hide_failures() {
        let (mut found, run) = (Attention::default(), stuck(&Default::default(), None, 0));
        for number in 0..2 * RUNS_MAX {
            let queue = (number % GROUPS_MAX).to_string();
            found.add(Reason::NoWorker { version: String::new(), queue, task_type: TaskType::Activity }, run.clone());
        }
        (0..3).for_each(|_| found.add(Reason::Quarantined, run.clone()));
        assert_eq!(found.groups[&Reason::Quarantined].runs.len(), 3);
    }
}
