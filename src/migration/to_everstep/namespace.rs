//! Copies a namespace's schedules and worker deployments.

use futures::{StreamExt, TryStreamExt};
use proto::everstep::migration::v1::{PutSchedule, RemoveSchedule};
use proto::everstep::migration_service::v1::{import_request::Item, ImportedDeployment};
use proto::temporal::api::common::v1::{Payloads, WorkflowExecution};
use proto::temporal::api::enums::v1::HistoryEventFilterType;
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflowservice::v1::GetWorkflowExecutionHistoryRequest;

use super::run::Copier;
use crate::report::{Problem, Report};
use crate::runs;
use crate::schedules::{self, Schedule};
use crate::server::{Failed, Server};
use crate::settings::{self, refusal, Names};

/// Copies the schedules, and returns the workflows that they have started lately. For the cut, pauses them first.
pub async fn copy_schedules(
    copier: &Copier,
    names: &mut Names,
    report: &mut Report,
) -> anyhow::Result<Vec<WorkflowExecution>> {
    let mut ids = schedules::ids(&copier.migration.source).await?;
    if copier.epoch.is_some() {
        ids.extend(schedules::ids(&copier.migration.target).await?);
        ids.sort_unstable();
        ids.dedup();
    }
    let copied =
        futures::stream::iter(&ids).map(|id| async move { Ok::<_, Failed>((id, copy_schedule(copier, id).await?)) });
    let (mut copied, mut started) = (copied.buffer_unordered(runs::CONCURRENCY), Vec::new());
    report.counts.insert("schedules", 0);
    while let Some((id, copied)) = copied.try_next().await? {
        match copied {
            Ok(Some(schedule)) => {
                report.count("schedules", 1);
                names.add_queue(schedule.task_queue());
                if schedule.pause.is_some() && copier.quiet_since.is_none() {
                    report.note("an interrupted `finish` has paused the source's schedules: run `finish` or `undo`");
                }
                if copier.epoch.is_none() || copier.quiet_since.is_some() {
                    schedules::report_buffer(&copier.migration.source, id, &schedule, report).await?;
                }
                let info = schedule.info();
                started.extend(info.recent_actions.into_iter().filter_map(|action| action.start_workflow_result));
                started.extend(info.running_workflows);
            }
            Ok(None) => {}
            Err(reason) => report.problem(Problem::new("schedule", id, reason)),
        }
    }
    Ok(started)
}

/// Returns the schedule if the source has it, or the reason why it is refused.
async fn copy_schedule(copier: &Copier, id: &str) -> Result<Result<Option<Schedule>, String>, Failed> {
    let (source, is_cut) = (&copier.migration.source, copier.quiet_since.is_some());
    let copied = async {
        let read = if is_cut { schedules::pause(source, id).await? } else { schedules::describe(source, id).await? };
        let Some(mut schedule) = read else { return Ok(None) };
        if is_cut && !source.is_everstep() {
            schedules::add_statuses(source, &mut schedule).await?;
        }
        let (last_result, last_failure) = if is_cut { last_outcome(source, &schedule).await? } else { (None, None) };
        let (described, taken_until) = (Some(Box::new(schedule.described.clone())), schedule.taken_until());
        copier
            .send(Item::Schedule(PutSchedule {
                schedule_id: id.into(),
                described,
                taken_until,
                last_result,
                last_failure,
            }))
            .await?;
        Ok::<_, Failed>(Some(schedule))
    };
    let copied = match copied.await {
        Err(failed) if failed.is_about_item() => Err(failed.status.message().to_owned()),
        copied => Ok(copied?),
    };
    if !matches!(copied, Ok(Some(_))) {
        refusal(copier.send(Item::RemovedSchedule(RemoveSchedule { schedule_id: id.into() })).await)?;
    }
    Ok(copied)
}

/// Returns the result and the failure that a schedule would pass to its next workflow: those that it passed to its latest
/// one, unless that has closed since.
async fn last_outcome(source: &Server, schedule: &Schedule) -> Result<(Option<Payloads>, Option<Failure>), Failed> {
    let latest =
        schedule.info().recent_actions.into_iter().filter_map(|action| action.start_workflow_result).next_back();
    let Some(first_run) = latest else { return Ok((None, None)) };
    let first_event = runs::history(source, &first_run, 1).await?.unwrap_or_default().pop();
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) =
        first_event.and_then(|event| event.attributes)
    else {
        return Ok((None, None));
    };
    let passed = (started.last_completion_result, started.continued_failure);
    let Some(closed) = runs::latest_of_chain(source, &first_run).await?.filter(|run| !runs::is_open(run)) else {
        return Ok(passed);
    };
    let request = GetWorkflowExecutionHistoryRequest {
        namespace: source.namespace.clone(),
        execution: closed.execution,
        history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
        ..Default::default()
    };
    let last_event = source.find(request).await?.and_then(|page| page.history?.events.pop());
    Ok(match last_event.and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionCompletedEventAttributes(completed)) => (completed.result, None),
        Some(Attributes::WorkflowExecutionFailedEventAttributes(failed)) => (passed.0, failed.failure),
        _ => passed,
    })
}

pub async fn copy_deployments(copier: &Copier, names: &mut Names, report: &mut Report) -> anyhow::Result<()> {
    let mut all = settings::deployment_names(&copier.migration.source).await?;
    report.counts.insert("worker_deployments", all.len() as i64);
    if copier.epoch.is_some() {
        all.extend(settings::deployment_names(&copier.migration.target).await?);
        all.sort_unstable();
        all.dedup();
    }
    for name in all {
        let import = settings::deployment(&copier.migration.source, &name).await?;
        import
            .versions
            .iter()
            .flat_map(|version| &version.task_queue_infos)
            .for_each(|queue| names.add_queue(&queue.name));
        let sent = copier.send(Item::Deployment(ImportedDeployment { name: name.clone(), import: Some(import) })).await;
        refusal(sent)?.into_iter().for_each(|reason| report.problem(Problem::new("worker deployment", &name, reason)));
    }
    Ok(())
}
