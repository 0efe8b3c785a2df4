//! Moves a namespace into an Everstep cluster: `check` and `copy`, and in `cut` the last pass of `finish`.

mod cut;
mod namespace;
pub(super) mod parts;
mod rewind;
mod run;
mod standalone;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, Context};
use futures::{Stream, StreamExt, TryStreamExt};
use proto::everstep::migration::v1::{op::Kind, BeginImport, Claim, CopiedRun, RecordCopy, UndoImport};
use proto::temporal::api::common::v1::WorkflowExecution;
use statemachine::limits::Limits;
use statemachine::op::NamespaceMetadata;
use statemachine::state::{self, migration::Stage};
use statemachine::time::MINUTE;

pub(super) use self::cut::{finish, SEALING_TIME};
use self::parts::Trial;
use self::run::{Copier, Outcome};
use super::progress::Progress;
use super::report::{Problem, Report};
use super::server::Server;
use super::settings::{self, Names};
use super::{endpoints, name_is_taken, now, owner, runs, Migration};

/// How long after a run has closed the source's lists may still lack it.
const CLOSED_LAG_MAX: i64 = 5 * MINUTE;
/// Requests per second that `finish` sends to the source by default.
pub const FINISH_RATE: u32 = 2000;
/// The part of the pause that does not depend on the number of runs: the last workflow tasks time out.
const PAUSE_MIN: Duration = Duration::from_secs(12);

/// Where the target stands with this migration.
enum Standing {
    NotBegun,
    Copying(Box<state::Namespace>),
    /// With the import's epoch.
    Finished(i64),
}

async fn standing(migration: &Migration) -> anyhow::Result<(Standing, Limits)> {
    let target = &migration.target;
    let answer = target.migration().await?;
    let limits = Limits::from_proposal(answer.limits.as_ref());
    let Some(namespace) = answer.namespace else { return Ok((Standing::NotBegun, limits)) };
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
        Some(Stage::Copying) if is_ours => Ok((Standing::Copying(namespace.into()), limits)),
        Some(Stage::Waking) | None if is_ours => Ok((Standing::Finished(namespace.import_epoch), limits)),
        _ => bail!(name_is_taken(target)),
    }
}

/// Returns the target's namespace, if its import has begun and is not finished.
pub(super) async fn unfinished(migration: &Migration) -> anyhow::Result<state::Namespace> {
    match standing(migration).await?.0 {
        Standing::Copying(namespace) => Ok(*namespace),
        Standing::NotBegun => {
            bail!("{} has no import of the namespace {:?}", migration.target, migration.target.namespace)
        }
        Standing::Finished(_) => bail!("{}", finished(migration)),
    }
}

fn finished(migration: &Migration) -> String {
    format!("the import is finished, and {} owns the namespace; `everstep export` moves it away", migration.target)
}

/// Fails if this target or another has taken over.
async fn require_movable(migration: &Migration, standing: Standing) -> anyhow::Result<()> {
    let own = match standing {
        Standing::NotBegun => None,
        Standing::Copying(namespace) => Some(namespace.import_epoch),
        Standing::Finished(_) => bail!("{}", finished(migration)),
    };
    owner::require_no_other(migration, own).await
}

/// Takes the right to finish the import from all other commands, or only from the claim `only_from`.
async fn claim(target: &Server, epoch: i64, only_from: u64) -> anyhow::Result<u64> {
    let claim = rand::random::<u64>().max(1);
    target.change_import(epoch, Kind::Claim(Claim { claim, only_from })).await?;
    Ok(claim)
}

pub(super) async fn undo(migration: &Migration) -> anyhow::Result<bool> {
    let epoch = unfinished(migration).await?.import_epoch;
    claim(&migration.target, epoch, 0).await?;
    let is_open = owner::reopen(migration, epoch).await?;
    migration.target.change_import(epoch, Kind::UndoImport(UndoImport {})).await?;
    Ok(is_open)
}

fn copier(migration: &Arc<Migration>, limits: Limits, epoch: Option<i64>, quiet_since: Option<i64>) -> Arc<Copier> {
    let namespace = NamespaceMetadata {
        id: migration.namespace_id().into(),
        name: migration.source.namespace.clone(),
        ..Default::default()
    };
    Arc::new(Copier { migration: migration.clone(), trial: Trial { namespace, limits }, epoch, quiet_since })
}

/// Creates the target's namespace, or brings its settings up to date.
async fn begin(migration: &Migration) -> anyhow::Result<state::Namespace> {
    let (mut info, config) = (migration.namespace.namespace_info.clone(), migration.namespace.config.clone());
    info.get_or_insert_default().data.retain(|key, _| !key.starts_with(owner::KEY_PREFIX));
    let begun =
        migration.target.change_import(0, Kind::BeginImport(BeginImport { info, config, history_files: false })).await;
    begun.context("cannot create the namespace")
}

pub(super) async fn check(migration: &Arc<Migration>) -> anyhow::Result<Report> {
    let (standing, limits) = standing(migration).await?;
    require_movable(migration, standing).await?;
    let (copier, mut report) = (copier(migration, limits, None, None), Report::default());
    let (mut names, describing) = copy_runs(&copier, "checked", &mut report).await?;
    names.merge(standalone::copy_all(&copier, &mut report).await?.names);
    namespace::copy_schedules(&copier, &mut names, &mut report).await?;
    namespace::copy_deployments(&copier, &mut names, &mut report).await?;
    let attributes = settings::search_attributes(&migration.source).await?.unwrap_or(names.attributes);
    report.count("search_attributes", attributes.len());
    endpoints::check(migration, &mut report).await?;
    settings::report_denied(&migration.source, &mut report);
    report.counts.remove("changed_runs");
    let (open, all) = (report.counted("open_runs"), report.counted("open_runs") + report.counted("closed_runs"));
    let each =
        (describing.as_secs_f64() / all.max(1) as f64 / runs::CONCURRENCY as f64).max(1.0 / f64::from(FINISH_RATE));
    report.count("expected_pause_seconds", PAUSE_MIN.as_secs() + (each * open as f64).ceil() as u64);
    Ok(report.conclude("Everything can be moved.", "What is named above would be refused."))
}

pub(super) async fn copy(migration: &Arc<Migration>) -> anyhow::Result<Report> {
    let (standing, limits) = standing(migration).await?;
    require_movable(migration, standing).await?;
    let (began, epoch) = (now(), begin(migration).await?.import_epoch);
    let (copier, mut report) = (copier(migration, limits, Some(epoch), None), Report::default());
    settings::copy_search_attributes(migration, &Names::default(), &mut report).await?;
    rewind::remove_lost(&copier, &mut report).await?;
    let (mut names, _) = copy_runs(&copier, "copied", &mut report).await?;
    remove_deleted(&copier, &mut report).await?;
    names.merge(standalone::copy_all(&copier, &mut report).await?.names);
    settings::copy_search_attributes(migration, &names, &mut report).await?;
    namespace::copy_schedules(&copier, &mut names, &mut report).await?;
    namespace::copy_deployments(&copier, &mut names, &mut report).await?;
    settings::copy_queue_settings(migration, names, &mut report).await?;
    endpoints::check(migration, &mut report).await?;
    settings::report_denied(&migration.source, &mut report);
    migration
        .target
        .change_import(epoch, Kind::RecordCopy(RecordCopy { copied_until: began - CLOSED_LAG_MAX }))
        .await?;
    let next = "Run `copy` again, or stop the source's workers and clients and run `finish`.";
    Ok(report
        .conclude(format!("The copy is up to date. {next}"), "What is named above was refused. The rest is copied."))
}

/// Returns the runs of a list that `is_wanted` accepts, each with the target's copy.
fn with_copies<'s>(
    copier: &'s Copier,
    server: &'s Server,
    query: &'s str,
    mut is_wanted: impl FnMut(&WorkflowExecution) -> bool + 's,
) -> impl Stream<Item = anyhow::Result<(WorkflowExecution, CopiedRun)>> + 's {
    let pages =
        server.list_runs(query).map_ok(move |page| page.iter().map(runs::execution).filter(&mut is_wanted).collect());
    let pages = pages.and_then(move |runs: Vec<_>| async move {
        let copies = copier.copies(&runs).await?;
        Ok(futures::stream::iter(runs.into_iter().zip(copies)).map(Ok))
    });
    pages.map_err(anyhow::Error::new).try_flatten()
}

/// A closed run never changes, so its copy is read only once.
fn is_final(copy: &CopiedRun) -> bool {
    copy.digest != 0 && !copy.is_open
}

/// Copies all the source's runs. Returns the names that they use, and the total time of describing them.
async fn copy_runs(copier: &Arc<Copier>, verb: &'static str, report: &mut Report) -> anyhow::Result<(Names, Duration)> {
    let source = &copier.migration.source;
    let mut progress = Progress::new(verb, source.count_runs("").await?);
    let mut outcomes = runs::in_parallel(with_copies(copier, source, "", |_| true), |(run, copy)| {
        let copier = copier.clone();
        async move { Ok((if is_final(&copy) { None } else { Some(copier.run(&run, Some(copy)).await?) }, run)) }
    });
    let (mut names, mut describing) = (Names::default(), Duration::ZERO);
    ["open_runs", "closed_runs", "changed_runs"].into_iter().for_each(|what| report.count(what, 0));
    while let Some((outcome, run)) = outcomes.try_next().await? {
        progress.advance();
        match outcome {
            None => report.count("closed_runs", 1),
            Some(Outcome::Read(read)) => {
                report.count(if read.is_open { "open_runs" } else { "closed_runs" }, 1);
                report.count("changed_runs", read.has_changed);
                describing += read.describing;
                names.merge(read.names);
            }
            Some(Outcome::Gone) => report.count("runs_deleted_at_the_source", 1),
            Some(Outcome::Refused { reason, .. }) => report.problem(Problem::of_run(&run, reason)),
        }
    }
    Ok((names, describing))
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
