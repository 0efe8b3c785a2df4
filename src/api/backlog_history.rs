//! Remembers how many tasks have waited in each namespace over the last hours. Each node counts in its own replicas and keeps the
//! numbers in memory, so they begin with its start.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use statemachine::tables::{id_bytes, ReadyKey};
use statemachine::Fault;

use crate::cluster::{now, Router};
use crate::periodic;
use crate::reads::trend::{Trend, PERIOD, PERIODS};
use crate::storage::blocking;

const INTERVAL: Duration = Duration::from_secs(30);
/// After counting a large backlog, the pause is this many times as long as that took.
const PAUSE_FACTOR: u32 = 200;

/// Waiting tasks by namespace id.
type Backlogs = HashMap<[u8; 16], u64>;

/// The largest backlogs of each period, by its beginning.
#[derive(Default)]
pub struct BacklogHistory(Mutex<BTreeMap<i64, Backlogs>>);

impl BacklogHistory {
    /// Counts until the future is dropped.
    pub async fn record(self: Arc<Self>, router: Arc<Router>) {
        let mut pause = INTERVAL;
        loop {
            periodic::wait(pause).await;
            let (router, begun) = (router.clone(), Instant::now());
            if let Ok(Ok(Some(backlogs))) = blocking::spawn(move || count(&router)).await {
                self.add(now(), backlogs);
            }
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

    /// Puts the numbers of a namespace into its trend.
    pub(super) fn fill(&self, namespace_id: &str, trend: &mut Trend) {
        let id = id_bytes(namespace_id).unwrap_or_default();
        for (time, backlogs) in self.0.lock().iter() {
            if let Some(period) = trend.period_of(*time) {
                trend.backlog[period] = Some(backlogs.get(&id).copied().unwrap_or_default());
            }
        }
    }
}

/// Returns `None` while this node lacks a replica.
fn count(router: &Router) -> Result<Option<Backlogs>, Fault> {
    let mut backlogs = Backlogs::new();
    for shard in router.directory.data_shards() {
        let Some(rows) = router.directory.local(shard) else { return Ok(None) };
        ReadyKey::count_all(&rows, &mut |namespace| *backlogs.entry(namespace).or_default() += 1)?;
    }
    Ok(Some(backlogs))
}

#[cfg(test)]
mod tests {
    use statemachine::tables::id_text;

    use super::*;

    #[test]
    fn a_period_has_its_largest_backlog_and_one_without_a_count_has_none() {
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
