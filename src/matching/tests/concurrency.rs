//! Tests concurrency limits in the matching core, against a model of the shards.

use statemachine::concurrency::{ACTIVITIES, Limit, lane};
use statemachine::state::QueueConfig;

use super::support::{Bench, queue, task};
use crate::messages::{PollSource, Polled, QueueHome, Reason};
use crate::{Count, Counted, Limits, NotCounted, Task};

struct Home {
    bench: Bench,
    workflow_type: &'static str,
    /// The dispatched tasks that have not ended, which have all started unless `starts` is cleared.
    running: Vec<Task>,
    starts: bool,
    epoch: i64,
}

impl Home {
    /// Each task's key is the first letter of its name.
    fn new(workflow_type: &'static str, total: Option<u32>, per_key: Option<u32>, tasks: &str) -> Self {
        let bench =
            if workflow_type == ACTIVITIES { Bench::new(Limits::default()) } else { Bench::of_workflow_tasks() };
        let mut home = Self { bench, workflow_type, running: Vec::new(), starts: true, epoch: 0 };
        home.limit(Some(Limit { total, per_key, ..Default::default() }));
        for name in tasks.split_whitespace() {
            let task = home.task(name);
            home.bench.offer_task(task);
        }
        home
    }

    fn task(&mut self, name: &str) -> Task {
        self.bench.pass(1);
        task(&self.bench.queue, name, 3, self.bench.now).with_fairness(lane::name(self.workflow_type, &name[..1]), 1.0)
    }

    fn limit(&mut self, limit: Option<Limit>) {
        self.bench.pass(1);
        let limits = limit.map(|limit| (self.workflow_type.into(), limit)).into_iter().collect();
        let row = QueueConfig { limits, limits_version: self.bench.now, ..Default::default() };
        self.bench.core.configure(self.bench.now, self.bench.queue.clone(), row.into());
    }

    fn answer(&mut self, count: &Count) -> Counted {
        self.epoch += i64::from(count.epoch.is_none());
        let started = || self.running.iter().filter(|_| self.starts);
        let is_asked = |task: &&Task| count.heads.contains_key(&(task.queue.clone(), task.lane()));
        Counted {
            epoch: self.epoch,
            time: self.bench.now,
            of_types: vec![started().count() as u64],
            of_lanes: count
                .lanes
                .iter()
                .map(|lane| started().filter(|it| it.fairness_key == *lane).count() as u64)
                .collect(),
            still_ready: (0..count.dispatched.len() as u32).filter(|_| !self.starts).collect(),
            heads: self.bench.table.iter().filter(is_asked).cloned().collect(),
        }
    }

    fn begin_count(&mut self) -> Option<Count> {
        self.bench.core.begin_counts(self.bench.now).pop()
    }

    /// Polls and answers counts until nothing more happens. Returns the names of the dispatched tasks.
    fn work(&mut self) -> String {
        let mut names = Vec::new();
        for _ in 0..100 {
            match self.bench.try_poll("w", PollSource::Local, None) {
                Polled::Task(task) => {
                    names.push(task.task.run_id.clone());
                    self.running.push(*task);
                }
                Polled::Parked(id) => {
                    self.bench.core.leave(self.bench.now, id);
                    let Some(count) = self.begin_count() else { return names.join(" ") };
                    let counted = self.answer(&count);
                    self.bench.core.end_count(self.bench.now, &count, Ok(counted));
                }
                other => panic!("{other:?}"),
            }
        }
        panic!("the home counts without end")
    }

    fn end(&mut self, name: &str) {
        self.running.retain(|task| task.task.run_id != name);
        self.bench.core.concurrency.freed(&self.bench.queue, &lane::name(self.workflow_type, &name[..1]));
    }
}

#[test]
fn a_full_key_holds_up_no_other() {
    for workflow_type in [ACTIVITIES, "Sync"] {
        let mut home = Home::new(workflow_type, None, Some(2), "a1 a2 a3 a4 b1");
        assert_eq!(home.work(), "a1 b1 a2");
        assert_eq!(home.bench.loaded(), 0, "a held lane's tasks stay in the tables");
        home.end("b1");
        assert_eq!(home.work(), "");
        home.end("a2");
        assert_eq!(home.work(), "a3");
    }
}

#[test]
fn keys_take_turns_within_a_total() {
    let mut home = Home::new(ACTIVITIES, Some(2), Some(1), "a1 a2 b1 c1");
    assert_eq!(home.work(), "a1 b1");
    home.end("a1");
    assert_eq!(home.work(), "c1");
    home.running.clear();
    home.bench.pass(250);
    assert_eq!(home.work(), "a2", "a full queue is counted without news too");
}

#[test]
fn running_workflows_wait_for_no_count() {
    let mut home = Home::new("Sync", Some(1), Some(1), "a1 a2");
    home.bench.offer("running");
    assert_eq!(home.bench.poll("w").as_deref(), Some("running"));
}

#[test]
fn a_lost_offer_does_not_change_the_order_of_a_key() {
    let mut home = Home::new("Sync", None, Some(1), "a1");
    assert_eq!(home.work(), "a1");
    let [lost, offered] = ["a2", "a3"].map(|name| home.task(name));
    home.bench.table.push(lost);
    home.bench.offer_task(offered);
    home.end("a1");
    assert_eq!(home.work(), "a2");
}

#[test]
fn scans_and_elections_make_up_for_lost_news() {
    let mut home = Home::new("Sync", None, Some(1), "a1 a2 a3");
    assert_eq!(home.work(), "a1");
    home.running.clear();
    home.bench.pass(1000);
    home.bench.core.offer(home.bench.now, home.bench.table[0].clone(), Reason::Ready, QueueHome::Here);
    assert_eq!(home.work(), "a2");
    home.running.clear();
    home.bench.core.homes_moved(home.bench.now, &|_| false);
    assert_eq!((home.work(), home.epoch), ("a3".into(), 1));
}

#[test]
fn a_place_that_is_freed_during_a_count_is_counted_again() {
    let mut home = Home::new("Sync", None, Some(1), "a2");
    home.running = vec![home.task("a1")];
    assert_eq!(home.bench.dispatched_at_once(), 0);
    let count = home.begin_count().expect("a count is due");
    let counted = home.answer(&count);
    home.end("a1");
    home.bench.core.end_count(home.bench.now, &count, Ok(counted));
    assert_eq!(home.work(), "a2");
}

#[test]
fn a_task_that_does_not_start_keeps_its_place_until_another_epoch() {
    let mut home = Home::new(ACTIVITIES, Some(1), None, "a1 b1");
    home.starts = false;
    assert_eq!(home.work(), "a1");
    home.bench.core.offer(home.bench.now, home.running[0].clone(), Reason::Returned, QueueHome::Here);
    assert_eq!(home.work(), "a1");
    home.bench.pass(2000);
    assert_eq!(home.work(), "a1");
    home.bench.pass(8000);
    assert_eq!(home.work(), "b1");
    assert_eq!(Vec::from_iter(home.running.iter().map(|task| task.task.epoch)), [1, 1, 1, 2]);
}

#[test]
fn a_count_that_fails_or_is_from_before_a_move_frees_nothing() {
    let mut home = Home::new(ACTIVITIES, None, Some(1), "a1");
    for failure in [Some(NotCounted::Unavailable), Some(NotCounted::EpochOver), None] {
        assert_eq!(home.bench.dispatched_at_once(), 0);
        let count = home.begin_count().expect("a count is due");
        home.bench.core.homes_moved(home.bench.now, &|_| failure.is_none());
        let result = failure.map_or_else(|| Ok(home.answer(&count)), Err);
        home.bench.core.end_count(home.bench.now, &count, result);
        assert!(home.begin_count().is_none(), "retries are paced");
        home.bench.pass(50);
    }
    assert_eq!(home.bench.dispatched_at_once(), 0);
    let count = home.begin_count().expect("a count is due");
    assert!(count.epoch.is_none() && !count.is_settled, "the earlier home's tasks may still start");
}

#[test]
fn changed_limits_apply_to_waiting_tasks() {
    let mut home = Home::new("Sync", None, Some(0), "a1 a2 a3 a4 b1");
    assert_eq!(home.work(), "");
    let exception = |value| Some(Limit { per_key: Some(0), keys: [("a".into(), value)].into(), ..Default::default() });
    home.limit(exception(2));
    assert_eq!(home.work(), "a1 a2");
    home.limit(exception(1));
    home.end("a1");
    assert_eq!(home.work(), "");
    home.end("a2");
    assert_eq!(home.work(), "a3");
    home.limit(None);
    assert_eq!(home.bench.dispatched_at_once(), 2);
}

#[test]
fn no_task_bypasses_the_home_of_a_limited_queue() {
    let mut bench = Home::new(ACTIVITIES, Some(5), None, "").bench;
    assert!(!bench.core.allows_eager(bench.now, &queue("q")));
    bench.park("w", PollSource::Local);
    assert!(!bench.core.allows_eager(bench.now, &queue("q")));
    assert_eq!(bench.reserve(&queue("q")), None);
}
