//! Follows the backfills with which Temporal makes up for the times of a migration's pause.
//!
//! Temporal starts ten of their times in a second, each at least once: if the scheduler's workflow task fails, the next one starts
//! its workflows again, which it refuses only for the schedule's own times. It also drops a start that fails.

use std::time::Duration;

use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::schedule::v1::ScheduleActionResult;
use statemachine::time::MINUTE;
use tokio::time::sleep;

use super::missed::{self, BACKFILL};
use super::requests::{Request, Requests};
use super::{LAG_MAX, Obstacle, Schedule, all_times, describe, jitter, scheduler};
use crate::report::{Problem, Report};
use crate::server::{Failed, Server};
use crate::{now, rfc3339, time_of, uncertain};

/// How many times of its backfills a scheduler takes at once.
const AT_ONCE: usize = 10;
/// How long Temporal tries to start a backfilled time.
const START_MAX: i64 = MINUTE;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The backfills since a schedule's latest pause by a migration.
#[derive(Default)]
struct Backfills {
    /// In order.
    times: Vec<i64>,
    /// When the last one was requested.
    requested: i64,
    /// Whether a failure of the scheduler has followed one.
    has_failed: bool,
}

/// How far a schedule's backfills have come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Ended,
    Waiting,
    /// The scheduler's history cannot be read, so there may be no backfill at all.
    Unknown,
}

/// Waits for a schedule's backfills if their workflows may overlap, and names what a failure may have repeated or skipped.
pub async fn follow(server: &Server, id: &str, until: i64) -> anyhow::Result<Stage> {
    let Some(backfills) = name_failures(server, id).await? else {
        return Ok(describe(server, id).await?.map_or(Stage::Ended, |_| Stage::Unknown));
    };
    if backfills.times.is_empty() {
        return Ok(Stage::Ended);
    }
    let (mut reached, mut reached_at) = (None, now());
    let have_ended = loop {
        let Some(schedule) = describe(server, id).await? else { return Ok(Stage::Ended) };
        let have_ended = backfills.have_ended(&schedule);
        if have_ended || !may_overlap(&schedule) {
            break have_ended;
        }
        let latest = backfills.times.iter().rfind(|time| schedule.has_started(**time));
        if latest > reached {
            (reached, reached_at) = (latest, now());
        }
        if now() > until.min(reached_at + START_MAX) {
            break false;
        }
        sleep(POLL_INTERVAL).await;
    };
    Ok(match name_failures(server, id).await? {
        Some(left) if have_ended || left.times.is_empty() => Stage::Ended,
        None if have_ended => Stage::Unknown,
        _ => Stage::Waiting,
    })
}

/// Like [`follow`], without waiting.
pub async fn check(server: &Server, id: &str) -> anyhow::Result<()> {
    name_failures(server, id).await.map(drop)
}

/// Reports the failures since an export's backfills, which can outlast its `finish`.
pub async fn verify(
    server: &Server,
    id: &str,
    schedule: &Schedule,
    cut: i64,
    report: &mut Report,
) -> Result<(), Failed> {
    let (unchecked, advice) = match Backfills::read(server, id, cut - LAG_MAX).await? {
        None if Obstacle::of(server, id).await? == Some(Obstacle::UnreadableHistory) => {
            report.uncertain(Problem::new("schedule", id, missed::unreadable(server, id)));
            return Ok(());
        }
        None => ("no longer shows how it has started", ""),
        Some(backfills) => match backfills.finding(server, id) {
            Some(finding) => {
                report.uncertain(Problem::new("schedule", id, finding));
                return Ok(());
            }
            None if backfills.times.is_empty() || backfills.have_ended(schedule) => return Ok(()),
            None => ("may have yet to start", ": verify again once it has"),
        },
    };
    report.note(format!("not checked: {server} {unchecked} the times of the pause for the schedule {id:?}{advice}"));
    Ok(())
}

/// Names the backfills of this or an interrupted command if a failure has followed them, or else returns them. Returns `None` if the
/// scheduler's history cannot be read. Also names the delayed times that the command's requests may have dropped.
async fn name_failures(server: &Server, id: &str) -> anyhow::Result<Option<Backfills>> {
    if server.is_everstep() {
        return Ok(Some(Backfills::default()));
    }
    let since = server.interrupted_since().unwrap_or(server.connected_at) - LAG_MAX;
    jitter::name_dropped(server, id, since).await?;
    let backfills = Backfills::read(server, id, since).await?;
    let Some(finding) = backfills.as_ref().and_then(|it| it.finding(server, id)) else { return Ok(backfills) };
    uncertain::name(server, finding).await.map(|()| Some(Backfills::default()))
}

fn may_overlap(schedule: &Schedule) -> bool {
    schedule.policies().overlap_policy() == Policy::AllowAll
}

impl Backfills {
    /// Returns those that were requested `since` a time, or `None` if the scheduler's history cannot be read that far.
    async fn read(server: &Server, id: &str, since: i64) -> Result<Option<Self>, Failed> {
        let Some(requests) = Requests::until(server, id, Request::is_own_pause, since).await? else { return Ok(None) };
        let mut backfills = Self::default();
        for request in requests.own_since_pause().filter(|request| request.time >= since) {
            for (after, until) in request.patch.backfill_request.iter().map(scheduler::span) {
                let times = all_times(server, id, after, until).await?;
                if !times.is_empty() {
                    backfills.has_failed |= request.precedes_failure;
                    backfills.requested = backfills.requested.max(request.time);
                    backfills.times.extend(times);
                }
            }
        }
        backfills.times.sort_unstable();
        Ok(Some(backfills))
    }

    fn finding(&self, server: &Server, id: &str) -> Option<String> {
        let (&first, &last) = self.times.first().zip(self.times.last()).filter(|_| self.has_failed)?;
        Some(format!(
            "the schedule {id:?} may repeat or skip times from {} to {}, because a task or a start of its scheduler on {server} has \
             failed since it began to make up for them: look for workflows that have run twice, and {BACKFILL}",
            rfc3339(first),
            rfc3339(last)
        ))
    }

    fn have_ended(&self, schedule: &Schedule) -> bool {
        let info = schedule.info();
        self.precede(&info.recent_actions)
            || !may_overlap(schedule) && info.buffer_size == 0 && self.times.len() <= AT_ONCE
    }

    /// Each round of a scheduler starts the times that are due, and then those of backfills. So they have also ended if a later time
    /// was not yet due as the action before it started.
    fn precede(&self, recent: &[ScheduleActionResult]) -> bool {
        let last = self.times.last().copied().unwrap_or_default();
        let is_later =
            |it: &ScheduleActionResult| time_of(it.schedule_time) > last && time_of(it.actual_time) > self.requested;
        let are_two_rounds = |pair: &[ScheduleActionResult]| {
            pair.iter().all(is_later) && time_of(pair[1].schedule_time) > time_of(pair[0].actual_time)
        };
        recent.iter().any(|action| time_of(action.schedule_time) == last) || recent.windows(2).any(are_two_rounds)
    }
}

#[cfg(test)]
mod tests {
    use statemachine::time::timestamp;

    use super::*;

    #[test]
    fn a_backfill_has_ended_with_its_last_time_or_a_round_without_it() {
        let have_ended = |actions: &[(i64, i64)]| {
            let recent = actions.iter().map(|&(due, started)| ScheduleActionResult {
                schedule_time: Some(timestamp(due)),
                actual_time: Some(timestamp(started)),
                ..Default::default()
            });
            Backfills { times: vec![10, 20, 30], requested: 45, has_failed: false }.precede(&Vec::from_iter(recent))
        };
        assert!(have_ended(&[(20, 46), (30, 47)]) && have_ended(&[(50, 51), (60, 61)]));
        assert!(!have_ended(&[]) && !have_ended(&[(50, 51), (10, 52), (60, 61)]));
        assert!(!have_ended(&[(50, 70), (60, 71)]), "a scheduler that lags starts both in one round");
        assert!(!have_ended(&[(35, 36), (50, 51)]), "the first round has preceded the request");
    }
}
