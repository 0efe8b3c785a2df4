//! Deletes the copies that have events which the source has lost, as after a restore from a backup.
//!
//! Such a source may have written other events since, up to the same length, so lengths do not tell. But it has lost
//! exactly what came after one moment. So the copies are checked newest first, until one has a last event that the
//! source still has. Usually that is the first.

use std::collections::BTreeSet;
use std::pin::pin;

use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::common::v1::WorkflowExecution;

use super::run::Copier;
use crate::report::Report;
use crate::{runs, time_of};

/// Number of the newest copies that are looked up at a time.
const BATCH: usize = 1000;

pub async fn remove_lost(copier: &Copier, report: &mut Report) -> anyhow::Result<()> {
    loop {
        let mut has_removed = false;
        for (time, length, workflow_id, run_id) in newest(copier).await?.into_iter().rev() {
            let run = WorkflowExecution { workflow_id, run_id };
            let history = match runs::history(&copier.migration.source, &run, length).await {
                Err(failed) if failed.is_about_item() => continue,
                history => history?,
            };
            match history {
                None => report.count("runs_deleted_at_the_source", 1),
                Some(events)
                    if events.len() as i64 == length
                        && events.last().map(|it| time_of(it.event_time)) == Some(time) =>
                {
                    return Ok(());
                }
                Some(_) => report.note("the source has lost events since the last copy, so their runs were read anew"),
            }
            copier.remove(&run).await?;
            has_removed = true;
        }
        if !has_removed {
            return Ok(());
        }
    }
}

/// Returns the copies with the newest last events: that event's time and id, the workflow id and the run id.
async fn newest(copier: &Copier) -> anyhow::Result<BTreeSet<(i64, i64, String, String)>> {
    let target = &copier.migration.target;
    // Closed runs are listed newest first.
    let closed = runs::listed(target, "CloseTime IS NOT NULL").take(BATCH);
    let all = runs::listed(target, target.open_runs_query().await?).chain(closed);
    let (mut pages, mut newest) = (pin!(all.map_ok(|info| runs::execution(&info)).try_chunks(BATCH)), BTreeSet::new());
    while let Some(page) = pages.try_next().await.map_err(|error| error.1)? {
        for (copy, run) in target.copies(&page).await?.into_iter().zip(page) {
            newest.insert((copy.last_event_time, copy.history_length, run.workflow_id, run.run_id));
            if newest.len() > BATCH {
                newest.pop_first();
            }
        }
    }
    Ok(newest)
}
