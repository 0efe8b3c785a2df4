//! Counts the starts and failures of a namespace's workflows over the last hours.

use prost_types::Timestamp;
use proto::temporal::api::enums::v1::WorkflowExecutionStatus as Status;
use statemachine::reject::Decided;
use statemachine::tables::List;
use statemachine::time::{MINUTE, nanos_of_timestamp};
use statemachine::{Kv, Reject, state};

use super::query::Query;
use super::records::Records;

pub const PERIOD: i64 = 10 * MINUTE;
pub const PERIODS: usize = 36;

/// A namespace's workflow starts, failures and backlog in each of the last `PERIODS` periods, oldest first.
#[derive(Debug, Clone, PartialEq)]
pub struct Trend {
    /// Start time of the first period. The last period contains the current time.
    pub from: i64,
    pub started: [u64; PERIODS],
    /// Runs that failed or timed out.
    pub failed: [u64; PERIODS],
    /// The largest task backlog sampled in each period; `None` for periods without a sample.
    pub backlog: [Option<u64>; PERIODS],
    /// Starts and failures before this time are incomplete, because there were too many to count.
    pub counted_from: i64,
}

impl Trend {
    pub fn until(now: i64) -> Self {
        let from = (now / PERIOD + 1 - PERIODS as i64) * PERIOD;
        Self { from, started: [0; PERIODS], failed: [0; PERIODS], backlog: [None; PERIODS], counted_from: from }
    }

    pub fn period_of(&self, time: i64) -> Option<usize> {
        usize::try_from(time.saturating_sub(self.from).div_euclid(PERIOD)).ok().filter(|period| *period < PERIODS)
    }

    /// Adds the open or the closed runs of a shard, the newest first, for as long as `in_time` allows.
    pub fn count(
        &mut self,
        rows: &dyn Kv,
        namespace: &state::Namespace,
        closed: bool,
        in_time: &dyn Fn() -> bool,
    ) -> Decided<()> {
        let query = match closed {
            true => format!("CloseTime >= {}", self.from),
            false => format!("CloseTime IS NULL AND StartTime >= {}", self.from),
        };
        let query = Query::for_list(&query, &namespace.search_attributes, List::Workflows).map_err(Reject::from)?;
        let nanos = |time: Option<Timestamp>| time.as_ref().map_or(0, nanos_of_timestamp);
        let mut reached = i64::MAX;
        let mut records = Records::new(rows, List::Workflows.id(&namespace.id), &query)?;
        let is_complete = records.visit_all(in_time, &mut |_, info| {
            reached = nanos(info.close_time.or(info.start_time));
            if let Some(period) = self.period_of(nanos(info.start_time)) {
                self.started[period] += 1;
            }
            let has_failed = matches!(info.status(), Status::Failed | Status::TimedOut);
            if let Some(period) = self.period_of(reached).filter(|_| has_failed) {
                self.failed[period] += 1;
            }
            true
        })?;
        if !is_complete {
            self.counted_from = self.counted_from.max(reached);
        }
        Ok(())
    }
}
