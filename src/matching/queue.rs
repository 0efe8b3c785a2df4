//! State of one task queue on this node.

use std::collections::BTreeSet;

use everstep_base::rate_limit::{Limit, TokenBucket};

use super::backlog::{Backlog, Page, Room};
use super::expected_polls::ExpectedPolls;
use super::messages::{PollSource, PollerId, QueueHome};
use super::poller_history::PollerHistory;
use super::prefetch::Prefetch;
use super::rate_limits::RateLimits;
use super::rate_meter::PriorityRates;
use super::recent_tasks::RecentTasks;
use super::types::{DEFAULT_PRIORITY, LaneKey, Place, Started, Task, span};

/// A worker is advised to add pollers if tasks wait longer than this, ns.
const POLLERS_WANTED_AFTER: i64 = span::SECOND / 5;
/// Maximum number of times per second that workers are advised to add pollers.
const ADVICE_RATE: f64 = 10.0;

/// Progress of a queue's listing, in which the home asks all shard leaders for the queue's lanes. Until the listing is
/// done, the home cannot tell which task is next, and dispatches only queries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Listing {
    #[default]
    Due,
    UnderWay,
    Done,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    home: QueueHome,
    /// The waiting tasks. Empty unless this node is the queue's home.
    pub(super) backlog: Backlog,
    pub(super) listing: Listing,
    /// Earliest time at which dispatching an already deleted task may trigger another reload of the backlog.
    pub(super) next_reload: i64,
    /// The backlog's size as last added to the node's count of buffered tasks and lanes.
    pub(super) counted: usize,
    /// The queue's home on another node had more tasks waiting when it last sent one here. New local tasks must then go
    /// through the home, so that they do not overtake the waiting ones.
    pub(super) home_has_backlog: bool,
    /// The queue's home on another node has a backlog, and the last task it sent here had waited for a second or more.
    pub(super) home_is_behind: bool,
    pub(super) prefetch: Prefetch,
    pub(super) recent_tasks: RecentTasks,
    pub(super) poller_history: PollerHistory,
    pub(super) added: PriorityRates,
    pub(super) dispatched: PriorityRates,
    pub(super) rate_limits: RateLimits,
    /// Limits how often workers are advised to add pollers.
    advice: Option<TokenBucket<i64>>,
    /// Parked pollers: `local` for workers connected to this node, `remote` for polls that other nodes registered here.
    /// Local pollers are served first, and each set in order of arrival.
    local: BTreeSet<PollerId>,
    remote: BTreeSet<PollerId>,
    /// Number of this queue's pollers that proposals have reserved. They are in neither `local` nor `remote` meanwhile.
    pub(super) reserved: usize,
    pub(super) expected_polls: ExpectedPolls,
    /// Set for a worker's own sticky queue that was polled on this node.
    pub(super) sticky: bool,
    /// Sticky queues only: the priority of the latest task served.
    pub(super) last_priority: Option<i32>,
    /// Sticky queues only: the earliest time at which a poll may check the normal queue for a more urgent task.
    pub(super) next_look: i64,
    created: i64,
    last_dispatch: Option<i64>,
    last_poll: Option<i64>,
    pub(super) last_use: i64,
    /// The worker of this sticky queue was shut down or its node is draining, and nobody has polled since.
    pub(super) worker_gone: bool,
    /// Time at which the matching core's timer revisits this queue.
    pub(super) due: Option<i64>,
}

impl Queue {
    pub(super) fn new(now: i64) -> Self {
        Self { created: now, ..Self::default() }
    }

    pub(super) fn set_home(&mut self, home: QueueHome) {
        if std::mem::replace(&mut self.home, home) != home {
            self.forget_backlog();
            (self.home_has_backlog, self.home_is_behind) = (false, false);
        }
    }

    pub(super) fn is_home(&self) -> bool {
        self.home == QueueHome::Here
    }

    /// Drops the backlog's tasks and lanes from memory, except queries. They are listed again when the queue is polled.
    pub(super) fn forget_lanes(&mut self) {
        self.backlog.forget_lanes();
        self.listing = Listing::Due;
    }

    pub(super) fn forget_backlog(&mut self) {
        (self.backlog, self.listing) = Default::default();
    }

    /// Drops the queries whose callers have given up. `time` is shard time.
    pub(super) fn expire_queries(&mut self, time: i64) {
        self.backlog.retain(&LaneKey::QUERIES, |task| task.query.as_ref().is_some_and(|query| time < query.deadline));
    }

    /// Removes the Nexus requests that a rate limit would hold back for too long, so that they are sent anew.
    pub(super) fn take_throttled_requests(&mut self, now: i64, next_tick: i64) -> Vec<Task> {
        let mut late = Vec::new();
        if self.rate_limits.is_limited() && self.is_polled(now) {
            self.backlog.retain(&LaneKey::QUERIES, |task| {
                late.extend(task.is_too_late(next_tick).then(|| task.clone()));
                !task.is_too_late(next_tick)
            });
        }
        late
    }

    /// Returns whether a new task may go straight to a local poller. It may not if older tasks might be waiting, or if
    /// the queue has a limit, which only the queue's home node can enforce for the whole cluster.
    pub(super) fn may_skip_backlog(&self) -> bool {
        let nothing_waits = match self.home {
            QueueHome::Here => self.listing == Listing::Done && self.backlog.is_empty(),
            QueueHome::Elsewhere => !self.home_has_backlog,
        };
        nothing_waits && self.prefetch.is_empty() && !self.rate_limits.is_limited()
    }

    pub(super) fn polled(&mut self, now: i64) {
        self.last_poll = Some(now);
        self.last_use = now;
        self.worker_gone = false;
    }

    pub(super) fn forget_polls(&mut self) {
        self.last_poll = None;
        self.worker_gone = true;
    }

    pub(super) fn retire(&mut self) {
        (self.last_poll, self.last_use) = (None, i64::MIN);
    }

    pub(super) fn park(&mut self, source: PollSource, poller: PollerId) {
        match source {
            PollSource::Local => self.local.insert(poller),
            PollSource::Remote => self.remote.insert(poller),
        };
    }

    pub(super) fn unpark(&mut self, now: i64, poller: PollerId) {
        if self.local.remove(&poller) || self.remote.remove(&poller) {
            if !self.worker_gone {
                self.last_poll = Some(now);
            }
            self.last_use = now;
        }
    }

    pub(super) fn parked(&self) -> usize {
        self.local.len() + self.remote.len()
    }

    pub(super) fn first_local(&self) -> Option<PollerId> {
        self.local.first().copied()
    }

    pub(super) fn locals(&self) -> impl Iterator<Item = PollerId> + '_ {
        self.local.iter().copied()
    }

    pub(super) fn first(&self) -> Option<PollerId> {
        self.first_local().or(self.remote.first().copied())
    }

    pub(super) fn remotes(&self) -> Vec<PollerId> {
        self.remote.iter().copied().collect()
    }

    pub(super) fn last_poll(&self, now: i64) -> Option<i64> {
        if self.parked() + self.reserved > 0 {
            return Some(now);
        }
        self.last_poll
    }

    /// Orders the versions of a task queue: the most urgent task goes first, and then the version that has waited longest.
    pub(super) fn turn(&self) -> (Option<i32>, Option<i64>) {
        (self.backlog.upcoming().next().map(|task| task.priority), self.last_dispatch)
    }

    /// Counts a task that is dispatched to a poller. `time` is shard time.
    pub(super) fn count_dispatched(&mut self, now: i64, time: i64, task: &Task) {
        self.rate_limits.count(now, task, 1.0);
        if !task.is_too_late(time) {
            self.dispatched.count(now, task.priority);
        }
        self.recent_tasks.insert(now, task.key());
        self.last_dispatch = Some(now);
        self.last_use = now;
    }

    /// Counts a task that a proposal started for a reserved poller.
    pub(super) fn started(&mut self, now: i64, started: &Started) {
        let priority = started.task().map_or(DEFAULT_PRIORITY, |task| task.priority.max(1));
        self.added.count(now, priority);
        self.dispatched.count(now, priority);
    }

    /// Returns the lane and position of the next task, if that task is loaded and the rate limits allow it now.
    pub(super) fn next(&mut self, now: i64) -> Option<(LaneKey, Place)> {
        if self.backlog.is_empty() || !self.rate_limits.allows(now) {
            return None;
        }
        let task = self.backlog.next(&mut |lane, weight| self.rate_limits.allows_lane(now, lane, weight))?;
        (self.listing == Listing::Done || task.query.is_some()).then(|| (task.lane(), task.place()))
    }

    /// Takes a task out of the backlog to dispatch it. `time` is shard time.
    pub(super) fn take(&mut self, now: i64, time: i64, (lane, place): &(LaneKey, Place)) -> Option<Task> {
        let mut task = self.backlog.take(lane, place)?;
        self.count_dispatched(now, time, &task);
        task.more_pollers = self.wants_pollers(now, time, &task);
        task.backlog = self.backlog.loaded().max(self.backlog.lanes().len()) as u32;
        Some(task)
    }

    /// Returns the pages to pull from the ready tables for the next `turns` dispatches, if a pull is due.
    pub(super) fn begin_pull(&mut self, now: i64, turns: usize, room: Room<'_>) -> Vec<Page> {
        self.backlog.begin_pull(turns, &mut |lane, weight| self.rate_limits.allows_lane(now, lane, weight), room)
    }

    /// Returns the lane whose turn it is, once that is known.
    pub(super) fn current_lane(&self, now: i64) -> Option<LaneKey> {
        let allows = &mut |lane: &LaneKey, weight| self.rate_limits.allows_lane(now, lane, weight);
        (self.listing == Listing::Done).then(|| self.backlog.current_lane(allows))?
    }

    pub(super) fn blocked_lanes(&self, now: i64, max: usize) -> Vec<LaneKey> {
        self.backlog.blocked_lanes(max, &mut |lane, weight| self.rate_limits.allows_lane(now, lane, weight))
    }

    /// Returns whether to advise the worker to add a poller: tasks wait, or are added faster than dispatched (Temporal:
    /// matching.pollerScaling*).
    fn wants_pollers(&mut self, now: i64, time: i64, task: &Task) -> bool {
        // More pollers would only wait for the rate limit.
        if !self.rate_limits.allows(now) || !self.rate_limits.allows_lane(now, &task.lane(), task.fairness_weight) {
            return false;
        }
        // A poller has been waiting, so it was a limit that held the task back.
        if self.rate_limits.is_limited() && self.parked() > 0 {
            return false;
        }
        let late = |ready_time: i64| ready_time + POLLERS_WANTED_AFTER < time;
        let behind = late(task.ready_time) || self.backlog.next_ready_time().is_some_and(late);
        if !behind && (self.parked() > 0 || self.added.rate(now) <= self.dispatched.rate(now) * 1.2) {
            return false;
        }
        let advice = self.advice.get_or_insert_with(|| TokenBucket::full(now, Limit::per_second(ADVICE_RATE)));
        advice.try_take(now)
    }

    /// Returns the time at which the rate limits allow the next task, if they hold it back.
    pub(super) fn throttled_until(&self, now: i64) -> Option<i64> {
        if self.backlog.is_empty() || !self.rate_limits.is_limited() {
            return None;
        }
        self.rate_limits.next(now, self.backlog.open_lanes().map(|lane| &lane.fairness_key)).filter(|time| now < *time)
    }

    /// Returns whether the queue can leave memory. Its tasks stay in their shards, where its next poll finds them.
    pub(super) fn idle(&self, now: i64) -> bool {
        self.is_abandoned(now) && self.last_use + span::IDLE_QUEUE <= now
    }

    /// Returns whether the queue is known to have neither a task nor a parked poller.
    pub(super) fn is_at_rest(&self) -> bool {
        self.listing == Listing::Done && self.backlog.is_empty() && self.parked() == 0
    }

    /// Returns whether no worker polls the queue, and no query waits in it.
    pub(super) fn is_abandoned(&self, now: i64) -> bool {
        !self.is_polled(now) && self.expected_polls.is_idle() && !self.backlog.has_lane(&LaneKey::QUERIES)
    }

    /// Drops the backlog's tasks from memory if no worker has polled lately, or if a rate limit of zero pauses the
    /// queue. The tasks stay in their ready tables.
    pub(super) fn unload_if_unused(&mut self, now: i64) {
        if self.rate_limits.is_paused() && !self.backlog.is_empty() {
            self.forget_lanes();
        } else if self.backlog.loaded() > 0 && !self.is_polled(now) && self.created + span::QUERY_WINDOW <= now {
            self.backlog.unload();
        }
    }

    pub(super) fn is_polled(&self, now: i64) -> bool {
        self.last_poll(now).is_some_and(|last| now < last + span::QUERY_WINDOW)
    }
}
