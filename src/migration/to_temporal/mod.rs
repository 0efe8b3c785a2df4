//! Moves a namespace from an Everstep cluster to Temporal.
//!
//! A run goes on as soon as Temporal has it, and cannot be extended later. So `copy` takes only closed runs. `finish` seals
//! the namespace, fixes one moment as the *cut*, and exports every run as it was then. What the source does after the cut
//! follows from timers, and Temporal does the same.

mod cut;
mod deployments;
mod orphans;
mod probe;
mod run;
mod survey;
mod trial;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::{Stream, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::namespace::v1::{NamespaceConfig, NamespaceInfo, UpdateNamespaceInfo};
use proto::temporal::api::operatorservice::v1::DeleteNamespaceRequest;
use proto::temporal::api::workflowservice::v1 as api;
use statemachine::time::SECOND;
use tokio::time::{Instant, sleep};
use tonic::Code;

pub(super) use self::cut::finish;
use self::run::{Exported, Target};
use super::condition::Condition;
use super::progress::Progress;
use super::report::{Problem, Report};
use super::schedules::Wait;
use super::settings::{self, Names};
use super::{Migration, Server, messages, name_is_taken, now, owner, reopen, rfc3339, runs};

/// Keys in the data of the target's namespace: the source's namespace id, the time before which all closed runs are
/// copied, the cut, from which on Temporal may have open runs, and the end of `finish`.
const SOURCE_KEY: &str = "everstep-source";
const COPIED_KEY: &str = "everstep-copied-until";
const CUT_KEY: &str = "everstep-cut";
const FINISHED_KEY: &str = "everstep-finished";
/// Has a value while a finished export has yet to resume schedules whose jitter has delayed a time.
const DELAYED_KEY: &str = "everstep-delayed-schedules";
/// Has the id of the target's namespace once an `undo` has begun to delete it.
const UNDONE_KEY: &str = "everstep-undone";
/// The most by which the clocks of the source and of this machine may differ.
const CLOCK_MARGIN: i64 = 60 * SECOND;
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
    pub has_delayed: bool,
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
        has_delayed: info.data.get(DELAYED_KEY).is_some_and(|value| !value.is_empty()),
        is_undone,
    }))
}

/// Returns the target's namespace, with the source's settings. Fails if the export cannot go on.
async fn begin(migration: &Migration, report: &mut Report) -> anyhow::Result<Created> {
    let (target, found) = (&migration.target, find(migration).await?);
    owner::require_no_other(migration, found.as_ref().map(Created::successor)).await?;
    ensure!(
        found.as_ref().is_none_or(|found| !found.is_undone),
        "an `undo` has begun: run it to its end, after `undo --force` if it names a cut, and then copy again"
    );
    survey::obstacle_of_target(target).await?.map_or(Ok(()), |obstacle| Err(anyhow::anyhow!("{obstacle}")))?;
    copy_settings(migration, found.as_ref(), report).await?;
    find(migration).await?.context("the new namespace has disappeared")
}

/// Creates the target's namespace or brings its settings up to date, and registers the search attributes.
async fn copy_settings(migration: &Migration, found: Option<&Created>, report: &mut Report) -> anyhow::Result<()> {
    let (target, until) = (&migration.target, Instant::now() + CACHE_TIME);
    if found.is_some() {
        // An interrupted command may have registered it a moment ago.
        await_cache(target, "", until).await;
    }
    put_namespace(migration, found).await?;
    await_cache(target, "", until).await;
    settings::copy_search_attributes(migration, &Names::default(), report).await?;
    for name in settings::search_attributes(target).await?.unwrap_or_default().keys() {
        await_cache(target, &format!("`{name}` IS NULL"), until).await;
    }
    Ok(())
}

/// Waits until Temporal knows the namespace, and what a query names.
async fn await_cache(target: &Server, query: &str, until: Instant) {
    while target.count_runs(query).await.is_err() && Instant::now() < until {
        sleep(Duration::from_millis(500)).await;
    }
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
            match target.call(request).await {
                // The answer to an earlier attempt may have been lost. `find` refuses a namespace of somebody else.
                Err(failed) if failed.status.code() == Code::AlreadyExists => drop(find(migration).await?),
                answer => drop(answer.context("cannot create the namespace")?),
            }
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
    survey::obstacle_of_target(&migration.target).await?.into_iter().for_each(|obstacle| report.problem(obstacle));
    let wait = trial::all(migration, "", None, &mut report).await?.wait;
    survey::open_runs(migration, wait, &mut report).await?.add_notes(&mut report);
    report.count("closed_runs", migration.source.count_runs("").await? - report.counted("open_runs"));

    survey::the_rest(migration, &mut report).await?;
    settings::check_export(migration, &mut report).await?;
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
    ensure!(reopen::for_copy(source, target, own, Wait::UntilDue).await? != Some(own), owner::IS_CUT);
    for _ in 0..DELETIONS_MAX {
        target.call(DeleteNamespaceRequest { namespace_id: id.clone(), ..Default::default() }).await?;
        if target.describe_namespace().await?.and_then(|it| it.namespace_info).is_none_or(|info| info.id != *id) {
            return Ok(owner::successor(source).await?.is_none());
        }
    }
    bail!("{target} has not deleted its copy: run `undo` again")
}
