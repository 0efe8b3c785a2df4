//! What descriptions and histories tell of the attempts of activities around a hand-over.

use std::collections::BTreeMap;

use proto::temporal::api::enums::v1::{EventType, PendingActivityState, TimeoutType};
use proto::temporal::api::failure::v1::Failure;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use proto::temporal::api::workflow::v1::PendingActivityInfo;
use statemachine::state::Activity;
use statemachine::time::{SECOND, nanos_or_zero};

use crate::runs::Described;
use crate::time_of;

/// How late a server may fire a timeout.
const TIMER_LAG_MAX: i64 = 2 * SECOND;

/// Returns the earliest beginning of a timeout that had not fired before `ended`, or 0 if it is not set.
fn before(ended: i64, timeout: Option<prost_types::Duration>) -> i64 {
    match nanos_or_zero(timeout.as_ref()) {
        0 => 0,
        timeout => ended.saturating_sub(timeout).saturating_sub(TIMER_LAG_MAX),
    }
}

/// Returns when a worker has last begun, continued or failed an attempt. A retry hides the start of the attempt before it.
pub fn last_use(activity: &PendingActivityInfo) -> i64 {
    let (options, ended) =
        (activity.activity_options.clone().unwrap_or_default(), time_of(activity.last_attempt_complete_time));
    let previous = activity.last_failure.as_ref().map_or(0, |failure| match &failure.failure_info {
        Some(FailureInfo::TimeoutFailureInfo(info)) => match info.timeout_type() {
            TimeoutType::StartToClose | TimeoutType::Heartbeat => {
                before(ended, options.start_to_close_timeout).max(before(ended, options.heartbeat_timeout))
            }
            _ => 0,
        },
        _ => ended,
    });
    previous.max(time_of(activity.last_started_time)).max(time_of(activity.last_heartbeat_time))
}

/// Returns when the present attempt has started, or 0 if it waits.
pub fn started(info: &PendingActivityInfo) -> i64 {
    match info.state() {
        PendingActivityState::Scheduled | PendingActivityState::Paused => 0,
        _ => time_of(info.last_started_time).max(0),
    }
}

pub fn is_timeout(failure: Option<&Failure>) -> bool {
    matches!(failure.and_then(|failure| failure.failure_info.as_ref()), Some(FailureInfo::TimeoutFailureInfo(_)))
}

/// The latest attempt of an activity.
pub struct Latest {
    pub number: i32,
    /// 0 unless it is running.
    pub running_since: i64,
    /// The attempt before it has timed out.
    pub follows_timeout: bool,
    /// When the attempt before it has timed out, 0 if that is unknown, or `None` if the activity has ended.
    follows_since: Option<i64>,
}

impl Latest {
    fn new(number: i32, running_since: i64, last_failure: Option<&Failure>, follows_since: Option<i64>) -> Self {
        Self { number: number.max(1), running_since, follows_timeout: is_timeout(last_failure), follows_since }
    }

    pub fn of_standalone(row: &Activity, is_open: bool) -> Self {
        let running_since = if is_open { row.started_time } else { 0 };
        Self::new(
            row.attempt,
            running_since,
            row.last_failure.as_ref(),
            is_open.then_some(row.last_attempt_complete_time),
        )
    }

    /// Returns the number of the attempt that is running, or that has timed out after a time, if none has started since.
    pub fn running_at(&self, time: i64) -> Option<i32> {
        match self.follows_since.filter(|_| self.running_since == 0) {
            None => Some(self.number),
            Some(since) => (self.follows_timeout && !(1..=time).contains(&since)).then_some(self.number - 1),
        }
    }
}

/// Returns the latest attempts of the activities that were pending after the first `moved` events, by the events that scheduled them.
pub fn latest(run: &Described, history: &[HistoryEvent], moved: usize) -> BTreeMap<i64, Latest> {
    let (mut scheduled, mut latest) = (BTreeMap::new(), BTreeMap::new());
    for event in history {
        match &event.attributes {
            Some(Attributes::ActivityTaskScheduledEventAttributes(it)) => {
                scheduled.insert(&it.activity_id, event.event_id);
            }
            Some(Attributes::ActivityTaskStartedEventAttributes(it)) if event.event_id > moved as i64 => {
                latest.insert(it.scheduled_event_id, Latest::new(it.attempt, 0, it.last_failure.as_ref(), None));
            }
            _ => {}
        }
    }
    for it in run.rest.pending_activities.iter().filter(|_| run.is_open()) {
        // A timeout leaves `last_attempt_complete_time` as an earlier failure has set it.
        let attempt = Latest::new(it.attempt, started(it), it.last_failure.as_ref(), Some(0));
        latest.extend(scheduled.get(&it.activity_id).map(|id| (*id, attempt)));
    }
    latest.retain(|id, _| *id <= moved as i64);
    latest
}

/// An activity's last attempt, which has timed out.
pub struct TimedOut<'h> {
    pub activity_id: &'h str,
    pub started: i64,
    /// Its worker was there at least until this time, or its heartbeat timeout would have passed earlier.
    pub last_use: i64,
}

/// Returns the attempts that have timed out after the first `moved` events.
pub fn timed_out(history: &[HistoryEvent], moved: usize) -> impl Iterator<Item = TimedOut<'_>> {
    let event = |id: i64| history.get(usize::try_from(id).ok()?.checked_sub(1)?);
    history.iter().skip(moved).filter_map(move |end| {
        let Attributes::ActivityTaskTimedOutEventAttributes(ids) = end.attributes.as_ref()? else { return None };
        let Attributes::ActivityTaskScheduledEventAttributes(options) =
            event(ids.scheduled_event_id)?.attributes.as_ref()?
        else {
            return None;
        };
        let started = time_of(event(ids.started_event_id)?.event_time);
        let last_use = before(time_of(end.event_time), options.heartbeat_timeout).max(started);
        Some(TimedOut { activity_id: &options.activity_id, started, last_use })
    })
}

pub fn has_timed_out_since(events: &[HistoryEvent], time: i64) -> bool {
    events.iter().any(|event| event.event_type() == EventType::ActivityTaskTimedOut && time_of(event.event_time) > time)
}

/// Returns whether an event ends an activity so that the time of its last heartbeat or failure is no longer known.
pub fn hides_last_use(event: &HistoryEvent) -> bool {
    let Some(Attributes::ActivityTaskTimedOutEventAttributes(end)) = &event.attributes else { return false };
    std::iter::successors(end.failure.as_ref(), |failure| failure.cause.as_deref()).any(|failure| {
        match &failure.failure_info {
            Some(FailureInfo::TimeoutFailureInfo(info)) => {
                info.last_heartbeat_details.is_some() || info.timeout_type() == TimeoutType::ScheduleToClose
            }
            _ => true,
        }
    })
}
