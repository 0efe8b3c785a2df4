//! Moves a namespace into an Everstep cluster: `check` and `copy`, and in `cut` the last pass of `finish`.

mod claim;
mod cut;
mod forecast;
mod last_outcome;
mod namespace;
pub(super) mod parts;
mod rewind;
mod run;
mod standalone;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use everstep_base::config::Config;
use futures::{Stream, StreamExt, TryStreamExt};
use proto::everstep::migration::v1::op::Kind;
use proto::everstep::migration::v1::{BeginImport, CopiedRun, RecordCopy};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflowservice::v1::DescribeNamespaceResponse;
use statemachine::limits::Limits;
use statemachine::op::NamespaceMetadata;
use statemachine::state::migration::Stage;
use statemachine::state::{self};
use statemachine::time::MINUTE;

use self::claim::Claim;
pub(super) use self::claim::undo;
pub(super) use self::cut::{SEALING_TIME, finish, is_recovered_since_finish};
use self::parts::Trial;
use self::run::{Copier, Outcome};
use super::progress::Progress;
use super::report::{Problem, Report};
use super::settings::{self, Names};
use super::{Migration, endpoints, name_is_taken, now, owner, runs};
use crate::lists::Pages;
use crate::references::References;
use crate::schedules::given_up;
use crate::workers::Queues;
use crate::{dropped, schedules, version};

/// How long after a run has closed the source's lists may still lack it.
const CLOSED_LAG_MAX: i64 = 5 * MINUTE;
/// Requests per second that `finish` and `undo` send to the source by default.
pub const FINISH_RATE: u32 = 2000;
pub(super) const LOST_HAND_OVER: &str = "`finish` may have handed the namespace over, but this target was restored or recovered to an \
    earlier moment, and its original may be serving. `temporal operator namespace delete` removes this copy. If the original is lost, \
    run `undo --force` and `finish`; what has run since the hand-over then runs again";

/// Where the target stands with this migration.
enum Standing {
    NotBegun,
    Copying(Box<state::Namespace>),
    /// With the import's epoch.
    Finished(i64),
}

async fn standing(migration: &Migration) -> anyhow::Result<Standing> {
    let target = &migration.target;
    let answer = target.migration().await?;

    let Some(namespace) = answer.namespace else { return Ok(Standing::NotBegun) };
    let stage = namespace.migration.map(|migration| migration.stage());
    let is_ours = namespace.id == migration.namespace_id() && namespace.import_epoch != 0;
    let source_epoch = match migration.source.is_everstep() {
        true => migration.source.migration().await?.namespace.map_or(0, |namespace| namespace.import_epoch),
        false => 0,
    };
    match stage {
        _ if is_ours && namespace.import_epoch == source_epoch => {
            bail!("the source and the target are the same cluster")
        }
        Some(Stage::Copying) if is_ours => Ok(Standing::Copying(namespace.into())),
        Some(Stage::Waking) | None if is_ours => Ok(Standing::Finished(namespace.import_epoch)),
        _ => bail!(name_is_taken(target)),
    }
}

/// Returns the target's namespace, if its import has begun and is not finished.
pub(super) async fn unfinished(migration: &Migration) -> anyhow::Result<state::Namespace> {
    match standing(migration).await? {
        Standing::Copying(namespace) => {
            require_no_hand_over(migration, namespace.import_epoch).await.map(|()| *namespace)
        }
        Standing::NotBegun => {
            let (target, hint) = (
                &migration.target,
                "if its copy was deleted otherwise than by `undo`, `undo --force` resumes the source",
            );
            bail!("{target} has no import of the namespace {:?}; {hint}", target.namespace)
        }
        Standing::Finished(_) => bail!("{}", finished(migration)),
    }
}

fn finished(migration: &Migration) -> String {
    format!(
        "`finish` has ended, and {} owns the namespace; an export from there moves it back once the source's namespace is deleted",
        migration.target
    )
}

/// Fails if the source is too old, or if this target or another has taken over.
async fn require_movable(migration: &Migration, standing: Standing) -> anyhow::Result<()> {
    version::require_supported(&migration.source)?;
    let own = match standing {
        Standing::NotBegun => None,
        Standing::Copying(namespace) => {
            require_no_hand_over(migration, namespace.import_epoch).await?;
            Some(namespace.import_epoch)
        }
        Standing::Finished(_) => bail!("{}", finished(migration)),
    };
    owner::require_no_other(migration, own).await
}

/// Fails if the source may have been handed over to an import that was unfinished at the target.
async fn require_no_hand_over(migration: &Migration, epoch: i64) -> anyhow::Result<()> {
    if !owner::may_serve_elsewhere(migration, epoch).await? {
        return Ok(());
    }
    // Another command may have finished the import since this one has looked.
    match standing(migration).await? {
        Standing::Finished(_) => bail!("{}", finished(migration)),
        Standing::NotBegun | Standing::Copying(_) => bail!(LOST_HAND_OVER),
    }
}

async fn copier(
    migration: &Arc<Migration>,
    claim: Option<&Claim>,
    quiet_since: Option<i64>,
) -> anyhow::Result<Arc<Copier>> {
    let answer = migration.target.migration().await?;
    let (limits, mut config) =
        (Limits::from_proposal(answer.limits.as_ref()), Config::with_live_values(&answer.settings));
    // Earlier versions do not tell it, and refuse a message that is too large when they get it.
    config.frontend.message_bytes_max =
        Some(answer.message_bytes_max as usize).filter(|max| *max > 0).unwrap_or(usize::MAX);
    let recorded = answer.namespace.and_then(|row| row.migration).unwrap_or_default().copied_until;
    // A target that has lost entries may have lost any copy. Version 0.3.0 does not tell whether it has.
    let copied_until = if recorded < answer.lost_at.unwrap_or(i64::MAX) { 0 } else { recorded };
    let namespace = NamespaceMetadata {
        id: migration.namespace_id().into(),
        name: migration.source.namespace.clone(),
        ..Default::default()
    };
    Ok(Arc::new(Copier {
        migration: migration.clone(),
        trial: Trial { namespace, limits },
        config,
        copied_until,
        epoch: claim.map(|claim| claim.epoch),
        claim: claim.map_or(0, |claim| claim.id),
        quiet_since,
    }))
}

/// Creates the target's namespace, or brings its settings up to date.
async fn begin(migration: &Migration) -> anyhow::Result<state::Namespace> {
    put_namespace(migration, &given_up::recorded(&migration.target).await?, None).await
}

/// Brings the namespace's settings up to date. Records the schedules that a report names, in place of those of an earlier `finish`,
/// and Temporal's `marks`.
async fn record(migration: &Migration, report: &Report, marks: Option<String>) -> anyhow::Result<()> {
    put_namespace(migration, &given_up::named_in(report), marks).await.map(drop)
}

async fn put_namespace(
    migration: &Migration,
    schedules: &BTreeSet<String>,
    marks: Option<String>,
) -> anyhow::Result<state::Namespace> {
    let DescribeNamespaceResponse { namespace_info: mut info, config, .. } = migration.describe_source().await?;
    let data = &mut info.get_or_insert_default().data;
    data.retain(|key, _| !key.starts_with(owner::KEY_PREFIX));
    if !schedules.is_empty() {
        data.insert(given_up::KEY.into(), given_up::value(schedules));
    }
    data.extend(marks.map(|marks| (owner::MARKS_KEY.into(), marks)));
    let begun = migration
        .target
        .change_import(0, Kind::BeginImport(BeginImport { info, config, history_files: false, archive_root: None }))
        .await;
    begun.context("cannot create the namespace")
}

pub(super) async fn check(migration: &Arc<Migration>) -> anyhow::Result<Report> {
    require_movable(migration, standing(migration).await?).await?;
    let (copier, mut report) = (copier(migration, None, None).await?, Report::default());
    let mut found = copy_runs(&copier, "checked", &mut report).await?;
    copy_the_rest(&copier, &mut found, &mut report).await?;
    let retention = migration.namespace.config.as_ref().and_then(|config| config.workflow_execution_retention_ttl);
    if retention.and_then(|it| Duration::try_from(it).ok()).unwrap_or_default() < copier.config.limits.retention_min {
        report.problem(Problem::new(
            "namespace",
            &migration.source.namespace,
            "its retention is below limits.retention_min",
        ));
    }
    forecast::report(&migration.source, &found, &mut report).await?;
    crate::messages::check(&migration.source, &mut report).await?;
    let attributes = settings::search_attributes(&migration.source).await?.unwrap_or(found.names.attributes);
    report.count("search_attributes", attributes.len());

    report.counts.remove("changed_runs");
    let covered = crate::references::covered(&migration.source, &mut report);
    let result = match report.counted("dropped_settings") {
        0 => format!("Everything {covered} can be moved."),
        _ => format!("All work {covered} can be moved, but not the settings that the notes name."),
    };
    Ok(report.conclude(result, "What is named above would be refused."))
}

pub(super) async fn copy(migration: &Arc<Migration>) -> anyhow::Result<Report> {
    require_movable(migration, standing(migration).await?).await?;
    let (began, claim) = (now(), Claim::for_copy(migration, &begin(migration).await?).await?);
    let migration = &claim.guard(migration);
    let (copier, mut report) = (copier(migration, Some(&claim), None).await?, Report::default());
    settings::copy_search_attributes(migration, &Names::default(), &mut report).await?;
    rewind::remove_lost(&copier, copier.checked_until(), &mut report).await?;
    let mut found = copy_runs(&copier, "copied", &mut report).await?;
    copy_the_rest(&copier, &mut found, &mut report).await?;
    remove_deleted(&copier, &mut report).await?;
    settings::copy_queue_settings(migration, found.names, &mut report).await?;
    if found.lacks_unlisted {
        report.note("something that the source does not list was refused: until a `copy` has taken it, `finish` reads these runs again to find it, which makes the pause longer");
    } else {
        migration
            .target
            .change_import(claim.epoch, Kind::RecordCopy(RecordCopy { copied_until: began - CLOSED_LAG_MAX }))
            .await?;
    }
    let next = "Run `copy` again, or stop the source's workers and clients and run `finish`.";
    Ok(report
        .conclude(format!("The copy is up to date. {next}"), "What is named above was refused. The rest is copied."))
}

/// Copies or tries all but the listed runs.
async fn copy_the_rest(copier: &Arc<Copier>, found: &mut Copied, report: &mut Report) -> anyhow::Result<()> {
    let (migration, standalone) = (&copier.migration, standalone::copy_all(copier, report).await?);
    found.names.merge(standalone.names);
    found.queues.merge(standalone.queues);
    if copier.epoch.is_some() {
        settings::copy_search_attributes(migration, &found.names, report).await?;
    }
    for run in namespace::copy_schedules(copier, &mut found.names, report).await?.started {
        found.references.add(&run);
    }
    let reported = report.problem_count - found.refused_closed;
    while let unlisted @ [_, ..] = found.references.follow(&migration.source, found.began, report).await?.as_slice() {
        report.count("runs_found_by_reference", unlisted.len());
        let all = futures::stream::iter(unlisted).map(|run| Ok((run.clone(), None)));
        found.copy(copier, all, Progress::new("followed", unlisted.len() as i64), report).await?;
    }
    schedules::report_unlisted(&migration.source, &found.names.schedules, report).await?;
    found.lacks_unlisted = report.problem_count - found.refused_closed > reported;
    namespace::copy_deployments(copier, &mut found.names, report).await?;
    report_the_rest(migration, &found.names, &found.queues, report).await
}

/// Reports what else stands in the way, or stays behind.
async fn report_the_rest(
    migration: &Migration,
    names: &Names,
    in_use: &Queues,
    report: &mut Report,
) -> anyhow::Result<()> {
    version::report(&migration.source, report);

    dropped::report(migration, &names.queues, in_use, report).await?;
    endpoints::check(migration, report).await?;
    settings::report_denied(&migration.source, report);
    Ok(())
}

/// Returns the runs of a list that `is_wanted` accepts, each with the target's copy.
fn with_copies<'s>(
    copier: &'s Copier,
    pages: Pages<'s>,
    mut is_wanted: impl FnMut(&WorkflowExecution) -> bool + 's,
) -> impl Stream<Item = anyhow::Result<(WorkflowExecution, CopiedRun)>> + 's {
    let pages = pages.map_ok(move |page| page.iter().map(runs::execution).filter(&mut is_wanted).collect());
    let pages = pages.and_then(move |runs: Vec<_>| async move {
        let copies = copier.copies(&runs).await?;
        Ok(futures::stream::iter(runs.into_iter().zip(copies)).map(Ok))
    });
    pages.map_err(anyhow::Error::new).try_flatten()
}

/// What was learnt from copying runs.
#[derive(Default)]
struct Copied {
    began: i64,
    refused_closed: usize,
    /// Open work was refused that only references lead to.
    lacks_unlisted: bool,
    names: Names,
    queues: Queues,
    references: References,
    /// The total time of describing them.
    describing: Duration,
}

/// Copies the runs that the source lists.
async fn copy_runs(copier: &Arc<Copier>, verb: &'static str, report: &mut Report) -> anyhow::Result<Copied> {
    let (source, mut found) = (&copier.migration.source, Copied { began: now(), ..Default::default() });
    ["open_runs", "closed_runs", "changed_runs"].into_iter().for_each(|what| report.count(what, 0));
    let listed = with_copies(copier, source.list_runs(""), |_| true).map_ok(|(run, copy)| (run, Some(copy)));
    found.copy(copier, listed, Progress::new(verb, source.count_runs("").await?), report).await?;
    Ok(found)
}

impl Copied {
    async fn copy(
        &mut self,
        copier: &Arc<Copier>,
        all: impl Stream<Item = anyhow::Result<(WorkflowExecution, Option<CopiedRun>)>>,
        mut progress: Progress,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let mut outcomes = runs::in_parallel(all, |(run, copy)| {
            let (copier, is_final) = (copier.clone(), copy.as_ref().is_some_and(|copy| copier.is_final(copy)));
            async move { Ok((if is_final { None } else { Some(copier.run(&run, copy).await?) }, run)) }
        });
        let mut needed = BTreeMap::new();
        while let Some((outcome, run)) = outcomes.try_next().await? {
            progress.advance();
            match outcome {
                None => {
                    report.count("closed_runs", 1);
                    self.references.mark_as_read(&run, false);
                }
                Some(Outcome::Read(read)) => {
                    report.count(if read.is_open { "open_runs" } else { "closed_runs" }, 1);
                    report.count("changed_runs", read.has_changed);
                    self.describing += read.describing;
                    self.names.merge(read.names);
                    self.queues.merge(read.queues);
                    self.references.merge(&run, read.references);
                    for excess in read.exceeded {
                        needed
                            .entry(excess.key)
                            .and_modify(|most| *most = excess.needed.max(*most))
                            .or_insert(excess.needed);
                    }
                }
                Some(Outcome::Gone) => report.count("runs_deleted_at_the_source", 1),
                Some(Outcome::Refused { reason, is_open }) => {
                    self.refused_closed += usize::from(!is_open);
                    self.references.mark_as_read(&run, is_open);
                    report.problem(Problem::of_run(&run, reason));
                }
            }
        }
        for (key, most) in needed {
            report.dropped(format!(
                "closed workflows have needed {key} of {most}; raise it, or new ones like them will fail"
            ));
        }
        Ok(())
    }
}

/// Deletes the copies of runs that the source has deleted. That takes a request for each run, so it is done only if the
/// target has more runs than the source has listed.
async fn remove_deleted(copier: &Arc<Copier>, report: &mut Report) -> anyhow::Result<()> {
    let target = &copier.migration.target;
    let copies = target.count_runs("").await?;
    if copies <= report.counted("open_runs") + report.counted("closed_runs") {
        return Ok(());
    }
    let mut progress = Progress::new("looked for deletions among", copies);
    let mut removed = runs::in_parallel(runs::listed(target, ""), |info| {
        let (copier, run) = (copier.clone(), runs::execution(&info));
        async move {
            match runs::describe(&copier.migration.source, &run).await {
                Ok(None) => copier.remove(&run).await.map(|()| true),
                Err(failed) if !failed.is_about_item() => Err(failed.into()),
                _ => Ok(false),
            }
        }
    });
    while let Some(is_removed) = removed.try_next().await? {
        progress.advance();
        report.count("runs_deleted_at_the_source", is_removed);
    }
    Ok(())
}
