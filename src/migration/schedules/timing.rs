//! Finds out whether a user has updated a schedule on Temporal while a migration had paused it.
//!
//! A backfill goes by the present spec, overlap policy and limit. After a change of these, it would start other times than were due.
//! Any other update passes the pause on, and may have been meant as one.

use std::fmt;

use proto::Message;
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::schedule::v1::Schedule as Definition;
use statemachine::schedule::spec;

use super::note::Steps;
use super::requests::{Request, Requests};
use super::{LAG_MAX, Schedule};
use crate::server::{Failed, Server};
use crate::time_of;

const LIMIT: &str = " with limit ";

/// The parts of a schedule that decide which times start a workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Of the spec and the overlap policy.
    pub digest: u32,
    pub limit: Option<i64>,
}

impl Timing {
    /// Ignores how a client writes defaults.
    pub fn of(definition: &Definition) -> Self {
        let given = definition.spec.clone().unwrap_or_default();
        let mut spec = spec::canonical(&given).unwrap_or(given);
        for duration in spec.interval.iter_mut().map(|it| &mut it.phase).chain([&mut spec.jitter]) {
            duration.get_or_insert_default();
        }
        let policy = definition.policies.unwrap_or_default().overlap_policy.max(Policy::Skip.into());
        let hash = blake3::Hasher::new().update(&policy.to_be_bytes()).update(&spec.encode_to_vec()).finalize();
        Self {
            digest: hash.as_bytes().first_chunk().map_or(0, |first| u32::from_be_bytes(*first)),
            limit: definition.state.as_ref().filter(|it| it.limited_actions).map(|it| it.remaining_actions),
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (digest, limit) = text.split_once(LIMIT).map_or((text, None), |(digest, limit)| (digest, Some(limit)));
        Some(Self { digest: digest.parse().ok()?, limit: limit.map(str::parse).transpose().ok()? })
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.digest, self.limit.map(|limit| format!("{LIMIT}{limit}")).unwrap_or_default())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Update {
    KeepsTiming,
    /// Even if only for a while.
    ChangesTiming,
}

/// Returns how users have updated the schedule since the migration has written its note.
pub async fn update(server: &Server, id: &str, schedule: &Schedule) -> Result<Option<Update>, Failed> {
    let Some(since) = schedule.pause.map(|pause| pause.time).or(schedule.resumed_after) else { return Ok(None) };
    let steps @ Steps { pause, counted_until, timing, .. } = schedule.steps();
    // An update that has crossed the migration's request comes before it in the history.
    if timing.is_some_and(|noted| noted.digest != schedule.timing().digest) {
        return Ok(Some(Update::ChangesTiming));
    }
    if server.is_everstep() || time_of(schedule.info().update_time) < since - LAG_MAX {
        return Ok(None);
    }
    let has_written = |it: &Request| it.is_own() && it.steps() == steps;
    let requests = Requests::until(server, id, has_written, 0).await?.unwrap_or_default();
    let Some((own, later)) = requests.last(has_written) else {
        // The migration's own update leaves a count in the note, until the pause ends.
        return Ok((pause.is_some() && counted_until.is_none()).then_some(Update::ChangesTiming));
    };
    Ok(update_by(later, timing.or(own.timing)))
}

/// Returns how the users' requests update a schedule that has this timing.
pub fn update_by(requests: &[Request], timing: Option<Timing>) -> Option<Update> {
    let updates = requests.iter().filter(|request| !request.is_own() && request.is_update);
    updates.map(|it| if it.timing == timing { Update::KeepsTiming } else { Update::ChangesTiming }).max()
}

#[cfg(test)]
mod tests {
    use proto::temporal::api::schedule::v1::{IntervalSpec, Range, ScheduleSpec, StructuredCalendarSpec};
    use statemachine::time::{HOUR, duration};

    use super::*;

    #[test]
    fn defaults_count_the_same_whether_or_not_a_client_writes_them() {
        let timing = |phase: Option<i64>, end, policy: Policy| {
            let (interval, phase) = (Some(duration(HOUR)), phase.map(duration));
            let hour = vec![Range { start: 3, end, step: end.min(1) }];
            let spec = ScheduleSpec {
                interval: vec![IntervalSpec { interval, phase }],
                structured_calendar: vec![StructuredCalendarSpec { hour, ..Default::default() }],
                jitter: phase,
                ..Default::default()
            };
            let mut definition = Definition { spec: Some(spec), ..Default::default() };
            definition.policies.get_or_insert_default().set_overlap_policy(policy);
            Timing::of(&definition)
        };
        let short = timing(None, 0, Policy::Unspecified);
        assert_eq!(short, timing(Some(0), 3, Policy::Skip));
        for other in [(Some(HOUR / 2), 3, Policy::Skip), (None, 4, Policy::Skip), (None, 3, Policy::AllowAll)] {
            assert_ne!(short, timing(other.0, other.1, other.2));
        }
    }
}
