//! The simulated world. Proposals to its shards are the only way to change their state.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use proto::Message;
use statemachine::deployment::version::queue_name;
use statemachine::op::{Answer, NamespaceMetadata, Op, Poller, Proposal, Reservation, TimeAndSeed, answer, op::Kind};
use statemachine::split::layout;
use statemachine::testing::{harness::START, leader_state::LeaderState};
use statemachine::{Format, Outcome, Reject, Rule, TaskType, op_metadata, slot_of};

use crate::api::Api;
use crate::coverage::Coverage;
use crate::digest::Digest;
use crate::invariants::{archived, doubled, formats, resets, right_versions, swept};
use crate::ledger::Ledger;
use crate::namespaces::Namespaces;
use crate::settings::with_full_budget;
use crate::shard::Shard;
use crate::steps::{StepKind, failures, sweeps};
use crate::workers::Workers;
use crate::{Checked, Random, Settings, entries, sound, versions};

/// Number of the system shard. The data shards follow it.
pub const SYSTEM: usize = 0;

/// Number of recent requests that may be repeated later.
const RECENT_MAX: usize = 24;

/// A request of a client or a worker. All its attempts have the same id.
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
    pub namespaces: Namespaces,
    /// The position that the system shard's leader has reached in a sweep.
    pub sweeping: Option<sweeps::Cursor>,
    pub workers: Workers,
    pub ledger: Ledger,
    pub coverage: Coverage,
    pub recent: VecDeque<Call>,
    /// Requests whose ops are unfinished, and that the state machine has asked to be proposed again.
    pub unfinished: VecDeque<Call>,
    /// Number of upcoming entries that will fail on every replica.
    pub failing: u32,
    /// Deliveries that may be repeated after their acknowledgement.
    pub stragglers: VecDeque<Call>,
    pub ops: u64,
    pub digest: Digest,
    /// The step that is being carried out.
    pub step: Option<StepKind>,
    /// True while the world is winding down: nothing is lost or repeated any more, no polls wait, and all values are plain.
    pub winding_down: bool,
    pub trace: Option<Vec<String>>,
    names: Cell<u64>,
}

impl World {
    /// Creates a world without rows. `steps::members::bootstrap` creates its cluster.
    pub fn new(settings: Settings) -> Self {
        let shards = (0..=settings.shards).map(|_| Shard::new(settings.followers, settings.first_format)).collect();
        let leaders = vec![LeaderState::default(); settings.shards + 1];
        Self {
            settings,
            now: START,
            shards,
            leaders,
            namespaces: Namespaces::default(),
            sweeping: None,
            workers: Workers::default(),
            ledger: Ledger::default(),
            coverage: Coverage::default(),
            recent: VecDeque::new(),
            unfinished: VecDeque::new(),
            failing: 0,
            stragglers: VecDeque::new(),
            ops: 0,
            digest: Digest::default(),
            step: None,
            winding_down: false,
            trace: None,
            names: Cell::new(0),
        }
    }

    /// Returns the cluster's format. The leaders of data shards learn of it later.
    pub fn format(&self) -> Format {
        self.shards[SYSTEM].leader_format
    }

    /// Returns the oldest format by which any data shard may still apply an entry.
    pub fn oldest_format(&self) -> Format {
        self.shards[self.data_shards()].iter().map(Shard::format).min().unwrap_or_default()
    }

    pub fn data_shards(&self) -> Range<usize> {
        SYSTEM + 1..self.shards.len()
    }

    pub fn data_shard(&self, random: &mut Random) -> usize {
        SYSTEM + 1 + random.index(self.settings.shards)
    }

    pub fn shard_of(&self, namespace_id: &str, workflow_id: &str) -> usize {
        let slot = u32::from(slot_of(namespace_id, workflow_id));
        SYSTEM + 1 + layout::ranges(self.settings.shards as u32, []).partition_point(|range| range.last_slot < slot)
    }

    pub fn namespace(&self, random: &mut Random) -> NamespaceMetadata {
        self.namespaces.used[random.index(self.namespaces.used.len())].clone()
    }

    pub fn workflow_id(&self, random: &mut Random) -> String {
        self.settings.workflow_ids[random.index(self.settings.workflow_ids.len())].clone()
    }

    pub fn queue(&self, random: &mut Random) -> String {
        self.settings.queues[random.index(self.settings.queues.len())].clone()
    }

    /// Returns a new unique name.
    pub fn fresh(&self, what: &str) -> String {
        format!("{what}-{}", self.fresh_number())
    }

    fn fresh_number(&self) -> u64 {
        self.names.set(self.names.get() + 1);
        self.names.get()
    }

    /// Makes a new request to the shard of a workflow.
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

    /// Makes a new request, unless the API refuses it, and remembers it so that it may be repeated.
    pub fn call(&mut self, random: &mut Random, shard: usize, mut kind: Kind) -> Checked<Answer> {
        if let Err(reject) = Api::new(&self.settings.limits, self.format()).check(&mut kind) {
            return Ok(refused(reject));
        }
        let call = self.new_call(shard, kind);
        self.recent.push_back(call.clone());
        if self.recent.len() > RECENT_MAX {
            self.recent.pop_front();
        }
        self.attempt(random, &call)
    }

    /// Sends a request that is retried immediately or never, because its caller waits for the response before doing
    /// anything else.
    pub fn call_in_turn(&mut self, random: &mut Random, shard: usize, kind: Kind) -> Checked<Answer> {
        let call = self.new_call(shard, kind);
        self.attempt(random, &call)
    }

    fn new_call(&self, shard: usize, kind: Kind) -> Call {
        Call { shard, op_id: self.fresh_number().to_be_bytes().to_vec().into(), kind }
    }

    /// Makes one attempt of a request.
    pub fn attempt(&mut self, random: &mut Random, call: &Call) -> Checked<Answer> {
        let reset = resets::Attempt::of(self, call)?;
        if reset.as_ref().is_some_and(|reset| reset.is_avoided) {
            return Ok(refused(Reject::invalid_argument("the reset would cause a known fault")));
        }
        let proposal = Rc::new(self.entry(random, call)?);
        let outcome = self.commit(call.shard, proposal.clone())?;
        if let Some(reset) = reset {
            reset.check(self, &outcome)?;
        }
        if outcome.answer.repeat && self.unfinished.len() < RECENT_MAX {
            self.unfinished.push_back(call.clone());
        }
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

    /// Returns a request's proposal as the replicas apply it. If the entry is meant to fail, the proposal carries the
    /// replicas' agreed refusal.
    fn entry(&mut self, random: &mut Random, call: &Call) -> Checked<Proposal> {
        let mut proposal = self.proposal(random, call);
        if failures::is_spared(self, call)? {
            proposal.limits = Some(with_full_budget(&self.settings.limits).to_proposal());
        } else if self.failing > 0 {
            self.failing -= 1;
            proposal.refusal = Some(failures::refusal(self, random, call, &proposal)?.into());
        }
        Ok(proposal)
    }

    pub fn proposal(&mut self, random: &mut Random, call: &Call) -> Proposal {
        let seed = [random.word().to_be_bytes(), random.word().to_be_bytes()].concat();
        let op = Op { kind: Some(call.kind.clone()) };
        let known = self.shards[call.shard].leader_format;
        Proposal {
            format: op_metadata::switched_format(&op).unwrap_or(known).max(known).number(),
            time_and_seed: Some(TimeAndSeed { now: self.now + self.shards[call.shard].skew, seed: seed.into() }),
            op: Some(op),
            op_id: call.op_id.clone(),
            limits: Some(self.settings.limits.to_proposal()),
            reservations: self.reservations(random, call.shard),
            ..Default::default()
        }
    }

    /// Sometimes adds reservations to a proposal, as if pollers were waiting on the proposing node: for a task that its op
    /// creates, or for one that is waiting.
    fn reservations(&mut self, random: &mut Random, shard: usize) -> Vec<Reservation> {
        if self.winding_down || shard == SYSTEM || !random.percent(15) {
            return Vec::new();
        }
        let count = random.between(1, 2);
        (0..count)
            .map(|_| {
                let namespace = self.namespace(random);
                let task_type = random.one_of([TaskType::Workflow, TaskType::Activity]);
                let waiting = self.leaders[shard].tasks(task_type).values().next().cloned();
                let request_id = self.fresh("parked");
                let task = waiting.filter(|_| random.percent(50)).map(Box::new);
                let is_versioned = self.shards[shard].format().has(Rule::WorkerDeployments) && random.percent(50);
                let version = match &task {
                    Some(task) => versions::of_queue(&task.queue),
                    None => is_versioned.then(|| versions::any(random)),
                };
                let queue = queue_name(&self.queue(random), version.as_ref());
                let deployment = versions::options(version);
                let (identity, is_expected) = ("parked".into(), request_id.ends_with(['0', '2', '4', '6', '8']));
                let poller = Poller { identity, request_id, deployment, is_expected, ..Default::default() };
                Reservation {
                    id: random.word(),
                    queue,
                    task_type: task_type as i32,
                    poller: Some(poller),
                    namespace_id: namespace.id,
                    task,
                }
            })
            .collect()
    }

    /// Applies a proposal at the leader and appends it to the log.
    pub fn commit(&mut self, shard: usize, proposal: Rc<Proposal>) -> Checked<Rc<Outcome>> {
        let before = self.shards[shard].format();
        let (outcome, writes) = self.shards[shard].apply(&proposal)?;
        let outcome = Rc::new(outcome);
        self.ops += 1;
        self.digest.add(&proposal.encode_to_vec());
        self.digest.add(&outcome.answer.encode_to_vec());
        entries::observe(self, shard, &proposal, &outcome, &writes)?;
        archived::check(&self.shards[shard].kv, &proposal, &writes)?;
        swept::check_page(&self.shards[shard].kv, &proposal, &writes)?;
        let starts = right_versions::starts(self, &proposal, &outcome.answer);
        self.shards[shard].write(proposal, outcome.clone(), writes);
        right_versions::check_starts(self, shard, starts)?;
        formats::check_order(before, self.shards[shard].format())?;
        Ok(outcome)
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
        self.leaders[shard] = sound(LeaderState::recovered(&self.shards[shard].kv))?;
        if shard == SYSTEM {
            self.sweeping = None;
        }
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

fn refused(reject: Reject) -> Answer {
    Answer { kind: Some(reject.into()), ..Default::default() }
}

pub fn is_reject(answer: &Answer) -> bool {
    matches!(answer.kind, Some(answer::Kind::Reject(_)))
}

/// Returns true if a Tick or a sweep has left rows for its next entry.
pub fn has_more(answer: &Answer) -> bool {
    matches!(&answer.kind, Some(answer::Kind::Tick(tick)) if tick.more)
        || matches!(&answer.kind, Some(answer::Kind::Sweep(page)) if !page.next.is_empty())
}
