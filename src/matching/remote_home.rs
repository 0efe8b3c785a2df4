//! Decides when polls of this node are needed at a queue's home on another node. The node cannot see the tasks that wait there, so it
//! judges by how long the last ones had waited, and sends a poll now and then to find out.

use super::types::span;

/// Tasks are assumed to wait at the home for `BACKLOG_LASTS` after one had waited there this long, ns.
const BACKLOG_AFTER: i64 = span::SECOND / 100;
const BACKLOG_LASTS: i64 = span::SECOND;
/// After a task had waited there this long, no poll is reserved for new tasks for the same time, ns.
const STARVED_AFTER: i64 = span::SECOND / 10;
/// New tasks leave at least one poll in this time free, ns.
const FREE_POLL_INTERVAL: i64 = span::SECOND / 5;
/// A poll registers at the home at once if none did for this long, ns.
const PROBE_INTERVAL: i64 = span::SECOND / 100;

#[derive(Debug, Default)]
pub(super) struct RemoteHome {
    backlog_until: i64,
    starved_until: i64,
    /// Time of the last poll for which no task was started, so that it could take one from the home.
    last_free_poll: i64,
    last_registration: i64,
}

impl RemoteHome {
    /// Notes that the home sent a task that had `waited` so long for a poll.
    pub(super) fn task_arrived(&mut self, now: i64, waited: i64) {
        if waited > BACKLOG_AFTER {
            self.backlog_until = now + BACKLOG_LASTS;
        }
        if waited > STARVED_AFTER {
            self.starved_until = now + STARVED_AFTER;
        }
    }

    pub(super) fn poll_was_free(&mut self, now: i64) {
        self.last_free_poll = now;
    }

    pub(super) fn poll_registered(&mut self, now: i64) {
        self.last_registration = now;
    }

    /// Returns whether tasks are assumed to wait at the home.
    pub(super) fn has_backlog(&self, now: i64) -> bool {
        now < self.backlog_until
    }

    /// Returns whether the next poll must not be reserved for a new task.
    pub(super) fn needs_free_poll(&self, now: i64) -> bool {
        now < self.starved_until || self.last_free_poll + FREE_POLL_INTERVAL < now
    }

    /// Returns whether no poll has gone to the home lately.
    pub(super) fn is_probe_due(&self, now: i64) -> bool {
        self.last_registration + PROBE_INTERVAL <= now
    }
}
