//! `finish`: brings the source to rest, fixes the cut, and exports everything as it was then.

use std::collections::HashSet;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use everstep_base::client::MIGRATION_CLIENT;
use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1 as api;
use statemachine::time::SECOND;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::run::Target;
use super::{
    CUT_KEY, Created, DELAYED_KEY, FINISHED_KEY, UNDONE_KEY, begin, copy_settings, deployments, export_each,
    export_runs, find, orphans, probe, record, survey, trial,
};
use crate::progress::Progress;
use crate::report::{GIVEN_UP, Problem, Report};
use crate::schedules::{CheckedBy, Pause, Resumed, Wait, given_up};
use crate::settings::{self, Names, refusal};
use crate::to_everstep::SEALING_TIME;
use crate::turn::Turn;
use crate::{
    Concessions, Migration, Server, durable, endpoints, late, messages, now, owner, reopen, rfc3339, runs, schedules,
    standalone, uncertain,
};

/// Runs that closed this shortly before the cut may not have told their parents and children yet.
const MESSAGE_TIME: i64 = 2 * SECOND;
/// In the target's data once a `finish` has begun to resume schedules: a JSON array of those that it could not create.
const LACKING_KEY: &str = "everstep-lacking-schedules";

pub async fn finish(migration: &Arc<Migration>, concessions: Concessions) -> anyhow::Result<Report> {
    let (started, mut report) = (Instant::now(), Report::default());
    let created = begin(migration, &mut report).await?;
    let cut = match created.cut {
        Some(cut) => cut,
        None => {
            let prepared = prepare(migration, &created, concessions, &mut report).await;
            if !matches!(prepared, Ok(Some(_))) {
                reopen::report_give_up(
                    reopen::for_copy(&migration.source, &migration.target, created.successor(), Wait::Briefly).await,
                );
            }
            let Some(prepared) = prepared? else {
                return Ok(report.conclude("", "Nothing was handed over. Remove the causes of what is named above, wait for it to end, or give it up with --leave-refused."));
            };
            prepared
        }
    };
    let sealed = migration.source.migration().await?.namespace.and_then(|namespace| namespace.migration);
    ensure!(
        sealed.is_some_and(|sealed| sealed.cut_time == cut),
        "the source has been reopened since the cut; delete the target's namespace, and start again"
    );
    let done = format!(
        "{} serves the namespace {:?} now. Point workers and clients there.",
        migration.target, migration.target.namespace
    );
    // Another pass would bring back what Temporal has deleted since.
    if created.is_finished {
        resume_delayed(migration, &created).await?;
        uncertain::require_acknowledged(&migration.target).await?;
        let outcome =
            format!("{done} The export was finished before, so nothing was copied or compared: run `verify`.");
        return Ok(Report::default().conclude(outcome, ""));
    }
    let target = created.until(&migration.target, FINISHED_KEY).only_while(created.is_cut(&migration.source));
    let turn = Turn::take(&target).await?;
    late::require_none(&target).await?;
    let migration = &migration.through(migration.source.clone(), turn.server.clone());
    // The export finds the other problems again.
    report.problems.retain(|problem| problem.kind == "schedule");
    report = Report { problem_count: report.problems.len(), counts: Default::default(), ..report };
    // An interrupted `finish` may have made the cut.
    for id in &given_up::recorded(&migration.target).await? - &given_up::named_in(&report) {
        report.problem(given_up::problem(&id));
    }
    export_all_runs(migration, &created, cut, concessions, &mut report).await?;
    standalone::report_unmoved(&migration.source, &mut report).await?;
    deployments::export(migration, &mut report).await?;
    endpoints::copy(migration, &mut report).await?;
    let resumed = export_queues_and_schedules(migration, &turn, &mut report).await?;
    report.count("seconds", started.elapsed().as_secs_f64().ceil() as i64);
    turn.end_after(&resumed).await;
    uncertain::require_acknowledged(&migration.target).await.context("the hand-over is not complete")?;
    if report.problem_count > 0 && !concessions.leave_refused {
        let advice = "What is named above has not arrived. Before you start workers, run `finish` again, or give it up with --leave-refused.";
        return Ok(report.conclude("", advice));
    }
    record_end(migration, &created, &resumed).await?;
    let mut report = Report { ok: resumed.delayed.is_empty(), ..report.conclude(&done, format!("{done} {GIVEN_UP}")) };
    for delayed in &resumed.delayed {
        report.problem(Problem::new("schedule", &delayed.id, delayed.to_string()));
    }
    if !report.ok {
        report.result +=
            " Then run `finish` again, which waits until it can resume the schedules that jitter keeps paused.";
    }
    Ok(report)
}

async fn record_end(migration: &Migration, created: &Created, resumed: &Resumed) -> anyhow::Result<()> {
    if !resumed.delayed.is_empty() {
        owner::put_data(&migration.target, DELAYED_KEY, "true".into()).await?;
    }
    let finished = now();
    if let Err(error) = record(migration, FINISHED_KEY, finished).await {
        // The attempt after a lost answer is not sent, because the export is finished.
        ensure!(owner::data(&migration.target, FINISHED_KEY).await? == Some(finished.to_string()), error);
    }
    let is_cut = owner::is_cut_for(&migration.source, created.successor()).await?;
    ensure!(is_cut, "the source has been reopened by force meanwhile: both may be serving");
    Ok(())
}

/// Resumes the schedules that the hand-over has left paused, unless the namespace has moved on.
async fn resume_delayed(migration: &Migration, created: &Created) -> anyhow::Result<()> {
    let Migration { source, target, .. } = migration;
    if !created.has_delayed {
        return Ok(());
    }
    ensure!(owner::successor(target).await?.is_none(), "an import has closed {target} since, and has its schedules");
    let open = owner::while_successor(&created.until(target, UNDONE_KEY), [None]).only_while(created.is_cut(source));
    let turn = Turn::take(&open).await?;
    late::require_none(&open).await?;
    turn.begin().await;
    let resumed =
        schedules::resume_all(&turn.server, schedules::ids(source).await?, Wait::UntilDue, CheckedBy::Verify).await;
    let resumed = resumed.with_context(|| {
        format!(
            "schedules may still be paused: run `finish` again, or if you have deleted the source, `everstep import undo --force \
             --from {target}` for this namespace"
        )
    })?;
    if resumed.delayed.is_empty() {
        owner::put_data(&turn.server, DELAYED_KEY, String::new()).await?;
    }
    turn.end_after(&resumed).await;
    resumed.require_all()
}

/// Brings the source to rest and fixes the cut. Returns `None` if something would stay behind that the operator has not
/// given up.
async fn prepare(
    migration: &Arc<Migration>,
    created: &Created,
    concessions: Concessions,
    report: &mut Report,
) -> anyhow::Result<Option<i64>> {
    let turn = Turn::take(&migration.source).await?;
    turn.await_interrupted().await;
    let migration = &migration.through(turn.server.clone(), created.until(&migration.target, CUT_KEY));
    let (source, target) = (&migration.source, &migration.target);
    let (successor, unsent) =
        (created.successor(), format!("CloseTime IS NULL OR CloseTime >= '{}'", rfc3339(created.copied_until)));
    let trial::Tried { wait, overlapping, running_activity } =
        trial::all(migration, &unsent, Some(created.target.clone()), report).await?;
    probe::report_obstacle(migration, report).await?;
    settings::check_export(migration, report).await?;
    if report.problem_count > 0 && !concessions.leave_refused {
        // The operator may answer with --leave-refused, and must know all that this gives up.
        survey::open_runs(migration, wait, report).await?;
        survey::the_rest(migration, report).await?;
        for id in schedules::ids(source).await? {
            if let Some(schedule) = schedules::describe(source, &id).await? {
                trial::report_waiting_actions(source, &id, &schedule, report).await?;
            }
        }
        return Ok(None);
    }
    // A refusal here spares the source its seal. Workflows and activities can still start until then.
    refuse_overlap(overlapping, concessions)?;
    refuse_restart(running_activity.as_deref(), concessions)?;
    crate::dropped::report(migration, &Default::default(), &Default::default(), report).await?;
    deployments::register_versions(migration, report).await?;
    durable::require_for_seal(source, concessions).await?;
    owner::seal(migration, successor).await?;
    for id in schedules::ids(source).await? {
        if let Some(schedule) = schedules::pause(source, &id, None).await? {
            trial::report_waiting_actions(source, &id, &schedule, report).await?;
        }
    }
    durable::await_seal(source, concessions).await?;
    // Settings and search attributes may have changed until the seal.
    copy_settings(migration, Some(created), report).await?;
    let survey = survey::settled_runs(migration, wait, report).await?;
    refuse_restart(survey.first_running.as_deref(), concessions)?;
    if !concessions.overlap_schedules {
        refuse_overlap(first_overlapping(source).await?, concessions)?;
    }
    survey.add_notes(report);
    standalone::report_unmoved(source, report).await?;
    endpoints::check(migration, report).await?;
    require_unused(target, &survey.names).await?;
    if report.problem_count > 0 && !concessions.leave_refused {
        return Ok(None);
    }
    record_given_up(migration, report).await?;
    sleep(SEALING_TIME).await;
    messages::require_delivered(source).await?;
    let cut = owner::cut_seal(source, successor).await?;
    ensure!(
        find(migration).await?.is_some_and(|found| found.successor() == successor && !found.is_undone),
        "an `undo` has begun meanwhile, and nothing was handed over: run `undo --force`, and then `undo`"
    );
    record(migration, CUT_KEY, cut).await?;
    Ok(Some(cut))
}

/// Fails if a worker or a client is at the target too early.
async fn require_unused(target: &Server, names: &Names) -> anyhow::Result<()> {
    for name in &names.queues {
        for kind in [TaskQueueType::Workflow, TaskQueueType::Activity] {
            let pollers = settings::describe_queue(target, name, kind).await?.pollers;
            if let Some(poller) = pollers.iter().find(|poller| poller.identity != MIGRATION_CLIENT) {
                bail!(
                    "the worker {:?} polls {target} already, and would run workflows whose relatives are not there yet",
                    poller.identity
                );
            }
        }
    }
    let mut listed = pin!(runs::listed(target, target.open_runs_query().await?));
    while let Some(run) = listed.try_next().await?.as_ref().map(runs::execution) {
        ensure!(
            runs::describe(target, &run).await?.is_none_or(|it| !it.is_open()),
            "a client has started the workflow {:?} at {target} already, where the export could displace it: delete it there",
            run.workflow_id
        );
    }
    Ok(())
}

/// Exports the runs that `copy` has not, as they were at the cut.
async fn export_all_runs(
    migration: &Arc<Migration>,
    created: &Created,
    cut: i64,
    concessions: Concessions,
    report: &mut Report,
) -> anyhow::Result<()> {
    let [from, lately, at] = [created.copied_until, cut - MESSAGE_TIME, cut].map(rfc3339);
    // Temporal tells the parent and the children of a closed run as soon as it has that run. Only the runs that have closed
    // lately must reach them.
    export_runs(migration, &created.target, &format!("CloseTime >= '{from}' AND CloseTime < '{lately}'"), cut, report)
        .await?;
    // The cut keeps the source's callbacks quiet, so it must outlast a disaster too.
    tokio::join!(durable::require_for_seal(&migration.source, concessions), sleep(SEALING_TIME)).0?;
    let parents = export_parents(migration, &created.target, cut, report).await?;
    let open = migration.source.open_runs_query().await?.to_owned();
    let closed_since = format!("CloseTime > '{at}'");
    for query in [open, closed_since.clone(), format!("CloseTime >= '{lately}' AND CloseTime <= '{at}'")] {
        export_runs(migration, &created.target, &query, cut, report).await?;
    }
    // A parent that has timed out at Temporal has done so at the source too, or is about to.
    let timed_out = runs::listed(&migration.source, &closed_since).map_ok(|info| runs::execution(&info));
    orphans::end_all(migration, futures::stream::iter(parents).map(Ok).chain(timed_out), cut).await
}

/// Exports the open runs that have open children, from the roots down. A child that timed out at Temporal before its
/// parent had arrived would never be reported. Returns those parents.
async fn export_parents(
    migration: &Arc<Migration>,
    target: &Target,
    cut: i64,
    report: &mut Report,
) -> anyhow::Result<Vec<WorkflowExecution>> {
    let open = migration.source.open_runs_query().await?;
    let parent_of =
        |info: &WorkflowExecutionInfo| info.parent_execution.as_ref().map(|parent| parent.workflow_id.clone());
    let ids: HashSet<_> =
        runs::listed(&migration.source, open).try_filter_map(|info| ready(Ok(parent_of(&info)))).try_collect().await?;
    let parents = runs::listed(&migration.source, open)
        .try_filter(|info| ready(ids.contains(&runs::execution(info).workflow_id)));
    let mut left: Vec<_> = parents.map_ok(|info| (runs::execution(&info), parent_of(&info))).try_collect().await?;
    let all = left.iter().map(|(run, _)| run.clone()).collect();
    while !left.is_empty() {
        let waiting: HashSet<_> = left.iter().map(|(run, _)| run.workflow_id.clone()).collect();
        let (mut roots, mut rest): (Vec<_>, _) =
            left.into_iter().partition(|(_, parent)| parent.as_ref().is_none_or(|id| !waiting.contains(id)));
        if roots.is_empty() {
            // Reused workflow ids can form a cycle.
            roots = std::mem::take(&mut rest);
        }
        let (progress, mut own) = (Progress::new("exported", roots.len() as i64), Report::default());
        export_each(migration, target, futures::stream::iter(roots).map(|(run, _)| Ok(run)), cut, progress, &mut own)
            .await?;
        // The pass over all open runs reports those that are refused.
        report.count("exported_runs", own.counted("exported_runs"));
        left = rest;
    }
    Ok(all)
}

/// Records the schedules that a report names at the target, in place of those of an earlier `finish`.
async fn record_given_up(migration: &Migration, report: &Report) -> anyhow::Result<()> {
    let named = given_up::named_in(report);
    if named != given_up::recorded(&migration.target).await? {
        owner::put_data(&migration.target, given_up::KEY, given_up::value(&named)).await?;
    }
    Ok(())
}

/// Returns a schedule with a running workflow beside which its overlap policy allows no other.
async fn first_overlapping(source: &Server) -> anyhow::Result<Option<String>> {
    for id in schedules::ids(source).await? {
        if schedules::describe(source, &id).await?.is_some_and(|schedule| schedule.runs_exclusively()) {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Fails for such a schedule, because Temporal will not know of its running workflow.
fn refuse_overlap(schedule: Option<String>, concessions: Concessions) -> anyhow::Result<()> {
    let Some(id) = schedule.filter(|_| !concessions.overlap_schedules) else { return Ok(()) };
    bail!(
        "the schedule {id:?} has a running workflow, and Temporal would start the next one beside it: let its workers \
         complete it, or pass --overlap-schedules; `check` names all such schedules"
    )
}

fn refuse_restart(activity: Option<&str>, concessions: Concessions) -> anyhow::Result<()> {
    let Some(activity) = activity.filter(|_| !concessions.restart_activities) else { return Ok(()) };
    bail!(
        "activities are running, such as {activity}, and would start again on Temporal: let them end or time out, or pass \
         --restart-activities"
    )
}

/// Exports the limits of task queues, and the schedules. Their resumption backfills the times of the pause.
async fn export_queues_and_schedules(
    migration: &Migration,
    turn: &Turn,
    report: &mut Report,
) -> anyhow::Result<Resumed> {
    let changes = async {
        settings::copy_queue_settings(migration, Names::default(), report).await?;
        create_schedules(migration, report).await
    };
    let (created, refused) = late::watch(&migration.target, changes).await?;
    if !created.is_empty() {
        turn.begin().await;
        owner::put_data(&migration.target, LACKING_KEY, serde_json::to_string(&refused)?).await?;
    }
    schedules::resume_all(&migration.target, created, Wait::Briefly, CheckedBy::Verify).await
}

/// Creates each schedule as a migration has paused it. Returns the ids of those that this or an earlier command has created,
/// and of those that Temporal refuses.
async fn create_schedules(migration: &Migration, report: &mut Report) -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let (target, mut created, mut refused) = (&migration.target, Vec::new(), Vec::new());
    let lacking =
        owner::data(target, LACKING_KEY).await?.map(|ids| owner::names_in(target, LACKING_KEY, &ids)).transpose()?;
    for id in schedules::ids(&migration.source).await? {
        // One that a user has deleted at the target would take its times again.
        if lacking.as_ref().is_some_and(|ids| !ids.contains(&id)) {
            created.push(id);
            continue;
        }
        let Some(schedule) = schedules::describe(&migration.source, &id).await? else { continue };
        let mut definition = schedule.described.schedule.clone().unwrap_or_default();
        if let Some((pause, state)) = schedule.pause.zip(definition.state.as_mut().filter(|state| !state.paused)) {
            let after = schedules::remains_after(
                &migration.source,
                &id,
                &schedule,
                schedule.info_as_paused(),
                pause.taken_until,
            );
            let pause = Pause { taken_until: after.await?, ..pause };
            (state.paused, state.notes) = (true, pause.note(&state.notes));
        }
        let request = api::CreateScheduleRequest {
            namespace: target.namespace.clone(),
            schedule_id: id.clone(),
            schedule: Some(definition),
            identity: MIGRATION_CLIENT.into(),
            request_id: uuid::Uuid::new_v4().to_string(),
            memo: schedule.described.memo,
            search_attributes: schedule.described.search_attributes,
            initial_patch: None,
        };
        let reason = match target.call(request).await {
            Err(failed) if failed.status.code() == Code::AlreadyExists => {
                schedules::is_foreign(target, &id).await?.then(|| trial::ID_IS_TAKEN.into())
            }
            answer => refusal(answer)?,
        };
        match reason {
            Some(reason) => {
                report.problem_once(Problem::new("schedule", &id, reason));
                refused.push(id);
            }
            None => created.push(id),
        }
    }
    report.count("schedules", created.len());
    Ok((created, refused))
}
