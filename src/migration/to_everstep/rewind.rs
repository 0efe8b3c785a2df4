//! Deletes the copies that have events which the source has lost, as after a restore from a backup.
//!
//! Such a source may have written other events since, up to the same length, so lengths do not tell. But it has lost
//! exactly what came after one moment. So the copies are checked newest first, until one has a last event that the
//! source still has. Usually that is the first. Only in a recovered Everstep cluster does each shard fall back to a
//! moment of its own, so then all copies are checked.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use futures::{Stream, StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;
use proto::temporal::api::workflow::v1::WorkflowExecutionInfo;

use super::run::Copier;
use crate::progress::Progress;
use crate::report::Report;
use crate::{runs, time_of};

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

pub async fn remove_lost(copier: &Arc<Copier>, report: &mut Report) -> anyhow::Result<()> {
    let source = &copier.migration.source;
    if source.is_everstep() && source.migration().await?.lost_at > copier.copied_until {
        return check_all(copier, report).await;
    }
    loop {
        let mut has_removed = false;
        for last in newest(copier).await?.into_iter().rev() {
            match check(copier, last).await? {
                AtSource::Same => return Ok(()),
                found => has_removed |= report_removal(found, report),
            }
        }
        if !has_removed {
            return Ok(());
        }
    }
}

async fn check_all(copier: &Arc<Copier>, report: &mut Report) -> anyhow::Result<()> {
    let target = &copier.migration.target;
    let mut progress = Progress::new("looked for lost events among", target.count_runs("").await?);
    let mut checked = runs::in_parallel(last_events(copier, runs::listed(target, "")), |last| {
        let copier = copier.clone();
        async move { check(&copier, last).await }
    });
    while let Some(found) = checked.try_next().await? {
        progress.advance();
        report_removal(found, report);
    }
    Ok(())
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

/// Returns the copies with the newest last events.
async fn newest(copier: &Copier) -> anyhow::Result<BTreeSet<LastEvent>> {
    let target = &copier.migration.target;
    // Closed runs are listed newest first.
    let closed = runs::listed(target, "CloseTime IS NOT NULL").take(BATCH);
    let all = runs::listed(target, target.open_runs_query().await?).chain(closed);
    let (mut all, mut newest) = (pin!(last_events(copier, all)), BTreeSet::new());
    while let Some(last) = all.try_next().await? {
        newest.insert(last);
        if newest.len() > BATCH {
            newest.pop_first();
        }
    }
    Ok(newest)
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
