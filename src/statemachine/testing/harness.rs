//! The state machine under test, with a clock that only moves when a test moves it.

use super::failures;
use super::leader_state::LeaderState;
use crate::limits::Limits;
use crate::op::op::Kind;
use crate::op::{
    AckOutbox, Answer, Deliver, NamespaceMetadata, Op, Poller, Proposal, StartTask, TaskRef, TimeAndSeed, answer,
};
use crate::tables::DeadlineKey;
use crate::time::DAY;
use crate::{Effect, Fault, Format, MemoryKv, Outcome, TaskType, Txn, apply, tables};

/// 2026-01-01T00:00:00Z.
pub const START: i64 = 1_767_225_600 * crate::time::SECOND;

/// A disturbance that a script runs under. The script's output must be the same in every mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// No disturbance: the leader learns of its work from effects alone.
    #[default]
    Plain,
    /// Every op is in the log twice.
    Doubled,
    /// Half of the effects are lost. The leader reads its tables again before it acts.
    Forgetful,
    /// After every line the state is written to bytes and read again, and the leader starts from the tables.
    Reopened,
    /// Every op also runs on the child of a split.
    Split,
}

impl Mode {
    pub const ALL: [Self; 5] = [Self::Plain, Self::Split, Self::Doubled, Self::Forgetful, Self::Reopened];
}

#[derive(Debug)]
pub struct Harness {
    pub mode: Mode,
    /// The leader's state in memory, which it builds from effects.
    known: LeaderState,
    /// All proposals, in order.
    pub log: Vec<Proposal>,
    pub kv: MemoryKv,
    pub replica: MemoryKv,
    pub now: i64,
    /// Format of new proposals.
    pub format: Format,
    /// Limits of new proposals; `None` means the defaults.
    pub limits: Option<Limits>,
    pub namespace: NamespaceMetadata,
    /// Id of a workflow or other subject on which every log entry fails, to test quarantine.
    pub poison: Option<String>,
    proposals: u64,
}

impl Default for Harness {
    fn default() -> Self {
        Self {
            mode: Mode::default(),
            known: LeaderState::default(),
            log: Vec::new(),
            kv: MemoryKv::default(),
            replica: MemoryKv::default(),
            now: START,
            format: Format::NEWEST,
            limits: None,
            namespace: NamespaceMetadata {
                id: "aaaaaaaa-0000-4000-8000-000000000001".into(),
                name: "default".into(),
                retention: DAY,
                ..Default::default()
            },
            poison: None,
            proposals: 0,
        }
    }
}

/// Applies a proposal to a store and writes the changes.
pub fn apply_to(kv: &mut MemoryKv, proposal: &Proposal) -> Result<Outcome, Fault> {
    let mut txn = Txn::new(kv);
    let outcome = apply(&mut txn, proposal)?;
    let writes = txn.into_writes();
    kv.write(writes);
    Ok(outcome)
}

impl Harness {
    pub fn new(mode: Mode) -> Self {
        Self { mode, ..Self::default() }
    }

    /// Creates a proposal for an operation, with the current time, a new seed and a new op id.
    pub fn proposal(&mut self, kind: Kind) -> Proposal {
        self.proposals += 1;
        let mut seed = [0u8; 16];
        seed[8..].copy_from_slice(&self.proposals.to_be_bytes());
        Proposal {
            time_and_seed: Some(TimeAndSeed { now: self.now, seed: seed.to_vec().into() }),
            op: Some(Op { kind: Some(kind) }),
            op_id: self.proposals.to_be_bytes().to_vec().into(),
            limits: self.limits.as_ref().map(Limits::to_proposal),
            format: self.format.number(),
            ..Default::default()
        }
    }

    /// Applies an operation on both replicas. Then applies it again, and checks that the answer is the same and nothing
    /// changes.
    pub fn propose(&mut self, kind: Kind) -> Outcome {
        let mut proposal = self.proposal(kind);
        let index = self.log.len() as u64 + 1;
        proposal.refusal = self.poison.as_ref().and_then(|id| failures::refusal(&self.kv, &proposal, index, id));
        let outcome = self.commit(&proposal);
        if outcome.answer.entry_refused || outcome.answer.repeat {
            return outcome;
        }
        let before = without_bookkeeping(&self.kv);
        let mut again = self.kv.clone();
        let second = apply_to(&mut again, &proposal).expect("no fault");
        if !continues_work(&proposal) {
            assert_eq!(without_bookkeeping(&again), before, "the second delivery changes nothing: {proposal:?}");
            assert!(has_no_reader(&proposal) || second.answer == outcome.answer, "{proposal:?} is answered {second:?}");
            if self.mode == Mode::Doubled {
                self.commit(&proposal);
            }
        }
        outcome
    }

    /// Adds a proposal to the log. Both replicas apply it, and the leader receives its effects.
    pub(super) fn commit(&mut self, proposal: &Proposal) -> Outcome {
        let outcome = apply_to(&mut self.kv, proposal).expect("no fault");
        if self.mode == Mode::Split && self.format.has(crate::Rule::Splits) {
            super::splits::check(&self.replica, proposal, &self.kv);
        }
        let same = apply_to(&mut self.replica, proposal).expect("no fault");
        assert_eq!(outcome, same, "replicas answer alike");
        assert_eq!(self.kv, self.replica, "replicas hold the same bytes");
        super::places::check(&self.kv);
        self.log.push(proposal.clone());
        for (at, effect) in outcome.effects.iter().enumerate() {
            let lost = self.mode == Mode::Forgetful && (self.proposals ^ at as u64).is_multiple_of(2);
            if !lost {
                self.known.absorb(effect);
            }
        }
        outcome
    }

    /// Called after each line of a script.
    pub fn end_of_line(&mut self) {
        if self.mode == Mode::Reopened {
            self.kv = MemoryKv::from_dump(&self.kv.dump());
            assert_eq!(self.kv, self.replica, "what was written is read again");
            self.recover();
        }
    }

    fn recover(&mut self) {
        self.known = LeaderState::recovered(&self.kv).expect("no fault");
    }

    /// Returns the leader's in-memory state, rereading it from the tables if effects may have been lost.
    fn known(&mut self) -> &mut LeaderState {
        if self.mode == Mode::Forgetful {
            self.recover();
        }
        &mut self.known
    }

    /// Returns the first ready task of a queue. Checks that the leader knows all ready tasks in the table.
    pub fn ready(&mut self, task_type: TaskType, queue: &str) -> Option<TaskRef> {
        let key = crate::QueueKey { namespace_id: self.namespace.id.clone(), task_type, name: queue.to_owned() };
        let page = tables::ReadyKey::page(&self.kv, &key, usize::MAX / 4).expect("no fault");
        let stored: Vec<TaskRef> = page.into_iter().map(|(key, row)| key.to_task(&row)).collect();
        let known = self.known().tasks(task_type);
        for task in &stored {
            assert!(known.values().any(|known| known == task), "the leader does not know {task:?}");
        }
        stored.into_iter().next()
    }

    /// Hands the first ready task of a queue to a worker.
    pub fn poll(&mut self, task_type: TaskType, queue: &str, worker: &str) -> Option<Answer> {
        self.poll_as(task_type, queue, Poller { identity: worker.into(), ..Default::default() })
    }

    /// Like [`Self::poll`], for any poller.
    pub(super) fn poll_as(&mut self, task_type: TaskType, queue: &str, poller: Poller) -> Option<Answer> {
        let task = super::places::dispatch(self, task_type, queue)?;
        let request_id = format!("poll-{}", self.proposals);
        let poller = Poller { request_id, ..poller };
        let kind = Kind::StartTask(StartTask { task: Some(task), poller: Some(poller) });
        Some(self.propose(kind).answer)
    }

    /// Handles all due deadlines. Checks that the leader knows when the first deadline is due.
    pub fn tick(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        loop {
            let first = DeadlineKey::first(&self.kv).expect("no fault").map(|key| key.due);
            let alarm = self.known().alarm;
            let wakes = first.is_none_or(|due| alarm.is_some_and(|alarm| alarm <= due));
            assert!(wakes, "something is due at {first:?}, and the alarm is set for {alarm:?}");
            let outcome = self.propose(Kind::Tick(crate::op::Tick { max: 16 }));
            self.known.alarm = DeadlineKey::first(&self.kv).expect("no fault").map(|key| key.due);
            effects.extend(outcome.effects);
            match outcome.answer.kind {
                Some(answer::Kind::Tick(tick)) if tick.more => {}
                _ => return effects,
            }
        }
    }

    /// Delivers the outbox's first or last message within the same store. Then delivers it again, as if the answer had
    /// been lost, checks that nothing changes, and acknowledges the message.
    pub fn deliver(&mut self, last: bool) -> Option<(Op, Outcome)> {
        let mut waiting = tables::outbox_after(&self.kv, 0, usize::MAX).expect("no fault");
        let ids: Vec<u64> = waiting.iter().map(|row| row.id).collect();
        let outbox = &mut self.known().outbox;
        outbox.retain(|id| ids.contains(id));
        assert!(outbox.iter().eq(&ids), "the leader knows of every message: {outbox:?}, and there are {ids:?}");
        let row = if last { waiting.pop()? } else { waiting.into_iter().next()? };
        let floor = tables::outbox_floor(&self.kv).expect("no fault");
        let sent = tables::shard_time(&self.kv).expect("no fault");
        let deliver = Deliver { from_shard: 1, id: row.id, floor, op: row.op.clone(), sent, later: Vec::new() };
        let outcome = self.propose(Kind::Deliver(deliver.clone()));
        if outcome.answer.entry_refused {
            self.propose(Kind::Deliver(deliver.clone()));
        }
        let before = self.kv.clone();
        self.propose(Kind::Deliver(deliver.clone()));
        assert_eq!(self.kv, before, "the second delivery changes nothing");
        self.propose(Kind::AckOutbox(AckOutbox { ids: vec![row.id] }));
        let op = proto::Message::decode(row.op).expect("an op");
        Some((op, outcome))
    }

    pub fn run(&self, workflow_id: &str) -> Option<crate::workflow::Run> {
        crate::workflow::run::find(&self.kv, &self.namespace.id, workflow_id, "").expect("no fault")
    }

    /// Returns the id of the n-th run of a workflow id, from 1, by start time.
    pub fn nth_run(&self, workflow_id: &str, number: usize) -> String {
        use proto::Message;
        let is_run = |key: &[u8]| key.get(2) == Some(&(tables::Table::Run as u8)) && key[..2] != [0xff, 0xff];
        let rows = self.kv.rows.iter().filter(|(key, _)| is_run(key));
        let runs = rows.map(|(_, value)| crate::state::Run::decode(value.as_slice()).expect("a run row"));
        let mut runs: Vec<_> = runs.filter(|row| row.workflow_id == workflow_id).collect();
        runs.sort_by_key(|row| row.start_time);
        runs[number - 1].run_id.clone()
    }

    /// Returns all events of the latest run of a workflow id.
    pub fn history(&self, workflow_id: &str) -> Vec<proto::temporal::api::history::v1::HistoryEvent> {
        let Some(run) = self.run(workflow_id) else { return Vec::new() };
        tables::read_batches(&self.kv, run.key, 1, i64::MAX, usize::MAX)
            .expect("no fault")
            .iter()
            .flat_map(|batch| batch.events().expect("no fault"))
            .collect()
    }
}

/// Returns whether an operation does the next part of some work each time it is applied.
fn continues_work(proposal: &Proposal) -> bool {
    let kind = proposal.op.as_ref().and_then(|op| op.kind.as_ref());
    matches!(kind, Some(Kind::Tick(_) | Kind::DropNamespace(_) | Kind::MakePostings(_)))
}

/// Returns whether a retry of the op may get a different answer: nobody reads the answers to these leader ops, and a
/// deleted run can't be found again.
fn has_no_reader(proposal: &Proposal) -> bool {
    let kind = proposal.op.as_ref().and_then(|op| op.kind.as_ref());
    matches!(
        kind,
        Some(
            Kind::UnqueueTask(_)
                | Kind::ReturnTask(_)
                | Kind::ChangeRetention(_)
                | Kind::DeleteWorkflow(_)
                | Kind::JudgeWorker(_)
        )
    )
}

/// Returns a copy of the store without the runs' recent ops and state transition counts.
fn without_bookkeeping(kv: &MemoryKv) -> MemoryKv {
    use proto::Message;
    let mut kv = kv.clone();
    for (key, value) in &mut kv.rows {
        if key.get(2) == Some(&(tables::Table::Run as u8)) {
            let mut row = crate::state::Run::decode(value.as_slice()).expect("a run row");
            row.recent_ops.clear();
            row.state_transitions = 0;
            *value = row.encode_to_vec();
        }
    }
    kv
}
