//! Proposes a Tick when the first row of a shard's deadline table is due.
//!
//! Timers, timeouts and retries are rows sorted by due time. The state machine has no clock, so they fire only when the
//! leader proposes a Tick. The leader reads the first row and sleeps until it is due. If an entry adds an earlier
//! deadline meanwhile, the apply thread shortens the sleep through the [`Alarm`].

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use everstep_base::periodic;
use everstep_cluster::Router;
use statemachine::op::{Op, Tick, answer, op};
use statemachine::tables::DeadlineKey;
use statemachine::time::MILLISECOND;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

/// Maximum number of deadlines fired by one Tick. Larger Ticks would delay the next log entry.
const TICK_MAX: u32 = 256;
/// Maximum sleep between two checks of the clock, which may jump.
const SLEEP_MAX: Duration = Duration::from_secs(5);
/// Delay after a Tick that was not committed or fired nothing, and after a failed read.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// How far ahead the deadline table is read after a Tick, ns. The range doubles each time it holds no deadline. An
/// unbounded read would have to skip the RocksDB tombstones of all timeouts whose tasks completed in time.
const LOOKAHEAD_MIN: i64 = 100 * MILLISECOND;

/// A shard's earliest known deadline. Apply threads lower it when an entry adds an earlier one.
#[derive(Debug)]
pub(super) struct Alarm {
    earliest: AtomicI64,
    lowered: Notify,
}

impl Default for Alarm {
    fn default() -> Self {
        Self { earliest: AtomicI64::new(i64::MAX), lowered: Notify::new() }
    }
}

impl Alarm {
    pub(super) fn set(&self, due: i64) {
        if self.earliest.fetch_min(due, Ordering::AcqRel) > due {
            self.lowered.notify_one();
        }
    }

    /// Resets the alarm. Must be called before the table is read, so that no deadline set meanwhile is lost.
    fn clear(&self) {
        self.earliest.store(i64::MAX, Ordering::Release);
    }

    /// Waits until the earliest deadline is due.
    async fn wait(&self, now: impl Fn() -> i64) {
        loop {
            let left = self.earliest.load(Ordering::Acquire).saturating_sub(now());
            if left <= 0 {
                return;
            }
            let due = Instant::now() + Duration::from_nanos(left.unsigned_abs());
            tokio::select! {
                () = self.lowered.notified() => {}
                () = sleep_until(due.min(periodic::next(SLEEP_MAX))) => {}
            }
        }
    }
}

/// Proposes a Tick whenever one of the shard's deadlines is due. Runs while this node leads the shard.
pub(super) async fn keep_deadlines(shard: u32, router: Arc<Router>, alarm: Arc<Alarm>) {
    let mut lookahead = LOOKAHEAD_MIN;
    loop {
        alarm.clear();
        let Some(rows) = router.directory.local(shard) else { return };
        let now = router.directory.time(shard);
        let horizon = now.saturating_add(lookahead);
        match DeadlineKey::due(&rows, horizon, 1).map(|mut found| found.pop()) {
            Ok(Some((first, _))) if first.due <= now => {
                drop(rows);
                tick(shard, &router).await;
                lookahead = LOOKAHEAD_MIN;
                continue; // More rows may be due.
            }
            Ok(Some((first, _))) => alarm.set(first.due),
            Ok(None) => {
                alarm.set(horizon);
                lookahead = lookahead.saturating_mul(2);
            }
            Err(fault) => {
                tracing::error!(shard, %fault, "cannot read the deadlines");
                sleep(RETRY_DELAY).await;
                continue;
            }
        }
        drop(rows);
        alarm.wait(|| router.directory.time(shard)).await;
    }
}

/// Proposes Ticks until no deadline is due.
async fn tick(shard: u32, router: &Router) {
    loop {
        let op = Op { kind: Some(op::Kind::Tick(Tick { max: TICK_MAX })) };
        match router.propose_locally(shard, &op).await.map(|committed| committed.answer.kind) {
            Ok(Some(answer::Kind::Tick(fired))) if fired.more => {}
            Ok(Some(answer::Kind::Tick(fired))) if fired.fired > 0 => return,
            // Nothing was due, because the clock went back or another leader was faster, or the entry was refused.
            Ok(_) => return sleep(RETRY_DELAY).await,
            Err(error) => {
                tracing::debug!(shard, %error, "a Tick was not committed; retrying");
                sleep(RETRY_DELAY).await;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use everstep_base::clock::now;

    use super::*;

    #[tokio::test]
    async fn an_earlier_deadline_shortens_the_wait() {
        let alarm = Arc::new(Alarm::default());
        alarm.set(now() + 3_600_000_000_000);
        let waiting = tokio::spawn({
            let alarm = alarm.clone();
            async move { alarm.wait(now).await }
        });
        tokio::task::yield_now().await;
        let due = now() + 20_000_000;
        alarm.set(due);
        waiting.await.expect("the wait ends");
        assert!(now() >= due, "never early");
    }

    #[test]
    fn only_an_earlier_deadline_counts() {
        let alarm = Alarm::default();
        alarm.set(5);
        alarm.set(7);
        assert_eq!(alarm.earliest.load(Ordering::Acquire), 5);
        alarm.clear();
        alarm.set(7);
        assert_eq!(alarm.earliest.load(Ordering::Acquire), 7);
    }
}
