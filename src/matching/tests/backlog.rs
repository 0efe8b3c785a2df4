//! Tests dispatch order and read costs for backlogs that do not fit in the home's memory.

use std::collections::BTreeMap;

use proto::temporal::api::taskqueue::v1::TaskQueueConfig;

use super::support::{Bench, pages_of, poll, queue, sticky_queue, task};
use crate::messages::{Delivery, Offered, Output, Poll, PollSource, Polled, QueueHome, Reason};
use crate::types::{Exhausted, Limits, Task, span};

const ROOM: usize = 8;

fn small() -> Bench {
    Bench::new(Limits { buffered_per_queue: ROOM, ..Limits::default() })
}

/// Adds a task whose run id is made of its fairness key and ready time.
fn add(bench: &mut Bench, priority: i32, key: &str, weight: f32) -> String {
    bench.now += 1;
    let run = format!("{key} {}", bench.now);
    bench.offer_task(task(&bench.queue, &run, priority, bench.now).with_fairness(key.into(), weight));
    run
}

fn take(bench: &mut Bench) -> String {
    bench.poll("w").expect("a task waits")
}

/// Dispatches `count` tasks, and counts them by fairness key.
fn take_by_key(bench: &mut Bench, count: usize) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for _ in 0..count {
        *counts.entry(take(bench).split(' ').next().unwrap_or_default().to_owned()).or_default() += 1;
        assert!(bench.loaded() <= 4 * ROOM);
    }
    counts
}

#[test]
fn new_tasks_do_not_overtake_older_or_more_urgent_unloaded_tasks() {
    for (old, new) in [(3, 3), (1, 5)] {
        let mut bench = small();
        let waiting: Vec<String> = (0..100).map(|_| add(&mut bench, old, "", 1.0)).collect();
        for run in waiting {
            add(&mut bench, new, "", 1.0);
            add(&mut bench, new, "", 1.0);
            assert_eq!(take(&mut bench), run);
        }
    }
}

#[test]
fn an_urgent_task_or_a_new_key_does_not_wait_for_a_backlog() {
    let mut bench = small();
    (0..100).for_each(|_| drop(add(&mut bench, 3, "large", 1.0)));
    take(&mut bench);
    let (small, urgent) = (add(&mut bench, 3, "small", 1.0), add(&mut bench, 1, "", 1.0));
    assert_eq!(take(&mut bench), urgent);
    assert!([take(&mut bench), take(&mut bench)].contains(&small));
}

#[test]
fn keys_keep_their_shares_throughout_a_backlog() {
    let mut bench = small();
    for (key, weight) in [("light", 1.0), ("heavy", 9.0)] {
        (0..200).for_each(|_| drop(add(&mut bench, 3, key, weight)));
    }
    for _ in 0..20 {
        assert_eq!(take_by_key(&mut bench, 10), [("heavy".into(), 9), ("light".into(), 1)].into());
    }
}

#[test]
fn each_of_many_keys_has_a_turn_before_any_has_two_and_each_task_is_read_once() {
    let mut bench = small();
    for key in 0..100 {
        (0..3).for_each(|_| drop(add(&mut bench, 3, &key.to_string(), 1.0)));
    }
    for _ in 0..3 {
        assert_eq!(take_by_key(&mut bench, 100).len(), 100);
    }
    assert!(bench.pulled <= 300, "{}", bench.pulled);
}

#[test]
fn a_changed_weight_holds_for_the_backlog_at_once() {
    let mut bench = small();
    for (key, weight) in [("a", 0.001), ("b", 1.0)] {
        (0..100).for_each(|_| drop(add(&mut bench, 3, key, weight)));
    }
    assert_eq!(take_by_key(&mut bench, 10), [("b".into(), 10)].into());
    let config = TaskQueueConfig { fairness_weight_overrides: [("a".into(), 9.0)].into(), ..Default::default() };
    bench.configure(config);
    assert_eq!(take_by_key(&mut bench, 20), [("a".into(), 18), ("b".into(), 2)].into());
}

#[test]
fn dispatching_a_deleted_task_reloads_the_backlog() {
    let mut bench = Bench::new(Limits::default());
    let runs: Vec<String> = (0..200).map(|_| add(&mut bench, 3, "", 1.0)).collect();
    let Polled::Task(gone) = bench.try_poll("w", PollSource::Local, None) else { panic!("tasks wait") };
    bench.table.drain(..198);
    bench.core.refund(bench.now, &gone);
    assert_eq!(take(&mut bench), runs[199]);
}

#[test]
fn a_home_that_keeps_moving_does_not_keep_serving_the_same_keys() {
    let mut bench = small();
    for key in 0..10 {
        (0..30).for_each(|_| drop(add(&mut bench, 3, &key.to_string(), 1.0)));
    }
    let mut served = BTreeMap::new();
    for _ in 0..30 {
        bench.core.tick(bench.now, &|_| false);
        served.extend(take_by_key(&mut bench, 5));
    }
    assert_eq!(served.len(), 10);
}

#[test]
fn keys_keep_their_turns_while_nobody_polls() {
    let mut bench = small();
    for key in 0..10 {
        (0..3).for_each(|_| drop(add(&mut bench, 3, &key.to_string(), 1.0)));
    }
    let mut served = take_by_key(&mut bench, 5);
    bench.pass(24_000);
    bench.core.tick(bench.now, &|_| true);
    served.extend(take_by_key(&mut bench, 5));
    assert_eq!(served.len(), 10);
}

#[test]
fn a_stream_of_new_keys_does_not_starve_an_old_key() {
    let mut bench = small();
    (0..10).for_each(|_| drop(add(&mut bench, 3, "old", 1.0)));
    let mut old = 0;
    for key in 0..100 {
        add(&mut bench, 3, &key.to_string(), 1.0);
        old += take_by_key(&mut bench, 1).get("old").unwrap_or(&0);
    }
    assert_eq!(old, 10);
}

#[test]
fn a_new_home_dispatches_nothing_before_it_knows_the_backlog() {
    let mut bench = small();
    bench.table.push(task(&bench.queue, "old", 3, 0));
    let Ok(Polled::Parked(poller)) = bench.core.poll(bench.now, poll(&bench.queue, "w")) else { panic!("it waits") };
    assert_eq!(bench.reserve(&queue("q")), None);
    bench.offer("new");
    assert_eq!(bench.served(), [(poller, "old".to_owned())]);
}

#[test]
fn a_task_that_arrives_during_a_pull_is_not_forgotten() {
    let mut bench = Bench::new(Limits { buffered_per_queue: 1, ..Limits::default() });
    bench.dispatched_at_once();
    ["a", "b"].into_iter().for_each(|run| drop(bench.offer(run)));
    assert!(matches!(bench.core.poll(bench.now, poll(&bench.queue, "w")), Ok(Polled::Task(_))));
    let Some(Output::Pull { queue, pages }) = bench.core.outputs.pop() else { panic!("nothing is pulled") };
    let answer = pages_of(bench.table.iter(), &queue, &pages);
    ["c", "d"].into_iter().for_each(|run| drop(bench.offer(run)));
    bench.core.pulled(bench.now, &queue, &pages, answer);
    assert_eq!([(); 3].map(|()| take(&mut bench)), ["b", "c", "d"]);
}

#[test]
fn offering_an_old_task_pulls_the_rest_of_its_lane() {
    let mut bench = small();
    assert_eq!(bench.dispatched_at_once(), 0);
    bench.table.extend((1..20).map(|time| task(&queue("q"), &time.to_string(), 3, time)));
    bench.offer_task(task(&queue("q"), "first", 3, 0));
    assert_eq!(bench.dispatched_at_once(), 20);
}

#[test]
fn a_node_sends_new_tasks_to_a_home_that_has_a_backlog() {
    let mut bench = small();
    let mut park = || match bench.core.poll(bench.now, Poll { home: QueueHome::Elsewhere, ..poll(&queue("q"), "w") }) {
        Ok(Polled::Parked(id)) => id,
        other => panic!("{other:?}"),
    };
    let pollers = [park(), park(), park()];
    for (poller, backlog) in pollers.into_iter().zip([1, 0]) {
        let now = bench.now;
        bench.core.deliver(now, poller, Task { backlog, ..task(&queue("q"), "old", 3, 0) }).expect("it waits");
        let offered = bench.core.offer(now, task(&queue("q"), "new", 3, now), Reason::Ready, QueueHome::Elsewhere);
        assert_eq!(offered == Offered::Taken, backlog == 0);
    }
    assert!(
        bench.core.outputs.iter().all(|output| matches!(output, Output::Serve { delivery: Delivery::Task(_), .. }))
    );
}

#[test]
fn tasks_that_nobody_polls_for_leave_memory_and_are_found_again() {
    let mut bench = small();
    let runs = [(); 3].map(|()| add(&mut bench, 3, "", 1.0));
    bench.pass(21_000);
    bench.core.tick(bench.now, &|_| true);
    assert_eq!(bench.loaded(), 0);
    bench.table.remove(0);
    assert_eq!(take(&mut bench), runs[1], "the first one no longer exists");
    bench.now += span::IDLE_QUEUE;
    bench.core.tick(bench.now, &|_| true);
    assert!(bench.core.queues.is_empty());
    assert_eq!(take(&mut bench), runs[2]);
}

#[test]
fn unpolled_queues_are_evicted_for_a_polled_queue() {
    let mut bench = Bench::new(Limits { queues_per_namespace: 2, ..Limits::default() });
    bench.park("w", PollSource::Local);
    bench.offer_task(task(&queue("abandoned"), "a", 3, bench.now));
    assert!(bench.core.poll(bench.now, poll(&queue("new"), "w")).is_ok());
    bench.pass(1000);
    assert_eq!(bench.core.poll(bench.now, poll(&queue("third"), "w")), Err(Exhausted::NamespaceQueues));
}

#[test]
fn keys_take_turns_even_beyond_the_lane_limit() {
    let mut bench = Bench::new(Limits { buffered: 10, buffered_per_queue: 2, ..Limits::default() });
    for key in 0..60 {
        (0..5).for_each(|_| drop(add(&mut bench, 3, &key.to_string(), 1.0)));
    }
    bench.pass(1000);
    let mut served = BTreeMap::new();
    for key in (0..60).cycle().take(180) {
        // Imitates the leaders' periodic scans, which offer each fairness key's first task in turn.
        let first = bench.table.iter().find(|task| task.fairness_key == key.to_string()).cloned();
        first.map(|task| bench.core.offer(bench.now, task, Reason::Ready, QueueHome::Here));
        served.extend(take_by_key(&mut bench, 1));
        assert!(bench.core.queues[&bench.queue].backlog.lanes().len() <= 20);
    }
    assert!(served.len() >= 50, "{served:?}");
}

#[test]
fn a_sticky_poll_looks_for_more_urgent_tasks_once_a_second_and_after_each_find() {
    let (mut bench, sticky) = (Bench::of_workflow_tasks(), sticky_queue("sticky"));
    bench.core.poll(bench.now, poll(&sticky, "w")).expect("within the limits");
    let look_after = |bench: &mut Bench, priority| {
        bench.core.sticky_served(&sticky, priority);
        bench.core.begin_look(bench.now, &sticky)
    };
    assert_eq!([1, 5, 5].map(|priority| look_after(&mut bench, priority)), [None, Some(5), None]);
    bench.pass(1000);
    assert_eq!(look_after(&mut bench, 3), Some(3));
    bench.core.look_again(bench.now, &sticky);
    assert_eq!(bench.core.begin_look(bench.now, &sticky), None, "the sticky queue has its turn");
    assert_eq!(look_after(&mut bench, 3), Some(3));
}

#[test]
fn eager_activities_overtake_only_tasks_that_have_waited_less_than_a_second() {
    let mut bench = Bench::new(Limits::default());
    let allows = |bench: &Bench| bench.core.allows_eager(bench.now, &bench.queue);
    bench.offer("a");
    bench.pass(999);
    assert!(allows(&bench));
    bench.pass(1);
    assert!(!allows(&bench));
    assert_eq!(bench.dispatched_at_once(), 1);
    assert!(allows(&bench));

    // A node other than the home learns of the backlog from the tasks that the home sends to its pollers.
    for (waited, backlog, allowed) in [(span::SECOND, 1, false), (span::SECOND, 0, true), (0, 1, true)] {
        let poll = Poll { home: QueueHome::Elsewhere, ..poll(&bench.queue, "w") };
        let Ok(Polled::Parked(id)) = bench.core.poll(bench.now, poll) else { panic!("the poll waits") };
        let task = Task { backlog, ..task(&bench.queue, "b", 3, bench.now - waited) };
        bench.core.deliver(bench.now, id, task).expect("the poll takes it");
        assert_eq!(allows(&bench), allowed, "{waited} {backlog}");
    }
}
