//! Tasks started for expected polls.

use statemachine::op;

use super::support::{queue, Bench};
use crate::matching::messages::{Delivery, Offered, Origin, Output, Polled, QueueHome};
use crate::matching::types::{span, Limits, Reservation, Started};

/// Returns a queue whose worker got this many tasks within the last tenth of a second, each at once, and is not polling
/// now.
fn busy(polls: usize) -> Bench {
    let mut bench = Bench::new(Limits::default());
    polls_are_served(&mut bench, polls, 0);
    bench
}

/// Serves this many polls of the worker, each after `wait` milliseconds.
fn polls_are_served(bench: &mut Bench, polls: usize, wait: i64) {
    for _ in 0..polls {
        bench.park("w", Origin::Local);
    }
    bench.pass(wait);
    for number in 0..polls {
        assert_eq!(bench.offer(&format!("{}-{number}", bench.now)), Offered::Taken);
    }
    bench.core.take_outputs();
    bench.pass(100);
}

fn reserve(bench: &mut Bench) -> Option<Reservation> {
    bench.core.reserve(bench.now, &queue("q"), QueueHome::Elsewhere)
}

fn started(id: u64) -> Started {
    let answer = op::ReservationAnswer { id, ..Default::default() };
    Started::new(1, answer, Default::default())
}

fn returned_tasks(bench: &mut Bench) -> Vec<u64> {
    let outputs = bench.core.take_outputs().into_iter();
    let ids = outputs.filter_map(|output| match output {
        Output::ReturnTask(started) => Some(started.answer.id),
        Output::Serve { .. } | Output::Pull { .. } | Output::Offer(_) => None,
    });
    ids.collect()
}

fn poll_gets(bench: &mut Bench, identity: &str) -> Option<u64> {
    match bench.try_poll(identity, Origin::Local, None) {
        Polled::Started(started) => Some(started.answer.id),
        Polled::Task(_) | Polled::Parked(_) | Polled::ShutDown => None,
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

/// Otherwise tasks that wait at the home would never be found.
#[test]
fn a_poll_is_free_now_and_then() {
    let mut bench = busy(20);
    let mut kept = 0;
    bench.park("w", Origin::Local);
    assert_eq!(bench.offer("first"), Offered::Taken);
    while let Some(expected) = reserve(&mut bench) {
        bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
        assert_eq!(poll_gets(&mut bench, "w"), Some(expected.id));
        bench.pass(2);
        kept += 1;
    }
    assert_eq!(kept, 101, "for a fifth of a second");
    bench.park("w", Origin::Local);
    assert_eq!(bench.offer("second"), Offered::Taken);
    assert!(reserve(&mut bench).is_some());
}

/// The home sees its waiting tasks. A pause would only make new ones wait too.
#[test]
fn no_poll_has_to_stay_free_at_the_home() {
    let mut bench = busy(20);
    for _ in 0..500 {
        let expected = bench.reserve(&queue("q")).expect("a poll is expected");
        bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
        assert_eq!(poll_gets(&mut bench, "w"), Some(expected.id));
        bench.pass(2);
    }
}

/// In a queue with a backlog no poll ever waits, so a poll that takes a buffered task counts as free.
#[test]
fn a_poll_that_takes_a_task_that_waited_was_free() {
    let mut bench = busy(20);
    for round in 0..10 {
        assert_eq!(bench.offer(&round.to_string()), Offered::Kept);
        assert_eq!(bench.poll("w"), Some(round.to_string()));
        for _ in 0..20 {
            let expected = reserve(&mut bench).expect("it is fast");
            bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
            assert_eq!(poll_gets(&mut bench, "w"), Some(expected.id));
            bench.pass(2);
        }
    }
}

#[test]
fn no_poll_is_expected_of_a_slow_or_silent_worker() {
    let mut bench = busy(3);
    assert_eq!(reserve(&mut bench), None);
    let mut bench = busy(20);
    bench.pass(100);
    assert_eq!(reserve(&mut bench), None);
}

/// Such polls are also registered at other nodes, and the next one may arrive there.
#[test]
fn no_poll_is_expected_of_a_worker_whose_polls_have_to_wait() {
    let mut bench = Bench::new(Limits::default());
    polls_are_served(&mut bench, 20, 6);
    assert_eq!(reserve(&mut bench), None);
    polls_are_served(&mut bench, 20, 5);
    assert!(reserve(&mut bench).is_some());
}

#[test]
fn polls_that_go_along_with_proposals_count_too() {
    let mut bench = Bench::new(Limits::default());
    for _ in 0..8 {
        bench.park("w", Origin::Local);
        let reserved = reserve(&mut bench).expect("one waits");
        bench.core.fulfil(bench.now, started(reserved.id)).expect("it waits for it");
    }
    bench.pass(100);
    assert!(reserve(&mut bench).is_some());
}

#[test]
fn no_poll_is_expected_of_a_worker_that_cancels_polls() {
    let mut bench = busy(20);
    let poller = bench.park("w", Origin::Local);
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
fn a_poll_that_came_before_the_entry_was_applied_gets_it() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    bench.park("another", Origin::Local);
    let poller = bench.park("w", Origin::Local);
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is taken");
    assert_eq!(bench.served(), [(poller, format!("started {}", expected.id))]);
}

/// The poll was reserved for a proposal that created no task, while another proposal reserved the worker's next poll.
#[test]
fn a_poll_that_waits_again_gets_the_task_started_for_the_next_one() {
    let mut bench = busy(20);
    let poller = bench.park("w", Origin::Local);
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
    bench.pass(249);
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
fn polls_that_fail_to_come_together_count_as_one_failure() {
    let mut bench = busy(20);
    for _ in 0..5 {
        let expected = reserve(&mut bench).expect("a poll is expected");
        bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
        bench.pass(1);
    }
    for _ in 0..1_250 {
        bench.pass(1);
    }
    assert_eq!(returned_tasks(&mut bench).len(), 5);
    polls_are_served(&mut bench, 20, 0);
    assert!(reserve(&mut bench).is_some(), "the pause was a second");
}

/// Loses an expected poll, and returns for how many milliseconds no other is expected.
fn pause_after_a_loss(bench: &mut Bench) -> i64 {
    polls_are_served(bench, 20, 0);
    let expected = reserve(bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    bench.pass(250);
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

#[test]
fn a_more_urgent_task_has_its_turn_first() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    bench.pass(1);
    let urgent = super::support::task(&queue("q"), "urgent", 1, bench.now);
    assert_eq!(bench.offer_task(urgent), Offered::Kept);
    assert_eq!(reserve(&mut bench), None, "the next poll is for that one");
    assert_eq!(bench.poll("w").as_deref(), Some("urgent"));
    assert_eq!(poll_gets(&mut bench, "w"), Some(expected.id));
}

/// Older SDKs send only the name of the sticky queue.
#[test]
fn no_poll_is_expected_on_a_sticky_queue_that_is_shut_down() {
    let mut bench = Bench::new(Limits::default());
    bench.queue = super::support::sticky_queue("sticky");
    polls_are_served(&mut bench, 20, 0);
    let key = bench.queue.clone();
    let expected = bench.reserve(&key).expect("a poll is expected");
    bench.core.shut_down(bench.now, "ns", "sticky", "");
    assert!(bench.core.fulfil(bench.now, started(expected.id)).is_err());
    assert_eq!(bench.reserve(&key), None);
}

#[test]
fn tasks_that_wait_longer_have_their_turn_first_and_count() {
    let mut bench = busy(20);
    let expected = reserve(&mut bench).expect("a poll is expected");
    assert_eq!(bench.offer("a"), Offered::Kept);
    bench.pass(1);
    bench.core.fulfil(bench.now, started(expected.id)).expect("it is held");
    assert_eq!(bench.poll("w"), Some("a".to_owned()));
    assert_eq!(poll_gets(&mut bench, "w"), Some(expected.id));
    for number in 0..20 {
        bench.offer(&format!("{number}"));
    }
    assert_eq!(reserve(&mut bench), None, "the polls to come have enough to do");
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
fn a_poll_registers_at_the_home_at_once_while_tasks_wait_there() {
    let mut bench = Bench::new(Limits::default());
    let calm = bench.park("w", Origin::Local);
    bench.core.registered_at_home(bench.now, calm);
    let at_once = |bench: &Bench| bench.core.registers_at_once(bench.now, &queue("q"));
    assert!(!at_once(&bench));
    let mut waited = super::support::task(&queue("q"), "a", 3, bench.now);
    waited.ready_time -= span::SECOND / 50;
    bench.core.deliver(bench.now, calm, waited).expect("it waits");
    assert!(matches!(bench.core.take_outputs()[..], [Output::Serve { delivery: Delivery::Task(_), .. }]));
    bench.park("w", Origin::Local);
    assert!(at_once(&bench));
}

/// One poll of each node is always registered at the home, and it is the last of its node to be used for anything else.
#[test]
fn a_poll_registers_at_the_home_at_once_if_none_of_its_node_did_lately() {
    let mut bench = Bench::new(Limits::default());
    let at_once = |bench: &Bench| bench.core.registers_at_once(bench.now, &queue("q"));
    let probe = bench.park("w", Origin::Local);
    assert!(at_once(&bench));
    bench.core.registered_at_home(bench.now, probe);
    bench.pass(1000);
    assert!(!at_once(&bench), "it is still there");
    let other = bench.park("w", Origin::Local);
    assert_eq!(bench.offer("a"), Offered::Taken);
    assert_eq!(bench.served(), [(other, "a".to_owned())]);
    assert_eq!(bench.offer("b"), Offered::Taken);
    assert_eq!(bench.served(), [(probe, "b".to_owned())]);
    let probe = bench.park("w", Origin::Local);
    assert!(at_once(&bench));
    bench.core.registered_at_home(bench.now, probe);
    bench.core.leave(bench.now, probe);
    bench.pass(9);
    assert!(!at_once(&bench), "one was there a moment ago");
    bench.pass(1);
    assert!(at_once(&bench));
}

#[test]
fn a_poll_that_waits_again_waits_at_its_home_as_before() {
    let mut bench = Bench::new(Limits::default());
    let probe = bench.park("w", Origin::Local);
    bench.core.registered_at_home(bench.now, probe);
    let reserved = reserve(&mut bench).expect("it waits");
    bench.core.release(bench.now, reserved.id);
    let other = bench.park("w", Origin::Local);
    assert_eq!(bench.offer("a"), Offered::Taken);
    assert_eq!(bench.served(), [(other, "a".to_owned())]);
}
