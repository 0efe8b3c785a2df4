//! Finds out which scheduler Temporal gives a new schedule. Nothing tells that beforehand, so this creates one that does nothing.

use anyhow::ensure;
use everstep_base::client::MIGRATION_CLIENT;
use proto::temporal::api::common::v1::WorkflowType;
use proto::temporal::api::schedule::v1::{Schedule, ScheduleAction, schedule_action::Action};
use proto::temporal::api::taskqueue::v1::TaskQueue;
use proto::temporal::api::workflow::v1::NewWorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1::{CreateScheduleRequest, DeleteScheduleRequest};
use tonic::Code;

use crate::report::{Problem, Report};
use crate::schedules::Obstacle;
use crate::{Migration, schedules, turn};

const PREFIX: &str = "everstep-probe-";
const ON_CHASM: &str = "the target would run it on its CHASM scheduler, which can skip or repeat times, and start nothing after an \
    unpause until it is updated: switch history.enableCHASMSchedulerCreation off for the export";

/// Reports the source's schedules if the target would run them on its CHASM scheduler, and fails if it hides their histories.
pub async fn report_obstacle(Migration { source, target, .. }: &Migration, report: &mut Report) -> anyhow::Result<()> {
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
    let obstacle = Obstacle::of(target, &own).await?;
    if obstacle == Some(Obstacle::Chasm) {
        ids.iter().for_each(|id| report.problem(Problem::new("schedule", id, ON_CHASM)));
    }
    // An interrupted command may have left its own.
    let left = schedules::ids(target).await?.into_iter().filter(|id| id.starts_with(PREFIX) && *id != own);
    for schedule_id in left.chain([own.clone()]) {
        let identity = MIGRATION_CLIENT.into();
        target.find(DeleteScheduleRequest { namespace: namespace.clone(), schedule_id, identity }).await?;
    }
    ensure!(
        obstacle != Some(Obstacle::UnreadableHistory) || target.acknowledges_uncertain,
        "{target} does not show the histories of its schedulers, so schedules could skip or repeat times as they are resumed \
         there: allow reading them, or accept the risk with --acknowledge-uncertain"
    );
    Ok(())
}
