//! Runs list and count queries on blocking threads, and stops each search when its client disconnects or its deadline
//! nears. Only a few long searches run at a time, which leaves CPU cores for workflows.

use std::cell::OnceCell;
use std::sync::{Arc, Weak};
use std::thread::available_parallelism;
use std::time::Duration;

use everstep_base::blocking;
use statemachine::Reject;
use statemachine::reject::code;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// Maximum number of concurrent searches. Further ones wait.
const SEARCHES_MAX: usize = 64;
/// A search that takes longer than this needs a permit for long searches.
const SHORT_SEARCH: Duration = Duration::from_millis(100);
/// A search stops when 1/`ANSWER_SHARE` of the client's time is left, so that the response still arrives in time.
const ANSWER_SHARE: u32 = 10;

pub(super) struct Searches {
    all: Arc<Semaphore>,
    /// Permits for long searches: half the number of processors.
    long: Arc<Semaphore>,
}

impl Default for Searches {
    fn default() -> Self {
        let processors = available_parallelism().map_or(1, usize::from);
        Self { all: Arc::new(Semaphore::new(SEARCHES_MAX)), long: Arc::new(Semaphore::new((processors / 2).max(1))) }
    }
}

impl Searches {
    /// For callers that limit the number of their searches themselves.
    pub(super) fn in_background() -> Self {
        Self { long: Arc::new(Semaphore::new(SEARCHES_MAX)), ..Self::default() }
    }

    /// Runs `search` on a blocking thread. The search must regularly call the function that it is given, and stop when
    /// that function returns false.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        deadline: Instant,
        search: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, Reject> {
        let begun = Instant::now();
        let until = deadline - deadline.saturating_duration_since(begun) / ANSWER_SHARE;
        let Ok(Ok(place)) = timeout_at(until, self.all.clone().acquire_owned()).await else {
            return Err(Reject::new(code::DEADLINE_EXCEEDED, "context deadline exceeded"));
        };
        // If the client disconnects, this future and `caller` are dropped, which the search notices through `waits`.
        let caller = Arc::new(());
        let waits = Arc::downgrade(&caller);
        let long = self.long.clone();
        let answer = blocking::spawn(move || {
            let _place = place;
            let budget = SearchBudget { until, waits, long, long_from: begun + SHORT_SEARCH, permit: OnceCell::new() };
            search(&|| budget.may_continue())
        });
        let answer = answer.await.map_err(|_| Reject::new(code::INTERNAL, "the search panicked"));
        drop(caller);
        answer
    }
}

/// Decides whether a search may continue.
struct SearchBudget {
    until: Instant,
    waits: Weak<()>,
    long: Arc<Semaphore>,
    long_from: Instant,
    permit: OnceCell<OwnedSemaphorePermit>,
}

impl SearchBudget {
    /// Returns false once the client has disconnected or the time is up. Blocks a long search until it has a permit.
    fn may_continue(&self) -> bool {
        if self.waits.strong_count() > 0 && self.permit.get().is_none() && Instant::now() > self.long_from {
            let wait =
                || Handle::current().block_on(timeout_at(self.until, self.long.clone().acquire_owned())).ok()?.ok();
            if let Some(permit) = self.long.clone().try_acquire_owned().ok().or_else(wait) {
                let _ = self.permit.set(permit);
            }
        }
        self.waits.strong_count() > 0 && Instant::now() < self.until
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_search_ends_when_its_caller_leaves() {
        let searches = Searches::default();
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let (ended, has_ended) = mpsc::channel();
        let search = searches.run(Instant::now() + TIMEOUT, move |goes_on| {
            begun.send(()).expect("the test waits");
            while goes_on() {
                std::thread::yield_now();
            }
            ended.send(()).expect("the test waits");
        });
        tokio::select! {
            _ = search => panic!("its caller waits"),
            begun = has_begun => begun.expect("it begins"),
        }
        tokio::task::spawn_blocking(move || has_ended.recv_timeout(TIMEOUT / 2).expect("it ends"))
            .await
            .expect("no panic");
    }

    #[tokio::test]
    async fn a_long_search_waits_for_a_permit() {
        let searches = Searches::default();
        let permits = searches.long.available_permits();
        let taken = searches.long.clone().acquire_many_owned(permits as u32).await.expect("it is open");
        let caller = Arc::new(());
        let begun = Instant::now();
        let budget = |until, long_from| {
            let (waits, long, permit) = (Arc::downgrade(&caller), searches.long.clone(), OnceCell::new());
            SearchBudget { until, waits, long, long_from, permit }
        };
        let short = budget(begun + TIMEOUT, begun + TIMEOUT);
        assert!(short.may_continue(), "it needs no permit");
        let long = budget(begun + TIMEOUT, begun);
        let goes_on = tokio::task::spawn_blocking(move || long.may_continue());
        tokio::task::yield_now().await;
        assert!(!goes_on.is_finished(), "other searches have all permits");
        drop(taken);
        assert!(goes_on.await.expect("no panic"), "it has a permit now");
        assert_eq!(searches.long.available_permits(), permits, "it returns the permit");
    }
}
