//! Copies a namespace's schedules and worker deployments.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt};
use proto::everstep::migration::v1::{PutSchedule, RemoveSchedule};
use proto::everstep::migration_service::v1::import_request::Item;
use proto::everstep::migration_service::v1::{GetMigrationRequest, ImportedDeployment};
use proto::temporal::api::common::v1::WorkflowExecution;
use statemachine::Rule;

use super::run::Copier;
use crate::report::{Problem, Report};
use crate::schedules::{self, CheckedBy, Obstacle, Schedule, Seen, Wait};
use crate::server::{Failed, Server};
use crate::settings::{self, Names, refusal};
use crate::{late, runs};

#[derive(Default)]
pub struct Schedules {
    /// The workflows that they have started lately.
    pub started: Vec<WorkflowExecution>,
    /// By id; `None` for a refused schedule.
    seen: BTreeMap<String, Option<Seen>>,
}

impl Schedules {
    /// Fails if a user has created, changed, triggered, backfilled or deleted a schedule since it was read. Temporal lets them.
    pub async fn require_unchanged(&self, source: &Server) -> anyhow::Result<()> {
        let ids = BTreeSet::from_iter(schedules::ids(source).await?.into_iter().chain(self.seen.keys().cloned()));
        let moved = futures::stream::iter(ids).filter(|id| ready(self.seen.get(id).is_none_or(Option::is_some)));
        let check = |id: String| async move {
            let is_unchanged = match (self.seen.get(&id).copied().flatten(), schedules::describe(source, &id).await?) {
                (Some(seen), Some(schedule)) => seen.still_holds(source, &id, &schedule).await?,
                (seen, schedule) => seen.is_none() && schedule.is_none(),
            };
            ensure!(
                is_unchanged,
                "a user has changed the schedule {id:?} at {source} during the pause: run `finish` again"
            );
            Ok(())
        };
        moved.map(check).buffer_unordered(runs::CONCURRENCY).try_collect().await
    }
}

/// Copies the schedules. For the cut, pauses them first.
pub async fn copy_schedules(copier: &Copier, names: &mut Names, report: &mut Report) -> anyhow::Result<Schedules> {
    let source = &copier.migration.source;
    let listed = BTreeSet::from_iter(schedules::ids(source).await?);
    let copied = if copier.epoch.is_some() { schedules::ids(&copier.migration.target).await? } else { Vec::new() };
    let ids = copied.into_iter().filter(|id| !listed.contains(id)).chain(listed.clone());
    let with_obstacle = async |id: String| Obstacle::of(source, &id).await.map(|obstacle| (id, obstacle));
    let ids: Vec<_> = futures::stream::iter(ids).map(with_obstacle).buffered(runs::CONCURRENCY).try_collect().await?;
    if copier.quiet_since.is_none() || ids.is_empty() {
        return copy_each(copier, &ids, names, report).await;
    }
    if !source.is_everstep() {
        settle_earlier_pauses(source, &ids).await?;
        let pausable = ids.iter().filter(|(_, obstacle)| obstacle.is_none());
        schedules::Paused::record(source, pausable.map(|(id, _)| id)).await?;
    }
    late::watch(source, copy_each(copier, &ids, names, report)).await
}

/// Ends or names the pauses that earlier commands have left to schedules whose schedulers' histories cannot be read. This command
/// can neither take such a pause over, nor see that a user has ended it.
async fn settle_earlier_pauses(source: &Server, all: &[(String, Option<Obstacle>)]) -> anyhow::Result<()> {
    let unreadable = all.iter().filter(|(_, obstacle)| *obstacle == Some(Obstacle::UnreadableHistory));
    let ids = Vec::from_iter(unreadable.map(|(id, _)| id.clone()));
    if ids.is_empty() {
        return Ok(());
    }
    schedules::resume_all(source, ids, Wait::Briefly, CheckedBy::Operator).await?.require_all()
}

async fn copy_each(
    copier: &Copier,
    ids: &[(String, Option<Obstacle>)],
    names: &mut Names,
    report: &mut Report,
) -> anyhow::Result<Schedules> {
    let attributes =
        &settings::search_attributes(&copier.migration.source).await?.unwrap_or_else(|| names.attributes.clone());
    let (has_failed, mut first_error) = (&Cell::new(false), None);
    // The schedules in progress are completed after an error, so that no request to pause one stays unanswered.
    let copied = futures::stream::iter(ids).take_while(|_| ready(!has_failed.get()));
    let copied =
        copied.map(|(id, obstacle)| async move { (id, copy_schedule(copier, id, *obstacle, attributes).await) });
    let (mut copied, mut all) = (copied.buffer_unordered(runs::CONCURRENCY), Schedules::default());
    report.counts.insert("schedules", 0);
    while let Some((id, copied)) = copied.next().await {
        match copied {
            Ok(Ok(Some(Sent { schedule, lacks_outcome, lacks_format, lost_actions }))) => {
                if lacks_format {
                    report.problem(Problem::new(
                        "schedule",
                        id,
                        "it has jitter, so the target could take its latest time again until it has data format 4",
                    ));
                }
                if lacks_outcome {
                    report.problem(Problem::new("schedule", id, "its latest workflow is gone, so its last result cannot be read, and the next workflow would get none"));
                }
                if schedule.follows_overlapping(&copier.migration.source) {
                    let change = "its workflows get no last result any more";
                    report.dropped(format!("the schedule {id:?} allows overlaps, so as on newer Temporal, {change}"));
                }
                if schedule.ignores_failures(&copier.migration.source) {
                    report.note(format!(
                        "the schedule {id:?} allows overlaps, so it pauses on a failure only on Everstep"
                    ));
                }
                report.count("schedules", 1);
                names.add_queue(schedule.task_queue());
                if schedule.pause.is_some() && copier.quiet_since.is_none() {
                    report.note("an interrupted `finish` has paused the source's schedules: run `finish` or `undo`");
                }
                lost_actions.into_iter().for_each(|problem| report.problem(problem));
                let info = schedule.info();
                all.seen.insert(id.clone(), Some(Seen::of(&schedule)));
                all.started.extend(info.recent_actions.into_iter().filter_map(|action| action.start_workflow_result));
                all.started.extend(info.running_workflows);
            }
            Ok(Ok(None)) => {}
            Ok(Err(reason)) => {
                all.seen.insert(id.clone(), None);
                report.problem(Problem::new("schedule", id, reason));
            }
            Err(error) => {
                has_failed.set(true);
                first_error.get_or_insert(error);
            }
        }
    }
    first_error.map_or(Ok(all), Err)
}

struct Sent {
    schedule: Schedule,
    lacks_outcome: bool,
    lacks_format: bool,
    lost_actions: Option<Problem>,
}

/// Returns the schedule if the source has it, or the reason why it is refused.
async fn copy_schedule(
    copier: &Copier,
    id: &str,
    obstacle: Option<Obstacle>,
    attributes: &BTreeMap<String, i32>,
) -> anyhow::Result<Result<Option<Sent>, String>> {
    let (source, is_cut) = (&copier.migration.source, copier.quiet_since.is_some());
    // Only the history shows a user's request that Temporal has dropped for the pause.
    let source = &if is_cut && obstacle.is_none() { source.requiring_histories() } else { source.clone() };
    let copied = async {
        let read = if is_cut {
            schedules::pause(source, id, obstacle).await?
        } else {
            schedules::describe(source, id).await?
        };
        let Some(mut schedule) = read else { return Ok(None) };
        if let Some(obstacle) = obstacle {
            obstacle.require_paused_by_user(&schedule)?;
        }
        if is_cut && !source.is_everstep() {
            schedules::add_statuses(source, &mut schedule).await?;
        }
        if copier.epoch.is_none() {
            schedules::require_possible(source, id, &schedule).await?;
        }
        let is_needed = is_cut || copier.epoch.is_none();
        let outcome = if is_needed { super::last_outcome::of(source, id, &schedule).await? } else { None };
        let (lacks_outcome, last) = (is_needed && outcome.is_none(), outcome.unwrap_or_default());
        let (described, taken_until) = (Some(Box::new(schedule.for_import())), schedule.taken_until());
        let handled = schedules::handled_until(source, id, &schedule).await?;
        let lacks_format = handled.is_some() && !copier.migration.target.has(Rule::ImportsNominalTimes);
        let put = PutSchedule {
            handled: handled.unwrap_or_default(),
            schedule_id: id.into(),
            described,
            taken_until,
            last_result: last.result,
            last_failure: last.failure,
        };
        if copier.epoch.is_some() {
            copier.send(Item::Schedule(put)).await?;
        } else {
            let trial = GetMigrationRequest {
                namespace: source.namespace.clone(),
                schedule: Some(put),
                search_attributes: attributes.clone(),
                ..Default::default()
            };
            copier.migration.target.call(trial).await?;
        }
        let lost_actions = if is_needed { schedules::lost_actions(source, id, &schedule).await? } else { None };
        anyhow::Ok(Some(Sent { schedule, lacks_outcome, lacks_format, lost_actions }))
    };
    let copied = match copied.await {
        Ok(sent) => Ok(sent),
        Err(error) if error.is::<schedules::Refused>() => Err(error.to_string()),
        Err(error) => match error.downcast_ref::<Failed>() {
            Some(failed) if failed.is_unreadable_history() => Err(format!("a history cannot be read: {failed}")),
            Some(failed) if failed.is_about_item() => Err(failed.status.message().to_owned()),
            _ => return Err(error),
        },
    };
    if !matches!(copied, Ok(Some(_))) {
        refusal(copier.send(Item::RemovedSchedule(RemoveSchedule { schedule_id: id.into() })).await)?;
    }
    Ok(copied)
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
        names.add_deployment(&import);
        let limits = &copier.config.deployments;
        let queues = import
            .versions
            .iter()
            .map(|it| BTreeSet::from_iter(it.task_queue_infos.iter().map(|queue| &queue.name)).len());
        for (key, needed, limit) in [
            ("per_namespace", report.counted("worker_deployments") as usize, limits.per_namespace),
            ("versions", import.versions.len(), limits.versions),
            ("queues_per_version", queues.max().unwrap_or(0), limits.queues_per_version),
        ] {
            if needed > limit as usize {
                report.problem(Problem::new(
                    "worker deployment",
                    &name,
                    format!("it needs deployments.{key} of at least {needed}, and the target has {limit}"),
                ));
            }
        }
        let sent = copier.send(Item::Deployment(ImportedDeployment { name: name.clone(), import: Some(import) })).await;
        refusal(sent)?.into_iter().for_each(|reason| report.problem(Problem::new("worker deployment", &name, reason)));
    }
    Ok(())
}
