//! Script operations on schedules.
//!
//! ```text
//! schedule create s every=60s jitter=30s policy=BUFFER_ONE window=10s remaining=2 paused=why wf=w queue=q
//!     run-timeout=5s pause-on-failure keep-id trigger request=r
//! schedule update s every=60s token=1      schedule trigger s policy=ALLOW_ALL        schedule backfill s from=-60s to=0s
//! schedule pause s why      schedule unpause s why      schedule delete s      schedule show s
//! schedule suspend s      schedule resume s
//! schedule trigger s pause=why after=60s      changes two things with one call, which comes before the tick
//! schedule create s cron=0_9_*_*_* zone=Europe/Berlin
//! time-zones 2026a Europe/Berlin=CET-1        stores a time zone database, with each zone's rule in POSIX form
//! ```
//! Times are relative to the current time. A schedule starts the workflow `w` of type `T` on the queue `q`.

use proto::everstep::schedule::v1::{Answer, Create, Delete, Op, Patch, Resume, Suspend, Update, answer, op::Kind};
use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowType};
use proto::temporal::api::enums::v1::{ScheduleOverlapPolicy, WorkflowExecutionStatus as Status};
use proto::temporal::api::schedule::v1::schedule_action::Action;
use proto::temporal::api::schedule::v1::{
    BackfillRequest, IntervalSpec, Schedule as Definition, ScheduleAction, SchedulePatch, SchedulePolicies,
    ScheduleSpec, ScheduleState, TriggerImmediatelyRequest,
};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CreateScheduleRequest, PatchScheduleRequest, UpdateScheduleRequest};

use super::script::{Script, Words, seconds};
use crate::op::op::Kind as OpKind;
use crate::schedule::{Schedule, spec, upcoming};
use crate::tables;
use crate::time::{duration, timestamp};
use crate::time_zones::examples;

/// Number of actions that `schedule show` prints.
const SHOWN_MAX: usize = 4;

/// Runs a script line. Returns false if its verb is neither `schedule` nor `time-zones`.
pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    if verb == "time-zones" {
        script.propose(OpKind::TimeZones(examples::op(0, words.pairs[0].0, &words.pairs[1..])));
        return true;
    }
    if verb != "schedule" {
        return false;
    }
    let (what, schedule_id) = (words.pairs[0].0, words.pairs[1].0);
    if what == "show" {
        show(script, schedule_id);
        return true;
    }
    script.harness.now += seconds(words.get("after", "0s"));
    let namespace = Some(script.harness.namespace.clone());
    let request_id = words.get("request", &format!("call-{}", script.said())).to_owned();
    let kind = match what {
        "create" => {
            let request = CreateScheduleRequest {
                schedule_id: schedule_id.into(),
                schedule: Some(definition(words)),
                initial_patch: words.has("trigger").then(|| patch("trigger", words, script.harness.now)),
                request_id,
                ..Default::default()
            };
            Kind::Create(Create { namespace, request: Some(request) })
        }
        "update" => {
            let token = words.get("token", "").parse::<i64>().ok();
            let request = UpdateScheduleRequest {
                schedule_id: schedule_id.into(),
                schedule: Some(definition(words)),
                conflict_token: token.map(|token| token.to_be_bytes().to_vec()).unwrap_or_default().into(),
                request_id,
                ..Default::default()
            };
            Kind::Update(Update { namespace, request: Some(request) })
        }
        "delete" => Kind::Delete(Delete { namespace, schedule_id: schedule_id.into(), id: uuid(script, schedule_id) }),
        "suspend" => {
            Kind::Suspend(Suspend { namespace, schedule_id: schedule_id.into(), taken_until: script.harness.now })
        }
        "resume" => Kind::Resume(Resume { namespace, schedule_id: schedule_id.into() }),
        change => {
            let patch = Some(patch(change, words, script.harness.now));
            let request =
                PatchScheduleRequest { schedule_id: schedule_id.into(), patch, request_id, ..Default::default() };
            Kind::Patch(Patch { namespace, request: Some(request) })
        }
    };
    script.propose(OpKind::Schedule(Op { kind: Some(kind) }));
    true
}

fn policy(words: &Words<'_>) -> i32 {
    let name = format!("SCHEDULE_OVERLAP_POLICY_{}", words.get("policy", "UNSPECIFIED"));
    ScheduleOverlapPolicy::from_str_name(&name).expect("a policy") as i32
}

fn definition(words: &Words<'_>) -> Definition {
    let time = |key| words.has(key).then(|| duration(seconds(words.get(key, ""))));
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: words.get("wf", "w").into(),
        workflow_type: Some(WorkflowType { name: "T".into() }),
        task_queue: Some(TaskQueue { name: words.get("queue", "q").into(), ..Default::default() }),
        workflow_run_timeout: time("run-timeout"),
        input: Some(Payloads { payloads: vec![Payload { data: "1".into(), ..Default::default() }] }),
        ..Default::default()
    };
    let spec = ScheduleSpec {
        interval: Vec::from_iter(time("every").map(|interval| IntervalSpec { interval: Some(interval), phase: None })),
        cron_string: Vec::from_iter(words.has("cron").then(|| words.get("cron", "").replace('_', " "))),
        timezone_name: words.get("zone", "").into(),
        jitter: time("jitter"),
        ..Default::default()
    };
    Definition {
        spec: Some(spec::canonical(&spec).expect("a valid specification")),
        action: Some(ScheduleAction { action: Some(Action::StartWorkflow(workflow)) }),
        policies: Some(SchedulePolicies {
            overlap_policy: policy(words),
            catchup_window: time("window"),
            pause_on_failure: words.has("pause-on-failure"),
            keep_original_workflow_id: words.has("keep-id"),
        }),
        state: Some(ScheduleState {
            notes: words.get("paused", "").into(),
            paused: words.has("paused"),
            limited_actions: words.has("remaining"),
            remaining_actions: words.get("remaining", "0").parse().expect("a number"),
        }),
    }
}

fn patch(change: &str, words: &Words<'_>, now: i64) -> SchedulePatch {
    let at = |key| Some(timestamp(now + seconds(words.get(key, "0s"))));
    let notes = words.pairs.get(2).map(|pair| pair.0).unwrap_or("no reason").to_owned();
    let mut patch = SchedulePatch { pause: words.get("pause", "").into(), ..Default::default() };
    match change {
        "trigger" => {
            let trigger = TriggerImmediatelyRequest { overlap_policy: policy(words), scheduled_time: None };
            patch.trigger_immediately = Some(trigger);
        }
        "backfill" => {
            let (start_time, end_time, overlap_policy) = (at("from"), at("to"), policy(words));
            patch.backfill_request = vec![BackfillRequest { start_time, end_time, overlap_policy }];
        }
        "pause" => patch.pause = notes,
        "unpause" => patch.unpause = notes,
        other => panic!("unknown change {other}"),
    }
    patch
}

/// Returns a schedule's UUID, which the caller of a Delete op has to read first.
fn uuid(script: &Script, schedule_id: &str) -> String {
    let (kv, namespace_id) = (&script.harness.kv, &script.harness.namespace.id);
    let key = tables::schedule_by_id(kv, namespace_id, schedule_id).expect("no fault");
    key.map(|key| tables::id_text(&key.run)).unwrap_or_default()
}

/// Prints the state of a schedule.
fn show(script: &mut Script, schedule_id: &str) {
    let (kv, now) = (&script.harness.kv, script.harness.now);
    let Ok(mut schedule) = Schedule::load(kv, &script.harness.namespace.id, schedule_id) else {
        return script.say("not found");
    };
    let next: Vec<_> = upcoming(kv, &schedule, now, 3, 1_000_000)
        .expect("no fault")
        .into_iter()
        .map(|due| format!("{:+}s", (due - now) as f64 / 1e9))
        .collect();
    let state = schedule.state().clone();
    let row = schedule.row;
    let mut lines = vec![format!(
        "started={} skipped={} missed={} dropped={} waiting={} backfills={} token={} next {}",
        row.action_count,
        row.overlap_skipped,
        row.missed_catchup_window,
        row.buffer_dropped,
        row.waiting.len(),
        row.backfills.len(),
        row.conflict_token,
        if next.is_empty() { "never".to_owned() } else { next.join(" ") }
    )];
    if state.paused || !state.notes.is_empty() || state.limited_actions {
        lines.push(format!("paused={} {:?} remaining={}", state.paused, state.notes, state.remaining_actions));
    }
    for action in row.actions.iter().take(SHOWN_MAX) {
        let status = match action.status() {
            Status::Unspecified => "starting".to_owned(),
            status => format!("{status:?}"),
        };
        let overlapping = if action.overlapping { " overlapping" } else { "" };
        lines.push(format!("{} {} {status}{overlapping}", action.number, action.workflow_id));
    }
    if row.actions.len() > SHOWN_MAX {
        lines.push(format!("and {} more", row.actions.len() - SHOWN_MAX));
    }
    for line in lines {
        script.say(&line);
    }
}

/// Returns an answer as scripts show it.
pub(super) fn answer(answer: &Answer) -> String {
    match &answer.kind {
        Some(answer::Kind::Created(created)) => format!("ok token={}", created.conflict_token),
        None => "ok".to_owned(),
    }
}

/// Returns the name of a message between a schedule and a workflow.
pub(super) fn message(message: &Op) -> String {
    let shown = message.kind.as_ref().map(|kind| format!("{kind:?}")).unwrap_or_default();
    shown.split('(').next().unwrap_or_default().to_owned()
}
