//! Admission control: limits new workflows on an overloaded node. Work that was already accepted has priority, so this
//! module refuses only start requests, before the node spends anything on them, and never a worker's task completion.
//!
//! There are two limits. First, the number of concurrent start requests is bounded. Second, when start requests pile up
//! while workers are active, the node counts as overloaded and admits one start for each workflow that closes, so that
//! running workflows still make progress. Without active workers the second limit does not apply, because no running
//! workflow would gain from it.
//!
//! Both limits target the namespaces that cause the load: a namespace with less than an even share of the concurrent
//! starts is admitted from a reserve.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::rate_limit::{Limit, TokenBucket};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::errors::ApiError;

/// Maximum number of concurrent start requests on this node, not counting the reserve.
const STARTS_MAX: usize = 1024;
/// With this many concurrent start requests and active workers, the node counts as overloaded.
const STARTS_OVERLOAD: usize = 256;
/// Extra start requests beyond `STARTS_MAX`, reserved for namespaces that use less than an even share.
const STARTS_RESERVE: usize = 256;
/// How long the node still counts as overloaded after start requests last piled up or were throttled.
const OVERLOAD_TIME: Duration = Duration::from_secs(2);
/// Period over which closed workflows are counted.
const WINDOW: Duration = Duration::from_secs(1);
/// Starts per second that an overloaded node admits even if no workflow closes.
const RATE_MIN: f64 = 50.0;

#[derive(Default)]
pub struct Admission {
    starts: Arc<Mutex<Starts>>,
    overload: Mutex<Overload>,
}

/// Number of concurrent starts, in total and by namespace.
#[derive(Debug, Default)]
struct Starts {
    total: usize,
    by_namespace: HashMap<String, usize>,
}

impl Starts {
    /// Returns true if the namespace, with one more start request, has at most an even share of the concurrent starts.
    fn is_below_share(&self, namespace_id: &str) -> bool {
        let own = self.by_namespace.get(namespace_id).copied().unwrap_or_default();
        let others = self.by_namespace.len() - usize::from(own > 0);
        (own + 1) * (others + 1) <= self.total
    }
}

/// An admitted start request. It counts against the concurrency limit until this guard is dropped.
#[derive(Debug)]
pub struct Admitted {
    namespace_id: String,
    starts: Arc<Mutex<Starts>>,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut starts = self.starts.lock();
        starts.total -= 1;
        if let Some(own) = starts.by_namespace.get_mut(&self.namespace_id) {
            *own -= 1;
            if *own == 0 {
                starts.by_namespace.remove(&self.namespace_id);
            }
        }
    }
}

impl Admission {
    pub fn admit(&self, namespace_id: &str, now: Instant) -> Result<Admitted, ApiError> {
        let mut starts = self.starts.lock();
        let below_share = starts.is_below_share(namespace_id) && starts.total < STARTS_MAX + STARTS_RESERVE;
        if !below_share && !self.overload.lock().admit(now, starts.total) {
            drop(starts);
            metrics::counter!("everstep_starts_refused").increment(1);
            return Err(ApiError::Overloaded);
        }
        starts.total += 1;
        *starts.by_namespace.entry(namespace_id.to_owned()).or_default() += 1;
        Ok(Admitted { namespace_id: namespace_id.to_owned(), starts: self.starts.clone() })
    }

    /// Records a completed workflow task, which closed `ended` workflows.
    pub fn task_completed(&self, now: Instant, ended: usize) {
        self.overload.lock().task_completed(now, ended);
    }
}

#[derive(Debug, Default)]
struct Overload {
    window: Option<Window>,
    overloaded_until: Option<Instant>,
    /// Rate limiter for starts while the node is overloaded. It refills at the rate at which workflows close.
    credit: Option<TokenBucket<Instant>>,
}

/// Counts of completed workflow tasks (`answers`) and closed workflows (`ended`) in the current one-second window.
/// `before` holds the same two counts for the previous window.
#[derive(Debug)]
struct Window {
    since: Instant,
    answers: usize,
    ended: usize,
    before: (usize, usize),
}

impl Overload {
    fn admit(&mut self, now: Instant, starts: usize) -> bool {
        let (answers, ended) = self.window(now).before;
        let works = answers > 0;
        if starts >= STARTS_OVERLOAD && works {
            self.overloaded_until = Some(now + OVERLOAD_TIME);
        }
        if starts >= STARTS_MAX {
            return false;
        }
        if !works || self.overloaded_until.is_none_or(|until| until <= now) {
            self.credit = None;
            return true;
        }
        let rate = (ended as f64 / WINDOW.as_secs_f64()).max(RATE_MIN);
        let limit = Limit { per_second: rate, burst: rate / 10.0 };
        let credit = self.credit.get_or_insert_with(|| TokenBucket::empty(now, limit));
        credit.set_limit(limit);
        if !credit.try_take(now) {
            self.overloaded_until = Some(now + OVERLOAD_TIME);
            return false;
        }
        true
    }

    fn task_completed(&mut self, now: Instant, ended: usize) {
        let window = self.window(now);
        window.answers += 1;
        window.ended += ended;
    }

    fn window(&mut self, now: Instant) -> &mut Window {
        let window = self.window.get_or_insert(Window { since: now, answers: 0, ended: 0, before: (0, 0) });
        let passed = now - window.since;
        if passed >= WINDOW {
            let before = if passed < 2 * WINDOW { (window.answers, window.ended) } else { (0, 0) };
            *window = Window { since: now, answers: 0, ended: 0, before };
        }
        window
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates three seconds in which `asked` starts arrive and `ended` workflows close per second. Returns the
    /// number of starts admitted in the last second.
    fn let_through(asked: u32, ended: u32, starts: usize) -> u32 {
        let (mut overload, begun) = (Overload::default(), Instant::now());
        let mut let_through = 0;
        for second in 0..3 {
            let_through = 0;
            for number in 0..asked {
                let now = begun + Duration::from_secs(second) + Duration::from_secs(1) * number / asked;
                if ended > 0 && number % (asked / ended) == 0 {
                    overload.task_completed(now, 1);
                }
                let_through += u32::from(overload.admit(now, starts));
            }
        }
        let_through
    }

    #[test]
    fn overload_admits_as_many_workflows_as_end() {
        let begun = let_through(10_000, 500, STARTS_OVERLOAD);
        assert!((450..=550).contains(&begun), "{begun}");
    }

    #[test]
    fn nothing_is_refused_without_overload() {
        assert_eq!(let_through(10_000, 500, STARTS_OVERLOAD - 1), 10_000);
    }

    #[test]
    fn without_workers_only_the_number_of_starts_is_limited() {
        assert_eq!(let_through(10_000, 0, STARTS_MAX - 1), 10_000);
        assert_eq!(let_through(10_000, 0, STARTS_MAX), 0);
    }

    #[test]
    fn throttling_ends_after_the_overload() {
        let (mut overload, begun) = (Overload::default(), Instant::now());
        overload.task_completed(begun, 0);
        let later = begun + WINDOW;
        overload.task_completed(later, 0);
        assert!(!overload.admit(later, STARTS_OVERLOAD));
        assert!(!overload.admit(later, 0), "there is no credit yet");
        let forgotten = later + OVERLOAD_TIME;
        overload.task_completed(forgotten, 0);
        assert!(overload.admit(forgotten, 0));
    }

    #[test]
    fn a_start_counts_until_it_is_dropped() {
        let admission = Admission::default();
        let held: Vec<_> = (0..STARTS_MAX).map(|_| admission.admit("a", Instant::now()).expect("room")).collect();
        assert!(matches!(admission.admit("a", Instant::now()), Err(ApiError::Overloaded)));
        drop(held);
        assert!(admission.admit("a", Instant::now()).is_ok());
        assert!(admission.starts.lock().by_namespace.is_empty(), "namespaces without starts are forgotten");
    }

    #[test]
    fn a_flood_in_one_namespace_does_not_block_others() {
        let (admission, now) = (Admission::default(), Instant::now());
        let flood: Vec<_> = std::iter::from_fn(|| admission.admit("flood", now).ok()).collect();
        assert_eq!(flood.len(), STARTS_MAX);
        let others: Vec<_> =
            (0..STARTS_RESERVE).map(|_| admission.admit("other", now).expect("less than its share")).collect();
        assert!(matches!(admission.admit("other", now), Err(ApiError::Overloaded)), "the reserve is bounded too");
        drop(others);
        assert!(admission.admit("flood", now).is_err() && admission.admit("other", now).is_ok());
    }

    #[test]
    fn pacing_applies_to_the_namespace_that_causes_it() {
        let (admission, begun) = (Admission::default(), Instant::now());
        admission.task_completed(begun, 0);
        let later = begun + WINDOW;
        admission.task_completed(later, 0);
        let flood: Vec<_> = std::iter::from_fn(|| admission.admit("flood", later).ok()).collect();
        assert!((STARTS_OVERLOAD..STARTS_OVERLOAD + 10).contains(&flood.len()), "{}", flood.len());
        assert!(admission.admit("flood", later).is_err());
        assert!((0..100).all(|_| admission.admit("other", later).is_ok()));
    }
}
