//! Metadata about an op that the leader needs before proposing it. Outside the state machine, only the code that
//! creates an op looks inside it; all other code uses these functions.

use proto::everstep::peer::v1::{MatchingQueue, RunRef, TaskHints};
use proto::everstep::standalone::v1 as standalone;
use proto::temporal::api::command::v1::command::Attributes;
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::taskqueue::v1::TaskQueue;

use crate::standalone::has_task;
use crate::{Format, op, quarantine, schedule};

/// Maximum number of activity task queues in one op's `TaskHints`.
const ACTIVITY_QUEUES_MAX: usize = 16;

/// Purpose of an op, which decides whether a nearly full disk still accepts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Starts a workflow or an activity, or sends a client's message to a workflow.
    New,
    /// Continues workflows that have already started.
    Running,
    /// Frees space or keeps the cluster working.
    Upkeep,
}

/// Returns the op's payload if the op starts a standalone activity.
fn standalone_start(op: &op::op::Kind) -> Option<&standalone::Start> {
    match op {
        op::op::Kind::Standalone(standalone::Op { kind: Some(standalone::op::Kind::Start(start)) }) => Some(start),
        _ => None,
    }
}

/// Returns the format that the op switches the cluster to.
pub fn switched_format(op: &op::Op) -> Option<Format> {
    match &op.kind {
        Some(op::op::Kind::SwitchFormat(switch)) => Format::from_number(switch.format).ok(),
        _ => None,
    }
}

/// Returns the run whose workflow task the op completes.
pub fn completed_run(op: &op::Op) -> Option<RunRef> {
    let task = match op.kind.as_ref()? {
        op::op::Kind::CompleteWorkflowTask(op) => op.task.as_ref()?,
        _ => return None,
    };
    Some(run_of_task(task))
}

/// Returns whether the op concerns only the cluster itself (nodes, shard placement, format, API keys) and no user data.
pub fn is_about_cluster(kind: &op::op::Kind) -> bool {
    use op::op::Kind;
    is_about_members(kind) || matches!(kind, Kind::Key(_) | Kind::SealShard(_) | Kind::AssignSlots(_))
}

/// Returns whether the op concerns only this cluster's nodes and its role. A standby takes no such op from its primary.
pub fn is_about_members(kind: &op::op::Kind) -> bool {
    use op::op::Kind;
    matches!(
        kind,
        Kind::InitCluster(_)
            | Kind::PutNode(_)
            | Kind::JoinNode(_)
            | Kind::RemoveNode(_)
            | Kind::FinishNode(_)
            | Kind::DrainNode(_)
            | Kind::PlaceShard(_)
            | Kind::SettleShard(_)
            | Kind::PreferLeader(_)
            | Kind::SetSurvival(_)
            | Kind::Policy(_)
            | Kind::SetReplicas(_)
            | Kind::ChangeShards(_)
            | Kind::SwitchFormat(_)
            | Kind::RecoverCluster(_)
            | Kind::RestoreCluster(_)
            | Kind::Standby(_)
    )
}

/// Has no catch-all arm, so a new op does not compile until it has a purpose.
#[rustfmt::skip]
pub fn purpose(op: &op::Op) -> Purpose {
    use op::op::Kind as K;
    let Some(kind) = &op.kind else { return Purpose::Running };
    match kind {
        K::Schedule(op) => schedule::purpose(op),
        K::Standalone(op) => standalone_purpose(op),
        K::Nexus(op) => crate::nexus::purpose(op),
        K::Migration(op) => crate::migration::purpose(op),
        K::Deployment(_) | K::Standby(_) => Purpose::Running,
        K::StartWorkflow(_) | K::SignalWorkflow(_) | K::SignalWithStart(_) | K::AdmitUpdate(_)
        | K::UpdateWithStart(_) | K::ResetWorkflow(_) | K::NoteWait(_) => Purpose::New,
        K::ChangeSearchAttributes(_) | K::RequestCancelWorkflow(_) | K::ResetSticky(_) | K::StartTask(_)
        | K::CompleteWorkflowTask(_) | K::FailWorkflowTask(_) | K::HeartbeatActivity(_) | K::CompleteActivity(_)
        | K::FailActivity(_) | K::CancelActivity(_) | K::PauseActivity(_) | K::UnpauseActivity(_)
        | K::ResetActivity(_) | K::UpdateActivityOptions(_) | K::UnqueueTask(_) | K::ReturnTask(_)
        | K::Deliver(_) | K::StartChild(_) | K::ReportChildStart(_) | K::ScheduleFirstTask(_)
        | K::ReportChildClose(_) | K::SignalExternal(_) | K::CancelExternal(_) | K::ReportExternal(_)
        | K::EndChild(_) | K::PauseWorkflow(_) | K::UnpauseWorkflow(_) | K::UpdateWorkflowOptions(_)
        | K::AskChild(_) | K::UpdateQueueConfig(_) | K::MakePostings(_) | K::RecoverCluster(_)
        | K::RestoreCluster(_) | K::SettleCallback(_) | K::Batch(_) | K::JudgeWorker(_) => Purpose::Running,
        K::InitCluster(_) | K::PutNode(_) | K::RegisterNamespace(_) | K::UpdateNamespace(_)
        | K::DeprecateNamespace(_) | K::DeleteNamespace(_) | K::TerminateWorkflow(_) | K::DeleteWorkflow(_)
        | K::Tick(_) | K::ChangeRetention(_) | K::AckOutbox(_) | K::EndSweep(_) | K::DropNamespace(_)
        | K::JoinNode(_) | K::RemoveNode(_) | K::FinishNode(_) | K::DrainNode(_) | K::PlaceShard(_)
        | K::SettleShard(_) | K::PreferLeader(_) | K::SwitchFormat(_) | K::Key(_) | K::SetNamespaceLimits(_)
        | K::Release(_) | K::Resync(_) | K::TimeZones(_) | K::SealShard(_) | K::AssignSlots(_)
        | K::SetSurvival(_) | K::SetReplicas(_) | K::ChangeShards(_) | K::RetireShard(_) | K::Policy(_)
        | K::PutSettings(_) | K::CopyLimits(_) | K::Concurrency(_) | K::Archive(_) | K::Hooks(_) => Purpose::Upkeep,
    }
}

fn standalone_purpose(op: &standalone::Op) -> Purpose {
    use standalone::op::Kind as K;
    match op.kind {
        Some(K::Start(_)) => Purpose::New,
        Some(K::RequestCancel(_) | K::Pause(_) | K::Unpause(_) | K::Reset(_) | K::UpdateOptions(_)) | None => {
            Purpose::Running
        }
        Some(K::Terminate(_) | K::Delete(_)) => Purpose::Upkeep,
    }
}

/// Predicts, from the op alone, the runs or task queues for which it may create tasks, and the queue that its worker
/// will poll next. The leader uses these hints to reserve waiting polls.
pub fn task_hints(op: &op::Op) -> Option<TaskHints> {
    let created = created_tasks(op);
    match answered_queue(op) {
        Some(queue) => Some(TaskHints { answered: Some(queue), ..created.unwrap_or_default() }),
        None => created,
    }
}

/// Returns the task queue of the workflow task that the op completes. Task tokens from older versions do not name it.
fn answered_queue(op: &op::Op) -> Option<MatchingQueue> {
    let op::op::Kind::CompleteWorkflowTask(op) = op.kind.as_ref()? else { return None };
    let task = op.task.as_ref().filter(|task| !task.queue.is_empty())?;
    Some(MatchingQueue { namespace_id: task.namespace_id.clone(), task_type: task.task_type, name: task.queue.clone() })
}

fn created_tasks(op: &op::Op) -> Option<TaskHints> {
    use op::op::Kind;
    let wakes = |task: Option<&op::TaskRef>| Some(TaskHints { run: Some(run_of_task(task?)), ..Default::default() });
    let named = |metadata: Option<&op::NamespaceMetadata>, execution: Option<&WorkflowExecution>| {
        let run = execution.map(|execution| run_named(metadata, &execution.workflow_id, &execution.run_id));
        Some(TaskHints { run, ..Default::default() })
    };
    match op.kind.as_ref()? {
        Kind::StartWorkflow(op) => {
            let request = op.request.as_ref()?;
            let at_once = request.workflow_start_delay.is_none() && request.cron_schedule.is_empty();
            (at_once && !request.request_eager_execution)
                .then(|| new_run(op.namespace.as_ref(), request.task_queue.as_ref()))
        }
        Kind::SignalWithStart(op) => {
            let request = op.request.as_ref()?;
            let run = run_named(op.namespace.as_ref(), &request.workflow_id, "");
            Some(TaskHints { run: Some(run), ..new_run(op.namespace.as_ref(), request.task_queue.as_ref()) })
        }
        Kind::SignalWorkflow(op) => {
            named(op.namespace.as_ref(), op.request.as_ref().and_then(|request| request.workflow_execution.as_ref()))
        }
        Kind::RequestCancelWorkflow(op) => {
            named(op.namespace.as_ref(), op.request.as_ref().and_then(|request| request.workflow_execution.as_ref()))
        }
        Kind::AdmitUpdate(op) => {
            named(op.namespace.as_ref(), op.request.as_ref().and_then(|request| request.workflow_execution.as_ref()))
        }
        Kind::Deliver(deliver) => {
            let target = quarantine::target_of(deliver)?;
            let run = RunRef { namespace_id: target.namespace_id, workflow_id: target.id, run_id: String::new() };
            Some(TaskHints { run: Some(run), ..Default::default() })
        }
        Kind::CompleteWorkflowTask(op) => Some(scheduled_activities(op)),
        kind if has_task(kind) => None,
        Kind::CompleteActivity(op) => wakes(op.task.as_ref()),
        Kind::FailActivity(op) => wakes(op.task.as_ref()),
        Kind::CancelActivity(op) => wakes(op.task.as_ref()),
        Kind::Standalone(_) => Some(new_activity(standalone_start(op.kind.as_ref()?)?)),
        Kind::Nexus(op) => {
            let of = crate::nexus::caller_woken_by(op)?.clone();
            let run = RunRef { namespace_id: of.namespace_id, workflow_id: of.workflow_id, run_id: of.run_id };
            Some(TaskHints { run: Some(run), ..Default::default() })
        }
        Kind::Tick(_) => Some(TaskHints { due: true, ..Default::default() }),
        _ => None,
    }
}

fn run_named(metadata: Option<&op::NamespaceMetadata>, workflow_id: &str, run_id: &str) -> RunRef {
    let namespace_id = metadata.map(|metadata| metadata.id.clone()).unwrap_or_default();
    RunRef { namespace_id, workflow_id: workflow_id.into(), run_id: run_id.into() }
}

fn new_run(metadata: Option<&op::NamespaceMetadata>, queue: Option<&TaskQueue>) -> TaskHints {
    TaskHints {
        namespace_id: metadata.map(|metadata| metadata.id.clone()).unwrap_or_default(),
        workflow_queue: queue.map(|queue| queue.name.clone()).unwrap_or_default(),
        ..Default::default()
    }
}

fn new_activity(start: &standalone::Start) -> TaskHints {
    let queue =
        start.request.as_ref().filter(|request| request.start_delay.is_none()).and_then(|r| r.task_queue.as_ref());
    TaskHints {
        namespace_id: start.namespace.as_ref().map(|metadata| metadata.id.clone()).unwrap_or_default(),
        activity_queues: queue.map(|queue| queue.name.clone()).into_iter().collect(),
        ..Default::default()
    }
}

/// Returns the queues of the activities that a workflow task schedules for polls.
fn scheduled_activities(op: &op::CompleteWorkflowTask) -> TaskHints {
    let commands = op.request.as_ref().map(|request| request.commands.as_slice()).unwrap_or_default();
    let scheduled = commands.iter().filter_map(|command| match command.attributes.as_ref()? {
        Attributes::ScheduleActivityTaskCommandAttributes(scheduled) => Some(scheduled),
        _ => None,
    });
    TaskHints {
        namespace_id: op.task.as_ref().map(|task| task.namespace_id.clone()).unwrap_or_default(),
        activity_queues: scheduled
            .filter(|scheduled| !scheduled.request_eager_execution)
            .filter_map(|scheduled| scheduled.task_queue.as_ref().map(|queue| queue.name.clone()))
            .take(ACTIVITY_QUEUES_MAX)
            .collect(),
        ..Default::default()
    }
}

/// Returns the run that a task belongs to.
pub fn run_of_task(task: &op::TaskRef) -> RunRef {
    RunRef {
        namespace_id: task.namespace_id.clone(),
        workflow_id: task.workflow_id.clone(),
        run_id: task.run_id.clone(),
    }
}

/// Returns the name of an op, as in op.proto.
pub fn name(kind: &op::op::Kind) -> String {
    /// A writer that keeps the first string written to it, which is the variant's name, and then aborts the formatting.
    struct FirstWord(String);
    impl std::fmt::Write for FirstWord {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            text.clone_into(&mut self.0);
            Err(std::fmt::Error)
        }
    }
    let mut name = FirstWord(String::new());
    std::fmt::write(&mut name, format_args!("{kind:?}")).ok();
    name.0
}
