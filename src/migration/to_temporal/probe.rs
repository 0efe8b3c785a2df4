//! Finds out which scheduler Temporal gives a new schedule. Nothing tells that beforehand, so this creates one that does nothing.

use everstep_base::client::MIGRATION_CLIENT;
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::schedule::v1::{Schedule, ScheduleAction, schedule_action::Action};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CreateScheduleRequest, DeleteScheduleRequest};
use tonic::Code;

use crate::report::{Problem, Report};
use crate::schedules::Obstacle;
use crate::server::Failed;
use crate::{Migration, schedules, turn};

const PREFIX: &str = "everstep-probe-";
const ON_CHASM: &str = "the target would run it on its CHASM scheduler, which can skip or repeat times, and start nothing after an \
    unpause until it is updated: switch history.enableCHASMSchedulerCreation off for the export";
const UNREADABLE: &str = "the target does not show the histories of its schedulers, so it could skip or repeat times as it is \
    resumed there: allow reading them";

/// Reports the source's schedules if they could not be resumed safely at the target.
pub async fn report_obstacle(Migration { source, target, .. }: &Migration, report: &mut Report) -> Result<(), Failed> {
    let ids = schedules::ids(source).await?;
    if ids.is_empty() {
        return Ok(());
    }
    let (namespace, own) = (&target.namespace, format!("{PREFIX}{}", *turn::OWN));
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: own.clone(),
        workflow_type: Some(WorkflowType { name: own.clone() }),
        task_queue: Some(TaskQueue { name: own.clone(), ..Default::default() }),
        ..Default::default()
    };
    let action = Some(ScheduleAction { action: Some(Action::StartWorkflow(workflow)) });
    let create = CreateScheduleRequest {
        namespace: namespace.clone(),
        schedule_id: own.clone(),
        schedule: Some(Schedule { spec: Some(Default::default()), action, ..Default::default() }),
        identity: MIGRATION_CLIENT.into(),
        request_id: uuid::Uuid::new_v4().to_string(),
        ..Default::default()
    };
    match target.call(create).await {
        Err(failed) if failed.status.code() == Code::AlreadyExists => {}
        created => drop(created?),
    }
    if let Some(obstacle) = Obstacle::of(target, &own).await? {
        let reason = match obstacle {
            Obstacle::Chasm => ON_CHASM,
            Obstacle::UnreadableHistory => UNREADABLE,
        };
        ids.iter().for_each(|id| report.problem(Problem::new("schedule", id, reason)));
    }
    // An interrupted command may have left its own.
    let left = schedules::ids(target).await?.into_iter().filter(|id| id.starts_with(PREFIX) && *id != own);
    for schedule_id in left.chain([own.clone()]) {
        let identity = MIGRATION_CLIENT.into();
        target.find(DeleteScheduleRequest { namespace: namespace.clone(), schedule_id, identity }).await?;
    }
    Ok(())
}
