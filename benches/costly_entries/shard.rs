//! Builds the rows of a case in memory, by the ops that clients and workers would send.

use proto::Message;
use proto::temporal::api::command::v1::Command;
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::common::v1::{Payload, Payloads, WorkflowExecution, WorkflowType};
use proto::temporal::api::enums::v1::CommandType;
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflowservice::v1::*;
use statemachine::limits::Limits;
use statemachine::op::op::Kind;
use statemachine::op::{self, Op, Poller, Proposal, answer};
use statemachine::tables::{self, ReadyKey};
use statemachine::testing::Harness;
use statemachine::testing::harness::apply_to;
use statemachine::time::{MINUTE, duration};
use statemachine::{MemoryKv, QueueKey, TaskType, budget};

/// Largest gRPC request.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// A shard's rows, and the proposal to measure on them.
pub type Case = (MemoryKv, Proposal);

#[derive(Default)]
pub struct Shard {
    pub harness: Harness,
    requests: u64,
}

pub fn queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue { name: name.into(), ..Default::default() })
}

pub fn execution() -> Option<WorkflowExecution> {
    Some(WorkflowExecution { workflow_id: "w".into(), run_id: String::new() })
}

/// Returns a payload that cannot be compressed.
pub fn payload(bytes: usize) -> Payload {
    Payload { data: (0..bytes).map(|_| rand::random::<u8>()).collect(), ..Default::default() }
}

pub fn input(bytes: usize) -> Option<Payloads> {
    Some(Payloads { payloads: vec![payload(bytes)] })
}

pub fn command(kind: CommandType, attributes: Attributes) -> Command {
    Command { command_type: kind as i32, attributes: Some(attributes), ..Default::default() }
}

/// Returns the largest op from `with_parts` (which takes a number of parts) that a node would still propose.
pub fn largest(with_parts: impl Fn(usize) -> Kind) -> Kind {
    let is_proposed = |parts| {
        let op = Op { kind: Some(with_parts(parts)) };
        let encoded = op.encode_to_vec();
        encoded.len() <= REQUEST_BYTES_MAX && budget::check_weight(&op, &encoded, Limits::default().entry_steps).is_ok()
    };
    let parts: Vec<usize> = (1..1 << 18).collect();
    with_parts(parts.partition_point(|parts| is_proposed(*parts)))
}

impl Shard {
    /// Returns a shard with one workflow, `w`, whose first workflow task is waiting for a worker.
    pub fn started(request: StartWorkflowExecutionRequest) -> Self {
        let mut shard = Self::default();
        shard.commit(shard.start("w", request));
        shard
    }

    pub fn case(mut self, kind: Kind) -> Case {
        let proposal = self.harness.proposal(kind);
        (self.harness.kv, proposal)
    }

    pub fn namespace(&self) -> Option<op::NamespaceMetadata> {
        Some(self.harness.namespace.clone())
    }

    pub fn commit(&mut self, kind: Kind) -> answer::Kind {
        let proposal = self.harness.proposal(kind);
        let answer = apply_to(&mut self.harness.kv, &proposal).expect("no fault").answer.kind.expect("an answer");
        assert!(!matches!(answer, answer::Kind::Reject(_)), "{answer:?}");
        answer
    }

    pub fn start(&self, id: &str, request: StartWorkflowExecutionRequest) -> Kind {
        let request = StartWorkflowExecutionRequest {
            workflow_id: id.into(),
            workflow_type: Some(WorkflowType { name: "T".into() }),
            task_queue: queue("q"),
            request_id: id.into(),
            workflow_task_timeout: Some(duration(MINUTE)),
            ..request
        };
        Kind::StartWorkflow(op::StartWorkflow { namespace: self.namespace(), request: Some(request) })
    }

    pub fn signal(&mut self, input: Option<Payloads>) {
        self.requests += 1;
        let request = SignalWorkflowExecutionRequest {
            workflow_execution: execution(),
            signal_name: "s".into(),
            request_id: self.requests.to_string(),
            input,
            ..Default::default()
        };
        self.commit(Kind::SignalWorkflow(op::SignalWorkflow { namespace: self.namespace(), request: Some(request) }));
    }

    /// Starts the waiting workflow task. Returns a function that builds the task's completion op from commands.
    pub fn take_task(&mut self) -> impl Fn(Vec<Command>) -> Kind + use<> {
        let queue = QueueKey {
            namespace_id: self.harness.namespace.id.clone(),
            task_type: TaskType::Workflow,
            name: "q".into(),
        };
        let (key, row) = ReadyKey::page(&self.harness.kv, &queue, 1).expect("no fault").pop().expect("a task is ready");
        self.requests += 1;
        let poller = Some(Poller { request_id: self.requests.to_string(), ..Default::default() });
        let started = self.commit(Kind::StartTask(op::StartTask { task: Some(key.to_task(&row)), poller }));
        let answer::Kind::WorkflowTaskStarted(started) = started else { panic!("{started:?} is no workflow task") };
        let completion =
            op::CompleteWorkflowTask { namespace: self.namespace(), task: started.task, ..Default::default() };
        move |commands| {
            let request = Some(RespondWorkflowTaskCompletedRequest { commands, ..Default::default() });
            Kind::CompleteWorkflowTask(op::CompleteWorkflowTask { request, ..completion.clone() })
        }
    }

    /// Completes the waiting workflow task, and causes the next workflow task to be scheduled.
    pub fn work(&mut self, commands: Vec<Command>) {
        let complete = self.take_task();
        self.commit(complete(commands));
        self.signal(None);
    }

    /// Delivers all outbox messages, including the messages that those deliveries produce.
    pub fn deliver(&mut self) {
        while let Some(row) = tables::outbox_after(&self.harness.kv, 0, 1).expect("no fault").pop() {
            self.commit(Kind::Deliver(op::Deliver {
                from_shard: 1,
                id: row.id,
                floor: row.id,
                op: row.op,
                sent: 0,
                later: Vec::new(),
            }));
            self.commit(Kind::AckOutbox(op::AckOutbox { ids: vec![row.id] }));
        }
    }

    pub fn terminate(&self) -> Kind {
        let request = Some(TerminateWorkflowExecutionRequest { workflow_execution: execution(), ..Default::default() });
        Kind::TerminateWorkflow(op::TerminateWorkflow { namespace: self.namespace(), request })
    }

    /// Returns a reset to the first or the last completed workflow task.
    pub fn reset(&self, to_first: bool) -> Kind {
        let last = self.harness.run("w").expect("a run").row.previous_started_event_id + 1;
        let request = Some(ResetWorkflowExecutionRequest {
            workflow_execution: execution(),
            workflow_task_finish_event_id: if to_first { 4 } else { last },
            request_id: "reset".into(),
            ..Default::default()
        });
        Kind::ResetWorkflow(op::ResetWorkflow { namespace: self.namespace(), request, ..Default::default() })
    }
}
