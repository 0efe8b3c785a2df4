//! Tasks that wait: started along with the answers of a worker, and prefetched by nodes that are not the queue's home.

use statemachine::op;

use super::support::{queue, task, Bench};
use crate::matching::messages::{Delivery, Offered, Origin, Output, Polled, PollerId, QueueHome};
use crate::matching::types::{span, Limits, Reservation, Started, Task};

/// Returns a queue whose workers got ten tasks each within the last tenth of a second.
fn busy(workers: &[&str]) -> Bench {
    let mut bench = Bench::new(Limits::default());
    for worker in workers {
        for number in 0..10 {
            let poller = bench.park(worker, Origin::Local);
            assert_eq!(bench.offer(&format!("{worker}-{number}")), Offered::Taken);
            assert_eq!(bench.served()[0].0, poller);
        }
    }
    bench.pass(100);
    bench
}

fn reserve(bench: &mut Bench) -> Option<Reservation> {
    reserve_one_of(bench, &|_| true)
}

fn reserve_one_of(bench: &mut Bench, may_start: &dyn Fn(&Task) -> bool) -> Option<Reservation> {
    bench.core.reserve_for_waiting(bench.now, &queue("q"), may_start)
}

/// Returns the run of the waiting task that a reservation is for.
fn run_of(reservation: &Reservation) -> &str {
    reservation.task.as_ref().map_or("none", |task| &task.run_id)
}

fn started(reservation: &Reservation) -> Started {
    let answer = op::ReservationAnswer { id: reservation.id, ..Default::default() };
    Started::new(1, answer, Default::default())
}

#[test]
fn the_oldest_task_is_started_for_the_next_poll_of_the_worker_that_answers() {
    let mut bench = busy(&["w"]);
    bench.offer("a");
    bench.offer("b");
    let reserved = reserve(&mut bench).expect("a task waits, and a poll is expected");
    assert_eq!(run_of(&reserved), "a");
    bench.core.fulfil(bench.now, started(&reserved)).expect("it is held");
    let Polled::Started(got) = bench.try_poll("w", Origin::Local, None) else { panic!("nothing was held") };
    assert_eq!((got.answer.id, got.backlog), (reserved.id, 1));
    assert_eq!(bench.poll("w").as_deref(), Some("b"));
    assert_eq!(reserve(&mut bench), None, "nothing waits");
}

/// Returns whether a proposal starts a task that has waited `own` ms, while `count` tasks of other shards have waited `others` ms.
fn overtakes(own: i64, count: usize, others: i64) -> bool {
    let mut bench = busy(&["w"]);
    let mut offer = |run_id: &str, waited: i64| {
        bench.offer_task(task(&queue("q"), run_id, 3, bench.now - waited * span::SECOND / 1000));
    };
    (0..count).for_each(|number| offer(&number.to_string(), others));
    offer("own", own);
    reserve_one_of(&mut bench, &|task| task.task.run_id == "own").is_some()
}

#[test]
fn the_longer_tasks_wait_the_further_one_may_overtake() {
    for (oldest, youngest) in [(60, 10), (100, 50), (400, 200), (1000, 500), (60_000, 59_500)] {
        assert!(overtakes(youngest, 1, oldest), "{youngest} and {oldest} ms");
        assert!(!overtakes(youngest - 1, 1, oldest), "{youngest} and {oldest} ms");
    }
}

#[test]
fn a_task_overtakes_a_limited_number_of_others() {
    assert!(overtakes(10, 255, 20));
    assert!(!overtakes(10, 256, 20));
}

#[test]
fn a_more_urgent_task_is_left_to_the_next_poll() {
    let mut bench = busy(&["w"]);
    bench.offer("a");
    bench.offer_task(task(&queue("q"), "urgent", 1, bench.now));
    assert_eq!(reserve(&mut bench), None);
}

/// Returns a queue in which the task "a" is being started for a worker, one of its polls waits, and so does the task "b".
fn with_a_poll_and_a_start() -> (Bench, Reservation, PollerId) {
    let mut bench = busy(&["w"]);
    bench.offer("a");
    bench.offer("b");
    let reserved = reserve(&mut bench).expect("a poll is expected");
    let poller = bench.park("w", Origin::Local);
    (bench, reserved, poller)
}

#[test]
fn a_poll_waits_for_the_task_that_is_being_started_for_it() {
    let (mut bench, reserved, poller) = with_a_poll_and_a_start();
    assert_eq!(bench.poll("another").as_deref(), Some("b"), "nothing is being started for this one");
    bench.core.fulfil(bench.now, started(&reserved)).expect("a poll waits for it");
    assert_eq!(bench.served(), [(poller, format!("started {}", reserved.id))]);
}

#[test]
fn a_poll_does_not_wait_long_for_a_proposal() {
    let (mut bench, _, poller) = with_a_poll_and_a_start();
    bench.pass(99);
    assert_eq!(bench.served(), []);
    bench.pass(1);
    assert_eq!(bench.served(), [(poller, "b".to_owned())]);
}

#[test]
fn a_poll_stays_away_from_the_home_while_a_prefetched_task_is_started_for_it() {
    let mut bench = busy(&["w"]);
    let tasks = ["a", "b"].map(|run| prefetched(&bench, run)).to_vec();
    bench.core.keep_prefetched(bench.now, &queue("q"), tasks);
    reserve(&mut bench).expect("a poll is expected");
    let poller = bench.park("w", Origin::Local);
    assert!(bench.core.awaits_proposal(bench.now, poller));
    assert_eq!(bench.poll("another").as_deref(), Some("b"));
    assert!(!bench.core.awaits_proposal(bench.now, poller), "older tasks may wait at the home");
}

#[test]
fn a_poll_takes_an_urgent_task_at_once() {
    let mut bench = busy(&["w"]);
    bench.offer("a");
    reserve(&mut bench).expect("a poll is expected");
    bench.offer_task(task(&queue("q"), "urgent", 1, bench.now));
    assert_eq!(bench.poll("w").as_deref(), Some("urgent"));
}

#[test]
fn a_task_whose_proposal_failed_waits_again() {
    let (mut bench, reserved, poller) = with_a_poll_and_a_start();
    let task = bench.core.give_up(bench.now, reserved.id).expect("it was not started");
    assert_eq!(task.task.run_id, "a");
    assert_eq!(bench.served(), [(poller, "b".to_owned())], "the poll is free again");
}

#[test]
fn polls_of_all_busy_workers_are_reserved() {
    let mut bench = busy(&["v", "w"]);
    let mut workers: Vec<String> = std::iter::from_fn(|| {
        bench.offer(&bench.now.to_string());
        bench.pass(1);
        reserve(&mut bench).map(|reserved| reserved.poller.identity)
    })
    .take(20)
    .collect();
    workers.sort();
    assert_eq!(workers, [["v"; 10], ["w"; 10]].concat());
}

fn prefetched(bench: &Bench, run_id: &str) -> Task {
    task(&queue("q"), run_id, 3, bench.now - span::SECOND)
}

#[test]
fn a_node_prefetches_before_its_tasks_run_out() {
    let mut bench = busy(&["w"]);
    let wanted = |bench: &mut Bench| bench.core.begin_prefetch(bench.now, &queue("q"));
    assert_eq!(wanted(&mut bench), None, "nothing is known to wait at the home");
    let poller = bench.park("w", Origin::Local);
    bench.core.deliver(bench.now, poller, prefetched(&bench, "old")).expect("the poll waits");
    assert_eq!(wanted(&mut bench), Some(10));
    bench.pass(20);
    assert_eq!(wanted(&mut bench), None, "the request has no answer yet");
    let tasks = ["a", "b", "c", "d", "e"].map(|run| prefetched(&bench, run)).to_vec();
    bench.core.keep_prefetched(bench.now, &queue("q"), tasks);
    bench.pass(20);
    assert_eq!(wanted(&mut bench), None, "half is left");
    assert_eq!(bench.poll("w").as_deref(), Some("a"));
    assert_eq!(wanted(&mut bench), Some(6));
}

/// These tasks come from the home, so no poll has to go there to look for older ones.
#[test]
fn no_poll_has_to_stay_free_of_prefetched_tasks() {
    let mut bench = busy(&["w"]);
    for round in 0..100 {
        let tasks = vec![task(&queue("q"), &round.to_string(), 3, bench.now - span::SECOND / 20)];
        bench.core.keep_prefetched(bench.now, &queue("q"), tasks);
        let reserved = reserve(&mut bench).expect("a poll is expected");
        bench.core.fulfil(bench.now, started(&reserved)).expect("it is held");
        assert!(matches!(bench.try_poll("w", Origin::Local, None), Polled::Started(_)));
        bench.pass(10);
    }
    assert_eq!(bench.core.reserve(bench.now, &queue("q"), QueueHome::Elsewhere), None, "a new task leaves it free");
    assert!(bench.reserve(&queue("q")).is_some(), "except at the home");
}

#[test]
fn a_home_gives_waiting_tasks_of_the_shards_that_the_node_leads() {
    let mut bench = Bench::new(Limits::default());
    for run in ["a", "b", "c", "d"] {
        bench.offer(run);
    }
    let tasks = bench.core.prefetch(bench.now, &queue("q"), 2, &|task| task.task.run_id != "a");
    assert_eq!(tasks.iter().map(|task| task.task.run_id.as_str()).collect::<Vec<_>>(), ["b", "c"]);
    assert_eq!(bench.poll("w").as_deref(), Some("a"));
    assert_eq!(bench.poll("w").as_deref(), Some("d"));
    assert_eq!(bench.poll("w"), None);
}

#[test]
fn a_home_keeps_tasks_whose_turn_is_far_off() {
    let mut bench = Bench::new(Limits::default());
    for run in ["a", "b", "c", "d"] {
        bench.offer(run);
        bench.pass(100);
    }
    let tasks = bench.core.prefetch(bench.now, &queue("q"), 10, &|task| task.task.run_id != "a");
    assert_eq!(tasks.iter().map(|task| task.task.run_id.as_str()).collect::<Vec<_>>(), ["b", "c"]);
}

#[test]
fn prefetched_tasks_return_to_the_home_if_no_poll_comes() {
    let mut bench = busy(&["w"]);
    let tasks = ["a", "b"].map(|run| prefetched(&bench, run)).to_vec();
    bench.core.keep_prefetched(bench.now, &queue("q"), tasks);
    bench.core.tick(bench.now, &|_| false);
    assert_eq!(bench.poll("w").as_deref(), Some("a"));
    bench.pass(99);
    assert!(bench.core.take_outputs().is_empty());
    bench.pass(1);
    let outputs = bench.core.take_outputs();
    assert!(matches!(&outputs[..], [Output::Offer(task)] if task.task.run_id == "b"), "{outputs:?}");
}

#[test]
fn a_waiting_poll_gets_a_prefetched_task() {
    let mut bench = Bench::new(Limits::default());
    let poller = bench.park("w", Origin::Local);
    let task = prefetched(&bench, "a");
    bench.core.keep_prefetched(bench.now, &queue("q"), vec![task.clone()]);
    let delivery = Delivery::Task(Box::new(task));
    assert_eq!(bench.core.take_outputs(), [Output::Serve { poller, delivery }]);
}
