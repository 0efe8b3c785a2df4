//! Deletes the copies that have events which the source has lost, as after a restore from a backup.
//!
//! Such a source may have written other events since, up to the same length, so lengths do not tell. But it has lost
//! exactly what lay between two moments. A command that has run through the restore may have copied later events, so all
//! copies are checked that have changed since the last check. The older ones are checked newest first, until one has a last
//! event that the source still has. Usually that is the first. Only in a recovered Everstep cluster does each shard fall back
//! to a moment of its own, so then all copies are checked.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;

use futures::{Stream, StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;

use super::run::Copier;
use crate::progress::Progress;
use crate::report::Report;
use crate::{rfc3339, runs, time_of};

/// Number of the newest copies that are looked up at a time.
const BATCH: usize = 1000;

/// A copy's last event: its time and id, the workflow id and the run id.
type LastEvent = (i64, i64, String, String);

enum AtSource {
    Same,
    Unreadable,
    Deleted,
    Lost,
}

/// Returns whether a copy was deleted. The source has lost nothing before the time `checked_until` that is not deleted already.
pub async fn remove_lost(copier: &Arc<Copier>, checked_until: i64, report: &mut Report) -> anyhow::Result<bool> {
    let source = &copier.migration.source;
    let is_recovered = source.is_everstep() && source.may_have_lost_at().await? > copier.copied_until;
    let (checked_until, mut removed) = (if is_recovered { 0 } else { checked_until }, 0);
    loop {
        let (before, (later, older)) = (removed, check_later(copier, checked_until, report).await?);
        removed += later;
        for last in older.into_iter().rev() {
            match check(copier, last).await? {
                AtSource::Same => return Ok(removed > 0),
                found => removed += usize::from(report_removal(found, report)),
            }
        }
        if removed == before + later {
            return Ok(removed > 0);
        }
    }
}

/// Checks the copies whose last event is later than `time`. Returns how many it has deleted, and the newest of the others.
async fn check_later(
    copier: &Arc<Copier>,
    time: i64,
    report: &mut Report,
) -> anyhow::Result<(usize, BTreeSet<LastEvent>)> {
    let (target, mut older, mut removed) = (&copier.migration.target, BTreeSet::new(), 0);
    let [closed_later, closed_before] = [">", "<="].map(|relation| format!("CloseTime {relation} '{}'", rfc3339(time)));
    // Closed runs are listed newest first.
    let closed = runs::listed(target, &closed_later).chain(runs::listed(target, &closed_before).take(BATCH));
    let all = last_events(copier, runs::listed(target, target.open_runs_query().await?).chain(closed));
    let later = all.try_filter(|last| {
        if last.0 <= time && older.insert(last.clone()) && older.len() > BATCH {
            older.pop_first();
        }
        ready(last.0 > time)
    });
    let mut checked = runs::in_parallel(later, |last| {
        let copier = copier.clone();
        async move { check(&copier, last).await }
    });
    let mut progress = Progress::without_total("looked for lost events among", "runs");
    while let Some(found) = checked.try_next().await? {
        progress.advance();
        removed += usize::from(report_removal(found, report));
    }
    drop(checked);
    Ok((removed, older))
}

/// Deletes a copy unless the source has its last event, or cannot tell.
async fn check(copier: &Copier, (time, length, workflow_id, run_id): LastEvent) -> anyhow::Result<AtSource> {
    let run = WorkflowExecution { workflow_id, run_id };
    let history = match runs::history(&copier.migration.source, &run, length).await {
        Err(failed) if failed.is_about_item() => return Ok(AtSource::Unreadable),
        history => history?,
    };
    let found = match history {
        None => AtSource::Deleted,
        Some(events)
            if events.len() as i64 == length && events.last().map(|it| time_of(it.event_time)) == Some(time) =>
        {
            return Ok(AtSource::Same);
        }
        Some(_) => AtSource::Lost,
    };
    copier.remove(&run).await?;
    Ok(found)
}

/// Returns whether the copy was deleted.
fn report_removal(found: AtSource, report: &mut Report) -> bool {
    match found {
        AtSource::Same | AtSource::Unreadable => return false,
        AtSource::Deleted => report.count("runs_deleted_at_the_source", 1),
        AtSource::Lost => report.note("the source has lost events since the last copy, so their runs were read anew"),
    }
    true
}

fn last_events<'s>(
    copier: &'s Copier,
    listed: impl Stream<Item = anyhow::Result<WorkflowExecutionInfo>> + 's,
) -> impl Stream<Item = anyhow::Result<LastEvent>> + 's {
    let pages = listed.map_ok(|info| runs::execution(&info)).try_chunks(BATCH).map_err(|error| error.1);
    let pages = pages.and_then(move |page| async move {
        let copies = copier.migration.target.copies(&page).await?.into_iter().zip(page);
        let last =
            copies.map(|(copy, run)| Ok((copy.last_event_time, copy.history_length, run.workflow_id, run.run_id)));
        Ok(futures::stream::iter(last))
    });
    pages.try_flatten()
}
