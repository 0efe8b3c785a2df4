//! Steps that a shard's leader takes by itself. Their ops come from the rows, not from a client.

use proto::everstep::batch::v1 as batch;
use proto::everstep::quarantine::v1::Release;
use statemachine::Rule;
use statemachine::op::deliver::Later;
use statemachine::op::op::Kind;
use statemachine::op::{
    AckOutbox, ChangeRetention, Deliver, DropNamespace, MakePostings, Poller, Resync, ReturnTask, SettleCallback,
    StartTask, TaskRef, Tick, UnqueueTask, answer,
};
use statemachine::quarantine::{Subject, SubjectKind};
use statemachine::state::ReadyTask;
use statemachine::tables::{self, DeadlineKey, ReadyKey, RunKey, Table};
use statemachine::testing::harness::START;
use statemachine::time::{DAY, HOUR, MINUTE, SECOND, TIMEOUT_MAX};
use statemachine::time_zones::examples;

use super::world::World;
use super::{deployments, known};
use crate::input::{Choices, text};

/// Upper bound of the simulated clock, which stays within a plausible cluster lifetime.
const END: i64 = START + 30 * 365 * DAY;

/// Advances the clock, usually to the next deadline, and processes some of the due deadlines.
pub fn tick(world: &mut World, choices: &mut Choices<'_>) {
    let due = DeadlineKey::first(&world.data.kv).expect("no fault").map(|key| key.due).filter(|due| *due < END);
    world.now = match due {
        Some(due) if !choices.one_in(3) => due.max(world.now),
        _ => END.min(world.now + choices.of(&[SECOND, 11 * SECOND, 31 * MINUTE, 25 * HOUR, 400 * DAY])),
    };
    world.propose(Kind::Tick(Tick { max: choices.of(&[16, 1, 256]) }));
}

/// Delivers some messages, in any order. An acknowledgement may be lost.
pub fn deliver(world: &mut World, choices: &mut Choices<'_>) {
    for _ in 0..choices.of(&[4, 1, 8]) {
        let kv = &world.data.kv;
        let waiting = tables::outbox_after(kv, 0, 8).expect("no fault");
        let Some(row) = choices.any(&waiting) else { return };
        let (floor, sent) = (tables::outbox_floor(kv).expect("no fault"), tables::shard_time(kv).expect("no fault"));
        let later = waiting.iter().filter(|other| other.id > row.id && other.workflow_id == row.workflow_id);
        let later = later.map(|other| Later { id: other.id, op: other.op.clone() }).collect();
        let answer =
            world.propose(Kind::Deliver(Deliver { from_shard: 1, id: row.id, floor, op: row.op.clone(), sent, later }));
        if !matches!(answer.kind, Some(answer::Kind::Reject(_))) && !choices.one_in(8) {
            world.propose(Kind::AckOutbox(AckOutbox { ids: vec![row.id] }));
        }
    }
}

/// Returns the tasks that wait for a worker, in all queues.
pub fn ready_tasks(world: &World) -> Vec<TaskRef> {
    let is_ready = |key: &[u8]| matches!(tables::queue_of_key(key), Some(Table::Ready | Table::Lane));
    let task = |(key, value): (&Vec<u8>, &Vec<u8>)| {
        let decoded = ReadyKey::decode(key).expect("the key of a ready task decodes");
        assert!(decoded.encode() == *key, "the key of a ready task decodes to another one");
        decoded.to_task(&<ReadyTask as prost::Message>::decode(value.as_slice()).expect("a stored row decodes"))
    };
    world.data.kv.rows.iter().filter(|(key, _)| is_ready(key)).map(task).collect()
}

pub fn start(world: &mut World, task: &TaskRef) {
    let poller = world.poller().map(|poller| Poller { deployment: deployments::worker_of(task), ..poller });
    world.propose(Kind::StartTask(StartTask { task: Some(task.clone()), poller }));
}

pub fn start_task(world: &mut World, choices: &mut Choices<'_>) {
    if let Some(task) = choices.any(&ready_tasks(world)) {
        start(world, task);
    }
}

/// Takes a task back from a disconnected poller, or from a sticky queue that nobody polls.
pub fn take_task_back(world: &mut World, choices: &mut Choices<'_>) {
    let kind = match choices.one_in(2) {
        true => {
            choices.any(&ready_tasks(world)).map(|task| Kind::UnqueueTask(UnqueueTask { task: Some(task.clone()) }))
        }
        false => choices.any(&world.tokens).map(|task| Kind::ReturnTask(ReturnTask { task: Some(task.clone()) })),
    };
    if let Some(kind) = kind {
        world.propose(kind);
    }
}

pub fn advance_batch(world: &mut World, choices: &mut Choices<'_>) {
    let jobs: Vec<batch::Job> = known::rows(&world.data.kv, Table::Batch, &[0]);
    let Some(job) = choices.any(&jobs).cloned() else { return };
    let key = RunKey::new(&job.namespace_id, &job.job_id, &job.run_id).expect("a stored run id is a UUID");
    let stored = tables::batch_targets(&world.data.kv, key).expect("no fault");
    let failure = choices.of(&[String::new(), format!("a{}", "é".repeat(300))]);
    let result = |target: &batch::Target| batch::Result { number: target.number, failure: failure.clone() };
    let target = |number| batch::Target { number, workflow_id: "a".into(), ..Default::default() };
    let advance = batch::Advance {
        beginning: (job.turn == 0).then_some(batch::Beginning { total: 3, until: world.now }),
        results: stored.iter().take(choices.of(&[9, 1])).map(result).collect(),
        targets: (job.read + 1..).take(if job.has_all { 0 } else { choices.below(3) }).map(target).collect(),
        has_all: !choices.one_in(2),
        error: if choices.one_in(8) { text(choices.bytes()).into_owned() } else { String::new() },
        position: choices.bytes().to_vec().into(),
        namespace_id: job.namespace_id,
        job_id: job.job_id,
        run_id: job.run_id,
        turn: job.turn,
    };
    world.propose(Kind::Batch(batch::Op { kind: Some(batch::op::Kind::Advance(advance)) }));
}

pub fn settle_callback(world: &mut World, choices: &mut Choices<'_>) {
    let kv = &world.data.kv;
    let ready = tables::CallbackKey::page(kv, None, 8, 8).expect("no fault").ready;
    let Some(key) = choices.any(&ready) else { return };
    let row = tables::callback(kv, key.run, key.number).expect("no fault").expect("a ready callback has a row");
    let owner = match row.of_activity {
        true => {
            tables::standalone(kv, key.run).expect("no fault").map(|it| (it.namespace_id, it.activity_id, it.run_id))
        }
        false => tables::run(kv, key.run).expect("no fault").map(|it| (it.namespace_id, it.workflow_id, it.run_id)),
    };
    let (namespace_id, workflow_id, run_id) = owner.expect("a ready callback has an execution");
    world.propose(Kind::SettleCallback(SettleCallback {
        namespace_id,
        workflow_id,
        run_id,
        of_activity: row.of_activity,
        number: key.number,
        attempt: row.attempt,
        delivered: choices.one_in(3),
        retryable: !choices.one_in(3),
        message: text(choices.bytes()).into_owned(),
    }));
}

/// Applies one page of a sweep: a change to all runs of a namespace.
pub fn sweep(world: &mut World, choices: &mut Choices<'_>) {
    let (namespace, max) = (&mut world.namespaces[choices.below(2)], choices.of(&[100, 1]));
    let namespace_id = namespace.id.clone();
    match choices.below(8) {
        7 => drop(world.propose(Kind::DropNamespace(DropNamespace { namespace_id, max, import_epoch: 0 }))),
        4..=6 if world.format.has(Rule::ListIndex) => drop(world.propose(Kind::MakePostings(MakePostings { max }))),
        _ => {
            // The API accepts every retention above a minimum.
            namespace.retention = choices.of(&[HOUR, 30 * DAY, TIMEOUT_MAX, i64::MAX]);
            let op = ChangeRetention {
                namespace_id,
                retention: namespace.retention,
                from: world.cursor.clone(),
                max,
                past: None,
            };
            if let Some(answer::Kind::Sweep(page)) = world.propose(Kind::ChangeRetention(op)).kind {
                world.cursor = page.next;
            }
        }
    }
}

/// Quarantines or releases a subject, starts a resync, in which runs send their unanswered messages again, or changes
/// the rules of a time zone.
pub fn recover(world: &mut World, choices: &mut Choices<'_>) {
    if !world.format.has(Rule::Quarantine) {
        return;
    }
    let quarantined = tables::quarantines(&world.data.kv, None, 8).expect("no fault");
    if choices.one_in(4) {
        world.propose(Kind::Resync(Resync::default()));
    } else if choices.one_in(8) {
        let rule = choices.of(&["AAA-14", "AAA12", "AAA-1BBB,M10.1.0,M4.1.0", "no rule"]);
        world.propose(Kind::TimeZones(examples::op(choices.below(8) as u64, "2026a", &[("Europe/Berlin", rule)])));
    } else if let Some(row) = choices.any(&quarantined).filter(|_| !choices.one_in(4)) {
        world.propose(Kind::Release(Release { subject: row.subject.clone(), discard_messages: choices.one_in(4) }));
    } else {
        let runs = known::runs(world);
        let (kind, namespace_id, id) = match choices.any(&runs).filter(|_| !choices.one_in(3)) {
            Some(run) => (SubjectKind::Workflow, run.namespace_id.clone(), run.workflow_id.clone()),
            None => {
                let kind = choices.of(&[SubjectKind::Schedule, SubjectKind::Activity, SubjectKind::Batch]);
                (kind, world.namespaces[0].id.clone(), "a".into())
            }
        };
        world.refuse_tick(Subject { kind: kind as i32, namespace_id, id });
    }
}
