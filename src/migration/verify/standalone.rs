//! Compares standalone activities, standalone Nexus operations and batch operations.

use futures::TryStreamExt;
use proto::everstep::migration::v1::standalone_ref::Kind;
use proto::everstep::migration::v1::{StandaloneRef, standalone::Kind as Rows};
use statemachine::migration::standalone::identify;

use super::{DELETED, OWED_CALLBACK, Phase, Verdict, has_expired, timeouts};
use crate::server::Failed;
use crate::settings::Names;
use crate::{Migration, Report, callbacks, rfc3339, standalone};

pub async fn compare(
    migration: &Migration,
    phase: Phase,
    names: &mut Names,
    report: &mut Report,
) -> anyhow::Result<()> {
    standalone::note_hidden(&migration.source, report).await?;
    for kind in standalone::KINDS {
        let verdicts = standalone::listed(&migration.source, kind, "").map_ok(|(named, _)| async move {
            let mut met = Names::default();
            match compare_one(migration, phase, &named, &mut met).await {
                Err(failed) if failed.is_about_item() => Ok((Verdict::Differs(failed.to_string()), named, met)),
                verdict => Ok((verdict?, named, met)),
            }
        });
        let mut verdicts = std::pin::pin!(verdicts.try_buffer_unordered(standalone::CONCURRENCY));
        while let Some((verdict, named, met)) = verdicts.try_next().await? {
            names.merge(met);
            match verdict {
                Verdict::Equal => report.count(standalone::names(kind).1, 1),
                Verdict::Uncertain(why) => report.uncertain(standalone::problem(&named, why)),
                Verdict::Skipped => {}
                Verdict::Differs(how) => report.problem(standalone::problem(&named, how)),
            }
        }
    }
    if let Phase::Finished(cut) = phase {
        report_deleted(migration, cut, report).await?;
    }
    Ok(())
}

/// Names the activities that were open at the hand-over, and that the source no longer has.
async fn report_deleted(migration: &Migration, cut: i64, report: &mut Report) -> Result<(), Failed> {
    let query = format!("StartTime <= '{0}' AND ({1} OR CloseTime > '{0}')", rfc3339(cut), standalone::OPEN);
    let deleted = standalone::listed(&migration.target, Kind::Activity, &query).map_ok(|(named, _)| async move {
        Ok(standalone::read(&migration.source, &named).await?.is_none().then_some(named))
    });
    let mut deleted = std::pin::pin!(deleted.try_buffer_unordered(standalone::CONCURRENCY));
    while let Some(named) = deleted.try_next().await? {
        named.into_iter().for_each(|named| report.uncertain(standalone::problem(&named, DELETED)));
    }
    Ok(())
}

async fn compare_one(
    migration: &Migration,
    phase: Phase,
    named: &StandaloneRef,
    met: &mut Names,
) -> Result<Verdict, Failed> {
    let Some(original) = standalone::read(&migration.source, named).await? else { return Ok(Verdict::Skipped) };
    if let Some(Rows::Activity(rows)) = &original.kind {
        rows.activity.iter().for_each(|attempt| met.add_queue(&attempt.task_queue));
    }
    let close_time = identify(&original).map_or(0, |(_, time)| time);
    let Some(copy) = standalone::read(&migration.target, named).await? else {
        let lacking = || Verdict::Differs("the target does not have it".into());
        return Ok(if has_expired(migration, close_time) { Verdict::Skipped } else { lacking() });
    };
    let is_equal = standalone::essence(&original) == standalone::essence(&copy);
    let is_used_late = |cut| {
        // The requests that an Everstep source had admitted end after the last pass has begun.
        let is_late = !migration.source.is_everstep() && standalone::last_use(&original) > cut;
        is_late || (standalone::is_canceled(&original) && !standalone::is_canceled(&copy))
    };
    let owes_callback = callbacks::of_standalone(&original).iter().any(|row| callbacks::is_due(row.state()));
    let fate = || timeouts::of_standalone(migration, phase, &original, &copy).unwrap_or(Verdict::Equal);
    Ok(match phase {
        Phase::Finished(_) if is_equal && owes_callback => Verdict::Differs(OWED_CALLBACK.into()),
        Phase::Finished(cut) if is_used_late(cut) => {
            Verdict::Differs("it was used at the source after the hand-over".into())
        }
        _ if is_equal => fate(),
        Phase::Finished(cut) if close_time == 0 || close_time > cut => fate(),
        _ => Verdict::Differs("it differs".into()),
    })
}
