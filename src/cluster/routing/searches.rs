//! Runs list and count queries on blocking threads, and stops each search when its client disconnects or its deadline nears.
//!
//! Each namespace has a share of the threads, so its searches wait for each other before they wait for those of others. Only a few
//! long searches run at a time, which leaves CPU cores for workflows. Those of different namespaces take turns.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::thread::available_parallelism;
use std::time::Duration;

use everstep_base::blocking;
use parking_lot::Mutex;
use statemachine::Reject;
use statemachine::reject::code;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// Maximum number of concurrent searches, and of those of one namespace. Further ones wait.
const SEARCHES_MAX: usize = 64;
const SEARCHES_OF_NAMESPACE_MAX: usize = 8;
/// A search that has worked for this long needs a permit for long searches, and gives it up after each further such time.
const TURN: Duration = Duration::from_millis(100);
/// A search stops when 1/`ANSWER_SHARE` of the client's time is left, so that the response still arrives in time.
const ANSWER_SHARE: u32 = 10;

pub(super) struct Searches {
    node: Places,
    /// The places of each namespace that has a search, and how many each gets.
    namespaces: Mutex<HashMap<String, Weak<Places>>>,
    share: (usize, usize),
}

#[derive(Clone)]
struct Places {
    all: Arc<Semaphore>,
    long: Arc<Semaphore>,
}

impl Places {
    fn new((all, long): (usize, usize)) -> Self {
        Self { all: Arc::new(Semaphore::new(all)), long: Arc::new(Semaphore::new(long)) }
    }
}

impl Default for Searches {
    /// Long searches get half the processors.
    fn default() -> Self {
        Self::new(SEARCHES_OF_NAMESPACE_MAX, (available_parallelism().map_or(1, usize::from) / 2).max(1))
    }
}

impl Searches {
    fn new(of_namespace: usize, long: usize) -> Self {
        Self { node: Places::new((SEARCHES_MAX, long)), namespaces: Mutex::default(), share: (of_namespace, long) }
    }

    /// For callers that limit the number of their searches themselves.
    pub(super) fn in_background() -> Self {
        Self::new(SEARCHES_MAX, SEARCHES_MAX)
    }

    /// For reads that may wait for the disk, but never take long.
    pub(super) fn of_single_objects() -> Self {
        Self::new(2 * SEARCHES_OF_NAMESPACE_MAX, SEARCHES_MAX)
    }

    fn places_of(&self, namespace_id: String) -> Arc<Places> {
        let mut namespaces = self.namespaces.lock();
        namespaces.get(&namespace_id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let places = Arc::new(Places::new(self.share));
            namespaces.retain(|_, other| other.strong_count() > 0);
            namespaces.insert(namespace_id, Arc::downgrade(&places));
            places
        })
    }

    /// Runs `search` on a blocking thread. The search must regularly call the function that it is given, and stop when
    /// that function returns false.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        namespace_id: String,
        deadline: Instant,
        search: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
    ) -> Result<T, Reject> {
        let until = deadline - deadline.saturating_duration_since(Instant::now()) / ANSWER_SHARE;
        let (own, node) = (self.places_of(namespace_id), self.node.clone());
        let places = async { Some((acquire(&own.all, until).await?, acquire(&node.all, until).await?)) };
        let places = places.await.ok_or_else(|| Reject::new(code::DEADLINE_EXCEEDED, "context deadline exceeded"))?;
        // If the client disconnects, this future and `caller` are dropped, which the search notices through `waits`.
        let caller = Arc::new(());
        let waits = Arc::downgrade(&caller);
        let answer = blocking::spawn(move || {
            let _places = places;
            let turn = Turn { end: Instant::now() + TURN, of_namespace: None, of_node: None };
            let budget = SearchBudget { until, waits, own, node, turn: turn.into() };
            search(&|| budget.may_continue())
        });
        let answer = answer.await.map_err(|_| Reject::new(code::INTERNAL, "the search panicked"));
        drop(caller);
        answer
    }
}

async fn acquire(permits: &Arc<Semaphore>, until: Instant) -> Option<OwnedSemaphorePermit> {
    timeout_at(until, permits.clone().acquire_owned()).await.ok()?.ok()
}

/// Decides whether a search may continue.
struct SearchBudget {
    until: Instant,
    waits: Weak<()>,
    own: Arc<Places>,
    node: Places,
    turn: RefCell<Turn>,
}

/// The time for which a search may work, and its permits for long searches.
struct Turn {
    end: Instant,
    of_namespace: Option<OwnedSemaphorePermit>,
    of_node: Option<OwnedSemaphorePermit>,
}

impl SearchBudget {
    /// Returns false once the client has disconnected or the time is up. Blocks a long search until its next turn.
    fn may_continue(&self) -> bool {
        let turn = &mut *self.turn.borrow_mut();
        if self.waits.strong_count() > 0 && Instant::now() > turn.end {
            let wait = |permits: &Arc<Semaphore>| {
                let free = permits.clone().try_acquire_owned().ok();
                free.or_else(|| Handle::current().block_on(acquire(permits, self.until)))
            };
            turn.of_node = None;
            turn.of_namespace = turn.of_namespace.take().or_else(|| wait(&self.own.long));
            turn.of_node = wait(&self.node.long);
            turn.end = Instant::now() + TURN;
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
        let search = searches.run(String::new(), Instant::now() + TIMEOUT, move |goes_on| {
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
    async fn endless_searches_of_one_namespace_let_a_long_one_of_another_finish() {
        let (searches, deadline) = (Searches::new(SEARCHES_OF_NAMESPACE_MAX, 1), Instant::now() + TIMEOUT);
        let work = |turns: u32| {
            move |goes_on: &dyn Fn() -> bool| {
                (0..turns).all(|_| {
                    std::thread::sleep(TURN);
                    goes_on()
                })
            }
        };
        let flood = (0..2 * SEARCHES_MAX).map(|_| searches.run("busy".into(), deadline, work(u32::MAX)));
        tokio::select! {
            biased;
            _ = futures::future::join_all(flood) => panic!("they end only at the deadline"),
            is_complete = searches.run("quiet".into(), deadline, work(4)) => assert_eq!(is_complete, Ok(true)),
        }
    }

    #[tokio::test]
    async fn a_long_search_waits_for_a_permit() {
        let searches = Searches::new(1, 1);
        let taken = searches.node.long.acquire().await.expect("it is open");
        let run = |work| {
            searches.run(String::new(), Instant::now() + 20 * TURN, move |goes_on| {
                std::thread::sleep(work);
                goes_on()
            })
        };
        assert_eq!(run(2 * TURN).await, Ok(false), "other searches have all permits");
        drop(taken);
        assert_eq!(run(2 * TURN).await, Ok(true));
        assert_eq!(searches.node.long.available_permits(), 1, "it returns the permit");
    }
}
