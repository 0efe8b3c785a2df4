//! `everstep import` and `everstep export`: a client that moves a namespace from a *source* server to a *target* server
//! ([ADR 14](../../docs/internals/adr/0014-migration.md)).
//!
//! ```text
//!   source: Temporal's public API ──► runs, schedules, settings ──┬─► to_everstep: dormant copies, woken by `finish`
//!                                                                 └─► to_temporal: Temporal's AdminService
//! ```
//!
//! The client keeps no state. Every step finds out from the two servers what is left to do, so a command can be killed at
//! any moment and run again.

mod activities;
mod archive;
mod attempts;
mod callbacks;
mod concurrency;
mod condition;
mod decoded_payloads;
mod dropped;
mod durable;
mod endpoints;
mod events;
mod fence;
pub mod files;
mod late;
mod limits;
mod lists;
mod messages;
mod outage;
mod owner;
mod progress;
mod records;
mod references;
mod reopen;
mod report;
mod runs;
mod schedules;
mod server;
mod settings;
mod standalone;
mod to_everstep;
mod to_temporal;
mod turn;
mod uncertain;
mod verify;
mod version;
mod workers;

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use everstep_base::boxed;
use proto::temporal::api::workflowservice::v1::DescribeNamespaceResponse;
use statemachine::state::migration::Stage;

pub use self::reopen::reopen_by_force;
pub use self::report::Report;
pub use self::server::Server;
pub use self::to_everstep::FINISH_RATE;

/// What the operator accepts in order to finish.
#[derive(Debug, Clone, Copy, Default)]
pub struct Concessions {
    /// What is refused stays behind at the source.
    pub leave_refused: bool,
    /// Running activities start again on Temporal.
    pub restart_activities: bool,
    /// Temporal starts a schedule's next workflow beside one that is running.
    pub overlap_schedules: bool,
    /// An import does not wait for the other workers of a process whose workflow worker has stopped.
    pub workers_stop_together: bool,
    /// An import takes activity workers that do not poll for stopped, where Temporal cannot close their task queues.
    pub busy_workers_stopped: bool,
    /// An import waits for workers although activities time out meanwhile.
    pub let_activities_time_out: bool,
    /// A node or the backup of an Everstep source may lack the seal.
    pub allow_partial_seal: bool,
}

/// The two servers of a migration.
pub struct Migration {
    source: Server,
    target: Server,
    namespace: DescribeNamespaceResponse,
    memory: runs::Memory,
}

impl Migration {
    /// Fails if the servers or the source's namespace are not fit for this direction.
    #[boxed(?Send)]
    pub async fn new(source: Server, target: Server, direction: Direction) -> anyhow::Result<Arc<Self>> {
        let namespace = source.describe_namespace().await?;
        let namespace = namespace.with_context(|| format!("{source} has no namespace {:?}", source.namespace))?;
        let own = if direction == Direction::Import { &target } else { &source };
        ensure!(own.is_everstep(), "--address: {own} is not an Everstep cluster that can import and export");
        let stage = match source.is_everstep() {
            true => source.migration().await?.namespace.and_then(|row| row.migration).map(|it| it.stage()),
            false => None,
        };
        match stage {
            Some(Stage::HistoryFiles) => bail!("the namespace at {source} holds history files, which cannot be moved"),
            Some(Stage::Copying | Stage::Waking) => {
                bail!("{source} is the target of an unfinished import; are the sides swapped?")
            }
            Some(Stage::Sealed) | None => {}
        }
        Ok(Arc::new(Self { source, target, namespace, memory: Default::default() }))
    }

    /// Returns this migration with clones of its servers that have further conditions.
    fn through(&self, source: Server, target: Server) -> Arc<Self> {
        Arc::new(Self { source, target, namespace: self.namespace.clone(), memory: Default::default() })
    }

    /// Returns the source's namespace as it is now.
    async fn describe_source(&self) -> anyhow::Result<DescribeNamespaceResponse> {
        let described = self.source.describe_namespace().await?;
        let same = described.filter(|it| it.namespace_info.as_ref().is_some_and(|info| info.id == self.namespace_id()));
        same.with_context(|| format!("the namespace {:?} was deleted at {}", self.source.namespace, self.source))
    }

    fn namespace_id(&self) -> &str {
        self.namespace.namespace_info.as_ref().map_or("", |info| &info.id)
    }

    /// Reads the source, and reports what would be moved and what would be refused.
    #[boxed(?Send)]
    pub async fn check(self: &Arc<Self>) -> anyhow::Result<Report> {
        version::require_exportable(&self.source)?;
        let mut report = match self.target.is_everstep() {
            true => to_everstep::check(self).await?,
            false => to_temporal::check(self).await?,
        };
        if let Some(obstacle) = durable::present_obstacle(&self.source).await? {
            report.note(format!("{obstacle}, so `finish` would need --allow-partial-seal"));
        }
        Ok(report)
    }

    /// Copies what can be copied while the source serves.
    #[boxed(?Send)]
    pub async fn copy(self: &Arc<Self>) -> anyhow::Result<Report> {
        version::require_exportable(&self.source)?;
        match self.target.is_everstep() {
            true => to_everstep::copy(self).await,
            false => to_temporal::copy(self).await,
        }
    }

    /// Copies the rest, and hands the namespace over to the target.
    #[boxed(?Send)]
    pub async fn finish(self: &Arc<Self>, concessions: Concessions) -> anyhow::Result<Report> {
        version::require_exportable(&self.source)?;
        archive::flush_source(self).await?;
        if !self.source.is_everstep() || owner::successor(&self.source).await?.is_none() {
            reopen::require_no_harm(&self.source, None, self.source.time()).await?;
        }
        match self.target.is_everstep() {
            true => to_everstep::finish(self, concessions).await,
            false => to_temporal::finish(self, concessions).await,
        }
    }

    /// Compares the two sides, run by run.
    #[boxed(?Send)]
    pub async fn verify(self: &Arc<Self>, allow_uncertain: bool) -> anyhow::Result<Report> {
        archive::flush_source(self).await?;
        verify::all(self, allow_uncertain).await
    }

    /// Returns the number of runs that [`Self::undo`] would delete. Fails if the migration cannot be undone.
    #[boxed(?Send)]
    pub async fn check_undo(&self) -> anyhow::Result<i64> {
        let checked = match self.target.is_everstep() {
            true => to_everstep::unfinished(self).await.map(drop),
            false => to_temporal::check_undo(self).await.map(drop),
        };
        // Whoever undoes a move has no use for the name, and must not be led to delete an unrelated namespace.
        checked
            .map_err(|error| error.downcast().map_or_else(|other| other, |NameIsTaken(why)| anyhow::anyhow!(why)))?;
        self.target.count_runs("").await
    }

    /// Reopens the source, and then deletes the target's copy. Returns false if the source stays closed, because another
    /// target has taken over.
    #[boxed(?Send)]
    pub async fn undo(&self) -> anyhow::Result<bool> {
        match self.target.is_everstep() {
            true => to_everstep::undo(self).await,
            false => to_temporal::undo(self).await,
        }
    }
}

/// Which of the two servers the operator calls the own cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Import,
    Export,
}

/// The error for a namespace at the target that does not stem from this source.
#[derive(Debug, thiserror::Error)]
#[error("{0}; a move needs the name: if that namespace is unused, `temporal operator namespace delete` frees it")]
struct NameIsTaken(String);

fn name_is_taken(target: &Server) -> NameIsTaken {
    let name = &target.namespace;
    NameIsTaken(format!("{target} has a namespace {name:?} that is no copy of this source's, so it is left alone"))
}

/// Returns this machine's time in nanoseconds since the epoch.
fn now() -> i64 {
    chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now()).timestamp_nanos_opt().unwrap_or(i64::MAX)
}

fn time_of(time: Option<prost_types::Timestamp>) -> i64 {
    time.as_ref().map_or(0, statemachine::time::nanos_of_timestamp)
}

fn parse_rfc3339(time: &str) -> Option<i64> {
    chrono::DateTime::parse_from_rfc3339(time).ok()?.timestamp_nanos_opt()
}

fn rfc3339(time: i64) -> String {
    chrono::DateTime::from_timestamp_nanos(time).to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true)
}
