//! Tests the concurrency limit in the matching core.

use proto::temporal::api::taskqueue::v1::{ConcurrencyLimit, ConcurrencyLimitConfig, TaskQueueConfig};

use super::support::{queue, Bench};
use crate::messages::PollSource;
use crate::Limits;

fn limit(bench: &mut Bench, limit: Option<i32>) {
    let concurrency_limit = limit.map(|concurrent_tasks| ConcurrencyLimit { concurrent_tasks });
    let queue_concurrency_limit = Some(ConcurrencyLimitConfig { concurrency_limit, metadata: None });
    let config = TaskQueueConfig { queue_concurrency_limit, ..Default::default() };
    bench.core.configure(bench.now, queue("q"), config.into());
}

/// Returns a bench with ten waiting tasks.
fn limited(concurrent_tasks: i32) -> Bench {
    let mut bench = Bench::new(Limits::default());
    limit(&mut bench, Some(concurrent_tasks));
    (0..10).for_each(|number| drop(bench.offer(&number.to_string())));
    bench
}

/// Lets a poll ask for a count, and answers it. `started` says whether the dispatched tasks have left the ready table.
fn count(bench: &mut Bench, running: Option<u64>, started: bool) {
    bench.pass(250);
    assert_eq!(bench.dispatched_at_once(), 0);
    let mut count = bench.core.concurrency.begin_counts(bench.now).pop().expect("a count is due");
    count.running = running;
    count.dispatched.retain(|_| started);
    bench.core.end_count(bench.now, count);
}

#[test]
fn a_task_holds_its_place_from_its_dispatch_to_its_end() {
    let mut bench = limited(3);
    count(&mut bench, Some(1), true);
    assert_eq!(bench.dispatched_at_once(), 2);
    count(&mut bench, Some(1), false);
    count(&mut bench, Some(3), true);
    count(&mut bench, None, true);
    count(&mut bench, Some(2), true);
    assert_eq!(bench.dispatched_at_once(), 1);
    limit(&mut bench, None);
    assert_eq!(bench.dispatched_at_once(), 7);
}

#[test]
fn a_parked_poll_gets_the_place_that_a_count_frees() {
    let mut bench = limited(1);
    count(&mut bench, Some(1), true);
    let poller = bench.park("w", PollSource::Local);
    assert!(!bench.core.concurrency.is_count_due(), "counts are paced");
    bench.pass(250);
    let mut count = bench.core.concurrency.begin_counts(bench.now).pop().expect("the timer asks for a count");
    count.running = Some(0);
    bench.core.end_count(bench.now, count);
    assert_eq!(bench.served(), [(poller, "0".to_owned())]);
}

#[test]
fn a_task_that_never_starts_gives_up_its_place() {
    let mut bench = limited(1);
    count(&mut bench, Some(0), true);
    assert_eq!(bench.poll("w").as_deref(), Some("0"));
    bench.pass(10_000);
    count(&mut bench, Some(0), false);
    assert_eq!(bench.dispatched_at_once(), 1);
}

#[test]
fn a_count_is_not_trusted_after_a_leader_change() {
    let mut bench = limited(3);
    count(&mut bench, Some(0), true);
    bench.core.homes_moved(bench.now, &|_| true);
    assert_eq!(bench.dispatched_at_once(), 0);
    assert!(!bench.core.concurrency.is_count_due(), "the earlier home's tasks may still start");
    bench.pass(3000);
    count(&mut bench, Some(2), true);
    assert_eq!(bench.dispatched_at_once(), 1);
}

#[test]
fn the_election_of_another_shard_stops_no_limited_queue() {
    let mut bench = limited(3);
    count(&mut bench, Some(0), true);
    bench.core.homes_moved(bench.now, &|_| false);
    assert_eq!(bench.dispatched_at_once(), 3);
}

#[test]
fn no_task_bypasses_the_home_of_a_limited_queue() {
    let mut bench = Bench::new(Limits::default());
    limit(&mut bench, Some(5));
    assert!(!bench.core.allows_eager(bench.now, &queue("q")));
    bench.park("w", PollSource::Local);
    assert!(!bench.core.allows_eager(bench.now, &queue("q")));
    assert_eq!(bench.reserve(&queue("q")), None);
}
