//! Tasks started for expected polls.

use statemachine::op;

use super::support::Bench;
use crate::messages::{Delivery, Offered, Output, PollSource, Polled, QueueHome};
use crate::types::{Limits, Reservation, Started, span};

/// Returns a queue with a busy worker: `polls` of its polls were served without waiting in the last tenth of a second,
/// and none is parked.
fn busy(polls: usize) -> Bench {
    let mut bench = Bench::of_workflow_tasks();
    polls_are_served(&mut bench, polls, 0);
    bench
}

/// Serves this many polls of the worker, each after `wait` milliseconds.
fn polls_are_served(bench: &mut Bench, polls: usize, wait: i64) {
    for _ in 0..polls {
        bench.park("w", PollSource::Local);
    }
    bench.pass(wait);
    for number in 0..polls {
        assert_eq!(bench.offer(&format!("{}-{number}", bench.now)), Offered::Taken);
    }
    bench.core.take_outputs();
    bench.pass(100);
}

fn reserve(bench: &mut Bench) -> Option<Reservation> {
    bench.reserve(&bench.queue.clone())
}

fn started(id: u64) -> Started {
    let answer = op::ReservationAnswer { id, ..Default::default() };
    Started::new(1, answer, Default::default())
}

fn returned_tasks(bench: &mut Bench) -> Vec<u64> {
    let outputs = bench.core.take_outputs().into_iter();
    let ids = outputs.filter_map(|output| match output {
        Output::ReturnTask(started) => Some(started.answer.id),
        _ => None,
    });
    ids.collect()
}

fn poll_gets(bench: &mut Bench, identity: &str) -> Option<u64> {
    match bench.try_poll(identity, PollSource::Local, None) {
        Polled::Started(started) => Some(started.answer.id),
        Polled::Task(_) | Polled::Parked(_) | Polled::Empty => None,
    }
}

#[test]
fn as_many_polls_of_a_busy_worker_are_reserved_as_it_has_just_made() {
    let mut bench = busy(20);
    let expected: Vec<_> = std::iter::from_fn(|| reserve(&mut bench)).collect();
    assert_eq!(expected.len(), 20);
    assert_eq!(expected[0].poller.identity, "w");
    assert_ne!(expected[0].poller.request_id, expected[1].poller.request_id, "each hand-out has its own");
    bench.core.release(bench.now, expected[0].id);
    assert!(reserve(&mut bench).is_some(), "one made no task");
    assert_eq!(reserve(&mut bench), None);
}

#[test]
fn no_poll_is_expected_of_a_slow_or_silent_worker() {
    let mut bench = busy(3);
    assert_eq!(reserve(&mut bench), None);
    let mut bench = busy(20);
    bench.pass(100);
    assert_eq!(reserve(&mut bench), None);
}

/// A poll that waits is also registered at other nodes, and the worker's next poll may arrive at one of them.
#[test]
fn no_poll_is_expected_of_a_worker_whose_polls_have_to_wait() {
    let mut bench = Bench::of_workflow_tasks();
    polls_are_served(&mut bench, 20, 6);
    assert_eq!(reserve(&mut bench), None);
    polls_are_served(&mut bench, 20, 5);
    assert!(reserve(&mut bench).is_some());
}

#[test]
fn reserved_polls_count_towards_the_forecast() {
    let mut bench = Bench::of_workflow_tasks();
    for _ in 0..8 {
        bench.park("w", PollSource::Local);
        let reserved = reserve(&mut bench).expect("one waits");
        bench.core.fulfil(bench.now, started(reserved.id)).expect("it waits for it");
    }
    bench.pass(100);
    assert!(reserve(&mut bench).is_some());
}

#[test]
fn no_poll_is_expected_of_a_worker_that_cancels_polls() {
    let mut bench = busy(20);
    let poller = bench.park("w", PollSource::Local);
    bench.core.leave(bench.now, poller);
    assert_eq!(reserve(&mut bench), None);
}

#[test]
fn a_started_task_waits_for_a_poll_of_the_same_worker() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    assert_eq!(poll_gets(&mut bench, "another"), None);
    assert_eq!(poll_gets(&mut bench, "w"), Some(expected.id));
    assert_eq!(poll_gets(&mut bench, "w"), None);
    bench.pass(1000);
    assert!(returned_tasks(&mut bench).is_empty());
}

#[test]
fn a_poll_that_arrives_before_the_entry_is_applied_gets_the_task() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    bench.park("another", PollSource::Local);
    let poller = bench.park("w", PollSource::Local);
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is taken");
    assert_eq!(bench.served(), [(poller, format!("started {}", expected.id))]);
}

/// The poll was reserved for a proposal that created no task, while another proposal reserved the worker's next poll.
#[test]
fn a_released_poll_gets_the_task_held_for_its_worker() {
    let mut bench = busy(20);
    let poller = bench.park("w", PollSource::Local);
    let reserved = reserve(&mut bench).expect("one waits");
    let expected = reserve(&mut bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    bench.core.take_outputs();
    bench.core.release(bench.now, reserved.id);
    let delivery = Delivery::Started(Box::new(started(expected.id)));
    assert_eq!(bench.core.take_outputs(), [Output::Serve { poller, delivery }]);
}

#[test]
fn a_task_whose_poll_does_not_come_goes_back_and_no_poll_is_expected_for_a_while() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    bench.pass(1999);
    assert!(returned_tasks(&mut bench).is_empty());
    bench.pass(1);
    assert_eq!(returned_tasks(&mut bench), [expected.id]);
    polls_are_served(&mut bench, 20, 0);
    assert_eq!(reserve(&mut bench), None);
    bench.pass(1000);
    polls_are_served(&mut bench, 20, 0);
    assert!(reserve(&mut bench).is_some());
}

#[test]
fn a_workflow_task_outlasts_a_pause_of_its_worker() {
    let mut bench = busy(20);
    let [first, second] = [(); 2].map(|()| reserve(&mut bench).expect("a poll is expected").id);
    for id in [first, second] {
        let mut started = started(id);
        started.answer.workflow_task = Some(Box::default());
        bench.core.fulfil(bench.now, started).expect("it is held");
    }
    bench.pass(1999);
    assert_eq!(poll_gets(&mut bench, "w"), Some(first));
    assert!(returned_tasks(&mut bench).is_empty());
    bench.pass(1);
    assert_eq!(returned_tasks(&mut bench), [second]);
}

#[test]
fn simultaneous_missed_polls_count_as_one_miss() {
    let mut bench = busy(20);
    for _ in 0..5 {
        let expected = reserve(&mut bench).expect("a poll is expected");
        bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
        bench.pass(1);
    }
    for _ in 0..3_000 {
        bench.pass(1);
    }
    assert_eq!(returned_tasks(&mut bench).len(), 5);
    polls_are_served(&mut bench, 20, 0);
    assert!(reserve(&mut bench).is_some(), "the pause was a second");
}

/// Lets an expected poll fail to arrive, and returns the length of the resulting backoff in milliseconds.
fn pause_after_a_loss(bench: &mut Bench) -> i64 {
    polls_are_served(bench, 20, 0);
    let expected = reserve(bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    bench.pass(2000);
    assert_eq!(returned_tasks(bench), [expected.id]);
    let begun = bench.now;
    loop {
        polls_are_served(bench, 20, 0);
        if let Some(expected) = reserve(bench) {
            bench.core.release(bench.now, expected.id);
            return (bench.now - begun) * 1000 / span::SECOND;
        }
    }
}

#[test]
fn the_pause_doubles_unless_most_polls_come() {
    let mut bench = busy(20);
    assert_eq!([(); 3].map(|()| pause_after_a_loss(&mut bench)), [1000, 2000, 4000]);
    for _ in 0..200 {
        polls_are_served(&mut bench, 20, 0);
        let expected = reserve(&mut bench).expect("a poll is expected");
        bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
        assert_eq!(poll_gets(&mut bench, "w"), Some(expected.id));
    }
    assert_eq!(pause_after_a_loss(&mut bench), 1000);
}

/// When a worker shuts down, older SDKs send only its sticky queue's name, not its instance key.
#[test]
fn no_poll_is_expected_on_a_sticky_queue_that_is_shut_down() {
    let mut bench = Bench::of_workflow_tasks();
    bench.queue = super::support::sticky_queue("sticky");
    polls_are_served(&mut bench, 20, 0);
    let key = bench.queue.clone();
    let expected = bench.reserve(&key).expect("a poll is expected");
    bench.core.shut_down(bench.now, "ns", "sticky", "");
    assert!(bench.core.fulfil(bench.now, started(expected.id)).is_err());
    assert_eq!(bench.reserve(&key), None);
}

#[test]
fn tasks_started_for_a_worker_go_back_at_once_when_it_stops() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    let late = reserve(&mut bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    bench.core.shut_down(bench.now, "ns", "sticky", "another-key");
    assert!(returned_tasks(&mut bench).is_empty());
    bench.core.shut_down(bench.now, "ns", "sticky", "w-key");
    assert_eq!(returned_tasks(&mut bench), [expected.id]);
    assert!(bench.core.fulfil(bench.now, started(late.id)).is_err(), "nobody will come for it");
    assert_eq!(reserve(&mut bench), None);
}

#[test]
fn tasks_started_for_expected_polls_go_back_at_once_when_the_node_stops() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    let late = reserve(&mut bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    bench.core.drain(bench.now);
    assert_eq!(returned_tasks(&mut bench), [expected.id]);
    assert!(bench.core.fulfil(bench.now, started(late.id)).is_err(), "nobody will come for it");
    assert_eq!(reserve(&mut bench), None);
}

#[test]
fn polls_are_expected_only_for_workflow_tasks_at_a_home_without_a_backlog() {
    let mut bench = Bench::new(Limits::default());
    polls_are_served(&mut bench, 20, 0);
    assert_eq!(reserve(&mut bench), None, "an activity");
    let mut bench = busy(20);
    bench.offer("waits");
    assert_eq!(reserve(&mut bench), None, "the new task would overtake it");
    let mut bench = busy(20);
    assert_eq!(bench.core.reserve(bench.now, &bench.queue, QueueHome::Elsewhere), None);
}

#[test]
fn a_task_whose_commit_is_late_waits_for_its_workers_next_poll() {
    let mut bench = Bench::of_workflow_tasks();
    bench.park("w", PollSource::Local);
    let late = reserve(&mut bench).expect("a poll is parked").id;
    bench.core.end_reserved_poll(bench.now, late);
    assert!(bench.core.fulfil(bench.now, started(late)).is_ok());
    assert_eq!(returned_tasks(&mut bench), [0; 0]);
    assert_eq!(poll_gets(&mut bench, "w"), Some(late));
}
