//! Tests backlog tasks that start in the log entry that completes another workflow task.

use statemachine::op;

use super::support::{Bench, sticky_queue, task};
use crate::messages::{Offered, PollSource, Polled, QueueHome, Reason};
use crate::types::{Reservation, Started, Task, span};

/// Returns a queue whose workers got ten tasks each within the last tenth of a second.
fn busy(workers: &[&str]) -> Bench {
    let mut bench = Bench::of_workflow_tasks();
    for worker in workers {
        for number in 0..10 {
            let poller = bench.park(worker, PollSource::Local);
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
    bench.core.reserve_for_waiting(bench.now, &sticky_queue("q"), may_start)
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
    let Polled::Started(got) = bench.try_poll("w", PollSource::Local, None) else { panic!("nothing was held") };
    assert_eq!((got.answer.id, got.backlog), (reserved.id, 1));
    assert_eq!(bench.poll("w").as_deref(), Some("b"));
    assert_eq!(reserve(&mut bench), None, "nothing waits");
}

/// Returns whether a proposal starts a task that has waited `own` ms, while `count` tasks of other shards have waited `others` ms.
fn overtakes(own: i64, count: usize, others: i64) -> bool {
    let mut bench = busy(&["w"]);
    let mut offer = |run_id: &str, waited: i64| {
        let task = task(&sticky_queue("q"), run_id, 3, bench.now - waited * span::SECOND / 1000);
        bench.core.offer(bench.now, task, Reason::Returned, QueueHome::Here);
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
fn priority_and_fairness_decide_which_task_may_be_started() {
    for (priority, key) in [(1, ""), (3, "other")] {
        let mut bench = busy(&["w"]);
        bench.offer_task(task(&bench.queue, "first", priority, bench.now - 1).with_fairness(key.into(), 1.0));
        bench.offer("second");
        assert_eq!(reserve_one_of(&mut bench, &|task| task.task.run_id == "second"), None);
        assert_eq!(reserve(&mut bench).as_ref().map(run_of), Some("first"));
    }
}

#[test]
fn a_task_whose_proposal_failed_waits_again() {
    let mut bench = busy(&["w"]);
    bench.offer("a");
    let reserved = reserve(&mut bench).expect("a poll is expected");
    let task = bench.core.give_up(bench.now, reserved.id).expect("it has not started");
    assert_eq!(task.task.run_id, "a");
    assert_eq!(bench.give_back("a"), Offered::Kept);
    assert_eq!(bench.poll("w").as_deref(), Some("a"));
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
