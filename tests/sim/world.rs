//! The simulated world. Proposals to its shards are the only way to change their state.

use std::collections::VecDeque;
use std::fmt::Write;
use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use statemachine::op::{answer, op::Kind, Answer, NamespaceFacts, Op, Proposal, Reservation, Stamp};
use statemachine::testing::{harness::START, leader_state::LeaderState, print};
use statemachine::{slot_of, Outcome, TaskType, SLOTS};

use crate::digest::Digest;
use crate::invariants::doubled;
use crate::ledger::Ledger;
use crate::shard::Shard;
use crate::workers::Workers;
use crate::{Checked, Random, Settings, Violation};

/// Number of recent calls that may be repeated later.
const RECENT_MAX: usize = 24;

/// A call of a client or a worker. All its attempts have the same id.
#[derive(Debug, Clone)]
pub struct Call {
    pub shard: usize,
    pub op_id: Bytes,
    pub kind: Kind,
}

#[derive(Debug, Clone)]
pub struct World {
    pub settings: Settings,
    pub now: i64,
    pub shards: Vec<Shard>,
    pub leaders: Vec<LeaderState>,
    pub workers: Workers,
    pub ledger: Ledger,
    pub recent: VecDeque<Call>,
    /// Deliveries that may be repeated after their acknowledgement.
    pub stragglers: VecDeque<Call>,
    pub ops: u64,
    pub digest: Digest,
    /// True while the world is winding down: nothing is lost or repeated any more, and no polls wait.
    pub winding_down: bool,
    pub trace: Option<Vec<String>>,
    calls: u64,
}

impl World {
    pub fn new(settings: Settings) -> Self {
        let shards = (0..settings.shards).map(|_| Shard::new(settings.followers)).collect();
        let leaders = vec![LeaderState::default(); settings.shards];
        Self {
            settings,
            now: START,
            shards,
            leaders,
            workers: Workers::default(),
            ledger: Ledger::default(),
            recent: VecDeque::new(),
            stragglers: VecDeque::new(),
            ops: 0,
            digest: Digest::default(),
            winding_down: false,
            trace: None,
            calls: 0,
        }
    }

    pub fn shard_of(&self, namespace_id: &str, workflow_id: &str) -> usize {
        usize::from(slot_of(namespace_id, workflow_id)) * self.settings.shards / usize::from(SLOTS)
    }

    pub fn namespace(&self, random: &mut Random) -> NamespaceFacts {
        self.settings.namespaces[random.index(self.settings.namespaces.len())].clone()
    }

    pub fn workflow_id(&self, random: &mut Random) -> String {
        format!("w{}", random.index(self.settings.workflow_ids))
    }

    pub fn queue(&self, random: &mut Random) -> String {
        format!("q{}", random.index(self.settings.queues))
    }

    /// Returns a new unique name.
    pub fn fresh(&mut self, what: &str) -> String {
        self.calls += 1;
        format!("{what}-{}", self.calls)
    }

    /// Makes a new call to the shard of a workflow.
    pub fn call_workflow(
        &mut self,
        random: &mut Random,
        namespace_id: &str,
        workflow_id: &str,
        kind: Kind,
    ) -> Checked<Answer> {
        let shard = self.shard_of(namespace_id, workflow_id);
        self.call(random, shard, kind)
    }

    /// Makes a new call, and remembers it so that it may be repeated.
    pub fn call(&mut self, random: &mut Random, shard: usize, kind: Kind) -> Checked<Answer> {
        self.calls += 1;
        let call = Call { shard, op_id: self.calls.to_be_bytes().to_vec().into(), kind };
        self.recent.push_back(call.clone());
        if self.recent.len() > RECENT_MAX {
            self.recent.pop_front();
        }
        self.attempt(random, &call)
    }

    /// Makes one attempt of a call.
    pub fn attempt(&mut self, random: &mut Random, call: &Call) -> Checked<Answer> {
        let proposal = Rc::new(self.proposal(random, call));
        let outcome = self.commit(call.shard, proposal.clone())?;
        if !self.winding_down && random.percent(self.settings.doubled) {
            doubled::check(self, call.shard, &proposal, &outcome)?;
        }
        for effect in &outcome.effects {
            if self.winding_down || !random.percent(self.settings.lost_effects) {
                self.leaders[call.shard].absorb(effect);
            }
        }
        self.hand_out_reserved(&outcome);
        self.shards[call.shard].keep_up(random)?;
        Ok(outcome.answer.clone())
    }

    pub fn proposal(&mut self, random: &mut Random, call: &Call) -> Proposal {
        let seed = [random.word().to_be_bytes(), random.word().to_be_bytes()].concat();
        Proposal {
            format: statemachine::Format::NEWEST.number(),
            stamp: Some(Stamp { now: self.now + self.shards[call.shard].skew, seed: seed.into() }),
            op: Some(Op { kind: Some(call.kind.clone()) }),
            op_id: call.op_id.clone(),
            limits: Some(self.settings.limits.to_proposal()),
            reservations: self.reservations(random, call.shard),
            ..Default::default()
        }
    }

    /// Sometimes adds reservations to a proposal, as if pollers were waiting on the proposing node: for a task that its op
    /// creates, or for one that is waiting.
    fn reservations(&mut self, random: &mut Random, shard: usize) -> Vec<Reservation> {
        if self.winding_down || !random.percent(15) {
            return Vec::new();
        }
        let count = random.between(1, 2);
        (0..count)
            .map(|_| {
                let namespace = self.namespace(random);
                let task_type = random.one_of([TaskType::Workflow, TaskType::Activity]);
                let waiting = self.leaders[shard].tasks(task_type).values().next().cloned();
                let request_id = self.fresh("parked");
                let poller = statemachine::op::Poller { identity: "parked".into(), request_id, ..Default::default() };
                Reservation {
                    id: random.word(),
                    queue: self.queue(random),
                    task_type: task_type as i32,
                    poller: Some(poller),
                    namespace_id: namespace.id,
                    task: waiting.filter(|_| random.percent(50)).map(Box::new),
                }
            })
            .collect()
    }

    /// Applies a proposal at the leader and appends it to the log.
    pub fn commit(&mut self, shard: usize, proposal: Rc<Proposal>) -> Checked<Rc<Outcome>> {
        let (outcome, writes) = self.shards[shard].apply(&proposal)?;
        let outcome = Rc::new(outcome);
        self.ops += 1;
        self.digest.add(&proposal.encode_to_vec());
        self.digest.add(&outcome.answer.encode_to_vec());
        self.note(shard, &proposal, &outcome);
        self.shards[shard].write(proposal, outcome.clone(), writes);
        Ok(outcome)
    }

    fn note(&mut self, shard: usize, proposal: &Proposal, outcome: &Outcome) {
        let Some(kind) = proposal.op.as_ref().and_then(|op| op.kind.as_ref()) else { return };
        let counts = self.ledger.kinds.entry(name(kind)).or_default();
        counts.0 += 1;
        counts.1 += u64::from(is_reject(&outcome.answer));
        if let Some(trace) = &mut self.trace {
            let time = (self.now - START) as f64 / 1e9;
            let effects = print::effects(&outcome.effects, self.now);
            trace.push(format!(
                "{time:>12.3}s shard {shard} {} -> {}; {effects}",
                brief(kind),
                print::answer(&outcome.answer)
            ));
        }
    }

    fn hand_out_reserved(&mut self, outcome: &Outcome) {
        for reserved in &outcome.answer.reserved {
            let workflow = reserved.workflow_task.as_ref().and_then(|started| started.task.clone());
            let activity = reserved.activity_task.as_ref().and_then(|started| started.task.clone());
            for task in workflow.into_iter().chain(activity) {
                self.workers.hand_out(task);
            }
        }
    }

    /// Rebuilds the leader's memory of a shard from the tables, as a new leader does.
    pub fn recover(&mut self, shard: usize) -> Checked {
        self.leaders[shard] = LeaderState::recovered(&self.shards[shard].kv)
            .map_err(|fault| Violation { invariant: "no_fault", what: fault.to_string() })?;
        Ok(())
    }

    /// Returns the digest of all proposals and answers, and of the final rows of all leaders.
    pub fn final_digest(&self) -> u64 {
        let mut digest = self.digest;
        for shard in &self.shards {
            digest.add(&Digest::of_rows(&shard.kv).to_be_bytes());
        }
        digest.0
    }
}

pub fn is_reject(answer: &Answer) -> bool {
    matches!(answer.kind, Some(answer::Kind::Reject(_)))
}

/// Returns the name of an op, as in op.proto.
pub fn name(kind: &Kind) -> String {
    let mut head = Head(String::new());
    // The error only ends the formatting once the name is complete.
    let _ = write!(head, "{kind:?}");
    head.0
}

/// Keeps the first word that is written to it.
struct Head(String);

impl Write for Head {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        match text.find(['(', ' ', '{']) {
            Some(end) => {
                self.0.push_str(&text[..end]);
                Err(std::fmt::Error)
            }
            None => {
                self.0.push_str(text);
                Ok(())
            }
        }
    }
}

/// Formats an op without its empty fields.
fn brief(kind: &Kind) -> String {
    let mut text = format!("{kind:?}");
    for nothing in ["None", "\"\"", "0", "false", "[]", "{}", "b\"\""] {
        while let Some(at) = text.find(&format!(": {nothing},")) {
            let start = text[..at].rfind([' ', '{', '(']).map_or(at, |start| start + 1);
            text.replace_range(start..at + nothing.len() + 3, "");
        }
    }
    text.chars().take(700).collect()
}
