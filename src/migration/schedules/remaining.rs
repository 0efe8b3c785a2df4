//! Lists a schedule's times, and finds where those begin that it has yet to take.

use proto::temporal::api::schedule::v1::ScheduleInfo;
use proto::temporal::api::workflowservice::v1::ListScheduleMatchingTimesRequest;
use statemachine::schedule::import::continues_after;
use statemachine::time::{nanos_of_timestamp, timestamp};

use super::{LAG_MAX, Schedule, jitter, scheduler};
use crate::server::{Failed, Server};
use crate::{now, time_of};

/// The most times of a schedule that a server lists at once.
const TIMES_MAX: usize = 1000;

/// Returns a time from which a backfill takes exactly what is due after `time`. It may begin by nominal times or by due times, so
/// it must begin after all that is due, and before the nominal time of what jitter still delays.
pub async fn before_delayed(server: &Server, id: &str, schedule: &Schedule, time: i64) -> Result<i64, Failed> {
    if schedule.jitter() <= 0 {
        return Ok(time);
    }
    let earliest = time.saturating_sub(schedule.jitter()).max(0);
    let due = all_times(server, id, earliest.saturating_sub(schedule.jitter()).max(0), time).await?;
    Ok(due.into_iter().fold(earliest, i64::max))
}

/// Returns the nominal time until which Temporal has dealt with a schedule's times, if they have jitter. Everstep delays a time by
/// another amount, so it could take one again that was due on Temporal.
pub async fn handled_until(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<i64>, Failed> {
    if server.is_everstep() {
        // Only a time that Temporal or an earlier spec has taken is handled before it is due.
        return Ok(match schedule.pause {
            Some(pause) => (pause.taken_until > pause.time).then_some(pause.time),
            None if schedule.info().buffer_size > 0 => None,
            None => jitter::taken_early(server, id, schedule).await?.map(|due| due.min(schedule.read_at)),
        });
    }
    if schedule.jitter() <= 0 {
        return Ok(None);
    }
    // The pause of an export has a nominal time already.
    if let Some(pause) = schedule.pause.filter(|pause| pause.time < time_of(schedule.info().create_time)) {
        return Ok(Some(pause.taken_until));
    }
    let info =
        own_actions(server, id, schedule, schedule.for_import().info.unwrap_or_default(), schedule.taken_until())
            .await?;
    jitter::dealt_with(server, id, schedule, continues_after(&info, schedule.taken_until())).await.map(Some)
}

/// Leaves out the triggers after `since`, which can overtake a time that jitter delays.
async fn own_actions(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    mut info: ScheduleInfo,
    since: i64,
) -> Result<ScheduleInfo, Failed> {
    if schedule.jitter() > 0 {
        let own = all_times(server, id, since.saturating_sub(schedule.jitter()).max(0), now() + LAG_MAX).await?;
        info.recent_actions.retain(|it| time_of(it.schedule_time) <= since || own.contains(&time_of(it.schedule_time)));
    }
    Ok(info)
}

/// Returns when a migration's pause has begun, if a user has since triggered or backfilled an action for a later time.
pub async fn overtaken_since(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<i64>, Failed> {
    let latest = schedule.last_started();
    let Some(pause) = schedule.pause.filter(|pause| latest > pause.time) else { return Ok(None) };
    if let Some(paused) = scheduler::paused_at(server, id, pause.time).await? {
        return Ok((latest > paused).then_some(paused));
    }
    // The pause may have come late, after further times of the schedule's own.
    let own = times(server, id, pause.time.saturating_sub(schedule.jitter()).max(0), latest).await?;
    let started = own.iter().take_while(|time| schedule.has_started(**time) || **time <= pause.time).last();
    Ok((started != Some(&latest)).then(|| started.map_or(pause.time, |time| pause.time.max(*time))))
}

/// Like [`continues_after`], but asks the server which actions were the schedule's own times, and which time waits.
pub async fn remains_after(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    info: ScheduleInfo,
    taken_until: i64,
) -> Result<i64, Failed> {
    let mut info = own_actions(server, id, schedule, info, taken_until).await?;
    if let Some(updated) = &mut info.update_time {
        // An update keeps the time that jitter is delaying.
        *updated = timestamp(jitter::dealt_with(server, id, schedule, nanos_of_timestamp(updated)).await?);
    }
    let (after, began) =
        (continues_after(&info, taken_until), info.recent_actions.last().map_or(0, |it| time_of(it.actual_time)));
    let has_skipped = schedule.buffers_one() && info.buffer_size > 0 && began > after;
    // The times during which the last action itself waited were skipped.
    Ok(if has_skipped && !times(server, id, began, schedule.pause.map_or_else(now, |it| it.time)).await?.is_empty() {
        began
    } else {
        after
    })
}

/// Like [`times`], but without its limit. A schedule's jitter can span more times than that.
pub async fn all_times(server: &Server, id: &str, mut after: i64, until: i64) -> Result<Vec<i64>, Failed> {
    let mut all = Vec::new();
    loop {
        let page = times(server, id, after, until).await?;
        all.extend(&page);
        match page.last() {
            Some(last) if page.len() >= TIMES_MAX && *last > after => after = *last,
            _ => return Ok(all),
        }
    }
}

/// Returns a schedule's times after `after`, until `until`, but at most [`TIMES_MAX`].
pub async fn times(server: &Server, id: &str, after: i64, until: i64) -> Result<Vec<i64>, Failed> {
    let request = ListScheduleMatchingTimesRequest {
        namespace: server.namespace.clone(),
        schedule_id: id.into(),
        start_time: Some(timestamp(after)),
        end_time: Some(timestamp(until.max(after))),
    };
    Ok(server.find(request).await?.unwrap_or_default().start_time.iter().map(nanos_of_timestamp).collect())
}
