//! How far a migration has got with pausing and resuming a schedule. That is kept in front of the schedule's own note, so the
//! request that takes a step also records it, and a command that is killed leaves nothing half done.

use proto::temporal::api::schedule::v1::ScheduleState;
use statemachine::schedule::NOTES_BYTES_MAX;
use statemachine::schedule::suspend::{NOTE_SEPARATOR, Pause};
use statemachine::text::truncate;

use super::Timing;
use crate::{parse_rfc3339, rfc3339};

const RESUMED: &str = "Being resumed by everstep, which has made up for the times until ";
const COUNTED: &str = "Counted until ";
const SPEC: &str = "Spec ";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Steps {
    pub pause: Option<Pause>,
    /// The pause has ended. The server has skipped the times from this one until it has handled that request.
    pub resumed_after: Option<i64>,
    /// The missed times until this one are deducted from the remaining actions, but not backfilled yet.
    pub counted_until: Option<i64>,
    /// The timing that the schedule had at this step.
    pub timing: Option<Timing>,
}

impl Steps {
    /// Also returns the state that the schedule would have without the migration.
    pub fn parse(state: &ScheduleState) -> (Self, ScheduleState) {
        let outer = match state.paused {
            true => Pause::parse(&state.notes).map(|(pause, rest)| (Some(pause), None, rest)),
            false => unwrap(RESUMED, &state.notes).map(|(after, rest)| (None, Some(after), rest)),
        };
        let Some((pause, resumed_after, rest)) = outer else { return (Self::default(), state.clone()) };
        let (counted_until, rest) = unwrap(COUNTED, rest).map_or((None, rest), |(until, rest)| (Some(until), rest));
        let noted = rest.strip_prefix(SPEC).and_then(|rest| rest.split_once(NOTE_SEPARATOR));
        let (timing, notes) =
            noted.and_then(|(timing, rest)| Some((Some(Timing::parse(timing)?), rest))).unwrap_or((None, rest));
        let own = ScheduleState { paused: false, notes: notes.into(), ..state.clone() };
        (Self { pause, resumed_after, counted_until, timing }, own)
    }

    /// Returns the steps in a note even if a user's update has ended or begun a pause with it.
    pub fn in_note(notes: &str) -> Self {
        let paused = Pause::parse(notes).is_some();
        Self::parse(&ScheduleState { paused, notes: notes.into(), ..Default::default() }).0
    }

    /// Returns the time after which the migration has yet to make up for the schedule's times.
    pub fn after(self) -> Option<i64> {
        self.pause.map(|pause| pause.taken_until).or(self.resumed_after)
    }

    pub fn note(self, own: &str) -> String {
        let note = self.timing.map_or_else(|| own.into(), |timing| format!("{SPEC}{timing}{NOTE_SEPARATOR}{own}"));
        let note = wrap(RESUMED, self.resumed_after, wrap(COUNTED, self.counted_until, note));
        self.pause.map_or_else(|| truncate(&note, NOTES_BYTES_MAX).into(), |pause| pause.note(&note))
    }
}

fn wrap(prefix: &str, time: Option<i64>, note: String) -> String {
    time.map(|time| format!("{prefix}{}{NOTE_SEPARATOR}{note}", rfc3339(time))).unwrap_or(note)
}

fn unwrap<'n>(prefix: &str, note: &'n str) -> Option<(i64, &'n str)> {
    let (time, rest) = note.strip_prefix(prefix)?.split_once(NOTE_SEPARATOR)?;
    Some((parse_rfc3339(time)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_holds_each_step_and_the_schedules_own_note() {
        let state = |paused, notes: &str| ScheduleState { paused, notes: notes.into(), ..Default::default() };
        let timing = |limit| Some(Timing { digest: 5, limit });
        let paused =
            Steps { pause: Some(Pause { taken_until: 1, time: 2 }), timing: timing(None), ..Default::default() };
        let resumed = Steps { resumed_after: Some(3), timing: timing(Some(6)), ..Default::default() };
        for (steps, counted_until) in [(paused, None), (paused, Some(4)), (resumed, None), (resumed, Some(4))] {
            let steps = Steps { counted_until, ..steps };
            let stored = state(steps.pause.is_some(), &steps.note("ask Zoë"));
            assert_eq!(Steps::parse(&stored), (steps, state(false, "ask Zoë")));
            assert!(steps.note(&"é".repeat(1000)).len() <= NOTES_BYTES_MAX);
            assert_eq!(Steps::in_note(&stored.notes), steps);
            let toggled_by_user = state(!stored.paused, &stored.notes);
            assert_eq!(Steps::parse(&toggled_by_user), (Steps::default(), toggled_by_user));
        }
    }
}
