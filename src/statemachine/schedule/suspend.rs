//! Suspends a schedule while its namespace is exported, and resumes it if the export is given up.
//!
//! A suspended schedule shows as paused, but drops and skips nothing: it starts no workflow, and keeps its waiting actions, its
//! backfills and its place in time. So one op resumes it as if its shard had been slow. So does a user's unpause, and a late op
//! to resume then does nothing.

use chrono::{DateTime, SecondsFormat};
use proto::everstep::schedule::v1::Suspension;

use super::{NOTES_BYTES_MAX, Schedule, advance, due};
use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::{Context, Reject, checked, text};

/// Separates what a migration has put into a schedule's note from the earlier note.
pub const NOTE_SEPARATOR: &str = "; earlier note: ";
const NOTE_PREFIX: &str = "Paused for a migration by everstep. It ran until ";
const NOTE_TIME: &str = ", and was paused at ";

/// A migration's pause of a schedule, as the schedule's note tells it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    /// The schedule has started or skipped all times until then. Later ones may be in its buffer, which Temporal drops when
    /// the running workflow of a paused schedule closes.
    pub taken_until: i64,
    pub time: i64,
}

impl Pause {
    pub fn note(self, earlier: &str) -> String {
        let [taken_until, time] = [self.taken_until, self.time]
            .map(|time| DateTime::from_timestamp_nanos(time).to_rfc3339_opts(SecondsFormat::AutoSi, true));
        let earlier = text::truncate(earlier, NOTES_BYTES_MAX);
        let note = format!("{NOTE_PREFIX}{taken_until}{NOTE_TIME}{time}{NOTE_SEPARATOR}{earlier}");
        text::truncate(&note, NOTES_BYTES_MAX).to_owned()
    }

    /// Also returns the earlier note.
    pub fn parse(note: &str) -> Option<(Self, &str)> {
        let (times, earlier) = note.strip_prefix(NOTE_PREFIX)?.split_once(NOTE_SEPARATOR)?;
        let (taken_until, time) = times.split_once(NOTE_TIME)?;
        let nanos = |time| DateTime::parse_from_rfc3339(time).ok()?.timestamp_nanos_opt();
        Some((Self { taken_until: nanos(taken_until)?, time: nanos(time)? }, earlier))
    }
}

/// Leaves a paused schedule as it is.
pub fn suspend(ctx: &mut Context<'_, '_>, op: checked::SuspendSchedule<'_>) -> Decided<answer::Kind> {
    let mut schedule = Schedule::load(ctx.txn, &op.namespace.id, &op.schedule_id)?;
    if !schedule.is_paused() {
        match schedule.may_act() {
            true => _ = due::take(ctx, &mut schedule)?,
            // An update may give it further actions, which are not meant for the times since its last one.
            false => due::resume(ctx, &mut schedule)?,
        }
        let note = Pause { taken_until: op.taken_until, time: ctx.now }.note(&schedule.state().notes);
        let notes = std::mem::replace(&mut schedule.state().notes, note);
        schedule.row.suspension = Some(Suspension { paused: false, notes });
        finish(ctx, schedule, true)?;
    }
    Ok(answer::Kind::Done(Done {}))
}

pub fn resume(ctx: &mut Context<'_, '_>, op: checked::ResumeSchedule<'_>) -> Decided<answer::Kind> {
    let mut schedule = Schedule::load(ctx.txn, &op.namespace.id, &op.schedule_id)?;
    if let Some(Suspension { paused, notes }) = end(ctx, &mut schedule) {
        schedule.state().notes = notes;
        schedule.row.last_event_time = ctx.now;
        finish(ctx, schedule, paused)?;
    }
    Ok(answer::Kind::Done(Done {}))
}

/// Ends a suspension, if there is one. The catch-up window does not apply to its times.
pub(super) fn end(ctx: &Context<'_, '_>, schedule: &mut Schedule) -> Option<Suspension> {
    let suspension = schedule.row.suspension.take()?;
    schedule.row.woken = ctx.now;
    Some(suspension)
}

/// Refuses a pause, which would drop the times of a suspension, and an update, which would apply to them.
pub(super) fn require_none(schedule: &Schedule) -> Decided<()> {
    let why = "an export has paused the schedule, which has yet to make up for its times: unpause it first";
    schedule.row.suspension.as_ref().map_or(Ok(()), |_| Err(Reject::failed_precondition(why).into()))
}

fn finish(ctx: &mut Context<'_, '_>, mut schedule: Schedule, paused: bool) -> Decided<()> {
    schedule.state().paused = paused;
    schedule.row.conflict_token += 1;
    schedule.write_visible(ctx)?;
    advance::advance(ctx, schedule)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_holds_the_time_and_the_earlier_note() {
        let pause = Pause { taken_until: 1_767_225_600_123_456_789, time: 1_767_225_700_000_000_000 };
        for earlier in ["", "ask Zoë; earlier note: none\n"] {
            assert_eq!(Pause::parse(&pause.note(earlier)), Some((pause, earlier)));
        }
        assert_eq!(Pause::parse("paused by hand"), None);
        assert!(pause.note(&"é".repeat(1000)).len() <= NOTES_BYTES_MAX);
    }
}
