//! Script operations on standalone activities. Their tasks have the verbs of workflows' activities: `poll-activity`,
//! `complete-activity`, `fail-activity`, `heartbeat`, `cancel-activity`.
//!
//! ```text
//! start-activity a request=r queue=q delay=5s start-to-close=10s to-close=60s to-start=5s heartbeat=3s attempts=2
//!     reuse=3 conflict=2
//! request-cancel a request=r run=1       `run` is the number of the run from 1; without it the latest one is meant
//! terminate-activity a    delete-activity a    pause-activity a    unpause-activity a    reset-activity a keep-paused
//! activity-options a queue=p start-to-close=5s start-delay=1s interval=2s restore    path=p adds a mask path
//! complete-by-id a        names the activity instead of sending a token
//! activity a              shows a run      activities    shows the list
//! ```

use prost_types::FieldMask;
use proto::Message;
use proto::everstep::standalone::v1::{self as standalone, Answer, Execution, answer, op::Kind as Op};
use proto::temporal::api::activity::v1::{ActivityOptions, activity_execution_outcome::Value};
use proto::temporal::api::common::v1::{ActivityType, RetryPolicy};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1 as service;

use super::script::{Script, Words, seconds};
use crate::TaskType;
use crate::op::{CompleteActivity, TaskRef, op::Kind};
use crate::tables::{self, List, RunKey, Table, VisibleKey};
use crate::time::{SECOND, duration, nanos_or_zero};

/// Runs a script line. Returns false if its verb is not a standalone activity command.
pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    let activity_id = words.pairs.first().map(|pair| pair.0.to_owned()).unwrap_or_default();
    match verb {
        "activities" => {
            list(script);
            return true;
        }
        "activity" => {
            show(script, &activity_id, words);
            return true;
        }
        _ => {}
    }
    let run_id = match words.get("run", "") {
        "" => String::new(),
        number => runs(script, &activity_id)[number.parse::<usize>().expect("a number") - 1].1.run_id.clone(),
    };
    let request_id = words.get("request", &format!("request-{}", script.said())).to_owned();
    let namespace = Some(script.harness.namespace.clone());
    let op = match verb {
        "start-activity" => {
            Op::Start(standalone::Start { namespace, request: Some(start(activity_id, request_id, words)) })
        }
        "request-cancel" => {
            let (reason, identity) = (words.get("reason", "").into(), "client".into());
            let request = service::RequestCancelActivityExecutionRequest {
                activity_id,
                run_id,
                request_id,
                reason,
                identity,
                ..Default::default()
            };
            Op::RequestCancel(standalone::RequestCancel { namespace, request: Some(request) })
        }
        "terminate-activity" => {
            let reason = words.get("reason", "").into();
            let request = service::TerminateActivityExecutionRequest {
                activity_id,
                run_id,
                request_id,
                reason,
                ..Default::default()
            };
            Op::Terminate(standalone::Terminate { namespace, request: Some(request) })
        }
        "delete-activity" => {
            let request = service::DeleteActivityExecutionRequest { activity_id, run_id, ..Default::default() };
            Op::Delete(standalone::Delete { namespace, request: Some(request) })
        }
        "complete-by-id" => {
            complete_by_id(script, activity_id, run_id);
            return true;
        }
        _ => match control(verb, (activity_id, run_id, request_id), words) {
            Some(op) => with_namespace(op, namespace),
            None => return false,
        },
    };
    script.propose(Kind::Standalone(standalone::Op { kind: Some(op) }));
    true
}

/// Returns the op of an operator's command, without its namespace.
fn control(verb: &str, (activity_id, run_id, request_id): (String, String, String), words: &Words<'_>) -> Option<Op> {
    Some(match verb {
        "pause-activity" => {
            let request =
                service::PauseActivityExecutionRequest { activity_id, run_id, request_id, ..Default::default() };
            Op::Pause(standalone::Pause { request: Some(request), ..Default::default() })
        }
        "unpause-activity" => {
            let request =
                service::UnpauseActivityExecutionRequest { activity_id, run_id, request_id, ..Default::default() };
            Op::Unpause(standalone::Unpause { request: Some(request), ..Default::default() })
        }
        "reset-activity" => {
            let request = service::ResetActivityExecutionRequest {
                activity_id,
                run_id,
                request_id,
                keep_paused: words.has("keep-paused"),
                restore_original_options: words.has("restore"),
                ..Default::default()
            };
            Op::Reset(standalone::Reset { request: Some(request), ..Default::default() })
        }
        "activity-options" => {
            let timeout = |key| words.has(key).then(|| duration(seconds(words.get(key, ""))));
            let options = ActivityOptions {
                task_queue: Some(TaskQueue { name: words.get("queue", "").into(), ..Default::default() }),
                start_to_close_timeout: timeout("start-to-close"),
                start_delay: timeout("start-delay"),
                retry_policy: Some(RetryPolicy { initial_interval: timeout("interval"), ..Default::default() }),
                ..Default::default()
            };
            let paths = [
                ("queue", "task_queue.name"),
                ("start-to-close", "startToCloseTimeout"),
                ("start-delay", "startDelay"),
                ("interval", "retry_policy.initial_interval"),
                ("path", words.get("path", "")),
            ];
            let paths = paths.iter().filter(|(key, _)| words.has(key)).map(|(_, path)| (*path).to_owned());
            let restore_original = words.has("restore");
            let request = service::UpdateActivityExecutionOptionsRequest {
                activity_id,
                run_id,
                request_id,
                restore_original,
                activity_options: (!restore_original).then_some(options),
                update_mask: (!restore_original).then(|| FieldMask { paths: paths.collect() }),
                ..Default::default()
            };
            Op::UpdateOptions(standalone::UpdateOptions { request: Some(request), ..Default::default() })
        }
        _ => return None,
    })
}

fn with_namespace(op: Op, namespace: Option<crate::op::NamespaceMetadata>) -> Op {
    match op {
        Op::Pause(op) => Op::Pause(standalone::Pause { namespace, ..op }),
        Op::Unpause(op) => Op::Unpause(standalone::Unpause { namespace, ..op }),
        Op::Reset(op) => Op::Reset(standalone::Reset { namespace, ..op }),
        Op::UpdateOptions(op) => Op::UpdateOptions(standalone::UpdateOptions { namespace, ..op }),
        op => op,
    }
}

fn start(activity_id: String, request_id: String, words: &Words<'_>) -> service::StartActivityExecutionRequest {
    let timeout = |key| words.has(key).then(|| duration(seconds(words.get(key, ""))));
    let is_given = words.has("to-close") || words.has("start-to-close");
    service::StartActivityExecutionRequest {
        activity_id,
        request_id,
        activity_type: Some(ActivityType { name: "Act".into() }),
        task_queue: Some(TaskQueue { name: words.get("queue", "q").into(), ..Default::default() }),
        schedule_to_close_timeout: timeout("to-close"),
        schedule_to_start_timeout: timeout("to-start"),
        start_to_close_timeout: if is_given { timeout("start-to-close") } else { Some(duration(10 * SECOND)) },
        heartbeat_timeout: timeout("heartbeat"),
        start_delay: timeout("delay"),
        retry_policy: words.has("attempts").then(|| RetryPolicy {
            maximum_attempts: words.get("attempts", "").parse().expect("a number"),
            ..Default::default()
        }),
        id_reuse_policy: words.get("reuse", "1").parse().expect("a number"),
        id_conflict_policy: words.get("conflict", "1").parse().expect("a number"),
        ..Default::default()
    }
}

fn complete_by_id(script: &mut Script, activity_id: String, run_id: String) {
    let task = TaskRef {
        namespace_id: script.harness.namespace.id.clone(),
        workflow_id: activity_id.clone(),
        run_id,
        task_type: TaskType::Activity as i32,
        activity_id,
        standalone: true,
        ..Default::default()
    };
    let op = CompleteActivity { task: Some(task), identity: "A".into(), ..Default::default() };
    script.propose(Kind::CompleteActivity(op));
}

/// Returns the runs of an activity id, by start time.
fn runs(script: &Script, activity_id: &str) -> Vec<(RunKey, Execution)> {
    let is_execution = |key: &[u8]| key.get(2) == Some(&(Table::Standalone as u8)) && key.last() == Some(&0);
    let rows = script.harness.kv.rows.iter().filter(|(key, _)| is_execution(key));
    let rows = rows.map(|(_, value)| Execution::decode(value.as_slice()).expect("an execution"));
    let key = |row: &Execution| RunKey::new(&row.namespace_id, &row.activity_id, &row.run_id).expect("a key");
    let mut runs: Vec<_> =
        rows.filter(|row| row.activity_id == activity_id && !row.deleted).map(|row| (key(&row), row)).collect();
    runs.sort_by_key(|(_, row)| row.schedule_time);
    runs
}

fn show(script: &mut Script, activity_id: &str, words: &Words<'_>) {
    let runs = runs(script, activity_id);
    let number = words.get("run", "").parse().unwrap_or(runs.len());
    let Some((key, row)) = runs.get(number.wrapping_sub(1)) else { return script.say("none") };
    let activity = tables::activity(&script.harness.kv, *key, 0).expect("no fault").expect("an activity");
    let state = match (&activity, activity.started_time != 0) {
        _ if row.close_time != 0 => "closed",
        (_, true) => "started",
        (activity, false) if activity.pause.is_some() => "paused",
        (activity, false) if activity.retry_due != 0 => "waiting",
        _ => "ready",
    };
    let outcome = match row.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()) {
        Some(Value::Result(_)) => " result".to_owned(),
        Some(Value::Failure(failure)) => {
            let causes = std::iter::successors(failure.cause.as_deref(), |failure| failure.cause.as_deref());
            let causes: String = causes.map(|cause| format!(" <- {:?}", cause.message)).collect();
            format!(" {:?}{causes}", failure.message)
        }
        None => String::new(),
    };
    let line = format!("{:?} {state} attempt={}{outcome}", row.status(), activity.attempt);
    script.say(&line);
}

fn list(script: &mut Script) {
    let list = List::Activities.id(&script.harness.namespace.id);
    let mut lines = Vec::new();
    VisibleKey::scan(&script.harness.kv, &list, None, &mut |key, value| {
        let key = VisibleKey::decode(key).expect("a key");
        let info = crate::state::Visible::decode(value).expect("an entry").info.expect("an entry");
        let id = info.execution.as_ref().map(|execution| execution.workflow_id.clone()).unwrap_or_default();
        let part = if key.closed { "closed" } else { "open" };
        lines.push(format!("{id} {part} {:?} queue={}", info.status(), info.task_queue));
        true
    })
    .expect("no fault");
    if lines.is_empty() {
        lines.push("none".into());
    }
    lines.iter().for_each(|line| script.say(line));
}

/// Returns an answer as scripts show it.
pub(super) fn answer(answer: &Answer) -> String {
    match &answer.kind {
        Some(answer::Kind::Started(answer)) => format!("ok started={}", answer.started),
        Some(answer::Kind::Options(options)) => {
            let queue = options.task_queue.clone().unwrap_or_default().name;
            let timeout = nanos_or_zero(options.start_to_close_timeout.as_ref()) / SECOND;
            let delay = nanos_or_zero(options.start_delay.as_ref()) / SECOND;
            format!("ok queue={queue} start-to-close={timeout}s start-delay={delay}s")
        }
        None => "ok".to_owned(),
    }
}
