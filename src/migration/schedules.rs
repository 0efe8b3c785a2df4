//! Reads schedules, and pauses them at the source for the cut.
//!
//! The note of such a pause holds all that is needed to take it back: the time until which the schedule has worked, and
//! its earlier note. So nothing is lost if the command is killed.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use proto::temporal::api::schedule::v1::{BackfillRequest, ScheduleInfo, SchedulePatch, ScheduleState};
use proto::temporal::api::workflowservice::v1::{
    DescribeScheduleRequest, DescribeScheduleResponse, ListSchedulesRequest, PatchScheduleRequest,
};
use statemachine::schedule::import::continues_after;
use statemachine::time::{timestamp, MILLISECOND, SECOND};

use super::server::{Failed, Server};
use super::{now, rfc3339};
use crate::client::MIGRATION_CLIENT;

const NOTE_PREFIX: &str = "Paused for a migration by everstep. It ran until ";
const NOTE_SEPARATOR: &str = "; earlier note: ";
const NOTE_BYTES_MAX: usize = 1000;
/// How far a source's scheduler may be behind. Times in this span that have started no workflow are taken again.
const LAG_MAX: i64 = 10 * SECOND;
const PAGE: i32 = 1000;

/// A schedule as it was before a migration paused it.
pub struct Schedule {
    pub described: DescribeScheduleResponse,
    /// The time until which the schedule has worked, if a migration has paused it.
    pub paused_at: Option<i64>,
}

impl Schedule {
    fn new(mut described: DescribeScheduleResponse) -> Self {
        let state = described.schedule.get_or_insert_default().state.get_or_insert_default();
        let paused = parse_note(&state.notes).filter(|_| state.paused).map(|(time, note)| (time, note.to_owned()));
        let paused_at = paused.map(|(time, note)| {
            (state.paused, state.notes) = (false, note);
            time
        });
        Self { described, paused_at }
    }

    pub fn state(&self) -> ScheduleState {
        self.described.schedule.as_ref().and_then(|schedule| schedule.state.clone()).unwrap_or_default()
    }

    pub fn info(&self) -> ScheduleInfo {
        self.described.info.clone().unwrap_or_default()
    }

    /// Returns a time until which the source has certainly dealt with the schedule's times.
    pub fn taken_until(&self) -> i64 {
        self.paused_at.unwrap_or_else(|| now() - LAG_MAX)
    }
}

pub fn note(taken_until: i64, earlier: &str) -> String {
    let note = format!("{NOTE_PREFIX}{}{NOTE_SEPARATOR}{earlier}", rfc3339(taken_until));
    statemachine::text::truncate(&note, NOTE_BYTES_MAX).to_owned()
}

fn parse_note(note: &str) -> Option<(i64, &str)> {
    let (time, earlier) = note.strip_prefix(NOTE_PREFIX)?.split_once(NOTE_SEPARATOR)?;
    Some((chrono::DateTime::parse_from_rfc3339(time).ok()?.timestamp_nanos_opt()?, earlier))
}

pub async fn ids(server: &Server) -> Result<Vec<String>, Failed> {
    let mut request =
        ListSchedulesRequest { namespace: server.namespace.clone(), maximum_page_size: PAGE, ..Default::default() };
    let mut ids = Vec::new();
    loop {
        let page = server.call(request.clone()).await?;
        ids.extend(page.schedules.into_iter().map(|entry| entry.schedule_id));
        if page.next_page_token.is_empty() {
            ids.sort_unstable();
            ids.dedup();
            return Ok(ids);
        }
        request.next_page_token = page.next_page_token;
    }
}

pub async fn describe(server: &Server, id: &str) -> Result<Option<Schedule>, Failed> {
    let request = DescribeScheduleRequest { namespace: server.namespace.clone(), schedule_id: id.into() };
    Ok(server.find(request).await?.map(Schedule::new))
}

async fn patch(server: &Server, id: &str, patch: SchedulePatch) -> Result<(), Failed> {
    let (namespace, request_id) = (server.namespace.clone(), uuid::Uuid::new_v4().to_string());
    let identity = MIGRATION_CLIENT.into();
    server
        .find(PatchScheduleRequest { namespace, schedule_id: id.into(), patch: Some(patch), identity, request_id })
        .await
        .map(drop)
}

/// Pauses a schedule unless it is paused, and returns it as it is then.
pub async fn pause(server: &Server, id: &str) -> Result<Option<Schedule>, Failed> {
    let before = now() - LAG_MAX;
    match describe(server, id).await? {
        Some(schedule) if schedule.paused_at.is_none() && !schedule.state().paused => {
            patch(server, id, SchedulePatch { pause: note(before, &schedule.state().notes), ..Default::default() })
                .await?;
            describe(server, id).await
        }
        other => Ok(other),
    }
}

/// Ends the pause of a migration, and backfills the times that have passed during it.
async fn resume(server: &Server, id: &str) -> Result<(), Failed> {
    let Some(schedule) = describe(server, id).await? else { return Ok(()) };
    let Some(paused_at) = schedule.paused_at else { return Ok(()) };
    // The server still has its buffer, and the pause may be older than a schedule that an export has created.
    let info = ScheduleInfo { buffer_size: 0, create_time: None, ..schedule.info() };
    let start_time = Some(timestamp(continues_after(&info, paused_at) + MILLISECOND));
    // Times are whole seconds. None falls between the backfill's end and the unpausing if both are within one second.
    tokio::time::sleep(Duration::from_nanos((SECOND + SECOND / 20 - now() % SECOND).unsigned_abs())).await;
    let backfill = BackfillRequest { start_time, end_time: Some(timestamp(now())), overlap_policy: 0 };
    let unpause =
        Some(schedule.state().notes).filter(|note| !note.is_empty()).unwrap_or_else(|| "Resumed by everstep".into());
    patch(server, id, SchedulePatch { unpause, backfill_request: vec![backfill], ..Default::default() }).await
}

pub async fn resume_all(server: &Server, ids: Vec<String>) -> anyhow::Result<()> {
    let ids = futures::stream::iter(ids).map(Ok);
    Ok(ids.try_for_each_concurrent(super::runs::CONCURRENCY, |id| async move { resume(server, &id).await }).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_holds_the_time_and_the_earlier_note() {
        for earlier in ["", "ask Zoë; earlier note: none\n"] {
            assert_eq!(
                parse_note(&note(1_767_225_600_123_456_789, earlier)),
                Some((1_767_225_600_123_456_789, earlier))
            );
        }
        assert_eq!(parse_note("paused by hand"), None);
        assert!(note(1, &"é".repeat(1000)).len() <= NOTE_BYTES_MAX);
    }
}
