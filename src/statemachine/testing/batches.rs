//! Script operations on batch operations.
//!
//! ```text
//! batch-start b executions=w1,w2                  batch-stop b      batch b      batches (those that are running)
//! batch-advance b total=3 targets=w1,w2           the first turn, with the next targets
//! batch-advance b done=1 failed=2 all turn=0      results of targets; `all`: there are no more; `turn` names an old one
//! ```

use proto::everstep::batch::v1::answer::Kind as AnswerKind;
use proto::everstep::batch::v1::op::Kind;
use proto::everstep::batch::v1::{Advance, Answer, Beginning, Job, Op, Result, Start, Stop, Target};
use proto::temporal::api::batch::v1::BatchOperationSignal;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::start_batch_operation_request::Operation;
use proto::temporal::api::workflowservice::v1::{StartBatchOperationRequest, StopBatchOperationRequest};

use super::script::{Script, Words};
use crate::op::op;
use crate::tables::{self, RunKey, RunningBatch};

/// Runs a script line. Returns false if its verb is not a batch command.
pub(super) fn step(script: &mut Script, verb: &str, words: &Words<'_>) -> bool {
    let job_id = words.pairs.first().map(|pair| pair.0).unwrap_or("b");
    let kind = match verb {
        "batch-start" => start(script, job_id, words),
        "batch-stop" => {
            let request = StopBatchOperationRequest {
                job_id: job_id.into(),
                reason: "enough".into(),
                identity: "operator".into(),
                ..Default::default()
            };
            Kind::Stop(Stop { namespace_id: script.harness.namespace.id.clone(), request: Some(request) })
        }
        "batch-advance" => advance(script, job_id, words),
        "batch" => {
            show(script, job_id);
            return true;
        }
        "batches" => {
            let running = RunningBatch::first(&script.harness.kv, 100).expect("no fault");
            let job = |running: &RunningBatch| tables::batch(&script.harness.kv, running.key).expect("no fault");
            let ids: Vec<_> = running.iter().map(|running| job(running).expect("a job").job_id).collect();
            script.say(&format!("running: {}", if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }));
            return true;
        }
        _ => return false,
    };
    script.propose(op::Kind::Batch(Op { kind: Some(kind) }));
    true
}

fn list<'l>(words: &Words<'l>, key: &str) -> impl Iterator<Item = &'l str> {
    words.get(key, "").split(',').filter(|item| !item.is_empty())
}

fn start(script: &Script, job_id: &str, words: &Words<'_>) -> Kind {
    let execution = |id: &str| WorkflowExecution { workflow_id: id.into(), run_id: String::new() };
    #[expect(deprecated, reason = "clients still send the older field")]
    let request = StartBatchOperationRequest {
        job_id: job_id.into(),
        reason: "medicine".into(),
        executions: list(words, "executions").map(execution).collect(),
        operation: Some(Operation::SignalOperation(BatchOperationSignal { signal: "s".into(), ..Default::default() })),
        ..Default::default()
    };
    Kind::Start(Start {
        namespace: Some(script.harness.namespace.clone()),
        request: Some(request),
        ..Default::default()
    })
}

fn find(script: &Script, job_id: &str) -> Option<(RunKey, Job)> {
    tables::batch_named(&script.harness.kv, &script.harness.namespace.id, job_id).expect("no fault")
}

fn advance(script: &Script, job_id: &str, words: &Words<'_>) -> Kind {
    let job = find(script, job_id).map(|found| found.1).unwrap_or_default();
    let result = |failure: &str| {
        let failure = failure.to_owned();
        move |number: &str| Result { number: number.parse().expect("a number"), failure: failure.clone() }
    };
    let target = |(number, id): (u64, &str)| Target { number, workflow_id: id.into(), ..Default::default() };
    let number = |text: &str| text.parse().expect("a number");
    Kind::Advance(Advance {
        namespace_id: script.harness.namespace.id.clone(),
        job_id: job_id.into(),
        run_id: job.run_id,
        turn: number(words.get("turn", &job.turn.to_string())) as u64,
        beginning: words.has("total").then(|| Beginning { total: number(words.get("total", "")), until: 1 }),
        results: list(words, "done").map(result("")).chain(list(words, "failed").map(result("it said no"))).collect(),
        targets: (job.read + 1..).zip(list(words, "targets")).map(target).collect(),
        position: words.get("position", "").as_bytes().to_vec().into(),
        has_all: words.has("all"),
        error: words.get("error", "").into(),
    })
}

fn show(script: &mut Script, job_id: &str) {
    let Some((key, job)) = find(script, job_id) else { return script.say("no such job") };
    let state = job.state().as_str_name().trim_start_matches("BATCH_OPERATION_STATE_");
    let total = job.beginning.map(|beginning| beginning.total).unwrap_or_default();
    script.say(&format!("{state} total={total} done={} failed={}", job.done, job.failed));
    for target in tables::batch_targets(&script.harness.kv, key).expect("no fault") {
        script.say(&format!("{} {}", target.number, target.workflow_id));
    }
    for failure in &job.failures {
        script.say(&format!("{}: {}", failure.workflow_id, failure.message));
    }
}

/// Returns an answer as scripts show it.
pub(super) fn answer(answer: &Answer) -> String {
    match &answer.kind {
        Some(AnswerKind::Advanced(advanced)) if !advanced.accepted => "ok, but nothing changed".to_owned(),
        _ => "ok".to_owned(),
    }
}
