//! Brings the copies of standalone activities, standalone Nexus operations and batch operations up to date.

use std::collections::HashSet;
use std::future::ready;
use std::pin::pin;

use anyhow::ensure;
use futures::{Stream, StreamExt, TryStreamExt};
use proto::everstep::migration::v1::standalone::Kind as Rows;
use proto::everstep::migration::v1::standalone_ref::Kind;
use proto::everstep::migration::v1::{Standalone, StandaloneRef};
use proto::everstep::migration_service::v1::import_request::Item;
use proto::temporal::api::enums::v1::{CallbackState, TaskQueueType};
use statemachine::migration::standalone::identify;

use super::run::Copier;
use crate::activities::Attempt;
use crate::progress::Progress;
use crate::report::Report;
use crate::server::Failed;
use crate::settings::{Names, refusal};
use crate::standalone::{self, CONCURRENCY, KINDS, OPEN, listed};
use crate::workers::Queues;
use crate::{callbacks, rfc3339};

/// Temporal's lists round times.
const LISTED_TIME_ERROR: u64 = 1_000_000;

/// What was learnt from reading them.
#[derive(Default)]
pub struct Found {
    pub names: Names,
    pub queues: Queues,
    pub refused_closed: usize,
}

enum Outcome {
    Unchanged,
    Copied(Standalone),
    Gone,
    Refused { reason: String, is_open: bool },
}

/// Copies all that the source has, and deletes the copies of those that it has deleted.
pub async fn copy_all(copier: &Copier, report: &mut Report) -> anyhow::Result<Found> {
    let (migration, mut found) = (&copier.migration, Found::default());
    standalone::note_hidden(&migration.source, report).await?;
    for kind in KINDS {
        let kept = found.copy(copier, listed(&migration.source, kind, ""), report).await?;
        report.count(standalone::names(kind).1, kept);
        if copier.epoch.is_some() && listed(&migration.target, kind, "").count().await > kept {
            remove_deleted(copier, kind, report).await?;
        }
    }
    Ok(found)
}

/// Copies those that, on either side, are open or have closed since `copied_until`.
pub async fn copy_latest(copier: &Copier, copied_until: i64, report: &mut Report) -> anyhow::Result<Found> {
    let (migration, mut found) = (&copier.migration, Found::default());
    standalone::note_hidden(&migration.source, report).await?;
    let (query, mut seen) = (format!("{OPEN} OR CloseTime >= '{}'", rfc3339(copied_until)), HashSet::new());
    for kind in KINDS {
        // What only the target lists is read as if it were open, because the source may have deleted it.
        let copies = listed(&migration.target, kind, &query).map_ok(|(named, _)| (named, 0));
        let all = listed(&migration.source, kind, &query).chain(copies);
        found.copy(copier, all.try_filter(|(named, _)| ready(seen.insert(named.clone()))), report).await?;
    }
    Ok(found)
}

impl Found {
    /// Returns how many of them the target has afterwards.
    async fn copy(
        &mut self,
        copier: &Copier,
        all: impl Stream<Item = Result<(StandaloneRef, i64), Failed>>,
        report: &mut Report,
    ) -> anyhow::Result<usize> {
        let outcomes =
            all.map_ok(|(named, closed)| async move { Ok((copy_one(copier, &named, closed).await?, named)) });
        let (mut outcomes, mut kept) = (pin!(outcomes.try_buffer_unordered(CONCURRENCY)), 0);
        let mut progress = Progress::without_total("read", "standalone activities and operations");
        while let Some((outcome, named)) = outcomes.try_next().await? {
            progress.advance();
            kept += usize::from(matches!(outcome, Outcome::Unchanged | Outcome::Copied(_)));
            match outcome {
                Outcome::Unchanged | Outcome::Gone => {}
                Outcome::Copied(copy) => {
                    ensure!(
                        copier.quiet_since.is_none_or(|since| standalone::last_use(&copy) <= since),
                        "a worker or a client still uses the {} {:?} at {}",
                        standalone::names(named.kind()).0,
                        named.id,
                        copier.migration.source
                    );
                    self.add(&copy);
                }
                Outcome::Refused { reason, is_open } => {
                    self.refused_closed += usize::from(!is_open);
                    report.problem(standalone::problem(&named, reason));
                }
            }
        }
        Ok(kept)
    }

    fn add(&mut self, copy: &Standalone) {
        let Some(Rows::Activity(rows)) = &copy.kind else { return };
        self.names.add_attributes(rows.definition.as_ref().and_then(|it| it.search_attributes.as_ref()));
        if let Some((row, attempt)) = rows.execution.as_ref().zip(rows.activity.as_ref()) {
            self.names.add_queue(&attempt.task_queue);
            if row.close_time == 0 {
                self.queues.add(TaskQueueType::Activity, &attempt.task_queue);
                self.queues.activities.add(Attempt::of_standalone(&row.activity_id, attempt));
            }
        }
    }
}

async fn copy_one(copier: &Copier, named: &StandaloneRef, listed_close_time: i64) -> Result<Outcome, Failed> {
    let migration = &copier.migration;
    if listed_close_time != 0 && copier.epoch.is_some() && copier.has_followed(listed_close_time) {
        let copied_close_time = standalone::close_time(&migration.target, named).await?;
        if copied_close_time.abs_diff(listed_close_time) <= LISTED_TIME_ERROR {
            return Ok(Outcome::Unchanged);
        }
    }
    let outcome = match standalone::read(&migration.source, named).await {
        Err(failed) if failed.is_about_item() => {
            Outcome::Refused { reason: failed.to_string(), is_open: listed_close_time == 0 }
        }
        Err(failed) => return Err(failed),
        Ok(None) => Outcome::Gone,
        Ok(Some(copy)) => {
            let is_open = identify(&copy).is_none_or(|(_, close_time)| close_time == 0);
            let reason = match obstacle(copier, &copy).or_else(|| copier.trial.standalone(&copy).err()) {
                None => refusal(copier.send(Item::Standalone(copy.clone())).await)?,
                reason => reason,
            };
            let Some(reason) = reason else { return Ok(Outcome::Copied(copy)) };
            Outcome::Refused { reason, is_open }
        }
    };
    refusal(copier.send(Item::RemovedStandalone(named.clone())).await).map(|_| outcome)
}

fn obstacle(copier: &Copier, copy: &Standalone) -> Option<String> {
    if let Some(Rows::Activity(rows)) =
        copy.kind.as_ref().filter(|_| identify(copy).is_some_and(|(_, closed)| closed == 0))
    {
        let input = rows.definition.as_ref().and_then(|it| it.scheduled.as_ref()?.input.as_ref());
        let details = rows.activity.as_ref().and_then(|it| it.heartbeat_details.as_ref());
        let bytes = input.into_iter().chain(details).map(proto::Message::encoded_len).max();
        if let Some(bytes) = bytes.filter(|bytes| *bytes > copier.trial.limits.blob_bytes) {
            return Some(format!("it needs limits.blob_bytes of at least {bytes}"));
        }
    }
    let mut waiting = callbacks::of_standalone(copy).iter().filter(|row| row.state() == CallbackState::Standby);
    waiting.any(|row| callbacks::calls_source(row.callback.as_ref())).then(|| "a Nexus operation waits for it".into())
}

async fn remove_deleted(copier: &Copier, kind: Kind, report: &mut Report) -> Result<(), Failed> {
    let removed = listed(&copier.migration.target, kind, "").map_ok(|(named, _)| async move {
        match standalone::read(&copier.migration.source, &named).await {
            Ok(None) => copier.send(Item::RemovedStandalone(named)).await.map(|()| true),
            Err(failed) if !failed.is_about_item() => Err(failed),
            _ => Ok(false),
        }
    });
    let mut removed = pin!(removed.try_buffer_unordered(CONCURRENCY));
    while let Some(is_removed) = removed.try_next().await? {
        report.count("runs_deleted_at_the_source", is_removed);
    }
    Ok(())
}
