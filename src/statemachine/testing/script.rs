//! Scripts: each line is an operation, `verb key=value …`, with its answer below it.
//!
//! ```text
//! start wf=w queue=q                       poll-workflow queue=q
//! complete start-timer=t:10s complete      fail-task   sticky=s:5s   force   inline
//! poll-workflow expected    return-task    starts a task for a poll that has not arrived, and takes it back
//! fail-task too-large|as-reset             complete bad-binary=sum
//! define 30    complete memo=k:1000 attributes=1-15:2000    complete continue-as-new=k:1000   (see properties.rs)
//! poll-activity queue=q                    complete-activity   fail-activity final   heartbeat   cancel-activity
//! complete start-child=c:ABANDON signal-external=w2:s cancel-external=c deliver [last]
//! signal wf=w name=s request=r             cancel wf=w   terminate wf=w   tick 10s   history w   ready q   unpolled q
//! update u                                 update-with-start u request=r conflict=2   outcome u
//! complete accept=u respond=u reject=u     complete mute-accept=u (without a command) bad-respond=u (without its meta)
//! delete wf=w   terminate wf=w call=x   again x   again  repeats a call: the one named x, or the last one
//! reset 4 request=r run=1 exclude=signals then=signal:s  pause   unpause   options mask=priority priority=5
//! tick 0s all                              also fires what becomes due meanwhile
//! limit-events 20                          sets the maximum length of a history
//! limit-callbacks 34                       sets the maximum number of a run's callbacks
//! format 1                                 applies the following operations as in a cluster with an older format
//! make-postings 2                          indexes two rows that are older than the index for lists
//! start callbacks=http://a,http://b conflict=2 attach-request attach-callbacks   callbacks w   settle 1 ok   settle 2 retry
//! ```

use std::collections::BTreeMap;

use proto::temporal::api::common::v1::{Priority, RetryPolicy, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::WorkflowTaskFailedCause;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{ApplicationFailureInfo, Failure};
use proto::temporal::api::taskqueue::v1::{StickyExecutionAttributes, TaskQueue};
use proto::temporal::api::workflow::v1::OnConflictOptions;
use proto::temporal::api::workflowservice::v1::*;

use super::commands::command;
use super::harness::Mode;
use super::{
    Harness, batches, callbacks, changes, deployments, failures, fold, namespaces, nexus, postings, print, properties,
    schedules, standalone, updates,
};
use crate::deployment::version::queue_name;
use crate::limits::Limits;
use crate::op::op::Kind;
use crate::op::{Answer, TaskRef, answer};
use crate::tables::DeadlineKey;
use crate::time::{SECOND, duration};
use crate::{Format, Outcome, TaskType, op};

/// A running script.
pub struct Script {
    pub(super) harness: Harness,
    workflow_task: Option<TaskRef>,
    pub(super) activity_task: Option<TaskRef>,
    pub(super) kept_task: Option<TaskRef>,
    pub(super) dispatched: Option<TaskRef>,
    output: String,
    pub(super) last: namespaces::Last,
    /// Proposals that `again` can repeat, by the name given with `call=`.
    calls: BTreeMap<String, op::Proposal>,
}

/// The words of a line after the verb: plain words and `key=value` pairs, in order.
pub(super) struct Words<'l> {
    pub(super) pairs: Vec<(&'l str, &'l str)>,
    by_key: BTreeMap<&'l str, &'l str>,
}

impl<'l> Words<'l> {
    fn new(line: &'l str) -> Self {
        let pairs: Vec<_> =
            line.split_whitespace().skip(1).map(|word| word.split_once('=').unwrap_or((word, ""))).collect();
        Self { by_key: pairs.iter().copied().collect(), pairs }
    }

    pub(super) fn get(&self, key: &str, default: &'l str) -> &'l str {
        self.by_key.get(key).copied().unwrap_or(default)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.by_key.contains_key(key)
    }
}

pub(super) fn seconds(text: &str) -> i64 {
    let number: f64 = text.trim_start_matches('+').trim_end_matches('s').parse().expect("a number of seconds");
    (number * SECOND as f64) as i64
}

fn format_named(words: &Words<'_>) -> Format {
    let number = words.pairs.first().and_then(|(number, _)| number.parse().ok()).expect("a number");
    Format::from_number(number).expect("a format")
}

/// Runs a script and returns it with its answers.
pub fn run(text: &str, mode: Mode) -> String {
    run_in(Harness::new(mode), text, |_| {})
}

/// Runs a script on an existing harness, and calls `after_line` after every line.
pub fn run_in(harness: Harness, text: &str, mut after_line: impl FnMut(&Harness)) -> String {
    let mut script = Script {
        harness,
        workflow_task: None,
        activity_task: None,
        kept_task: None,
        dispatched: None,
        last: Default::default(),
        calls: BTreeMap::new(),
        output: String::new(),
    };
    for line in text.lines().filter(|line| !line.starts_with("  ")) {
        script.output.push_str(line);
        script.output.push('\n');
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        script.step(line);
        fold::check(&script.harness.kv).unwrap_or_else(|wrong| panic!("{line}: {wrong}"));
        postings::check_harness(&script.harness).unwrap_or_else(|wrong| panic!("{line}: {wrong}"));
        script.harness.end_of_line();
        after_line(&script.harness);
    }
    script.output
}

impl Script {
    fn step(&mut self, line: &str) {
        let words = Words::new(line);
        match line.split_whitespace().next().unwrap_or_default() {
            "start" => self.start(&words),
            "signal" => self.signal(&words),
            "signal-with-start" => self.signal_with_start(&words),
            "cancel" => self.cancel(&words),
            "terminate" => self.terminate(&words),
            "poll-workflow" => self.poll(TaskType::Workflow, &words),
            "poll-activity" => self.poll(TaskType::Activity, &words),
            "complete" => self.complete(&words),
            "return-task" => drop(self.propose(Kind::ReturnTask(op::ReturnTask { task: self.workflow_task.clone() }))),
            "fail-task" => self.fail_task(&words),
            "complete-activity" => self.complete_activity(&words),
            "fail-activity" => self.fail_activity(&words),
            "cancel-activity" => self.cancel_activity(),
            "heartbeat" => self.heartbeat(),
            "tick" => self.tick(&words),
            "update" => updates::admit(self, &words),
            "update-with-start" => updates::with_start(self, &words),
            "outcome" => updates::outcome(self, &words),
            "delete" => changes::delete(self, &words),
            "reset" => changes::reset(self, &words),
            "pause" => changes::pause(self, &words),
            "unpause" => changes::unpause(self, &words),
            "options" => changes::options(self, &words),
            "nexus" => nexus::step(self, &words),
            "callbacks" => callbacks::show(self, &words),
            "settle" => callbacks::settle(self, &words),
            "define" => properties::define(self, &words),
            "history" => self.history(words.pairs.first().map(|pair| pair.0).unwrap_or("w")),
            "ready" => self.ready(&words),
            "unpolled" => self.unpolled(&words),
            "deliver" => self.deliver(&words),
            "again" => self.again(&words),
            "make-postings" => {
                let max = words.pairs[0].0.parse().expect("a number");
                self.propose(Kind::MakePostings(op::MakePostings { max }));
            }
            "format" => self.harness.format = format_named(&words),
            "limit-events" => {
                let history_events = words.pairs[0].0.parse().expect("a number");
                self.harness.limits = Some(Limits { history_events, ..Default::default() });
            }
            "limit-callbacks" => {
                let callbacks = words.pairs[0].0.parse().expect("a number");
                self.harness.limits = Some(Limits { callbacks, ..Default::default() });
            }
            verb if namespaces::step(self, verb, &words) => {}
            verb if schedules::step(self, verb, &words) => {}
            verb if failures::step(self, verb, &words) => {}
            verb if super::places::step(self, verb, &words) => {}
            verb if super::archive::step(self, verb, &words) => {}
            verb if super::troubles::step(self, verb, &words) => {}
            verb if batches::step(self, verb, &words) => {}
            verb if standalone::step(self, verb, &words) => {}
            verb if deployments::step(self, verb, &words) => {}
            verb => panic!("unknown verb {verb}"),
        }
        if words.has("call") {
            let proposal = self.harness.log.last().expect("an operation").clone();
            self.calls.insert(words.get("call", "").to_owned(), proposal);
        }
    }

    /// Returns the length of the output so far, to create ids that no other line uses.
    pub(super) fn said(&self) -> usize {
        self.output.len()
    }

    pub(super) fn say(&mut self, text: &str) {
        self.output.push_str("  ");
        self.output.push_str(text);
        self.output.push('\n');
    }

    pub(super) fn propose(&mut self, kind: Kind) -> Answer {
        let (mut outcome, mut entries) = (self.harness.propose(kind.clone()), 1);
        while outcome.answer.repeat {
            (outcome, entries) = (self.harness.propose(kind.clone()), entries + 1);
        }
        if entries > 1 {
            self.say("in several entries:");
        }
        self.say_outcome(&outcome);
        outcome.answer
    }

    /// Proposes an applied op again under the same op id, as a node does when it retries at the next leader.
    fn again(&mut self, words: &Words<'_>) {
        let call = match words.pairs.first() {
            Some((name, _)) => self.calls[*name].clone(),
            None => self.harness.log.last().expect("an operation before").clone(),
        };
        let kind = call.op.clone().and_then(|op| op.kind).expect("an operation");
        let proposal = op::Proposal { op_id: call.op_id, ..self.harness.proposal(kind) };
        let outcome = self.harness.commit(&proposal);
        self.say_outcome(&outcome);
    }

    fn say_outcome(&mut self, outcome: &Outcome) {
        let now = self.harness.now;
        let effects = print::effects(&outcome.effects, now);
        let said = print::answer(&outcome.answer);
        self.say(&if effects.is_empty() { said } else { format!("{said}; {effects}") });
    }

    pub(super) fn execution(words: &Words<'_>) -> Option<WorkflowExecution> {
        Some(WorkflowExecution { workflow_id: words.get("wf", "w").into(), run_id: String::new() })
    }

    fn start(&mut self, words: &Words<'_>) {
        let request = Some(self.start_request(words));
        let namespace = Some(self.harness.namespace.clone());
        let answer = self.propose(Kind::StartWorkflow(op::StartWorkflow { namespace, request }));
        if let Some(answer::Kind::StartWorkflow(start)) = answer.kind
            && let Some(eager) = start.eager_task
        {
            self.workflow_task = eager.task;
        }
    }

    pub(super) fn start_request(&self, words: &Words<'_>) -> StartWorkflowExecutionRequest {
        let timeout = |key| words.has(key).then(|| duration(seconds(words.get(key, ""))));
        let retry = words.has("attempts").then(|| RetryPolicy {
            initial_interval: Some(duration(seconds(words.get("interval", "1s")))),
            backoff_coefficient: 2.0,
            maximum_interval: Some(duration(100 * SECOND)),
            maximum_attempts: words.get("attempts", "").parse().expect("a number"),
            ..Default::default()
        });
        StartWorkflowExecutionRequest {
            workflow_id: words.get("wf", "w").into(),
            workflow_type: Some(WorkflowType { name: words.get("type", "T").into() }),
            task_queue: Some(TaskQueue { name: words.get("queue", "q").into(), ..Default::default() }),
            request_id: words.get("request", &format!("start-{}", self.output.len())).into(),
            workflow_run_timeout: timeout("run-timeout"),
            workflow_execution_timeout: timeout("execution-timeout"),
            workflow_task_timeout: timeout("task-timeout"),
            workflow_start_delay: timeout("delay"),
            cron_schedule: words.get("cron", "").replace('_', " "),
            priority: words
                .has("key")
                .then(|| Priority { fairness_key: words.get("key", "").into(), ..Default::default() }),
            retry_policy: retry,
            workflow_id_reuse_policy: words.get("reuse", "1").parse().expect("a number"),
            workflow_id_conflict_policy: words.get("conflict", "1").parse().expect("a number"),
            request_eager_execution: words.has("eager"),
            eager_worker_deployment_options: deployments::worker(words),
            versioning_override: deployments::versioning_override(words),
            completion_callbacks: callbacks::sent(words),
            on_conflict_options: words.pairs.iter().any(|(key, _)| key.starts_with("attach-")).then(|| {
                OnConflictOptions {
                    attach_links: words.has("attach-links"),
                    attach_request_id: words.has("attach-request"),
                    attach_completion_callbacks: words.has("attach-callbacks"),
                }
            }),
            ..Default::default()
        }
    }

    fn signal(&mut self, words: &Words<'_>) {
        let request = SignalWorkflowExecutionRequest {
            workflow_execution: Self::execution(words),
            signal_name: words.get("name", "s").into(),
            request_id: words.get("request", &format!("signal-{}", self.output.len())).into(),
            ..Default::default()
        };
        let namespace = Some(self.harness.namespace.clone());
        self.propose(Kind::SignalWorkflow(op::SignalWorkflow { namespace, request: Some(request) }));
    }

    fn signal_with_start(&mut self, words: &Words<'_>) {
        let request = SignalWithStartWorkflowExecutionRequest {
            workflow_id: words.get("wf", "w").into(),
            workflow_type: Some(WorkflowType { name: "T".into() }),
            task_queue: Some(TaskQueue { name: words.get("queue", "q").into(), ..Default::default() }),
            signal_name: words.get("name", "s").into(),
            request_id: words.get("request", &format!("both-{}", self.output.len())).into(),
            ..Default::default()
        };
        let namespace = Some(self.harness.namespace.clone());
        self.propose(Kind::SignalWithStart(op::SignalWithStart {
            namespace,
            request: Some(request),
            ..Default::default()
        }));
    }

    fn cancel(&mut self, words: &Words<'_>) {
        let request =
            RequestCancelWorkflowExecutionRequest { workflow_execution: Self::execution(words), ..Default::default() };
        let namespace = Some(self.harness.namespace.clone());
        self.propose(Kind::RequestCancelWorkflow(op::RequestCancelWorkflow { namespace, request: Some(request) }));
    }

    fn terminate(&mut self, words: &Words<'_>) {
        let request =
            TerminateWorkflowExecutionRequest { workflow_execution: Self::execution(words), ..Default::default() };
        let namespace = Some(self.harness.namespace.clone());
        self.propose(Kind::TerminateWorkflow(op::TerminateWorkflow { namespace, request: Some(request) }));
    }

    fn poll(&mut self, task_type: TaskType, words: &Words<'_>) {
        let queue = queue_name(words.get("queue", "q"), deployments::named(words, "version").as_ref());
        let poller = op::Poller {
            identity: words.get("worker", "A").into(),
            deployment: deployments::worker(words),
            is_expected: words.has("expected"),
            worker: super::troubles::worker(words),
            ..Default::default()
        };
        let answer = self.harness.poll_as(task_type, &queue, poller);
        let Some(answer) = answer else { return self.say("nothing") };
        self.say(&print::answer(&answer));
        match answer.kind {
            Some(answer::Kind::WorkflowTaskStarted(started)) => self.workflow_task = started.task,
            Some(answer::Kind::ActivityTaskStarted(started)) => self.activity_task = started.task,
            _ => {}
        }
    }

    fn ready(&mut self, words: &Words<'_>) {
        let queue = words.pairs.first().map(|pair| pair.0).unwrap_or("q");
        let found = [TaskType::Workflow, TaskType::Activity]
            .into_iter()
            .filter_map(|kind| self.harness.ready(kind, queue).map(|task| format!("{kind:?} attempt={}", task.attempt)))
            .collect::<Vec<_>>();
        self.say(&if found.is_empty() { "nothing".to_owned() } else { found.join(", ") });
    }

    /// Reports that no worker polls this sticky queue, as the leader does.
    fn unpolled(&mut self, words: &Words<'_>) {
        let task = self.harness.ready(TaskType::Workflow, words.pairs[0].0);
        self.propose(Kind::UnqueueTask(op::UnqueueTask { task }));
    }

    fn complete(&mut self, words: &Words<'_>) {
        let sticky = words.by_key.get("sticky").and_then(|text| text.split_once(':'));
        #[expect(deprecated, reason = "older SDKs send checksums")]
        let request = RespondWorkflowTaskCompletedRequest {
            commands: words.pairs.iter().filter_map(|(key, value)| command(key, value)).collect(),
            messages: words.pairs.iter().filter_map(|(key, value)| updates::message(key, value)).collect(),
            identity: "A".into(),
            deployment_options: deployments::worker(words),
            versioning_behavior: deployments::behavior(words) as i32,
            binary_checksum: words.get("bad-binary", "").into(),
            force_create_new_workflow_task: words.has("force"),
            return_new_workflow_task: words.has("inline"),
            sticky_attributes: sticky.map(|(queue, timeout)| StickyExecutionAttributes {
                worker_task_queue: Some(TaskQueue { name: queue.into(), ..Default::default() }),
                schedule_to_start_timeout: Some(duration(seconds(timeout))),
            }),
            ..Default::default()
        };
        let answer = self.propose(Kind::CompleteWorkflowTask(op::CompleteWorkflowTask {
            nexus_endpoints: nexus::endpoints(),
            bad_binary: words.has("bad-binary"),
            other_namespaces: Vec::new(),
            worker: super::troubles::worker(words),
            namespace: Some(self.harness.namespace.clone()),
            task: self.workflow_task.clone(),
            request: Some(request),
        }));
        if let Some(answer::Kind::CompleteWorkflowTask(done)) = answer.kind {
            if let Some(task) = done.new_task {
                self.workflow_task = task.task;
            }
            if let Some(activity) = done.activities.into_iter().next() {
                self.activity_task = activity.task;
            }
        }
    }

    fn fail_task(&mut self, words: &Words<'_>) {
        let cause = match words.pairs.first() {
            Some(("too-large", _)) => WorkflowTaskFailedCause::GrpcMessageTooLarge,
            Some(("as-reset", _)) => WorkflowTaskFailedCause::ResetWorkflow,
            _ => WorkflowTaskFailedCause::WorkflowWorkerUnhandledFailure,
        };
        let request = RespondWorkflowTaskFailedRequest {
            cause: cause as i32,
            identity: words.get("worker", "A").into(),
            ..Default::default()
        };
        self.propose(Kind::FailWorkflowTask(op::FailWorkflowTask {
            namespace: Some(self.harness.namespace.clone()),
            task: self.workflow_task.clone(),
            request: Some(request),
        }));
    }

    fn complete_activity(&mut self, words: &Words<'_>) {
        let mut task = self.activity_task.clone();
        if words.has("id") {
            let run = self.harness.run(words.get("wf", "w")).expect("a run");
            task = Some(TaskRef {
                namespace_id: run.row.namespace_id,
                workflow_id: run.row.workflow_id,
                run_id: run.row.run_id,
                task_type: TaskType::Activity as i32,
                activity_id: words.get("id", "").into(),
                ..Default::default()
            });
        }
        self.propose(Kind::CompleteActivity(op::CompleteActivity { task, identity: "A".into(), ..Default::default() }));
    }

    fn fail_activity(&mut self, words: &Words<'_>) {
        let failure = Failure {
            message: "broken".into(),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
                non_retryable: words.has("final"),
                ..Default::default()
            })),
            ..Default::default()
        };
        self.propose(Kind::FailActivity(op::FailActivity {
            task: self.activity_task.clone(),
            failure: Some(failure),
            identity: "A".into(),
            ..Default::default()
        }));
    }

    fn cancel_activity(&mut self) {
        let task = self.activity_task.clone();
        self.propose(Kind::CancelActivity(op::CancelActivity { task, identity: "A".into(), ..Default::default() }));
    }

    fn heartbeat(&mut self) {
        let task = self.activity_task.clone();
        self.propose(Kind::HeartbeatActivity(op::HeartbeatActivity {
            task,
            identity: "A".into(),
            ..Default::default()
        }));
    }

    fn tick(&mut self, words: &Words<'_>) {
        let by = words.pairs.first().map(|pair| pair.0).unwrap_or("0s");
        self.harness.now += seconds(by);
        let now = self.harness.now;
        let mut effects = self.harness.tick();
        while words.has("all") && !DeadlineKey::due(&self.harness.kv, now, 1).expect("no fault").is_empty() {
            effects.extend(self.harness.tick());
        }
        let said = print::effects(&effects, now);
        self.say(if said.is_empty() { "nothing due" } else { &said });
    }

    /// Delivers all messages of the outbox to their workflows, including those that result from them.
    fn deliver(&mut self, words: &Words<'_>) {
        let now = self.harness.now;
        let mut any = false;
        while let Some((op, outcome)) = self.harness.deliver(words.has("last")) {
            any = true;
            let effects = print::effects(&outcome.effects, now);
            let said = format!("{}: {}", print::message(&op), print::answer(&outcome.answer));
            if !words.has("quietly") {
                self.say(&if effects.is_empty() { said } else { format!("{said}; {effects}") });
            }
            if words.has("one") || matches!(outcome.answer.kind, Some(answer::Kind::Reject(_))) {
                break;
            }
        }
        if !any {
            self.say("nothing");
        }
    }

    fn history(&mut self, workflow_id: &str) {
        for event in self.harness.history(workflow_id) {
            self.say(&print::event(&event));
        }
    }
}
