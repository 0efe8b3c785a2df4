//! Decides which node the router tries next, and how long it backs off first.

use std::time::Duration;

use everstep_raft::Leadership;
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum delay between two attempts. The delay grows exponentially from `RETRY_DELAY_MIN`, with jitter.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(100);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(5);
/// Maximum age of a leader hint from another node. A fresh hint is followed once; later attempts use the leader that
/// the local replica knows.
const HINT_LIFETIME: Duration = Duration::from_millis(50);

/// Waits until a node other than `leader` leads, possibly in the same term, or the shard has ended.
pub(crate) async fn another_leader(leader: u64, leadership: &mut watch::Receiver<Leadership>) {
    let before = *leadership.borrow();
    let later = |now: &Leadership| *now != before && now.leader.is_some_and(|now| now != leader);
    leadership.wait_for(later).await.ok();
}

/// Retry state for one op or read: which node to try next, and how long to back off first.
pub(crate) struct Retries {
    deadline: Instant,
    count: u32,
    hint: Option<(u64, Instant)>,
}

impl Retries {
    pub(crate) fn new(deadline: Instant) -> Self {
        Self { deadline, count: 0, hint: None }
    }

    /// Returns the node to try: the latest leader hint, or the leader known to the local replica. Waits until one
    /// exists.
    pub(crate) async fn leader(&mut self, leadership: &mut watch::Receiver<Leadership>) -> Option<u64> {
        if let Some((leader, until)) = self.hint.take()
            && Instant::now() < until
        {
            return Some(leader);
        }
        let known = timeout_at(self.deadline, leadership.wait_for(|now| now.leader.is_some())).await.ok()?;
        known.ok()?.leader
    }

    pub(crate) fn hint(&mut self, asked: u64, leader: Option<u64>) {
        let other = leader.filter(|&leader| leader != asked);
        self.hint = other.map(|leader| (leader, Instant::now() + HINT_LIFETIME));
    }

    /// Backs off before the next attempt, but returns early when a different leader becomes known. Returns false at the
    /// deadline.
    pub(crate) async fn pause(&mut self, asked: u64, leadership: &mut watch::Receiver<Leadership>) -> bool {
        let most = RETRY_DELAY_MIN.saturating_mul(1 << self.count.min(5)).min(RETRY_DELAY_MAX);
        self.count += 1;
        let pause = rand::rng().random_range(most / 2..=most);
        let changed = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != asked));
        tokio::select! {
            () = sleep(pause) => {}
            true = async { changed.await.is_ok() } => {}
        }
        Instant::now() < self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hint_is_followed_once_and_then_the_local_replica() {
        let (sender, mut leadership) = watch::channel(Leadership { term: 3, leader: Some(1) });
        let mut retries = Retries::new(Instant::now() + Duration::from_secs(1));
        retries.hint(1, Some(2));
        assert_eq!(retries.leader(&mut leadership).await, Some(2));
        assert_eq!(retries.leader(&mut leadership).await, Some(1));
        retries.hint(1, Some(1));
        assert_eq!(retries.hint, None);
        drop(sender);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_does_not_wait_for_a_leader_that_was_replaced() {
        for (next, ends) in [
            (Leadership { term: 5, leader: None }, false),
            (Leadership { term: 6, leader: Some(1) }, false),
            (Leadership { term: 5, leader: Some(3) }, true),
            (Leadership { term: 6, leader: Some(3) }, true),
        ] {
            let (sender, mut leadership) = watch::channel(Leadership { term: 5, leader: Some(1) });
            let mut moved = Box::pin(another_leader(1, &mut leadership));
            assert!(tokio::time::timeout(RETRY_DELAY_MAX, &mut moved).await.is_err(), "nothing happened");
            sender.send_replace(next);
            assert_eq!(tokio::time::timeout(RETRY_DELAY_MAX, moved).await.is_ok(), ends, "{next:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_ends_the_pause_and_no_leader_ends_at_the_deadline() {
        let (sender, mut leadership) = watch::channel(Leadership { term: 3, leader: Some(1) });
        let mut retries = Retries::new(Instant::now() + Duration::from_secs(1));
        retries.count = 10;
        sender.send_replace(Leadership { term: 4, leader: Some(2) });
        let before = Instant::now();
        assert!(retries.pause(1, &mut leadership).await);
        assert_eq!(Instant::now(), before);
        sender.send_replace(Leadership { term: 5, leader: None });
        assert_eq!(retries.leader(&mut leadership).await, None);
        assert_eq!(Instant::now(), before + Duration::from_secs(1));
    }
}
