//! Tests the matching core on its own, one step at a time.

use proto::everstep::peer::v1::QueryTask;
use proto::temporal::api::taskqueue::v1::{RateLimit, RateLimitConfig, TaskQueueConfig};
use statemachine::{QueueKey, op};

use super::support::{Bench, poll, queue, sticky_queue, task};
use crate::QueueLevel;
use crate::messages::{Offered, PollSource, Polled, QueueHome, Reason};
use crate::types::{Exhausted, Limits, Started, Task, span};

#[test]
fn a_task_offered_twice_is_queued_once() {
    let mut bench = Bench::new(Limits::default());
    assert_eq!(bench.offer("a"), Offered::Kept);
    assert_eq!(bench.offer("a"), Offered::Known);
    assert_eq!(bench.poll("w").as_deref(), Some("a"));
    assert_eq!(bench.poll("w"), None);
}

#[test]
fn offers_of_a_dispatched_task_are_ignored_for_two_seconds() {
    let mut bench = Bench::new(Limits::default());
    bench.offer("a");
    assert_eq!(bench.poll("w").as_deref(), Some("a"));
    bench.pass(1999);
    assert_eq!(bench.offer("a"), Offered::Known);
    bench.pass(1);
    assert_eq!(bench.offer("a"), Offered::Kept);
}

#[test]
fn another_attempt_is_another_task() {
    let mut bench = Bench::new(Limits::default());
    bench.offer("a");
    let mut retry = task(&bench.queue, "a", 3, bench.now);
    retry.task.attempt = 2;
    assert_eq!(bench.offer_task(retry), Offered::Kept);
}

#[test]
fn tasks_are_dispatched_by_priority_then_ready_time() {
    let mut bench = Bench::new(Limits::default());
    for (run, priority, ready) in [("late", 3, 30), ("low", 5, 1), ("early", 3, 10), ("high", 1, 99), ("tie", 3, 30)] {
        assert_eq!(bench.offer_task(task(&queue("q"), run, priority, ready)), Offered::Kept);
    }
    let order: Vec<String> = (0..5).filter_map(|_| bench.poll("w")).collect();
    assert_eq!(order, ["high", "early", "late", "tie", "low"]);
}

#[test]
fn pollers_are_served_local_first_then_in_arrival_order() {
    let mut bench = Bench::new(Limits::default());
    let far = bench.park("far", PollSource::Remote);
    let first = bench.park("first", PollSource::Local);
    let second = bench.park("second", PollSource::Local);
    for run in ["a", "b", "c"] {
        assert_eq!(bench.offer(run), Offered::Taken);
    }
    let expected = [(first, "a"), (second, "b"), (far, "c")].map(|(poller, run)| (poller, run.to_owned()));
    assert_eq!(bench.served(), expected);
}

#[test]
fn a_poller_that_left_gets_nothing() {
    let mut bench = Bench::new(Limits::default());
    let gone = bench.park("gone", PollSource::Local);
    bench.core.leave(bench.now, gone);
    assert_eq!(bench.offer("a"), Offered::Kept);
    assert_eq!(bench.served(), []);
}

#[test]
fn a_task_that_came_back_is_served_at_once() {
    let mut bench = Bench::new(Limits::default());
    bench.offer("a");
    assert_eq!(bench.poll("gone").as_deref(), Some("a"));
    assert_eq!(bench.give_back("a"), Offered::Kept);
    assert_eq!(bench.poll("w").as_deref(), Some("a"));
}

#[test]
fn away_from_the_home_a_task_goes_only_to_local_pollers() {
    let mut bench = Bench::new(Limits::default());
    bench.park("far", PollSource::Remote);
    let fresh = task(&bench.queue, "a", 3, bench.now);
    let offered = bench.core.offer(bench.now, fresh.clone(), Reason::Ready, QueueHome::Elsewhere);
    assert_eq!(offered, Offered::Away(Box::new(fresh.clone())));
    let near = bench.park("near", PollSource::Local);
    let offered = bench.core.offer(bench.now, fresh, Reason::Ready, QueueHome::Elsewhere);
    assert_eq!(offered, Offered::Taken);
    assert_eq!(bench.served(), [(near, "a".to_owned())]);
}

/// The node's wall clock was an hour ahead, or behind, when the node started.
#[test]
fn task_age_is_measured_in_shard_time() {
    for skew in [-3600, 3600] {
        let mut bench = Bench::new(Limits::default());
        bench.core.skew = skew * span::SECOND;
        let time = bench.now + bench.core.skew;
        for (ready_time, offered) in [(time - 2 * span::SECOND, Offered::Full), (time, Offered::Kept)] {
            let task = task(&queue("q"), "a", 3, ready_time);
            assert_eq!(bench.core.offer(bench.now, task, Reason::Ready, QueueHome::Here), offered, "{skew}");
        }

        let query = QueryTask { id: 7, deadline: time + 5 * span::SECOND, ..QueryTask::default() };
        bench.offer_task(Task::query(queue("asked"), query, time));
        bench.queue = queue("asked");
        bench.pass(4999);
        bench.core.tick(bench.now, &|_| true);
        assert_eq!(bench.loaded(), 1, "{skew}");
        bench.pass(1);
        bench.core.tick(bench.now, &|_| true);
        assert_eq!(bench.loaded(), 0, "{skew}");
    }
}

#[test]
fn pollers_are_bounded() {
    let mut bench = Bench::new(Limits { pollers_per_queue: 1, ..Limits::default() });
    bench.park("w", PollSource::Local);
    let poll = poll(&bench.queue, "x");
    assert_eq!(bench.core.poll(bench.now, poll), Err(Exhausted::QueuePollers));
}

#[test]
fn namespace_quotas_leave_queues_and_pollers_for_other_namespaces() {
    let limits = Limits { queues_per_namespace: 2, pollers_per_namespace: 3, ..Limits::default() };
    let mut bench = Bench::new(limits);
    let poll = |bench: &mut Bench, namespace: &str, name: &str| {
        let queue = QueueKey { namespace_id: namespace.into(), ..queue(name) };
        bench.core.poll(bench.now, poll(&queue, "x"))
    };
    let waits = |polled: Result<Polled, Exhausted>| matches!(polled, Ok(Polled::Parked(_)));
    assert!(waits(poll(&mut bench, "greedy", "a")) && waits(poll(&mut bench, "greedy", "b")));
    assert_eq!(poll(&mut bench, "greedy", "c"), Err(Exhausted::NamespaceQueues));
    let stranger = QueueKey { namespace_id: "greedy".into(), ..queue("c") };
    assert_eq!(bench.offer_task(task(&stranger, "run", 3, 0)), Offered::Full, "it stays in its shard");
    assert!(waits(poll(&mut bench, "greedy", "a")));
    assert_eq!(poll(&mut bench, "greedy", "a"), Err(Exhausted::NamespacePollers));
    let Ok(Polled::Parked(id)) = poll(&mut bench, "modest", "c") else { panic!("another namespace has room") };
    assert!(waits(poll(&mut bench, "modest", "c")));
    // A poller that leaves frees its share of the quota at once; a queue does so only after it has been idle for a
    // while.
    bench.core.leave(bench.now, id);
    assert!(waits(poll(&mut bench, "modest", "c")) && waits(poll(&mut bench, "modest", "c")));
    assert_eq!(poll(&mut bench, "modest", "c"), Err(Exhausted::NamespacePollers));
}

#[test]
fn a_sticky_task_does_not_wait_where_nobody_polls() {
    let mut bench = Bench::new(Limits::default());
    bench.queue = sticky_queue("sticky");
    let mut sticky = task(&bench.queue, "a", 3, 0);
    sticky.sticky = true;
    assert_eq!(bench.offer_task(sticky.clone()), Offered::Unpolled(Box::new(sticky.clone())));
    let worker = bench.park("w", PollSource::Remote);
    bench.core.leave(bench.now, worker);
    assert_eq!(bench.offer_task(sticky.clone()), Offered::Kept);
    bench.pass(9_999);
    assert_eq!(bench.offer_task(sticky.clone()), Offered::Known);
    bench.pass(1);
    assert_eq!(bench.offer_task(sticky.clone()), Offered::Unpolled(Box::new(sticky)));
    assert_eq!(bench.poll("w"), None);
}

#[test]
fn after_homes_moved_a_sticky_task_waits_for_its_worker_to_be_known() {
    let mut bench = Bench::new(Limits::default());
    bench.queue = sticky_queue("sticky");
    let mut sticky = task(&bench.queue, "a", 3, 0);
    sticky.sticky = true;
    bench.core.homes_moved(bench.now, &|_| true);
    assert_eq!(bench.offer_task(sticky.clone()), Offered::Kept);
    bench.pass(3_000);
    assert_eq!(bench.offer_task(sticky.clone()), Offered::Unpolled(Box::new(sticky)));
}

#[test]
fn a_worker_shut_down_polls_no_more() {
    let mut bench = Bench::new(Limits::default());
    let normal = bench.park("w", PollSource::Local);
    let other = bench.park("x", PollSource::Local);
    bench.queue = sticky_queue("sticky");
    let sticky = bench.park("w", PollSource::Remote);
    bench.core.shut_down(bench.now, "ns", "sticky", "w-key");
    assert_eq!(bench.served(), [(normal, "empty".to_owned()), (sticky, "empty".to_owned())]);
    assert_eq!(bench.describe("q").pollers.iter().map(|seen| &*seen.identity).collect::<Vec<_>>(), ["x"]);
    let mut waiting = task(&bench.queue, "a", 3, 0);
    waiting.sticky = true;
    assert!(matches!(bench.offer_task(waiting), Offered::Unpolled(_)), "its sticky queue is forgotten");
    assert_eq!(bench.try_poll("w", PollSource::Local, None), Polled::Empty);
    bench.pass(30_000);
    assert!(matches!(bench.try_poll("w", PollSource::Local, None), Polled::Parked(_)));
    bench.queue = queue("q");
    assert_eq!(bench.offer("b"), Offered::Taken);
    assert_eq!(bench.served(), [(other, "b".to_owned())]);
}

/// If the released poll were parked again, it would last its full minute, and delay the shutdown of an SDK that relies
/// on the server to end its polls.
#[test]
fn a_worker_shut_down_while_its_poll_is_reserved_does_not_wait_again() {
    let mut bench = Bench::new(Limits::default());
    let poller = bench.park("w", PollSource::Local);
    let reserved = bench.reserve(&queue("q")).expect("one waits");
    bench.core.shut_down(bench.now, "ns", "sticky", "w-key");
    assert_eq!(bench.served(), [], "its task may be on its way");
    bench.core.release(bench.now, reserved.id);
    assert_eq!(bench.served(), [(poller, "empty".to_owned())]);
    assert_eq!(bench.offer("a"), Offered::Kept, "nobody waits");
}

#[test]
fn a_poll_ended_by_worker_shutdown_leaves_the_sticky_queue_unpolled() {
    let mut bench = Bench::new(Limits::default());
    bench.pass(4_000);
    bench.queue = sticky_queue("sticky");
    let poller = bench.park("w", PollSource::Local);
    let reserved = bench.reserve(&sticky_queue("sticky")).expect("one waits");
    bench.core.shut_down(bench.now, "ns", "sticky", "w-key");
    bench.core.release(bench.now, reserved.id);
    assert_eq!(bench.served(), [(poller, "empty".to_owned())]);
    let mut waiting = task(&bench.queue, "a", 3, 0);
    waiting.sticky = true;
    assert!(matches!(bench.offer_task(waiting), Offered::Unpolled(_)));
}

#[test]
fn a_reservation_gets_its_task_or_waits_again() {
    let mut bench = Bench::new(Limits::default());
    let first = bench.park("first", PollSource::Local);
    let second = bench.park("second", PollSource::Local);
    let reserved = bench.reserve(&queue("q")).expect("two wait");
    assert_eq!(reserved.poller.identity, "first");
    assert!(bench.core.is_reserved(first));
    assert_eq!(bench.offer("a"), Offered::Taken);
    assert_eq!(bench.served(), [(second, "a".to_owned())], "the reserved one is out");
    assert_eq!(bench.offer("b"), Offered::Kept);
    bench.core.release(bench.now, reserved.id);
    assert_eq!(bench.served(), [(first, "b".to_owned())]);

    let third = bench.park("third", PollSource::Local);
    let reserved = bench.reserve(&queue("q")).expect("one waits");
    let late = task(&queue("q"), "forwarded", 3, 0);
    assert!(bench.core.deliver(bench.now, third, late).is_err(), "a reserved poller takes nothing else");
    assert_eq!(bench.core.fulfil(bench.now, started(reserved.id)), Ok(()));
    assert_eq!(bench.served(), [(third, format!("started {}", reserved.id))]);
    bench.park("fourth", PollSource::Local);
    assert_eq!(bench.core.fulfil(bench.now, started(reserved.id)), Ok(()), "a delivered task is not returned");
    assert_eq!(bench.served(), []);
    assert_eq!(bench.core.fulfil(bench.now, started(7)), Ok(()), "another node's reservation");
}

#[test]
fn a_reserved_poller_may_leave() {
    let mut bench = Bench::new(Limits::default());
    let poller = bench.park("w", PollSource::Local);
    let reserved = bench.reserve(&queue("q")).expect("one waits");
    bench.core.leave(bench.now, poller);
    assert!(bench.core.fulfil(bench.now, started(reserved.id)).is_err());
    assert_eq!(bench.offer("a"), Offered::Kept);
}

#[test]
fn a_task_started_for_a_poller_that_left_goes_to_another_poller() {
    let mut bench = Bench::new(Limits::default());
    let first = bench.park("first", PollSource::Local);
    let second = bench.park("second", PollSource::Local);
    let reserved = bench.reserve(&queue("q")).expect("two wait");
    bench.core.leave(bench.now, first);
    assert_eq!(bench.core.fulfil(bench.now, started(reserved.id)), Ok(()));
    assert_eq!(bench.served(), [(second, format!("started {}", reserved.id))]);
}

#[test]
fn a_reserved_poll_returns_empty_if_the_proposal_outcome_is_unknown() {
    let mut bench = Bench::new(Limits::default());
    let poller = bench.park("w", PollSource::Local);
    let reserved = bench.reserve(&queue("q")).expect("one waits");
    bench.core.abandon(bench.now, reserved.id);
    assert_eq!(bench.served(), [(poller, "empty".to_owned())]);
    assert!(bench.core.fulfil(bench.now, started(reserved.id)).is_err(), "it can be given back");
}

fn started(id: u64) -> Started {
    let answer = op::ReservationAnswer { id, ..Default::default() };
    Started::new(1, answer, Default::default())
}

#[test]
fn only_a_local_poller_of_a_queue_without_a_rate_is_reserved() {
    let mut bench = Bench::new(Limits::default());
    bench.park("far", PollSource::Remote);
    assert_eq!(bench.reserve(&queue("q")), None);
    bench.try_poll("limited", PollSource::Local, Some(5.0));
    assert_eq!(bench.reserve(&queue("q")), None, "its dispatch is counted at home");
}

#[test]
fn a_former_home_drops_its_backlog_and_remote_pollers() {
    let mut bench = Bench::new(Limits::default());
    bench.offer("a");
    bench.core.tick(bench.now, &|_| false);
    assert_eq!(bench.loaded(), 0);
    bench.table.clear();
    assert_eq!(bench.poll("w"), None);
    let far = bench.park("far", PollSource::Remote);
    bench.core.tick(bench.now, &|_| false);
    assert_eq!(bench.served(), [(far, "moved".to_owned())]);
    bench.offer("a");
    assert_eq!(bench.served().len(), 1, "it was not dispatched before");
}

#[test]
fn unused_queues_are_forgotten() {
    let mut bench = Bench::new(Limits { queues: 1, ..Limits::default() });
    assert_eq!(bench.offer("a"), Offered::Kept);
    bench.poll("w");
    let other = task(&queue("other"), "b", 3, 0);
    assert_eq!(bench.offer_task(other.clone()), Offered::Full);
    bench.pass(span::IDLE_QUEUE / span::SECOND * 1000);
    bench.core.tick(bench.now, &|_| true);
    assert_eq!(bench.offer_task(other), Offered::Kept);
}

#[test]
fn the_queue_of_a_deleted_version_makes_room_unless_a_poll_waits() {
    for (polls, expected) in [(1, Offered::Kept), (2, Offered::Full)] {
        let mut bench = Bench::new(Limits { queues: 1, ..Limits::default() });
        bench.offer("a");
        for _ in 0..polls {
            bench.poll("w");
        }
        bench.core.retire(&queue("q"));
        bench.core.tick(bench.now, &|_| true);
        assert_eq!(bench.offer_task(task(&queue("other"), "b", 3, 0)), expected);
    }
}

#[test]
fn a_nexus_request_that_is_sent_anew_keeps_its_place_and_counts_once() {
    let mut bench = Bench::new(Limits::default());
    let time = bench.now + bench.core.skew;
    let request = |id, age, start_by| {
        let mut query = QueryTask { id, start_by, deadline: i64::MAX, ..Default::default() };
        query.nexus.get_or_insert_default().scheduled_time =
            Some(statemachine::time::timestamp(time - age * span::SECOND));
        Task::query(queue("q"), query, time)
    };
    let (new, again) = (request(1, 0, 0), request(2, 5, time));
    assert!(again.place() < new.place());
    for task in [new, again] {
        bench.offer_task(task);
        bench.poll("w");
    }
    let level = bench.describe("q").levels[0];
    assert_eq!([level.add_rate, level.dispatch_rate].map(|rate| (rate * 30.0).round()), [1.0, 1.0]);
}

#[test]
fn a_queue_description_has_its_pollers_and_rates() {
    let mut bench = Bench::new(Limits::default());
    for number in 0..60 {
        bench.offer(&format!("{number}"));
    }
    for _ in 0..30 {
        bench.poll("w");
    }
    let described = bench.describe("q");
    assert_eq!(described.levels, [QueueLevel { priority: 3, add_rate: 2.0, dispatch_rate: 1.0, ..Default::default() }]);
    assert_eq!((bench.loaded(), described.pollers.len()), (30, 1));
    assert!(bench.core.has_recent_poller(bench.now, &queue("q"), 1));
    bench.pass(30_000);
    assert!(!bench.core.has_recent_poller(bench.now, &queue("q"), span::STICKY_WINDOW));
    assert_eq!(bench.describe("q").levels[0].dispatch_rate, 0.0);
    bench.pass(270_000);
    assert_eq!(bench.describe("q").pollers, []);
}

#[test]
fn fairness_keys_share_a_queue_by_their_weights() {
    let mut bench = Bench::new(Limits::default());
    let keyed = |run: &str, key: &str, weight| task(&queue("q"), run, 3, 0).with_fairness(key.into(), weight);
    for number in 0..8 {
        bench.offer_task(keyed(&format!("many-{number}"), "many", 1.0));
    }
    for number in 0..4 {
        bench.offer_task(keyed(&format!("few-{number}"), "few", 1.0));
    }
    bench.offer_task(task(&queue("q"), "urgent", 1, 9));
    let order: Vec<_> = (0..9).filter_map(|_| bench.poll("w")).collect();
    assert_eq!(
        order,
        ["urgent", "few-0", "many-0", "few-1", "many-1", "few-2", "many-2", "few-3", "many-3"],
        "priority first, then in turn"
    );
}

#[test]
fn a_configured_rate_limit_overrides_the_rate_that_workers_request() {
    let mut bench = Bench::new(Limits::default());
    let rate =
        |rate: f32| RateLimitConfig { rate_limit: Some(RateLimit { requests_per_second: rate }), ..Default::default() };
    let config = TaskQueueConfig { queue_rate_limit: Some(rate(2.0)), ..Default::default() };
    bench.configure(config);
    for number in 0..10 {
        bench.offer(&format!("{number}"));
    }
    assert_eq!(bench.dispatched_at_once(), 2, "a second's worth at once");
    bench.pass(1000);
    assert_eq!(bench.dispatched_at_once(), 2);
    let stopped = TaskQueueConfig { queue_rate_limit: Some(rate(0.0)), ..Default::default() };
    bench.configure(stopped);
    bench.pass(5000);
    assert_eq!(bench.dispatched_at_once(), 0, "a rate of zero stops the queue");
    bench.configure(TaskQueueConfig::default());
    assert_eq!(bench.dispatched_at_once(), 6, "without settings nothing limits it");
}

#[test]
fn each_fairness_key_has_the_rate_of_its_weight() {
    let mut bench = Bench::new(Limits::default());
    let limit = RateLimitConfig { rate_limit: Some(RateLimit { requests_per_second: 1.0 }), ..Default::default() };
    let config = TaskQueueConfig {
        fairness_keys_rate_limit_default: Some(limit),
        fairness_weight_overrides: [("gold".to_owned(), 3.0)].into(),
        ..Default::default()
    };
    bench.configure(config);
    for number in 0..10 {
        for key in ["gold", "tin"] {
            let run = format!("{key}-{number}");
            bench.offer_task(task(&queue("q"), &run, 3, 0).with_fairness(key.into(), 1.0));
        }
    }
    assert_eq!(bench.dispatched_at_once(), 4, "three of gold, one of tin");
    bench.pass(1000);
    assert_eq!(bench.dispatched_at_once(), 4);
}

#[test]
fn a_queue_that_is_behind_asks_for_more_pollers_but_not_too_often() {
    let mut bench = Bench::new(Limits::default());
    for number in 0..40 {
        bench.offer(&format!("{number}"));
    }
    bench.pass(1000);
    let asks = |polled: Polled| matches!(polled, Polled::Task(task) if task.more_pollers);
    let asked = (0..30).filter(|_| asks(bench.try_poll("w", PollSource::Local, None))).count();
    assert_eq!(asked, 10);
}

#[test]
fn a_dispatched_task_carries_the_backlog_size() {
    let mut bench = Bench::new(Limits::default());
    for number in 0..3 {
        bench.offer(&format!("{number}"));
    }
    let behind = |polled: Polled| match polled {
        Polled::Task(task) => task.backlog,
        other => panic!("{other:?}"),
    };
    assert_eq!([(); 3].map(|()| behind(bench.try_poll("w", PollSource::Local, None))), [2, 1, 0]);
}
