//! Moves a namespace from an Everstep cluster to Temporal.
//!
//! A run goes on as soon as Temporal has it, and cannot be extended later. So `copy` takes only closed runs. `finish` seals
//! the namespace, fixes one moment as the *cut*, and exports every run as it was then. What the source does after the cut
//! follows from timers, and Temporal does the same.

mod deployments;
mod orphans;
mod run;
mod survey;
mod trial;

use std::collections::HashSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure, Context};
use everstep_base::client::MIGRATION_CLIENT;
use futures::{Stream, StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::enums::v1::TaskQueueType;
use proto::temporal::api::namespace::v1::{NamespaceConfig, NamespaceInfo, UpdateNamespaceInfo};
use proto::temporal::api::operatorservice::v1::DeleteNamespaceRequest;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;
use proto::temporal::api::workflowservice::v1 as api;
use statemachine::time::SECOND;
use tokio::time::{sleep, Instant};
use tonic::Code;

use self::run::{Exported, Target};
use super::condition::Condition;
use super::progress::Progress;
use super::report::{Problem, Report};
use super::schedules::{given_up, Pause};
use super::settings::{self, refusal, Names};
use super::to_everstep::SEALING_TIME;
use super::turn::Turn;
use super::{
    durable, endpoints, messages, name_is_taken, now, owner, rfc3339, runs, schedules, standalone, Concessions,
    Migration, Server,
};

/// Keys in the data of the target's namespace: the source's namespace id, the time before which all closed runs are
/// copied, the cut, from which on Temporal may have open runs, and the end of `finish`.
const SOURCE_KEY: &str = "everstep-source";
const COPIED_KEY: &str = "everstep-copied-until";
const CUT_KEY: &str = "everstep-cut";
const FINISHED_KEY: &str = "everstep-finished";
/// Has the id of the target's namespace once an `undo` has begun to delete it.
const UNDONE_KEY: &str = "everstep-undone";
/// The most by which the clocks of the source and of this machine may differ.
const CLOCK_MARGIN: i64 = 60 * SECOND;
/// Runs that closed this shortly before the cut may not have told their parents and children yet.
const MESSAGE_TIME: i64 = 2 * SECOND;
/// How long Temporal may take until all its services know a new namespace or search attribute.
const CACHE_TIME: Duration = Duration::from_secs(20);
/// Attempts to delete a namespace by its id. While Temporal deletes another one that way, it only waits for that.
const DELETIONS_MAX: u32 = 20;

/// The target's namespace, which this migration has created.
pub(super) struct Created {
    target: Target,
    copied_until: i64,
    pub cut: Option<i64>,
    pub is_finished: bool,
    is_undone: bool,
}

impl Created {
    /// Returns the number under which the source knows this copy.
    pub fn successor(&self) -> i64 {
        let hash = blake3::hash(self.target.namespace_id.as_bytes());
        hash.as_bytes().first_chunk().map_or(1, |first| i64::from_be_bytes(*first) | 1)
    }

    /// Returns the target for changes that must cease when this copy is deleted, or its data gets the key.
    fn until(&self, target: &Server, key: &'static str) -> Server {
        let id = self.target.namespace_id.clone();
        target.only_while(Condition::new(target, move |target| {
            let id = id.clone();
            async move {
                let info = target.describe_namespace().await?.and_then(|described| described.namespace_info);
                Ok(info.is_some_and(|info| info.id == id && !info.data.contains_key(key)))
            }
        }))
    }

    /// Holds until the source is reopened by force.
    fn is_cut(&self, source: &Server) -> Condition {
        let own = self.successor();
        Condition::new(source, move |source| async move { owner::is_cut_for(&source, own).await })
    }
}

/// Returns the target's namespace if it exists. Fails if something else has created it.
pub(super) async fn find(migration: &Migration) -> anyhow::Result<Option<Created>> {
    let target = &migration.target;
    let Some(described) = target.describe_namespace().await? else { return Ok(None) };
    let info = described.namespace_info.unwrap_or_default();
    ensure!(info.data.get(SOURCE_KEY).is_some_and(|id| id == migration.namespace_id()), name_is_taken(target));
    let time = |key| info.data.get(key).and_then(|time| time.parse().ok());
    let (copied_until, cut) = (time(COPIED_KEY).unwrap_or_default(), time(CUT_KEY));
    let is_finished = time(FINISHED_KEY).is_some();
    let is_undone = cut.is_none() && info.data.get(UNDONE_KEY) == Some(&info.id);
    Ok(Some(Created {
        target: Target { namespace_id: info.id, failover_version: described.failover_version },
        copied_until,
        cut,
        is_finished,
        is_undone,
    }))
}

/// Creates the target's namespace or brings its settings up to date, and registers the search attributes.
async fn begin(migration: &Migration, report: &mut Report) -> anyhow::Result<Created> {
    let (target, found) = (&migration.target, find(migration).await?);
    owner::require_no_other(migration, found.as_ref().map(Created::successor)).await?;
    ensure!(
        found.as_ref().is_none_or(|found| !found.is_undone),
        "an `undo` has begun: run it to its end, after `undo --force` if it names a cut, and then copy again"
    );
    survey::obstacle_of_target(target).await.map_or(Ok(()), |obstacle| Err(anyhow::anyhow!("{obstacle}")))?;
    put_namespace(migration, found.as_ref()).await?;
    let until = Instant::now() + CACHE_TIME;
    while target.count_runs("").await.is_err() && Instant::now() < until {
        sleep(Duration::from_millis(500)).await;
    }
    settings::copy_search_attributes(migration, &Names::default(), report).await?;
    for name in settings::search_attributes(target).await?.unwrap_or_default().keys() {
        while target.count_runs(&format!("`{name}` IS NULL")).await.is_err() && Instant::now() < until {
            sleep(Duration::from_millis(500)).await;
        }
    }
    find(migration).await?.context("the new namespace has disappeared")
}

async fn put_namespace(migration: &Migration, found: Option<&Created>) -> anyhow::Result<()> {
    let (target, described) = (&migration.target, migration.describe_source().await?);
    let NamespaceInfo { id, description, owner_email, mut data, .. } = described.namespace_info.unwrap_or_default();
    data.retain(|key, _| !key.starts_with(owner::KEY_PREFIX));
    let (namespace, retention) =
        (target.namespace.clone(), described.config.and_then(|it| it.workflow_execution_retention_ttl));
    match found {
        None => {
            data.insert(SOURCE_KEY.into(), id);
            let request = api::RegisterNamespaceRequest {
                namespace,
                description,
                owner_email,
                workflow_execution_retention_period: retention,
                data,
                ..Default::default()
            };
            target.call(request).await.context("cannot create the namespace")?;
        }
        Some(created) if created.cut.is_none() => {
            let request = api::UpdateNamespaceRequest {
                namespace,
                update_info: Some(UpdateNamespaceInfo { description, owner_email, data, ..Default::default() }),
                config: Some(NamespaceConfig { workflow_execution_retention_ttl: retention, ..Default::default() }),
                ..Default::default()
            };
            created.until(target, CUT_KEY).call(request).await.context("cannot update the namespace")?;
        }
        Some(_) => {}
    }
    Ok(())
}

async fn record(migration: &Migration, key: &str, time: i64) -> anyhow::Result<()> {
    Ok(owner::put_data(&migration.target, key, time.to_string()).await?)
}

pub(super) async fn check(migration: &Arc<Migration>) -> anyhow::Result<Report> {
    owner::require_no_other(migration, find(migration).await?.as_ref().map(Created::successor)).await?;
    let mut report = Report::default();
    survey::obstacle_of_target(&migration.target).await.into_iter().for_each(|obstacle| report.problem(obstacle));
    let wait = trial::all(migration, "", None, &mut report).await?.wait;
    survey::open_runs(migration, wait, &mut report).await?.add_notes(&mut report);
    report.count("closed_runs", migration.source.count_runs("").await? - report.counted("open_runs"));

    survey::the_rest(migration, &mut report).await?;
    messages::check(&migration.source, &mut report).await?;
    Ok(report.conclude(
        "Everything can be moved, with the losses that the notes name.",
        "What is named above would be refused.",
    ))
}

pub(super) async fn copy(migration: &Arc<Migration>) -> anyhow::Result<Report> {
    let (until, mut report) = (now() - CLOCK_MARGIN, Report::default());
    let created = begin(migration, &mut report).await?;
    ensure!(created.cut.is_none(), "`finish` has begun to hand the namespace over; run it again");
    let migration = &migration.through(migration.source.clone(), created.until(&migration.target, CUT_KEY));
    let query = format!("CloseTime < '{}'", rfc3339(until));
    export_runs(migration, &created.target, &query, i64::MAX, &mut report).await?;
    record(migration, COPIED_KEY, until).await?;
    Ok(report.conclude(
        "The runs that closed more than a minute ago are copied. `finish` moves the rest.",
        "What is named above was refused. The other closed runs are copied.",
    ))
}

async fn export_runs(
    migration: &Arc<Migration>,
    target: &Target,
    query: &str,
    cut: i64,
    report: &mut Report,
) -> anyhow::Result<()> {
    let progress = Progress::new("exported", migration.source.count_runs(query).await?);
    let listed = runs::listed(&migration.source, query).map_ok(|info| runs::execution(&info));
    export_each(migration, target, listed, cut, progress, report).await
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

async fn export_each(
    migration: &Arc<Migration>,
    target: &Target,
    all: impl Stream<Item = anyhow::Result<WorkflowExecution>>,
    cut: i64,
    mut progress: Progress,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut outcomes = runs::in_parallel(all, |run| {
        let (migration, target) = (migration.clone(), target.clone());
        async move { Ok((run::export(&migration, &target, &run, cut).await?, run)) }
    });
    while let Some((outcome, run)) = outcomes.try_next().await? {
        progress.advance();
        report.count("exported_runs", matches!(outcome, Exported::Now));
        if let Exported::Refused(reason) = outcome {
            report.problem(Problem::of_run(&run, reason));
        }
    }
    Ok(())
}

pub(super) async fn finish(migration: &Arc<Migration>, concessions: Concessions) -> anyhow::Result<Report> {
    let (started, mut report) = (Instant::now(), Report::default());
    let created = begin(migration, &mut report).await?;
    let cut = match created.cut {
        Some(cut) => cut,
        None => {
            let prepared = prepare(migration, &created, concessions, &mut report).await;
            if !matches!(prepared, Ok(Some(_))) {
                owner::reopen(&migration.source, &migration.target, created.successor()).await?;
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
        return Ok(Report::default().conclude(done, ""));
    }
    let target = created.until(&migration.target, FINISHED_KEY).only_while(created.is_cut(&migration.source));
    let turn = Turn::take(&target).await?;
    let migration = &migration.through(migration.source.clone(), turn.server.clone());
    // The export finds the other problems again.
    report.problems.retain(|problem| problem.kind == "schedule");
    report = Report { problem_count: report.problems.len(), counts: Default::default(), ..report };
    // An interrupted `finish` may have made the cut.
    given_up::add_to(&mut report, given_up::recorded(&migration.target).await?.iter().map(|id| given_up::problem(id)));
    let [from, lately, at] = [created.copied_until, cut - MESSAGE_TIME, cut].map(rfc3339);
    // Temporal tells the parent and the children of a closed run as soon as it has that run. Only the runs that have closed
    // lately must reach them.
    export_runs(
        migration,
        &created.target,
        &format!("CloseTime >= '{from}' AND CloseTime < '{lately}'"),
        cut,
        &mut report,
    )
    .await?;
    // The cut keeps the source's callbacks quiet, so it must outlast a disaster too.
    tokio::join!(durable::require_for_seal(&migration.source, concessions), sleep(SEALING_TIME)).0?;
    let parents = export_parents(migration, &created.target, cut, &mut report).await?;
    let open = migration.source.open_runs_query().await?.to_owned();
    let closed_since = format!("CloseTime > '{at}'");
    for query in [open, closed_since.clone(), format!("CloseTime >= '{lately}' AND CloseTime <= '{at}'")] {
        export_runs(migration, &created.target, &query, cut, &mut report).await?;
    }
    // A parent that has timed out at Temporal has done so at the source too, or is about to.
    let timed_out = runs::listed(&migration.source, &closed_since).map_ok(|info| runs::execution(&info));
    orphans::end_all(migration, futures::stream::iter(parents).map(Ok).chain(timed_out), cut).await?;
    deployments::export(migration, &mut report).await?;
    settings::copy_queue_settings(migration, Names::default(), &mut report).await?;
    endpoints::copy(migration, &mut report).await?;
    export_schedules(migration, &turn, &mut report).await?;
    report.count("seconds", started.elapsed().as_secs_f64().ceil() as i64);
    turn.end().await;
    if report.problem_count > 0 && !concessions.leave_refused {
        let advice = "What is named above has not arrived. Before you start workers, run `finish` again, or give it up with --leave-refused.";
        return Ok(report.conclude("", advice));
    }
    record(migration, FINISHED_KEY, now()).await?;
    let is_cut = owner::is_cut_for(&migration.source, created.successor()).await?;
    ensure!(is_cut, "the source has been reopened by force meanwhile: both may be serving");
    Ok(Report { ok: true, ..report.conclude(&done, format!("{done} What is named above has stayed behind.")) })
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
    let trial::Tried { wait, overlapping } =
        trial::all(migration, &unsent, Some(created.target.clone()), report).await?;
    if report.problem_count > 0 && !concessions.leave_refused {
        return Ok(None);
    }
    // A refusal here leaves the schedules untouched. A workflow can still start until they are paused.
    refuse_overlap(overlapping, concessions)?;
    crate::dropped::report(migration, &Default::default(), &Default::default(), report).await?;
    deployments::register_versions(migration, report).await?;
    durable::require_for_seal(source, concessions).await?;
    owner::seal(source, successor, false).await?;
    for id in schedules::ids(source).await? {
        if let Some(schedule) = schedules::pause(source, &id).await? {
            trial::report_waiting_actions(source, &id, &schedule, report).await?;
        }
    }
    durable::await_seal(source, concessions).await?;
    // Settings and search attributes may have changed until the seal.
    begin(migration, report).await?;
    let survey = survey::settled_runs(migration, wait, report).await?;
    if let Some(first) = survey.first_running.as_ref().filter(|_| !concessions.restart_activities) {
        bail!(
            "{} activities are running, such as {first}, and would start again on Temporal: let them end or time out, or pass \
             --restart-activities",
            survey.running_activities
        );
    }
    if !concessions.overlap_schedules {
        refuse_overlap(first_overlapping(source).await?, concessions)?;
    }
    survey.add_notes(report);
    standalone::report_unmoved(source, report).await?;
    endpoints::check(migration, report).await?;
    for name in &survey.names.queues {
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
    if report.problem_count > 0 && !concessions.leave_refused {
        return Ok(None);
    }
    record_given_up(migration, report).await?;
    sleep(SEALING_TIME).await;
    messages::require_delivered(source).await?;
    let cut = owner::seal(source, successor, true).await?;
    ensure!(
        find(migration).await?.is_some_and(|found| found.successor() == successor && !found.is_undone),
        "an `undo` has begun meanwhile, and nothing was handed over: run `undo --force`, and then `undo`"
    );
    record(migration, CUT_KEY, cut).await?;
    Ok(Some(cut))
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
        "the schedule {id:?} has a running workflow, and Temporal would start the next one beside it: let that workflow \
         close, or pass --overlap-schedules; `check` names all such schedules"
    )
}

/// Creates each schedule as a migration has paused it, and then resumes them, which backfills the times of the pause.
async fn export_schedules(migration: &Migration, turn: &Turn, report: &mut Report) -> anyhow::Result<()> {
    let (target, mut created) = (&migration.target, Vec::new());
    for id in schedules::ids(&migration.source).await? {
        let Some(schedule) = schedules::describe(&migration.source, &id).await? else { continue };
        let mut definition = schedule.described.schedule.clone().unwrap_or_default();
        if let Some((pause, state)) = schedule.pause.zip(definition.state.as_mut().filter(|state| !state.paused)) {
            let after = schedules::remains_after(&migration.source, &id, &schedule, schedule.info(), pause.taken_until);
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
        match target.call(request).await {
            Err(failed) if failed.status.code() == Code::AlreadyExists => created.push(id),
            answer => match refusal(answer)? {
                Some(reason) => report.problem(Problem::new("schedule", &id, reason)),
                None => created.push(id),
            },
        }
    }
    report.count("schedules", created.len());
    if !created.is_empty() {
        turn.begin().await;
    }
    schedules::resume_all(target, created).await
}

pub(super) async fn check_undo(migration: &Migration) -> anyhow::Result<Created> {
    let target = &migration.target;
    let created = find(migration)
        .await?
        .with_context(|| format!("{target} has no export of the namespace {:?}", target.namespace))?;
    ensure!(
        created.cut.is_none(),
        "`finish` has handed open workflows to {target}; run it to its end, or see `undo --force`"
    );
    Ok(created)
}

/// Marks the copy before it looks for a cut, and `finish` looks for that mark after its cut. So no copy is both deleted and used.
pub(super) async fn undo(migration: &Migration) -> anyhow::Result<bool> {
    let (Migration { source, target, .. }, created) = (migration, check_undo(migration).await?);
    let (own, id) = (created.successor(), &created.target.namespace_id);
    ensure!(!owner::is_cut_for(source, own).await?, owner::IS_CUT);
    owner::put_data(&created.until(target, CUT_KEY), UNDONE_KEY, id.clone()).await?;
    ensure!(owner::reopen(source, target, own).await? != Some(own), owner::IS_CUT);
    for _ in 0..DELETIONS_MAX {
        target.call(DeleteNamespaceRequest { namespace_id: id.clone(), ..Default::default() }).await?;
        if target.describe_namespace().await?.and_then(|it| it.namespace_info).is_none_or(|info| info.id != *id) {
            return Ok(owner::successor(source).await?.is_none());
        }
    }
    bail!("{target} has not deleted its copy: run `undo` again")
}
