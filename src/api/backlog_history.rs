//! Records each namespace's task backlog over the last hours, for the trend chart in the web UI. Each node counts the
//! ready tasks and keeps the counts in memory, so the history starts anew when the node restarts.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_cluster::{Consistency, Router, now};
use everstep_reads::requests::CountBacklogs;
use everstep_reads::trend::{PERIOD, PERIODS, Trend};
use parking_lot::Mutex;
use statemachine::tables::id_bytes;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a backlog count is at least this many times the count's duration, which keeps large backlogs from
/// costing much CPU time.
const PAUSE_FACTOR: u32 = 200;

/// Waiting tasks by namespace id.
type Backlogs = HashMap<[u8; 16], u64>;

/// Each namespace's peak backlog in each period, keyed by the period's start time.
#[derive(Default)]
pub struct BacklogHistory(Mutex<BTreeMap<i64, Backlogs>>);

impl BacklogHistory {
    /// Samples the backlogs periodically until the future is dropped.
    pub async fn record(self: Arc<Self>, router: Arc<Router>) {
        let mut pause = INTERVAL;
        loop {
            periodic::wait(pause).await;
            let begun = Instant::now();
            let Ok(found) = router.search(CountBacklogs {}, Consistency::Monotonic, begun + INTERVAL).await else {
                continue;
            };
            self.add(
                now(),
                found.by_namespace_id.iter().filter_map(|(id, tasks)| Some((id_bytes(id)?, *tasks))).collect(),
            );
            pause = (begun.elapsed() * PAUSE_FACTOR).max(INTERVAL);
        }
    }

    fn add(&self, time: i64, backlogs: Backlogs) {
        let mut periods = self.0.lock();
        let period = periods.entry(time / PERIOD * PERIOD).or_default();
        for (namespace, tasks) in backlogs {
            period.entry(namespace).and_modify(|most| *most = tasks.max(*most)).or_insert(tasks);
        }
        if periods.len() > PERIODS {
            periods.pop_first();
        }
    }

    /// Copies a namespace's recorded backlogs into `trend`.
    pub(super) fn fill(&self, namespace_id: &str, trend: &mut Trend) {
        let id = id_bytes(namespace_id).unwrap_or_default();
        for (time, backlogs) in self.0.lock().iter() {
            if let Some(period) = trend.period_of(*time) {
                trend.backlog[period] = Some(backlogs.get(&id).copied().unwrap_or_default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use statemachine::tables::id_text;

    use super::*;

    #[test]
    fn each_period_keeps_its_peak_backlog_and_unsampled_periods_are_empty() {
        let (history, now) = (BacklogHistory::default(), 1000 * PERIOD);
        history.add(now - 2 * PERIOD, Backlogs::new());
        for tasks in [3, 9, 4] {
            history.add(now, Backlogs::from([([1; 16], tasks), ([2; 16], 100)]));
        }
        let mut trend = Trend::until(now);
        history.fill(&id_text(&[1; 16]), &mut trend);
        assert_eq!(trend.backlog[PERIODS - 3..], [Some(0), None, Some(9)]);
    }
}
