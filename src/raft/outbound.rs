//! Counts the callbacks and Nexus requests that a shard's leader has under way. The next leader would send them again, so a
//! planned transfer waits for them.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

const PAUSE_WAIT: Duration = Duration::from_secs(3);
const SLOW_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct OutboundRequests(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The times at which the requests began, in order.
    under_way: Vec<Instant>,
    pauses: usize,
}

/// A guard that a request holds until its result is committed.
pub struct UnderWay(watch::Sender<State>, Instant);

/// A guard that keeps new requests from beginning.
pub struct Paused(watch::Sender<State>);

impl OutboundRequests {
    /// Returns `None` during a pause.
    pub fn begin(&self) -> Option<UnderWay> {
        let now = Instant::now();
        let has_begun = self.0.send_if_modified(|state| {
            state.under_way.extend((state.pauses == 0).then_some(now));
            state.pauses == 0
        });
        has_begun.then(|| UnderWay(self.0.clone(), now))
    }

    /// Holds back new requests, and waits a few seconds for those under way.
    pub async fn pause(&self) -> Paused {
        self.0.send_modify(|state| state.pauses += 1);
        let (paused, mut state) = (Paused(self.0.clone()), self.0.subscribe());
        timeout(PAUSE_WAIT, state.wait_for(|state| state.under_way.is_empty())).await.ok();
        paused
    }

    pub fn is_paused(&self) -> bool {
        self.0.borrow().pauses > 0
    }

    /// Returns whether a request has been under way for so long that a pause would hold up the others.
    pub fn are_slow(&self) -> bool {
        self.0.borrow().under_way.first().is_some_and(|began| began.elapsed() >= SLOW_AFTER)
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.send_modify(|state| {
            if let Some(position) = state.under_way.iter().position(|began| *began == self.1) {
                state.under_way.remove(position);
            }
        });
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.send_modify(|state| state.pauses -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_holds_even_if_a_request_hangs() {
        let requests = OutboundRequests::default();
        let _hangs = requests.begin();
        let paused = requests.pause().await;
        assert!(requests.are_slow() && requests.begin().is_none());
        drop(paused);
        assert!(requests.begin().is_some());
    }
}
