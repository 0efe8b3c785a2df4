//! Finds the timeouts that a move has caused, or may have caused, in what it has copied rightly.

use std::collections::HashSet;

use proto::everstep::migration::v1::{Standalone, standalone::Kind as Rows};
use proto::temporal::api::enums::v1::{ActivityExecutionStatus, EventType};
use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;

use super::{Phase, Verdict, is_late};
use crate::attempts::{self, Latest};
use crate::runs::Described;
use crate::{Migration, events, outage, parse_rfc3339, time_of};

const LOST_IN_PAUSE: &str = "has timed out at the source during the pause";
const LOST_RESULT: &str = "was running at the hand-over, and has timed out at the target; it may have done its work";
const AWAITS_RESULT: &str = "an attempt that began at the source is still running, and may report there: keep the source's namespace, and verify again once it has ended";
const RETRIED: &str =
    "the target retries an attempt that may have been running at the hand-over, and may have done its work";
const ABANDONED: &str = "an attempt was running at the hand-over, and the target does not show how it has ended";
const NEAR_TIMEOUT: &str = "a timeout has passed close to the hand-over, perhaps for lack of workers";
const LOST_TASK: &str = "a workflow task has timed out or failed again close to the hand-over, so local activities that it has run may run again";
const UNKNOWN_USE: &str =
    "an activity has timed out at the source since the hand-over, so a late heartbeat or failure there no longer shows";
/// For so long before and after the last `finish` began, workers may have been stopped for the move.
const PAUSE_MAX: i64 = 15 * statemachine::time::MINUTE;

/// A run on both sides. The first `moved` events of the two histories are equal.
pub struct Run<'r> {
    pub migration: &'r Migration,
    pub phase: Phase,
    pub original: &'r Described,
    pub copy: &'r Described,
    pub history: &'r [HistoryEvent],
    pub copied: &'r [HistoryEvent],
    pub moved: usize,
}

impl Run<'_> {
    /// Names an activity that the move has made time out for good.
    pub fn lost_activity(&self) -> Option<String> {
        let Self { migration, phase, history, copied, moved, .. } = *self;
        match phase {
            Phase::Copying | Phase::CopyingClosed => None,
            Phase::Finished(cut) if attempts::has_timed_out_since(copied.get(..moved)?, cut) => {
                Some(format!("an activity {LOST_IN_PAUSE}"))
            }
            Phase::Finished(_) => {
                let lost = attempts::timed_out(copied, moved).find(|it| !is_late(migration, phase, it.started))?;
                Some(format!("its activity {:?} {LOST_RESULT}", lost.activity_id))
            }
            Phase::Cut(_) => {
                let timed_out: HashSet<_> = history.iter().filter_map(events::unstarted_activity).collect();
                let mut unstarted = copied.iter().filter_map(events::unstarted_activity);
                let id = unstarted.find(|id| *id <= moved as i64 && !timed_out.contains(id))?;
                Some(format!("the activity of event {id} has timed out at the target before a worker took it"))
            }
        }
    }

    /// Returns why the run cannot be vouched for.
    pub fn doubt(&self) -> Option<&'static str> {
        let (Phase::Finished(cut) | Phase::Cut(cut)) = self.phase else { return None };
        let near = self.copied.iter().filter(|event| is_near(self.migration, cut, time_of(event.event_time)));
        let has_timed_out = near.clone().any(|event| match &event.attributes {
            Some(Attributes::ActivityTaskTimedOutEventAttributes(end)) => end.scheduled_event_id <= self.moved as i64,
            _ => event.event_type() == EventType::WorkflowExecutionTimedOut,
        });
        let has_lost_task = near.take_while(|event| event.event_id <= self.moved as i64).any(|event| {
            matches!(&event.attributes, Some(Attributes::WorkflowTaskTimedOutEventAttributes(end)) if end.started_event_id > 0)
        });
        // Only the end of a workflow task's first attempt has an event.
        let task = self.original.rest.pending_workflow_task.filter(|task| task.attempt > 2);
        let has_lost_task = has_lost_task
            || task.map(|task| time_of(task.scheduled_time)).is_some_and(|time| {
                is_near(self.migration, cut, time)
                    && (self.migration.source.is_everstep() || !is_late(self.migration, self.phase, time))
            });
        let mut later = self.history.iter().skip(self.moved);
        let is_unknown = !self.migration.source.is_everstep() && later.any(attempts::hides_last_use);
        let doubts = [(has_timed_out, NEAR_TIMEOUT), (is_unknown, UNKNOWN_USE), (has_lost_task, LOST_TASK)];
        self.doubt_of_attempts().or(doubts.into_iter().find_map(|(applies, doubt)| applies.then_some(doubt)))
    }

    fn doubt_of_attempts(&self) -> Option<&'static str> {
        // An export to Temporal starts all attempts over.
        let Phase::Finished(cut) = self.phase else { return None };
        let at_source = attempts::latest(self.original, self.history, self.moved);
        let at_target = attempts::latest(self.copy, self.copied, self.moved);
        let is_abandoned = at_source.iter().any(|(id, it)| it.running_at(cut).is_some() && !at_target.contains_key(id));
        let doubt = at_target.iter().find_map(|(id, it)| doubt_of_attempt(self.migration, cut, at_source.get(id), it));
        doubt.or(is_abandoned.then_some(ABANDONED))
    }
}

/// Returns since when workers may have been unable to report. An interrupted command prolongs a seal.
fn pause_began(migration: &Migration, cut: i64) -> i64 {
    let data = migration.namespace.namespace_info.as_ref().map(|info| &info.data);
    let sealed = data.and_then(|data| parse_rfc3339(data.get(outage::KEY)?));
    sealed.unwrap_or(cut).min(cut - PAUSE_MAX)
}

fn is_near(migration: &Migration, cut: i64, time: i64) -> bool {
    (pause_began(migration, cut)..cut + PAUSE_MAX).contains(&time)
}

/// Follows the attempt that was running at the hand-over. The source has started none since.
fn doubt_of_attempt(migration: &Migration, cut: i64, source: Option<&Latest>, target: &Latest) -> Option<&'static str> {
    let began = pause_began(migration, cut);
    let may_be_moved = source.is_none_or(|source| source.running_at(began).is_some());
    if may_be_moved && target.running_since > 0 && !is_late(migration, Phase::Finished(cut), target.running_since) {
        return Some(AWAITS_RESULT);
    }
    let is_retried = match source {
        // Only the next attempt shows how an attempt has ended.
        Some(source) => source.running_at(began).is_some_and(|number| match target.number.saturating_sub(number) {
            ..=0 => false,
            1 => target.follows_timeout,
            2.. => true,
        }),
        None => target.follows_timeout || target.number > 2,
    };
    is_retried.then_some(RETRIED)
}

/// Returns the verdict on a standalone activity, unless all is well.
pub fn of_standalone(migration: &Migration, phase: Phase, original: &Standalone, copy: &Standalone) -> Option<Verdict> {
    let (Phase::Finished(cut), Some(Rows::Activity(original)), Some(Rows::Activity(copy))) =
        (phase, &original.kind, &copy.kind)
    else {
        return None;
    };
    let (row, closed_at_source) = (copy.execution.as_ref()?, original.execution.as_ref()?.close_time);
    let has_timed_out = row.status() == ActivityExecutionStatus::TimedOut;
    if has_timed_out && row.close_time > cut {
        if row.close_time == closed_at_source {
            return Some(Verdict::Differs(format!("it {LOST_IN_PAUSE}")));
        } else if row.last_started_time > 0 && !is_late(migration, phase, row.last_started_time) {
            return Some(Verdict::Differs(format!("it {LOST_RESULT}")));
        }
    }
    let near_timeout = (has_timed_out && is_near(migration, cut, row.close_time)).then_some(NEAR_TIMEOUT);
    if (1..=cut).contains(&closed_at_source) {
        return near_timeout.map(Verdict::Uncertain);
    }
    let source = original.activity.as_ref().filter(|_| closed_at_source == 0).map(|it| Latest::of_standalone(it, true));
    let target = Latest::of_standalone(copy.activity.as_ref()?, row.close_time == 0);
    doubt_of_attempt(migration, cut, source.as_ref(), &target).or(near_timeout).map(Verdict::Uncertain)
}
