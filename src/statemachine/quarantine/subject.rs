//! Finds the subject of an op, message or row: the workflow, schedule, activity or batch job that it concerns.

use proto::Message;
use proto::everstep::batch::v1 as batch;
use proto::everstep::deployment::v1 as deployment;
use proto::everstep::migration::v1 as migration;
use proto::everstep::nexus::v1 as nexus;
use proto::everstep::schedule::v1 as schedule;
use proto::everstep::standalone::v1 as standalone;
use proto::temporal::api::common::v1::WorkflowExecution;

use super::{Subject, SubjectKind};
use crate::nexus::standalone::NO_EVENT;
use crate::op::op::Kind;
use crate::op::{ChildRef, Deliver, NamespaceMetadata, Op, Proposal, Sender, TaskRef};
use crate::tables::{self, List, RunKey, VisibleKey};
use crate::{Fault, Kv};

/// A subject, given by name or by a run's key. Resolving a key to the name costs a read, which most entries avoid.
#[derive(Debug, Clone, PartialEq)]
pub enum About {
    Named(Subject),
    Row(SubjectKind, RunKey),
}

impl About {
    pub fn listed(key: &VisibleKey) -> Self {
        let kind = match List::of(&key.list) {
            List::Workflows => SubjectKind::Workflow,
            List::Schedules => SubjectKind::Schedule,
            List::Batches => SubjectKind::Batch,
            List::Activities => SubjectKind::Activity,
            List::Operations => SubjectKind::Operation,
        };
        Self::Row(kind, key.run)
    }

    /// Resolves the subject. If its row is missing or corrupt, the subject has no namespace, and the run id as its id.
    pub fn subject(&self, kv: &dyn Kv) -> Result<Subject, Fault> {
        let (kind, key) = match self {
            Self::Named(subject) => return Ok(subject.clone()),
            Self::Row(kind, key) => (*kind, *key),
        };
        match ids(kv, kind, key) {
            Ok(Some((namespace_id, id))) => Ok(subject(kind, &namespace_id, &id)),
            Ok(None) | Err(Fault::Corrupt { .. }) => Ok(subject(kind, "", &tables::id_text(&key.run))),
            Err(fault) => Err(fault),
        }
    }
}

/// Reads the namespace id and the workflow, schedule, activity or job id from a subject's row.
fn ids(kv: &dyn Kv, kind: SubjectKind, key: RunKey) -> Result<Option<(String, String)>, Fault> {
    Ok(match kind {
        SubjectKind::Workflow => match tables::run(kv, key)? {
            Some(run) => Some((run.namespace_id, run.workflow_id)),
            None => {
                tables::cleanup(kv, key)?.and_then(|row| row.deleted).map(|run| (run.namespace_id, run.workflow_id))
            }
        },
        SubjectKind::Schedule => {
            tables::schedule(kv, key)?.map(|row| (row.namespace.unwrap_or_default().id, row.schedule_id))
        }
        SubjectKind::Activity => tables::standalone(kv, key)?.map(|row| (row.namespace_id, row.activity_id)),
        SubjectKind::Operation => tables::operation_execution(kv, key)?.map(|row| (row.namespace_id, row.operation_id)),
        SubjectKind::Batch => tables::batch(kv, key)?.map(|job| (job.namespace_id, job.job_id)),
    })
}

/// Returns whether the shard stores the subject. A subject with corrupt rows counts as stored.
pub(super) fn exists(kv: &dyn Kv, subject: &Subject) -> Result<bool, Fault> {
    let (namespace_id, id) = (&subject.namespace_id, &subject.id);
    let found = match subject.kind() {
        SubjectKind::Workflow => tables::current(kv, namespace_id, id).map(|row| row.is_some()),
        SubjectKind::Schedule => tables::schedule_by_id(kv, namespace_id, id).map(|row| row.is_some()),
        SubjectKind::Activity => tables::latest_standalone(kv, namespace_id, id).map(|row| row.is_some()),
        SubjectKind::Operation => tables::latest_operation(kv, namespace_id, id).map(|row| row.is_some()),
        SubjectKind::Batch => tables::batch_named(kv, namespace_id, id).map(|row| row.is_some()),
    };
    match found {
        Err(Fault::Corrupt { .. }) => Ok(true),
        found => found,
    }
}

/// Returns a subject in words, such as `workflow "order-7"`.
pub fn describe(subject: &Subject) -> String {
    let kind = match subject.kind() {
        SubjectKind::Workflow => "workflow",
        SubjectKind::Schedule => "schedule",
        SubjectKind::Activity => "activity",
        SubjectKind::Operation => "Nexus operation",
        SubjectKind::Batch => "batch operation",
    };
    format!("{kind} {:?}", subject.id)
}

/// The proposer of an op, which determines whether the op is proposed again after a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A client, a worker or an operator, who gets the refusal.
    Call,
    /// The leader, which proposes the op again as long as the row that causes it exists, such as a due deadline.
    Work,
    /// The leader, while it sweeps over visibility rows page by page.
    Sweep,
}

fn subject(kind: SubjectKind, namespace_id: &str, id: &str) -> Subject {
    Subject { kind: kind as i32, namespace_id: namespace_id.into(), id: id.into() }
}

fn named(kind: SubjectKind, namespace: &Option<NamespaceMetadata>, id: &str) -> Option<Subject> {
    Some(subject(kind, &namespace.as_ref()?.id, id))
}

fn workflow(namespace: &Option<NamespaceMetadata>, id: &str) -> Option<Subject> {
    named(SubjectKind::Workflow, namespace, id)
}

fn execution(namespace: &Option<NamespaceMetadata>, execution: &Option<WorkflowExecution>) -> Option<Subject> {
    workflow(namespace, &execution.as_ref()?.workflow_id)
}

fn task(task: &Option<TaskRef>) -> Option<Subject> {
    let task = task.as_ref()?;
    let kind = if task.standalone { SubjectKind::Activity } else { SubjectKind::Workflow };
    Some(subject(kind, &task.namespace_id, &task.workflow_id))
}

fn sender(sender: &Option<Sender>) -> Option<Subject> {
    sender.as_ref().map(|sender| subject(SubjectKind::Workflow, &sender.namespace_id, &sender.workflow_id))
}

fn child(child: &Option<ChildRef>) -> Option<Subject> {
    child.as_ref().map(|child| subject(SubjectKind::Workflow, &child.namespace_id, &child.workflow_id))
}

/// Returns the subject of an op, if it has exactly one, and who proposes the op. The subject of a delivery is found once its
/// message is decoded.
pub(super) fn of_op(kind: &Kind) -> (Option<Subject>, Role) {
    let role = match kind {
        Kind::Tick(_) | Kind::Deliver(_) | Kind::StartTask(_) | Kind::UnqueueTask(_) | Kind::SettleCallback(_) => {
            Role::Work
        }
        Kind::Batch(batch::Op { kind: Some(batch::op::Kind::Advance(_)) }) => Role::Work,
        Kind::Nexus(nexus::Op { kind: Some(nexus::op::Kind::Settle(_)) }) => Role::Work,
        Kind::ChangeRetention(_) | Kind::DropNamespace(_) | Kind::MakePostings(_) | Kind::Archive(_) => Role::Sweep,
        Kind::Migration(migration::Op { kind: Some(migration::op::Kind::Wake(_)), .. }) => Role::Sweep,
        _ => Role::Call,
    };
    (of_kind(kind), role)
}

/// Returns the subject that a message is sent to.
pub(super) fn of_message(message: &Op) -> Option<Subject> {
    of_kind(message.kind.as_ref()?)
}

/// Returns the workflow that a delivery is for.
pub fn target_of(deliver: &Deliver) -> Option<Subject> {
    of_delivery(deliver).filter(|subject| subject.kind() == SubjectKind::Workflow)
}

fn of_delivery(deliver: &Deliver) -> Option<Subject> {
    of_message(&Op::decode(deliver.op.clone()).ok()?)
}

/// Returns the subjects that a proposal names: the subject of its op or messages, and the owners of the waiting tasks
/// that it starts.
pub fn named_by(proposal: &Proposal) -> Vec<Subject> {
    let own = match proposal.op.as_ref().and_then(|op| op.kind.as_ref()) {
        Some(Kind::Deliver(deliver)) => of_delivery(deliver),
        kind => kind.and_then(of_kind),
    };
    let waiting = proposal.reservations.iter().filter_map(|reserved| task(&reserved.task.as_deref().cloned()));
    own.into_iter().chain(waiting).collect()
}

fn of_kind(kind: &Kind) -> Option<Subject> {
    match kind {
        Kind::StartWorkflow(op) => workflow(&op.namespace, &op.request.as_ref()?.workflow_id),
        Kind::SignalWithStart(op) => workflow(&op.namespace, &op.request.as_ref()?.workflow_id),
        Kind::UpdateWithStart(op) => workflow(&op.namespace, &op.start.as_ref()?.workflow_id),
        Kind::PauseWorkflow(op) => workflow(&op.namespace, &op.request.as_ref()?.workflow_id),
        Kind::UnpauseWorkflow(op) => workflow(&op.namespace, &op.request.as_ref()?.workflow_id),
        Kind::DeleteWorkflow(op) => workflow(&op.namespace, &op.workflow_id),
        Kind::ResetSticky(op) => workflow(&op.namespace, &op.workflow_id),
        Kind::SignalWorkflow(op) => execution(&op.namespace, &op.request.as_ref()?.workflow_execution),
        Kind::RequestCancelWorkflow(op) => execution(&op.namespace, &op.request.as_ref()?.workflow_execution),
        Kind::TerminateWorkflow(op) => execution(&op.namespace, &op.request.as_ref()?.workflow_execution),
        Kind::AdmitUpdate(op) => execution(&op.namespace, &op.request.as_ref()?.workflow_execution),
        Kind::ResetWorkflow(op) => execution(&op.namespace, &op.request.as_ref()?.workflow_execution),
        Kind::UpdateWorkflowOptions(op) => execution(&op.namespace, &op.request.as_ref()?.workflow_execution),
        Kind::PauseActivity(op) => execution(&op.namespace, &op.request.as_ref()?.execution),
        Kind::UnpauseActivity(op) => execution(&op.namespace, &op.request.as_ref()?.execution),
        Kind::ResetActivity(op) => execution(&op.namespace, &op.request.as_ref()?.execution),
        Kind::UpdateActivityOptions(op) => execution(&op.namespace, &op.request.as_ref()?.execution),
        Kind::StartTask(op) => task(&op.task),
        Kind::UnqueueTask(op) => task(&op.task),
        Kind::ReturnTask(op) => task(&op.task),
        Kind::JudgeWorker(op) => task(&op.watched.as_ref()?.task),
        Kind::NoteWait(op) => task(&op.task),
        Kind::CompleteWorkflowTask(op) => task(&op.task),
        Kind::FailWorkflowTask(op) => task(&op.task),
        Kind::HeartbeatActivity(op) => task(&op.task),
        Kind::CompleteActivity(op) => task(&op.task),
        Kind::FailActivity(op) => task(&op.task),
        Kind::CancelActivity(op) => task(&op.task),
        Kind::SettleCallback(op) if op.of_activity => {
            Some(subject(SubjectKind::Activity, &op.namespace_id, &op.workflow_id))
        }
        Kind::SettleCallback(op) => Some(subject(SubjectKind::Workflow, &op.namespace_id, &op.workflow_id)),
        Kind::StartChild(message) => workflow(&message.namespace, &message.initiated.as_ref()?.workflow_id),
        Kind::SignalExternal(message) => execution(&message.namespace, &message.initiated.as_ref()?.workflow_execution),
        Kind::CancelExternal(message) => execution(&message.namespace, &message.initiated.as_ref()?.workflow_execution),
        Kind::ScheduleFirstTask(message) => child(&message.child),
        Kind::EndChild(message) => child(&message.child),
        Kind::AskChild(message) => child(&message.child),
        Kind::ReportChildStart(message) => sender(&message.parent),
        Kind::ReportChildClose(message) => sender(&message.parent),
        Kind::ReportExternal(message) => sender(&message.sender),
        Kind::Schedule(op) => of_schedule(op.kind.as_ref()?),
        Kind::Batch(op) => of_batch(op.kind.as_ref()?),
        Kind::Standalone(op) => of_standalone(op.kind.as_ref()?),
        Kind::Deployment(op) => of_deployment(op),
        Kind::Nexus(op) => of_nexus(op.kind.as_ref()?),
        Kind::Migration(op) => of_migration(op),
        // These ops determine their subjects while they are applied.
        Kind::Deliver(_)
        | Kind::Tick(_)
        | Kind::ChangeRetention(_)
        | Kind::DropNamespace(_)
        | Kind::MakePostings(_) => None,
        Kind::AckOutbox(_) | Kind::Release(_) | Kind::Resync(_) | Kind::TimeZones(_) | Kind::CopyLimits(_) => None,
        Kind::Standby(_) | Kind::SealShard(_) | Kind::AssignSlots(_) | Kind::RetireShard(_) => None,
        Kind::Concurrency(_) | Kind::Archive(_) | Kind::Hooks(_) => None,
        // The system shard has no subjects.
        Kind::PutSettings(_) | Kind::SetReplicas(_) | Kind::ChangeShards(_) => None,
        Kind::InitCluster(_) | Kind::PutNode(_) | Kind::JoinNode(_) | Kind::RemoveNode(_) | Kind::FinishNode(_) => None,
        Kind::DrainNode(_) | Kind::PlaceShard(_) | Kind::SettleShard(_) | Kind::PreferLeader(_) | Kind::Key(_) => None,
        Kind::SwitchFormat(_) | Kind::RecoverCluster(_) | Kind::RestoreCluster(_) | Kind::EndSweep(_) => None,
        Kind::RegisterNamespace(_) | Kind::UpdateNamespace(_) | Kind::DeprecateNamespace(_) => None,
        Kind::DeleteNamespace(_) | Kind::SetNamespaceLimits(_) | Kind::ChangeSearchAttributes(_) => None,
        Kind::UpdateQueueConfig(_) | Kind::SetSurvival(_) | Kind::Policy(_) => None,
    }
}

fn of_schedule(kind: &schedule::op::Kind) -> Option<Subject> {
    use schedule::op::Kind;
    let schedule = |namespace, id: &String| named(SubjectKind::Schedule, namespace, id);
    let reported = |namespace_id: &String, action: &Option<schedule::ActionRef>| {
        Some(subject(SubjectKind::Schedule, namespace_id, &action.as_ref()?.schedule_id))
    };
    match kind {
        Kind::Create(op) => schedule(&op.namespace, &op.request.as_ref()?.schedule_id),
        Kind::Update(op) => schedule(&op.namespace, &op.request.as_ref()?.schedule_id),
        Kind::Patch(op) => schedule(&op.namespace, &op.request.as_ref()?.schedule_id),
        Kind::Delete(op) => schedule(&op.namespace, &op.schedule_id),
        Kind::Suspend(op) => schedule(&op.namespace, &op.schedule_id),
        Kind::Resume(op) => schedule(&op.namespace, &op.schedule_id),
        Kind::Start(message) => workflow(&message.namespace, &message.request.as_ref()?.workflow_id),
        Kind::Stop(message) => workflow(&message.namespace, &message.workflow_id),
        Kind::Ask(message) => Some(subject(SubjectKind::Workflow, &message.namespace_id, &message.workflow_id)),
        Kind::ReportStart(message) => reported(&message.namespace_id, &message.action),
        Kind::ReportClose(message) => reported(&message.namespace_id, &message.action),
    }
}

fn of_batch(kind: &batch::op::Kind) -> Option<Subject> {
    use batch::op::Kind;
    match kind {
        Kind::Start(op) => named(SubjectKind::Batch, &op.namespace, &op.request.as_ref()?.job_id),
        Kind::Stop(op) => Some(subject(SubjectKind::Batch, &op.namespace_id, &op.request.as_ref()?.job_id)),
        Kind::Advance(op) => Some(subject(SubjectKind::Batch, &op.namespace_id, &op.job_id)),
    }
}

fn of_standalone(kind: &standalone::op::Kind) -> Option<Subject> {
    use standalone::op::Kind;
    let (namespace, id) = match kind {
        Kind::Start(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
        Kind::RequestCancel(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
        Kind::Terminate(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
        Kind::Delete(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
        Kind::Pause(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
        Kind::Unpause(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
        Kind::Reset(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
        Kind::UpdateOptions(op) => (&op.namespace, &op.request.as_ref()?.activity_id),
    };
    named(SubjectKind::Activity, namespace, id)
}

fn of_nexus(kind: &nexus::op::Kind) -> Option<Subject> {
    use nexus::op::Kind;
    match kind {
        Kind::Settle(nexus::Settle { operation, .. }) | Kind::Complete(nexus::Complete { operation, .. }) => {
            let of = operation.as_ref()?;
            let kind = if of.scheduled_event_id == NO_EVENT { SubjectKind::Operation } else { SubjectKind::Workflow };
            Some(subject(kind, &of.namespace_id, &of.workflow_id))
        }
        Kind::Start(op) => named(SubjectKind::Operation, &op.namespace, &op.request.as_ref()?.operation_id),
        Kind::RequestCancel(op) | Kind::Terminate(op) | Kind::Delete(op) => {
            Some(subject(SubjectKind::Operation, &op.namespace_id, &op.operation_id))
        }
        Kind::CreateEndpoint(_)
        | Kind::UpdateEndpoint(_)
        | Kind::DeleteEndpoint(_)
        | Kind::AllowCallers(_)
        | Kind::DropRequest(_) => None,
    }
}

fn of_deployment(op: &deployment::Op) -> Option<Subject> {
    let deployment::op::Kind::Reroute(task) = op.kind.as_ref()? else { return None };
    let kind = if task.standalone { SubjectKind::Activity } else { SubjectKind::Workflow };
    Some(subject(kind, &op.namespace_id, &task.workflow_id))
}

fn of_migration(op: &migration::Op) -> Option<Subject> {
    use migration::op::Kind;
    match op.kind.as_ref()? {
        Kind::PutRun(put) => workflow(&op.namespace, &put.workflow_id),
        Kind::RemoveRun(remove) => workflow(&op.namespace, &remove.workflow_id),
        Kind::PutSchedule(put) => named(SubjectKind::Schedule, &op.namespace, &put.schedule_id),
        Kind::RemoveSchedule(remove) => named(SubjectKind::Schedule, &op.namespace, &remove.schedule_id),
        Kind::PutStandalone(put) => of_standalone_copy(op, &crate::migration::standalone::identify(put)?.0),
        Kind::RemoveStandalone(removed) => of_standalone_copy(op, removed),
        Kind::BeginImport(_) | Kind::RecordCopy(_) | Kind::FinishImport(_) | Kind::UndoImport(_) => None,
        Kind::Claim(_) | Kind::Seal(_) | Kind::Unseal(_) | Kind::Wake(_) => None,
    }
}

fn of_standalone_copy(op: &migration::Op, copy: &migration::StandaloneRef) -> Option<Subject> {
    use migration::standalone_ref::Kind;
    let kind = match copy.kind() {
        Kind::Activity => SubjectKind::Activity,
        Kind::Operation => SubjectKind::Operation,
        Kind::Batch => SubjectKind::Batch,
    };
    named(kind, &op.namespace, &copy.id)
}
