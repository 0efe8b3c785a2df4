//! The shards, and what their leader and their workers remember.

use std::collections::BTreeMap;

use proto::temporal::api::enums::v1::IndexedValueType;
use proto::temporal::api::workflowservice::v1::RegisterNamespaceRequest;
use statemachine::Format;
use statemachine::limits::Limits;
use statemachine::op::op::Kind;
use statemachine::op::{
    Answer, InitCluster, NamespaceMetadata, Op, Poller, Proposal, Reservation, TaskRef, TimeAndSeed, answer,
};
use statemachine::quarantine::{Refusal, Subject};
use statemachine::state::{Cluster, Node};
use statemachine::testing::harness::START;
use statemachine::time::{DAY, MILLISECOND, SECOND, duration};
use statemachine::visibility::attributes::type_name;

use super::leader;
use super::shard::Shard;
use crate::input::Choices;

const REPEATS_MAX: usize = 4;

pub struct World {
    /// The only data shard. It holds all slots, so it also receives every message that it sends.
    pub data: Shard,
    pub system: Shard,
    pub now: i64,
    pub format: Format,
    /// The namespaces `default` and `other`.
    pub namespaces: [NamespaceMetadata; 2],
    /// Tasks handed to workers, newest first. Outdated tasks stay in the list.
    pub tokens: Vec<TaskRef>,
    /// Where the next page of a sweep begins.
    pub cursor: bytes::Bytes,
    pub wake_cursor: bytes::Bytes,
    limits: Option<Limits>,
    proposals: u64,
}

impl World {
    pub fn new(format: Format) -> Self {
        let kinds = (1..).map_while(|number| IndexedValueType::try_from(number).ok());
        let attributes: BTreeMap<_, _> = kinds.map(|kind| (type_name(kind).to_owned(), kind as i32)).collect();
        let metadata = |(number, name): (u8, &str)| NamespaceMetadata {
            id: format!("aaaaaaaa-0000-4000-8000-00000000000{number}"),
            name: name.into(),
            retention: DAY,
            search_attributes: attributes.clone(),
        };
        let mut world = Self {
            data: Shard::default(),
            system: Shard::default(),
            now: START,
            format,
            namespaces: [(1, "default"), (2, "other")].map(metadata),
            tokens: Vec::new(),
            cursor: bytes::Bytes::new(),
            wake_cursor: bytes::Bytes::new(),
            limits: None,
            proposals: 0,
        };
        world.propose_to_system(Kind::InitCluster(InitCluster {
            cluster: Some(Cluster { data_shards: 3, feature_level: format.number(), ..Default::default() }),
            nodes: (1..=3).map(|node_id| Node { node_id, ..Default::default() }).collect(),
            namespaces: vec![RegisterNamespaceRequest {
                namespace: "default".into(),
                workflow_execution_retention_period: Some(duration(DAY)),
                ..Default::default()
            }],
            ..Default::default()
        }));
        world
    }

    /// Returns an id that no call has had.
    pub fn new_id(&self) -> String {
        format!("id-{}", self.proposals)
    }

    pub fn poller(&self) -> Option<Poller> {
        Some(Poller { identity: "worker".into(), request_id: self.new_id(), ..Default::default() })
    }

    fn time_and_seed(&mut self) -> Option<TimeAndSeed> {
        self.proposals += 1;
        self.now += MILLISECOND;
        Some(TimeAndSeed { now: self.now, seed: u128::from(self.proposals).to_be_bytes().to_vec().into() })
    }

    fn proposal(&mut self, kind: Kind) -> Proposal {
        Proposal {
            time_and_seed: self.time_and_seed(),
            op: Some(Op { kind: Some(kind) }),
            op_id: self.proposals.to_be_bytes().to_vec().into(),
            limits: self.limits.as_ref().map(Limits::to_proposal),
            format: self.format.number(),
            ..Default::default()
        }
    }

    pub fn propose_to_system(&mut self, kind: Kind) {
        let proposal = self.proposal(kind);
        self.system.apply(&proposal);
    }

    pub fn propose(&mut self, kind: Kind) -> Answer {
        let proposal = self.proposal(kind);
        self.commit(&proposal)
    }

    /// Proposes an op together with a reserved poll, which receives a task that the op creates or that is already
    /// ready.
    pub fn propose_with_poll(&mut self, kind: Kind, choices: &mut Choices<'_>) {
        let ready = leader::ready_tasks(self);
        let task = choices.any(&ready).filter(|_| choices.one_in(2));
        let mut proposal = self.proposal(kind);
        proposal.reservations.push(Reservation {
            id: 1,
            queue: task.map_or("a", |task| &task.queue).into(),
            task_type: task.map_or_else(|| choices.of(&[1, 2]), |task| task.task_type),
            poller: self.poller(),
            namespace_id: task.map_or(&self.namespaces[0].id, |task| &task.namespace_id).clone(),
            task: task.cloned().map(Box::new),
        });
        self.commit(&proposal);
    }

    /// Proposes an earlier op again, as a retry does: with its id, and a new time and seed.
    pub fn propose_again(&mut self, choices: &mut Choices<'_>) {
        let Some((earlier, _)) = self.data.log.iter().rev().nth(choices.below(8)) else { return };
        let (op_id, kind) = (earlier.op_id.clone(), earlier.op.clone().and_then(|op| op.kind));
        let proposal = Proposal { op_id, ..self.proposal(kind.expect("it has an op")) };
        self.commit(&proposal);
    }

    /// Commits a tick that the replicas have agreed to refuse, which puts its subject in quarantine.
    pub fn refuse_tick(&mut self, subject: Subject) {
        let index = self.data.log.len() as u64;
        let refusal =
            Refusal { index, op: "Tick".into(), reason: "planted".into(), subject: Some(subject), others: Vec::new() };
        let proposal = Proposal { refusal: Some(refusal.into()), ..self.proposal(Kind::Tick(Default::default())) };
        self.data.apply(&proposal);
    }

    /// Commits an entry, and repeats it while its op is unfinished, as the router does. Gives up after a few entries,
    /// like a caller that disconnects.
    fn commit(&mut self, proposal: &Proposal) -> Answer {
        let mut answer = self.data.apply(proposal);
        for _ in 0..REPEATS_MAX {
            self.tokens.splice(..0, started_tasks(&answer));
            if !answer.repeat {
                break;
            }
            let time_and_seed = self.time_and_seed();
            answer = self.data.apply(&Proposal { time_and_seed, reservations: Vec::new(), ..proposal.clone() });
        }
        answer
    }

    /// Switches to the next format, or lets another node lead, with other limits or a clock that is behind.
    pub fn change_settings(&mut self, choices: &mut Choices<'_>) {
        match choices.below(4) {
            0 => self.format = Format::from_number(self.format.number() + 1).unwrap_or(Format::NEWEST),
            1 => self.tighten_limits(choices),
            2 => self.limits = None,
            _ => self.now -= 5 * SECOND,
        }
    }

    /// Lowers a limit so far that a few steps reach it.
    pub fn tighten_limits(&mut self, choices: &mut Choices<'_>) {
        let (limits, few) = (self.limits.get_or_insert_default(), choices.of(&[1_u8, 2, 5]));
        match choices.below(14) {
            0 => limits.history_events = 4 * i64::from(few),
            1 => limits.history_bytes = 500 * i64::from(few),
            2 => (limits.blob_bytes, limits.memo_bytes) = (20 * usize::from(few), 20 * usize::from(few)),
            3 => (limits.pending_activities, limits.pending_children) = (few.into(), few.into()),
            4 => {
                (limits.pending_signals, limits.pending_cancels, limits.signals) = (few.into(), few.into(), few.into())
            }
            5 => (limits.buffered_events, limits.buffered_bytes) = (few.into(), 100 * i64::from(few)),
            6 => (limits.updates_in_flight, limits.updates_total) = (1, few.into()),
            7 => (limits.suggest_continue_events, limits.suggest_continue_bytes) = (few.into(), few.into()),
            8 => (limits.run_gap_min, limits.workflow_task_heartbeat) = (-1, few.into()),
            9 => (limits.eager_activities, limits.cross_namespace_commands) = (false, false),
            // Far below the smallest budget that a node accepts, so that even small ops are split, refused or
            // quarantined.
            10 => limits.entry_bytes = 100_000 * u64::from(few),
            _ => limits.entry_steps = 2000 * u64::from(few),
        }
    }
}

/// Returns the tasks that an answer gives to workers.
fn started_tasks(answer: &Answer) -> Vec<TaskRef> {
    let (mut of_workflows, mut of_activities) = (Vec::new(), Vec::new());
    match &answer.kind {
        Some(answer::Kind::WorkflowTaskStarted(task)) => of_workflows.push(task.as_ref()),
        Some(answer::Kind::ActivityTaskStarted(task)) => of_activities.push(task),
        Some(answer::Kind::StartWorkflow(started)) => of_workflows.extend(started.eager_task.as_deref()),
        Some(answer::Kind::CompleteWorkflowTask(completed)) => {
            of_workflows.extend(completed.new_task.as_deref());
            of_activities.extend(&completed.activities);
        }
        _ => {}
    }
    for reserved in &answer.reserved {
        of_workflows.extend(reserved.workflow_task.as_deref());
        of_activities.extend(&reserved.activity_task);
    }
    let tasks = of_workflows.iter().map(|task| &task.task).chain(of_activities.iter().map(|task| &task.task));
    tasks.flatten().cloned().collect()
}
