//! Explains in sentences what an open run is waiting for and why it is stuck, or how a closed run has ended.

use everstep_base::clock::now;
use everstep_reads::pending::Pending;
use maud::{Markup, html};
use prost_types::Timestamp;
use proto::everstep::trouble::v1::DescribeTroubleRequest;
use proto::temporal::api::enums::v1::{
    PendingActivityState, PendingWorkflowTaskState, TaskQueueType, WorkflowExecutionStatus as Status,
};
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::history::v1::{HistoryEvent, WorkflowExecutionStartedEventAttributes};
use proto::temporal::api::workflow::v1::{
    PendingActivityInfo, PendingNexusOperationInfo, PendingWorkflowTaskInfo, WorkflowExecutionInfo,
};
use statemachine::concurrency::{ACTIVITIES, HeldPlace};
use statemachine::deployment::{Version, version};
use statemachine::quarantine::SubjectKind;
use statemachine::time::{nanos_of_timestamp, timestamp};

use super::overview::{LATEST, started};
use super::steps::{Kind, Outcome, steps};
use super::{Described, Run, activities};
use crate::api::Api;
use crate::format::counted;
use crate::pages::concurrency::full_limit;
use crate::pages::parts::{status_name, task_queue_link, time_after, workflow_link};
use crate::pages::payloads::cause;
use crate::pages::quarantine;
use crate::pages::task_queues::{QueueOfVersion, Workers, rates_of, workers};

/// Number of pending activities, children or timers that are described individually. Beyond that, only their total is
/// shown.
const NAMED: usize = 3;

/// A sentence about a run's state, and whether it reports a problem.
type Sentence = (Markup, bool);

/// Explains a run's state for a terminal.
pub(crate) async fn explain(
    api: &Api,
    request: DescribeTroubleRequest,
) -> Result<(WorkflowExecutionInfo, Vec<Sentence>), tonic::Status> {
    let mut run = Run { namespace: request.namespace, id: request.workflow_id, run: request.run_id };
    let described = run.describe(api).await?;
    run.run = described.info.execution.clone().unwrap_or_default().run_id;
    let last = described.info.history_length;
    let (pending, first, latest, quarantined) = tokio::try_join!(
        api.pending(run.describe_request()),
        run.events(api, 1..=1),
        run.events(api, last - LATEST + 1..=last),
        quarantine::note(api, SubjectKind::Workflow, &run.namespace, &run.id)
    )?;
    let mut all = Vec::from_iter((!quarantined.0.is_empty()).then_some((quarantined, true)));
    all.extend(sentences(api, &run, &described, &pending, &started(first), &latest).await);
    Ok((described.info, all))
}

/// Renders the box that explains a run's state.
pub(super) fn state(sentences: &[Sentence]) -> Markup {
    let is_trouble = sentences.iter().any(|(_, is_trouble)| *is_trouble);
    html! { section #state.waits.trouble[is_trouble] aria-label="State" { @for (sentence, _) in sentences { p { (sentence) } } } }
}

/// `started` is the history's first event, and `latest` has its last events.
pub(super) async fn sentences(
    api: &Api,
    run: &Run,
    described: &Described,
    pending: &Pending,
    started: &WorkflowExecutionStartedEventAttributes,
    latest: &[HistoryEvent],
) -> Vec<Sentence> {
    let mut sentences = match described.is_open() {
        true => waits_for(api, run, described, pending, latest).await,
        false => vec![(ended(run, described, latest.last()), described.info.status() == Status::Failed)],
    };
    if let Some(failure) = started.continued_failure.as_ref().filter(|_| started.attempt > 1 && described.is_open()) {
        sentences.push((
            html! { "This is attempt " (started.attempt) " of the workflow. The one before failed: " (cause(failure)) },
            true,
        ));
    }
    let extended = described.rest.workflow_extended_info.as_ref();
    if let Some(new) = extended.map(|info| &info.reset_run_id).filter(|new| !new.is_empty()) {
        sentences.push((
            html! { "It was reset: " a href=(run.link_to_run(new)) { "the new run" } " goes on from an earlier step." },
            false,
        ));
    }
    sentences
}

async fn waits_for(
    api: &Api,
    run: &Run,
    described: &Described,
    pending: &Pending,
    latest: &[HistoryEvent],
) -> Vec<Sentence> {
    let extended = described.rest.workflow_extended_info.clone().unwrap_or_default();
    let mut sentences = Vec::new();
    if let Some(pause) = &extended.pause_info {
        let since = time_after("since", pause.paused_time.as_ref());
        sentences.push((html! { b { "Paused" } " by " (pause.identity) " " (since) @if pause.reason.is_empty() { "." } @else { ": " (pause.reason) } }, false));
    }
    if let Some(begin) = described.info.execution_time.filter(|begin| nanos_of_timestamp(begin) > now()) {
        sentences.push((html! { "Starts " (time_after("at", Some(&begin))) "." }, false));
    }
    if let Some(task) = described.rest.pending_workflow_task.as_ref().filter(|_| extended.pause_info.is_none()) {
        sentences.extend(workflow_task(api, run, described, task, pending).await);
    }
    let (activities, children) = (activities::by_trouble(described), &described.rest.pending_children);
    for activity in activities.iter().take(NAMED) {
        sentences.push(pending_activity(api, run, described, activity, pending).await);
    }
    for child in children.iter().take(NAMED) {
        let link =
            html! { a href=(workflow_link(&run.namespace, &child.workflow_id, &child.run_id)) { (child.workflow_id) } };
        sentences.push((html! { "Its child workflow " (link) " is open." }, false));
    }
    let operations = &described.rest.pending_nexus_operations;
    sentences.extend(operations.iter().take(NAMED).map(pending_operation));
    for timer in pending.timers.iter().take(NAMED) {
        let due = time_after("at", Some(&timestamp(timer.due)));
        // Not "sleeps": the timer may be the timeout of a wait that a signal or an update ends earlier.
        sentences.push((html! { "Its timer " (timer.timer_id) " fires " (due) "." }, false));
    }
    for (count, kinds) in [
        (activities.len(), "activities"),
        (children.len(), "child workflows"),
        (operations.len(), "Nexus operations"),
        (pending.timers.len(), "timers"),
    ] {
        if count > NAMED {
            sentences.push((html! { "It has " (count) " open " (kinds) " in all." }, false));
        }
    }
    sentences.extend(from_history(latest));
    if sentences.is_empty() {
        sentences.push((html! { "Waits for a signal or an update: nothing is scheduled." }, false));
    }
    if extended.cancel_requested {
        sentences.push((html! { "Its cancellation was requested." }, false));
    }
    sentences
}

fn pending_operation(pending: &PendingNexusOperationInfo) -> Sentence {
    let name =
        html! { "Its Nexus operation " b { (pending.service) "/" (pending.operation) } " at " (pending.endpoint) };
    if let Some(failure) = pending.cancellation_info.as_ref().and_then(|cancel| cancel.last_attempt_failure.as_ref()) {
        return (html! { (name) " is running. The request to cancel it failed: " (cause(failure)) }, true);
    }
    match &pending.last_attempt_failure {
        Some(failure) => {
            (html! { (name) " is retried. Attempt " (pending.attempt) " failed: " (cause(failure)) }, true)
        }
        None if pending.operation_token.is_empty() => (html! { (name) " waits for its handler." }, false),
        None => (html! { (name) " is running." }, false),
    }
}

/// Describes waits that only the history reveals: local activities in a retry backoff, and updates that have not
/// completed.
fn from_history(latest: &[HistoryEvent]) -> Vec<Sentence> {
    let steps = steps(latest);
    // SDKs implement a local activity's long retry backoff as a timer, so look for a failed local activity followed by
    // an open timer.
    let retries = steps.windows(2).filter_map(|pair| {
        let is_waiting = pair[0].kind == Kind::LocalActivity && pair[1].kind == Kind::Timer && pair[1].outcome == Outcome::Open;
        let failure = pair[0].failure.filter(|_| is_waiting)?;
        Some((html! { "Before the timer " (pair[1].name) ", the local activity " b { (pair[0].name) } " failed: " (cause(failure)) }, true))
    });
    let updates = steps.iter().filter(|step| step.kind == Kind::Update && step.outcome == Outcome::Open);
    let updates = updates.map(|update| (html! { "The update " b { (update.name) } " has not ended." }, false));
    retries.take(NAMED).chain(updates.take(NAMED)).collect()
}

fn ended(run: &Run, described: &Described, last: Option<&HistoryEvent>) -> Markup {
    use Attributes as A;
    let (reason, next) = match last.and_then(|event| event.attributes.as_ref()) {
        Some(A::WorkflowExecutionFailedEventAttributes(event)) => {
            (event.failure.as_ref().map(cause), &*event.new_execution_run_id)
        }
        Some(A::WorkflowExecutionTerminatedEventAttributes(event)) => {
            (Some(html! { (event.reason) @if !event.identity.is_empty() { " (by " (event.identity) ")" } }), "")
        }
        Some(A::WorkflowExecutionContinuedAsNewEventAttributes(event)) => (None, &*event.new_execution_run_id),
        Some(A::WorkflowExecutionCompletedEventAttributes(event)) => (None, &*event.new_execution_run_id),
        Some(A::WorkflowExecutionTimedOutEventAttributes(event)) => (None, &*event.new_execution_run_id),
        _ => (None, ""),
    };
    html! {
        b { (status_name(described.info.status)) } " " (time_after("at", described.info.close_time.as_ref()))
        @if let Some(reason) = reason.filter(|reason| !reason.0.is_empty()) { ": " (reason) } @else { "." }
        @if !next.is_empty() { " " a href=(run.link_to_run(next)) { "Next run" } }
    }
}

async fn workflow_task(
    api: &Api,
    run: &Run,
    described: &Described,
    task: &PendingWorkflowTaskInfo,
    pending: &Pending,
) -> Vec<Sentence> {
    if let Some(place) = &pending.awaited_place
        && let Some(why) = full_limit(api, &run.namespace, place).await
    {
        return vec![(html! { "It" (why) }, false)];
    }
    let mut sentences = Vec::new();
    if let Some(failure) = &pending.task_failure {
        sentences.push((
            html! { "Its workflow task " b.red { "keeps failing" } " (attempt " (task.attempt) "): " (cause(failure)) },
            true,
        ));
        sentences.push((html! { "It goes on as soon as a worker with corrected code takes it." }, false));
    }
    let next = match task.state() {
        PendingWorkflowTaskState::Started => (
            html! { "A worker has been processing its workflow task " (time_after("since", task.started_time.as_ref())) "." },
            false,
        ),
        _ => {
            let queue = (described.info.task_queue.as_str(), TaskQueueType::Workflow, pending.version.as_ref());
            for_worker(api, run, html! { "Its workflow task" }, task.scheduled_time.as_ref(), queue).await
        }
    };
    if sentences.is_empty() || next.1 {
        sentences.push(next);
    }
    sentences
}

async fn pending_activity(
    api: &Api,
    run: &Run,
    described: &Described,
    activity: &PendingActivityInfo,
    pending: &Pending,
) -> Sentence {
    let version = pending.activity_versions.get(&activity.activity_id);
    let it = html! { "The activity " b { (activity.activity_type.as_ref().map_or("", |kind| &kind.name)) } " (id " (activity.activity_id) ")" };
    let (sentence, is_trouble) = if activity.paused {
        (html! { (it) " is paused." }, false)
    } else if pending.lost_activities.contains(&activity.activity_id) {
        let worker = &activity.last_worker_identity;
        (
            html! { (it) " " b.red { "has lost its worker" } " " (worker) ". No attempt may follow, so it waits for its timeout." },
            true,
        )
    } else if activity.state() == PendingActivityState::CancelRequested {
        (html! { (it) " is asked to stop, which it learns with its next heartbeat." }, false)
    } else if activity.state() == PendingActivityState::Started {
        let since = time_after("since", activity.last_started_time.as_ref());
        (html! { (it) " has been running on " (activity.last_worker_identity) " " (since) "." }, false)
    } else if let Some(next) = &activity.next_attempt_schedule_time {
        (html! { (it) " is tried again " (time_after("at", Some(next))) " (attempt " (activity.attempt) ")." }, false)
    } else {
        let queue = activity.activity_options.clone().unwrap_or_default().task_queue.unwrap_or_default().name;
        let mut keys = activity.priority.iter().chain(&described.info.priority).map(|it| it.fairness_key.clone());
        let key = keys.find(|key| !key.is_empty()).unwrap_or_default();
        match full_limit(
            api,
            &run.namespace,
            &HeldPlace { task_queue: queue.clone(), workflow_type: ACTIVITIES.into(), key },
        )
        .await
        {
            Some(why) => (html! { (it) (why) }, false),
            None => {
                for_worker(api, run, it, activity.scheduled_time.as_ref(), (&queue, TaskQueueType::Activity, version))
                    .await
            }
        }
    };
    let failure = activity.last_failure.as_ref();
    (
        html! { (sentence) @if let Some(failure) = failure { " Last failure: " (cause(failure)) } },
        is_trouble || failure.is_some(),
    )
}

/// Describes a task that is waiting in a task queue, and whether any workers poll that queue.
async fn for_worker(
    api: &Api,
    run: &Run,
    task: Markup,
    since: Option<&Timestamp>,
    (queue, kind, version): QueueOfVersion<'_>,
) -> Sentence {
    let link = html! { a href=(task_queue_link(&run.namespace, queue)) { (queue) } (for_version(version)) };
    let found = workers(api, &run.namespace, (queue, kind, version)).await;
    if found.as_ref().is_some_and(|found| found.recent > 0)
        && let Some(rates) = rates_of(api, &run.namespace, queue, kind).await
    {
        return (
            html! { (task) " has been waiting " (time_after("since", since)) " in the task queue " (link) ". " (rates) },
            false,
        );
    }
    let sentence = html! {
        (task) " has been waiting for a worker " (time_after("since", since))
        @match &found {
            Some(Workers { recent: 0, last_poll: None }) => { ": " b.red { "no worker polls the task queue " (link) } "." }
            Some(Workers { recent: 0, last_poll }) => {
                ": " b.red { "no worker has polled the task queue " (link) } " " (time_after("since", last_poll.as_ref()))
                ". Its workers are gone, or have no free slot."
            }
            Some(Workers { recent, last_poll }) => {
                ". The task queue " (link) " has " (counted(recent, "worker")) ", last seen " (time_after("at", last_poll.as_ref())) "."
            }
            None => ".",
        }
    };
    (sentence, found.is_some_and(|found| found.recent == 0))
}

/// Returns a warning if no worker has recently polled the run's workflow task queue.
pub(super) async fn no_worker(api: &Api, run: &Run, described: &Described) -> Option<String> {
    let queue = &described.info.task_queue;
    let version = api.pending(run.describe_request()).await.ok()?.version;
    let found = workers(api, &run.namespace, (queue, TaskQueueType::Workflow, version.as_ref())).await?;
    (found.recent == 0).then(|| format!("No worker polls the task queue {queue}{}.", for_version(version.as_ref())))
}

fn for_version(version: Option<&Version>) -> String {
    version.map(|it| format!(" for version {}", version::text(it))).unwrap_or_default()
}
