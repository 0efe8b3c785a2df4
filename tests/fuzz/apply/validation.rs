//! Validates a generated op with the API's own functions, which also fill in defaults.
//!
//! The gRPC handlers need a running node, so this file calls the handlers' validation functions directly. It omits
//! checks that a handler makes inline and that the state machine must not depend on, such as the length of an identity.
//! It may therefore accept more ops than the API, but never fewer. Requests without a request id are dropped, because
//! the API would generate a random id.

use std::sync::LazyLock;

use everstep::api::search_attributes::prepare;
use everstep::api::validate::{self, Checked};
use everstep::api::workflow_service as api;
use everstep::config::{AllowedAddress, Callbacks, Config};
use proto::everstep::{batch, deployment, schedule, standalone};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::schedule::v1::Schedule;
use proto::temporal::api::workflowservice::v1::{StartWorkflowExecutionRequest, UpdateWorkflowExecutionRequest};
use statemachine::op::op::Kind;
use statemachine::op::{CompleteWorkflowTask, NamespaceMetadata, UpdateWithStart};
use statemachine::{Format, Reject, Rule};

use super::world::World;

static CONFIG: LazyLock<Config> = LazyLock::new(|| Config { callbacks: CALLBACKS.clone(), ..Default::default() });
static CALLBACKS: LazyLock<Callbacks> = LazyLock::new(|| Callbacks {
    allowed_addresses: vec![AllowedAddress { pattern: "*".into(), allow_insecure: true }],
    ..Default::default()
});

fn require(holds: bool) -> Checked {
    holds.then_some(()).ok_or_else(|| Reject::invalid_argument("no call makes this op"))
}

fn sent<T>(part: &mut Option<T>) -> Result<&mut T, Reject> {
    part.as_mut().ok_or_else(|| Reject::invalid_argument("no call makes this op"))
}

fn request_id(id: &str) -> Checked {
    validate::required("RequestId", id)
}

fn execution(execution: &Option<WorkflowExecution>) -> Checked {
    validate::execution(execution.as_ref(), &CONFIG.limits).map(drop)
}

fn ids(workflow_id: &str, run_id: &str) -> Checked {
    execution(&Some(WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() }))
}

/// Fails for an op that the API does not propose. The match has no default, so that no new op is forgotten.
#[expect(clippy::too_many_lines, reason = "one arm for each kind, none of them long")]
pub fn check(kind: &mut Kind, world: &World) -> Checked {
    // The namespaces have the same search attributes.
    let metadata = &world.namespaces[0];
    match kind {
        Kind::StartWorkflow(op) => start(sent(&mut op.request)?, world),
        Kind::SignalWithStart(op) => {
            let request = sent(&mut op.request)?;
            request_id(&request.request_id)?;
            validate::signal_with_start(request, &CONFIG, world.format)?;
            prepare(&mut request.search_attributes, metadata, &CONFIG)
        }
        Kind::UpdateWithStart(op) => update_with_start(op, world),
        Kind::AdmitUpdate(op) => update(sent(&mut op.request)?),
        Kind::SignalWorkflow(op) => {
            let request = sent(&mut op.request)?;
            validate::required("SignalName", &request.signal_name)?;
            validate::links(&request.links, &CONFIG.limits)?;
            execution(&request.workflow_execution).and(request_id(&request.request_id))
        }
        Kind::RequestCancelWorkflow(op) => {
            let request = sent(&mut op.request)?;
            execution(&request.workflow_execution).and(request_id(&request.request_id))
        }
        Kind::TerminateWorkflow(op) => execution(&sent(&mut op.request)?.workflow_execution),
        Kind::DeleteWorkflow(op) => ids(&op.workflow_id, &op.run_id),
        Kind::ResetSticky(op) => ids(&op.workflow_id, &op.run_id),
        Kind::ResetWorkflow(op) => {
            let request = sent(&mut op.request)?;
            api::reset::check_operations(&request.post_reset_operations, &CONFIG.limits)?;
            execution(&request.workflow_execution).and(request_id(&request.request_id))
        }
        Kind::PauseWorkflow(op) => request_id(&sent(&mut op.request)?.request_id),
        Kind::UnpauseWorkflow(op) => request_id(&sent(&mut op.request)?.request_id),
        Kind::UpdateWorkflowOptions(op) => {
            let request = sent(&mut op.request)?;
            api::workflow_options::check(request.workflow_execution_options.as_ref(), request.update_mask.as_ref())?;
            execution(&request.workflow_execution)
        }
        Kind::CompleteWorkflowTask(op) => complete_task(op),
        Kind::FailWorkflowTask(op) => sent(&mut op.request).map(drop),
        Kind::HeartbeatActivity(_) | Kind::CompleteActivity(_) | Kind::FailActivity(_) | Kind::CancelActivity(_) => {
            Ok(())
        }
        Kind::PauseActivity(op) => {
            let request = sent(&mut op.request)?;
            execution(&request.execution).and(request_id(&request.request_id))
        }
        Kind::UnpauseActivity(op) => {
            let request = sent(&mut op.request)?;
            execution(&request.execution).and(validate::timeout("Jitter", &mut request.jitter))
        }
        Kind::ResetActivity(op) => {
            let request = sent(&mut op.request)?;
            execution(&request.execution).and(validate::timeout("Jitter", &mut request.jitter))
        }
        Kind::UpdateActivityOptions(op) => {
            let request = sent(&mut op.request)?;
            let (has_options, mask) = (request.activity_options.is_some(), request.update_mask.as_ref());
            api::activity_control::check_change(request.restore_original, has_options, mask)?;
            execution(&request.execution)
        }
        Kind::Schedule(op) => of_schedule(sent(&mut op.kind)?, metadata, world.format),
        Kind::Standalone(op) => of_standalone(sent(&mut op.kind)?, metadata),
        Kind::Batch(op) => of_batch(sent(&mut op.kind)?),
        // The state machine checks all that it needs of these.
        Kind::Nexus(op) => sent(&mut op.kind).map(drop),
        Kind::Migration(op) => sent(&mut op.kind).map(drop),
        Kind::Deployment(op) => {
            use deployment::v1::op::Kind::{CopyRouting, Reroute};
            require(!matches!(sent(&mut op.kind)?, CopyRouting(_) | Reroute(_)))
        }
        Kind::RegisterNamespace(op) => {
            let request = sent(&mut op.request)?;
            validate::namespace::retention(request.workflow_execution_retention_period.as_ref(), &CONFIG.limits)?;
            validate::namespace_name(&request.namespace)
        }
        Kind::UpdateNamespace(op) => validate::namespace_name(&sent(&mut op.request)?.namespace),
        Kind::UpdateQueueConfig(op) => api::task_queue_config::check(sent(&mut op.request)?),
        Kind::Key(op) => match sent(&mut op.kind)? {
            proto::everstep::key::v1::op::Kind::Create(create) => sent(&mut create.key).map(drop),
            proto::everstep::key::v1::op::Kind::Revoke(_) => Ok(()),
        },
        // The remaining system shard ops pass without validation.
        Kind::DeprecateNamespace(_)
        | Kind::DeleteNamespace(_)
        | Kind::ChangeSearchAttributes(_)
        | Kind::EndSweep(_)
        | Kind::SetNamespaceLimits(_)
        | Kind::InitCluster(_)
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
        | Kind::SwitchFormat(_)
        | Kind::RecoverCluster(_)
        | Kind::RestoreCluster(_) => Ok(()),
        // The `leader` module builds these ops from the rows.
        Kind::StartTask(_)
        | Kind::UnqueueTask(_)
        | Kind::ReturnTask(_)
        | Kind::Tick(_)
        | Kind::Release(_)
        | Kind::Resync(_)
        | Kind::TimeZones(_)
        | Kind::ChangeRetention(_)
        | Kind::DropNamespace(_)
        | Kind::MakePostings(_)
        | Kind::SettleCallback(_)
        | Kind::Deliver(_)
        | Kind::AckOutbox(_) => require(false),
        // These would make the shard refuse all later ops. `tests/sim` covers them.
        Kind::Standby(_) | Kind::SealShard(_) | Kind::AssignSlots(_) | Kind::RetireShard(_) => require(false),
        Kind::Concurrency(_) | Kind::Archive(_) | Kind::JudgeWorker(_) | Kind::NoteWait(_) | Kind::Hooks(_) => {
            require(false)
        }
        // Only the nodes themselves propose these.
        Kind::PutSettings(_) | Kind::CopyLimits(_) | Kind::SetReplicas(_) | Kind::ChangeShards(_) => require(false),
        // The state machine itself writes these messages to the outbox.
        Kind::StartChild(_)
        | Kind::ReportChildStart(_)
        | Kind::ScheduleFirstTask(_)
        | Kind::ReportChildClose(_)
        | Kind::SignalExternal(_)
        | Kind::CancelExternal(_)
        | Kind::ReportExternal(_)
        | Kind::EndChild(_)
        | Kind::AskChild(_) => require(false),
    }
}

fn start(request: &mut StartWorkflowExecutionRequest, world: &World) -> Checked {
    request_id(&request.request_id)?;
    validate::start(request, &CONFIG, world.format)?;
    prepare(&mut request.search_attributes, &world.namespaces[0], &CONFIG)
}

fn update(request: &mut UpdateWorkflowExecutionRequest) -> Checked {
    request_id(&sent(&mut sent(&mut request.request)?.meta)?.update_id)?;
    api::update::prepare(request, &CONFIG.limits).map(drop)
}

fn update_with_start(op: &mut UpdateWithStart, world: &World) -> Checked {
    let (starting, updating) = (sent(&mut op.start)?, sent(&mut op.update)?);
    start(starting, world)?;
    require(starting.cron_schedule.is_empty() && starting.workflow_start_delay.is_none())?;
    require(!starting.request_eager_execution && updating.first_execution_run_id.is_empty())?;
    // The only execution that the API accepts.
    updating.workflow_execution =
        Some(WorkflowExecution { workflow_id: starting.workflow_id.clone(), run_id: String::new() });
    update(updating)
}

fn complete_task(op: &mut CompleteWorkflowTask) -> Checked {
    let request = sent(&mut op.request)?;
    request
        .sticky_attributes
        .take_if(|sticky| sticky.worker_task_queue.as_ref().is_none_or(|queue| queue.name.is_empty()));
    request.sticky_attributes.as_mut().map_or(Ok(()), |sticky| validate::task_queue(&mut sticky.worker_task_queue))
}

fn of_schedule(kind: &mut schedule::v1::op::Kind, metadata: &NamespaceMetadata, format: Format) -> Checked {
    use schedule::v1::op::Kind;
    match kind {
        Kind::Create(op) => {
            let request = sent(&mut op.request)?;
            validate::required("ScheduleId", &request.schedule_id).and(request_id(&request.request_id))?;
            definition(&mut request.schedule, metadata, format)?;
            prepare(&mut request.search_attributes, metadata, &CONFIG)?;
            request.initial_patch.as_ref().map_or(Ok(()), |patch| validate::schedule::patch(Some(patch)))
        }
        Kind::Update(op) => {
            let request = sent(&mut op.request)?;
            definition(&mut request.schedule, metadata, format)?;
            if request.search_attributes.is_some() {
                prepare(&mut request.search_attributes, metadata, &CONFIG)?;
                request.search_attributes.get_or_insert_default();
            }
            request_id(&request.request_id)
        }
        Kind::Patch(op) => {
            let request = sent(&mut op.request)?;
            validate::schedule::patch(request.patch.as_ref()).and(request_id(&request.request_id))
        }
        Kind::Delete(_) => Ok(()),
        Kind::Suspend(_) | Kind::Resume(_) => require(format.has(Rule::SuspendedSchedules)),
        Kind::Start(_) | Kind::Stop(_) | Kind::ReportStart(_) | Kind::ReportClose(_) | Kind::Ask(_) => require(false),
    }
}

fn definition(schedule: &mut Option<Schedule>, metadata: &NamespaceMetadata, format: Format) -> Checked {
    validate::schedule::definition(schedule, &CONFIG.limits, format)?;
    let workflow = schedule.as_mut().and_then(validate::schedule::started_workflow);
    workflow.map_or(Ok(()), |workflow| prepare(&mut workflow.search_attributes, metadata, &CONFIG))
}

fn of_standalone(kind: &mut standalone::v1::op::Kind, metadata: &NamespaceMetadata) -> Checked {
    use standalone::v1::op::Kind;
    match kind {
        Kind::Start(op) => {
            let request = sent(&mut op.request)?;
            request_id(&request.request_id)?;
            api::standalone::check_start(request, &CONFIG, metadata)
        }
        Kind::RequestCancel(op) => request_id(&sent(&mut op.request)?.request_id),
        Kind::Terminate(op) => request_id(&sent(&mut op.request)?.request_id),
        Kind::Delete(op) => sent(&mut op.request).map(drop),
        Kind::Pause(op) => request_id(&sent(&mut op.request)?.request_id),
        Kind::Unpause(op) => validate::timeout("Jitter", &mut sent(&mut op.request)?.jitter),
        Kind::Reset(op) => validate::timeout("Jitter", &mut sent(&mut op.request)?.jitter),
        Kind::UpdateOptions(op) => {
            let request = sent(&mut op.request)?;
            let (options, mask) = (request.activity_options.as_mut(), request.update_mask.as_ref());
            api::activity_control::check_change(request.restore_original, options.is_some(), mask)?;
            options.map_or(Ok(()), |options| validate::timeout("StartDelay", &mut options.start_delay))
        }
    }
}

fn of_batch(kind: &mut batch::v1::op::Kind) -> Checked {
    use batch::v1::op::Kind;
    match kind {
        Kind::Start(op) => {
            let request = sent(&mut op.request)?;
            api::batch::check_required(request).and(api::batch::check_targets(request, &CONFIG.limits))?;
            api::batch::check_operation(sent(&mut request.operation)?, &CONFIG.limits)
        }
        Kind::Stop(op) => validate::required("JobId", &sent(&mut op.request)?.job_id),
        Kind::Advance(_) => require(false),
    }
}
