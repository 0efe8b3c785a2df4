//! Compares what belongs to a namespace as a whole.

use std::collections::BTreeSet;

use proto::everstep::deployment::v1::Import;
use proto::temporal::api::deployment::v1::RoutingConfig;
use proto::temporal::api::schedule::v1::schedule_action::Action;

use super::{DELETED, Phase, retention};
use crate::report::{Problem, Report};
use crate::schedules::{self, Schedule, backfill, given_up};
use crate::settings::{self, Names};
use crate::{Migration, Server, endpoints, fence, owner, time_of, to_temporal, uncertain};

/// Reports a source that is closed before the end of `finish`, or open after the hand-over.
pub async fn check_owner(migration: &Migration, phase: Phase, report: &mut Report) -> anyhow::Result<()> {
    let Migration { source, target, .. } = migration;
    let (own, is_finished) = match target.is_everstep() {
        true => (target.migration().await?.namespace.unwrap_or_default().import_epoch, phase != Phase::Copying),
        false => to_temporal::find(migration).await?.map(|it| (it.successor(), it.is_finished)).unwrap_or_default(),
    };
    let of_namespace = |reason| Problem::new("namespace", &source.namespace, reason);
    if !target.is_everstep() && to_temporal::find(migration).await?.is_some_and(|it| it.has_delayed) {
        report.problem(of_namespace("`finish` has yet to resume schedules that jitter has kept paused: run it again"));
    }
    for finding in &uncertain::recorded(source).await? | &uncertain::recorded(target).await? {
        report.uncertain(Problem::new("namespace", &source.namespace, finding));
    }
    if matches!(phase, Phase::Finished(_) | Phase::Cut(_)) && !owner::may_take_over(migration, own).await? {
        report.problem(of_namespace("the source was reopened or restored, or has another target: both may be serving"));
    } else if is_finished {
        for queue in fence::lifted(source, &fence::recorded(source).await?).await? {
            let reason = "it has no rate limit of 0 at the source, which can run moved activities";
            report.problem(Problem::new("task queue", &queue, reason));
        }
        if owner::successor(source).await? == Some(own) && !owner::is_cut_for(source, own).await? {
            report.problem(of_namespace("the source does not know that `finish` has ended: run it again"));
        }
    } else if target.is_everstep() && owner::may_serve_elsewhere(migration, own).await? {
        report.problem(of_namespace(crate::to_everstep::LOST_HAND_OVER));
    } else if matches!(phase, Phase::Cut(_)) {
        report.problem(of_namespace(
            "`finish` has begun the hand-over, but not ended: run it again before you start workers",
        ));
    } else if owner::successor(source).await? == Some(own) {
        report.problem(of_namespace(
            "`finish` has begun, but not ended, so neither side may serve: run `undo`, or `finish` again unless an `undo` has begun",
        ));
    }
    Ok(())
}

/// Compares search attributes, endpoints, schedules, worker deployments and the limits of task queues. After the hand-over they may
/// have been changed at the target, so most only have to exist.
pub async fn compare(
    migration: &Migration,
    phase: Phase,
    is_recovered: bool,
    mut met: Names,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (source, target) = (&migration.source, &migration.target);
    let present = settings::search_attributes(target).await?.unwrap_or_default();
    for (name, kind) in settings::search_attributes(source).await?.unwrap_or_default() {
        if present.get(&name) != Some(&kind) {
            report.problem(Problem::new("search attribute", &name, "the target lacks it, or has it with another type"));
        }
    }
    if phase == Phase::CopyingClosed {
        report.note("only closed runs and search attributes were compared, because `finish` moves the rest");
        return Ok(());
    }
    if target.describe_namespace().await?.is_some_and(|copy| retention(&copy) < retention(&migration.namespace)) {
        report.uncertain(Problem::new("namespace", &source.namespace, "the target has a shorter retention"));
    }
    endpoints::verify(migration, phase != Phase::Copying, report).await?;
    compare_schedules(migration, phase, is_recovered, &mut met, report).await?;
    let must_be_equal = |original: &RoutingConfig| {
        phase == Phase::Copying || matches!(phase, Phase::Finished(cut) if last_change(original) > cut)
    };
    for name in settings::deployment_names(source).await? {
        let (original, copy) = (settings::deployment(source, &name).await?, settings::deployment(target, &name).await?);
        met.add_deployment(&original);
        if target.is_everstep() && copy.info.is_some() && !has_details_of(&copy, &original) {
            report.uncertain(Problem::new("worker deployment", &name, "its manager or a version's metadata differs"));
        }
        let routing = |of: Import| of.info.map(|info| info.routing_config.unwrap_or_default());
        match (routing(original), routing(copy)) {
            (Some(original), None)
                if migration.target.is_everstep() || original.current_deployment_version.is_some() =>
            {
                report.problem(Problem::new("worker deployment", &name, "the target does not have it"));
            }
            (Some(original), Some(copy)) if must_be_equal(&original) && original != copy => {
                report.problem(Problem::new("worker deployment", &name, "its routing differs"));
            }
            _ => report.count("worker_deployments", 1),
        }
    }
    for queue in settings::queues_with_other_limits(migration, met, report).await? {
        let problem = Problem::new("task queue", &queue, "the target has other limits or weights than the source");
        if phase == Phase::Copying { report.problem(problem) } else { report.uncertain(problem) }
    }
    Ok(())
}

fn has_details_of(copy: &Import, original: &Import) -> bool {
    let manager = |of: &Import| of.info.as_ref().map(|info| info.manager_identity.clone());
    manager(copy) == manager(original)
        && original.versions.iter().all(|version| {
            let copied = copy.versions.iter().find(|it| it.deployment_version == version.deployment_version);
            copied.and_then(|it| it.metadata.clone()).unwrap_or_default()
                == version.metadata.clone().unwrap_or_default()
        })
}

fn last_change(routing: &RoutingConfig) -> i64 {
    let ramp =
        time_of(routing.ramping_version_changed_time).max(time_of(routing.ramping_version_percentage_changed_time));
    time_of(routing.current_version_changed_time).max(ramp)
}

async fn compare_schedules(
    migration: &Migration,
    phase: Phase,
    is_recovered: bool,
    met: &mut Names,
    report: &mut Report,
) -> anyhow::Result<()> {
    let Migration { source, target, .. } = migration;
    let given_up = if phase == Phase::Copying { Default::default() } else { given_up::recorded(target).await? };
    let ids = BTreeSet::from_iter([schedules::ids(source).await?, schedules::ids(target).await?].into_iter().flatten());
    for id in ids {
        let because = |reason: &str| Problem::new("schedule", &id, reason);
        let copy = schedules::describe(target, &id).await?;
        let Some(original) = schedules::describe(source, &id).await? else {
            match (phase, copy) {
                (Phase::Copying, Some(_)) => report.problem(because("only the target has it")),
                (Phase::Finished(cut), Some(copy)) if time_of(copy.info().create_time) <= cut => {
                    report.uncertain(because(DELETED))
                }
                _ => {}
            }
            continue;
        };
        met.add_queue(original.task_queue());
        let unresumed = match &copy {
            Some(copy) => unresumed(target, &id, copy, phase, report).await?,
            None => None,
        };
        if let (Phase::Cut(cut), Some(copy)) = (phase, &copy) {
            backfill::verify(target, &id, copy, cut, report).await?;
        }
        let last_change = |of: &schedules::Schedule| time_of(of.info().create_time).max(time_of(of.info().update_time));
        // The last pass may have copied a change from after the beginning of `finish`.
        let changed = Some(last_change(&original))
            .filter(|time| copy.as_ref().map(last_change) != Some(*time))
            .unwrap_or_default();
        let has_late_actions = match phase {
            Phase::Finished(cut) => schedules::has_late_actions(source, &id, &original, cut).await?,
            _ => Some(false),
        };
        match copy {
            None => report.problem(because("the target does not have it")),
            Some(_) if phase == Phase::Copying && (original.pause.is_some() || original.is_resuming()) => {
                report.problem(because("`finish` has paused it at the source, and nothing has resumed it fully"))
            }
            Some(copy) if phase == Phase::Copying && essence(&copy) != essence(&original) => {
                report.problem(because("it differs"))
            }
            Some(_) if phase != Phase::Copying && !original.is_paused() => {
                report.problem(because("it is running at the source too"));
            }
            Some(_) if matches!(phase, Phase::Finished(cut) | Phase::Cut(cut) if changed > cut && changed > schedules::moved_at(source, &id, &original, cut).await?) =>
            {
                report.problem(because("it was updated at the source after the hand-over"));
            }
            Some(_) if unresumed.is_some() => report.problem(because(unresumed.unwrap_or_default())),
            Some(_) if given_up.contains(&id) => report.problem(given_up::problem(&id)),
            Some(_) if has_late_actions == Some(true) => {
                report.problem(because(
                    "the target may lack a trigger or a backfill: look for its workflows there before you repeat it",
                ));
            }
            Some(copy) => match doubt(source, (&original, &copy), is_recovered, has_late_actions.is_none()) {
                Some(reason) => report.uncertain(because(reason)),
                None => report.count("schedules", 1),
            },
        }
    }
    Ok(())
}

/// Returns why a schedule's copy may be wrong, although no difference is certain.
fn doubt(
    source: &Server,
    (original, copy): (&Schedule, &Schedule),
    is_recovered: bool,
    may_lack_actions: bool,
) -> Option<&'static str> {
    if original.state().paused && !copy.is_paused() {
        Some("a user has paused it at the source, or resumed it at the target")
    } else if !source.is_everstep() && original.is_paused_by_user() && copy.state().notes != original.state().notes {
        Some("it is paused with another note on each side")
    } else if is_recovered && essence(copy) != essence(original) {
        Some("it differs, by a later update or by the recovery")
    } else {
        may_lack_actions.then_some(
            "the target may lack a later trigger or backfill: the source hides its scheduler's history, or `finish` has repeated one",
        )
    }
}

/// Returns what a migration has yet to do to the target's schedule. A note that an update has written back is only uncertain.
async fn unresumed(
    target: &Server,
    id: &str,
    copy: &Schedule,
    phase: Phase,
    report: &mut Report,
) -> anyhow::Result<Option<&'static str>> {
    if let Some(finding) = schedules::outdated_note::find(target, id, copy).await? {
        report.uncertain(Problem::new("schedule", id, finding));
        return Ok(None);
    } else if phase != Phase::Copying && copy.pause.is_some() && !copy.state().paused {
        return Ok(Some("the migration has left it paused at the target"));
    }
    Ok(copy.is_resuming().then_some("the migration has not made up for all its times at the target"))
}

/// Returns the parts of a schedule that decide when it starts what.
fn essence(schedule: &Schedule) -> impl PartialEq {
    let definition = schedule.described.schedule.clone().unwrap_or_default();
    let workflow = definition.action.and_then(|action| action.action).map(|Action::StartWorkflow(workflow)| {
        (workflow.workflow_id, workflow.workflow_type, workflow.task_queue.map(|queue| queue.name), workflow.input)
    });
    (definition.spec, workflow, definition.policies.map(|policies| policies.overlap_policy), schedule.state().paused)
}
