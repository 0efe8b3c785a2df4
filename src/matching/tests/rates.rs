//! Rate limits that workers ask for.

use proto::everstep::peer::v1::QueryTask;

use super::support::{Bench, queue};
use crate::messages::{Offered, Output, PollSource, Polled};
use crate::types::span::SECOND;
use crate::types::{Limits, Task};

#[test]
fn a_dispatch_rate_spreads_tasks_over_time() {
    let mut bench = Bench::new(Limits::default());
    for run in ["a", "b", "c", "d"] {
        bench.offer(run);
    }
    let mut served = 0;
    for number in 0..4 {
        served +=
            usize::from(matches!(bench.try_poll(&format!("w{number}"), PollSource::Local, Some(2.0)), Polled::Task(_)));
    }
    assert_eq!(served, 2, "a second's worth at once");
    bench.pass(499);
    assert_eq!(bench.served().len(), 0);
    bench.pass(1);
    assert_eq!(bench.served().len(), 1);
    bench.pass(500);
    assert_eq!(bench.served().len(), 1);
}

#[test]
fn a_workers_rate_ends_with_the_first_poll_without_one() {
    let mut bench = Bench::new(Limits::default());
    for run in ["a", "b", "c", "d"] {
        bench.offer(run);
    }
    bench.try_poll("limited", PollSource::Local, Some(1.0));
    assert_eq!(bench.dispatched_at_once(), 3);
}

#[test]
fn the_default_rate_of_the_go_sdk_is_no_limit() {
    let mut bench = Bench::new(Limits::default());
    bench.try_poll("go", PollSource::Local, Some(100_000.0));
    assert!(bench.reserve(&queue("q")).is_some());
}

#[test]
fn a_backlog_behind_a_rate_limit_asks_for_no_more_pollers() {
    let mut bench = Bench::new(Limits::default());
    for run in ["a", "b", "c", "d"] {
        bench.offer(run);
    }
    for _ in 0..3 {
        bench.pass(1000);
        assert!(matches!(bench.try_poll("w", PollSource::Local, Some(1.0)), Polled::Task(task) if !task.more_pollers));
    }
}

#[test]
fn tasks_of_closed_workflows_cost_no_rate() {
    let mut bench = Bench::new(Limits::default());
    for run in ["closed", "closed too", "a", "b", "c"] {
        bench.offer(run);
    }
    let mut alive = Vec::new();
    while let Polled::Task(task) = bench.try_poll("w", PollSource::Local, Some(2.0)) {
        if task.task.run_id.starts_with("closed") {
            bench.core.refund(bench.now, &task);
        } else {
            alive.push(task.task.run_id.clone());
        }
    }
    assert_eq!(alive, ["a", "b"], "a second's worth of those that a worker got");
}

#[test]
fn a_rate_of_zero_stops_dispatch() {
    let mut bench = Bench::new(Limits::default());
    bench.try_poll("w", PollSource::Local, Some(0.0));
    assert_eq!(bench.offer("a"), Offered::Kept);
    bench.pass(3_600_000);
    bench.core.tick(bench.now, &|_| true);
    assert_eq!(bench.served(), []);
    assert!(bench.core.queues[&bench.queue].backlog.is_empty(), "its task could die, and would stay for ever");
    bench.try_poll("x", PollSource::Local, Some(100.0));
    bench.pass(100);
    assert_eq!(bench.served().len(), 1);
}

#[test]
fn a_tiny_rate_does_not_overflow_the_next_dispatch_time() {
    let mut bench = Bench::new(Limits::default());
    ["a", "b"].into_iter().for_each(|run| drop(bench.offer(run)));
    let polled = [(); 2].map(|()| bench.try_poll("w", PollSource::Local, Some(1e-10)));
    assert!(matches!(polled, [Polled::Task(_), Polled::Parked(_)]));
}

#[test]
fn a_nexus_request_behind_a_rate_limit_goes_back_before_it_is_late() {
    let mut bench = Bench::new(Limits::default());
    bench.try_poll("w", PollSource::Local, Some(0.01));
    for (id, seconds) in [(1, 2), (2, 2), (3, 9)] {
        let request =
            QueryTask { id, start_by: bench.now + seconds * SECOND, deadline: i64::MAX, ..Default::default() };
        bench.offer_task(Task::query(queue("q"), request, bench.now));
    }
    assert_eq!(bench.served().len(), 1);
    bench.core.tick(bench.now + SECOND, &|_| true);
    assert!(matches!(&bench.core.take_outputs()[..], [Output::TooLate(request)] if request.id == 2));
    assert_eq!(bench.loaded(), 1);
}
