//! Tells whether a paused schedule on Temporal is still as an import has copied it.

use super::requests::{Request, Requests};
use super::{Schedule, ScheduleVersion, scheduler};
use crate::server::{Failed, Server};

#[derive(Clone, Copy)]
pub struct Seen {
    version: ScheduleVersion,
    started: i64,
    waiting: i64,
    at: i64,
}

impl Seen {
    pub fn of(schedule: &Schedule) -> Self {
        let info = schedule.info();
        Self {
            version: schedule.version(),
            started: info.action_count,
            waiting: info.buffer_size,
            at: schedule.read_at,
        }
    }

    /// A trigger or a backfill changes no version, and works during a pause. The counts must do for a schedule that its
    /// user has paused, and whose history cannot be read.
    pub async fn still_holds(&self, server: &Server, id: &str, schedule: &Schedule) -> Result<bool, Failed> {
        let now = Self::of(schedule);
        if now.version != self.version || now.started > self.started || now.waiting > self.waiting {
            return Ok(false);
        }
        let adds_actions = |it: &Request| it.time >= self.at && !it.is_own() && scheduler::adds_actions(&it.patch);
        let server = if schedule.pause.is_some() { &server.requiring_histories() } else { server };
        Ok(Requests::until(server, id, adds_actions, self.at).await?.is_none_or(|all| all.last(adds_actions).is_none()))
    }
}
