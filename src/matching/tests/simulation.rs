//! Runs the matching of three nodes from a seed, with lost messages, dying workers and changing leaders, and compares each task that
//! starts with a plain list of the waiting ones. `MATCHING_SEEDS=FIRST..END` runs other seeds.
//!
//! The tolerances are those of docs/reference/task-queues.md. Faults come in episodes, and the order is checked between them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use statemachine::{QueueKey, op};
use tokio::time::{sleep, timeout};

use super::support::{first_of_lanes, queue, sticky_queue, task};
use super::three_nodes::{Cluster, cluster, request};
use crate::types::span::SECOND;
use crate::{LaneKey, Limits, Matching, PollResult, Reservation, Started, Task};

const SHARDS: usize = 3;
const WORKERS: usize = 4;
/// How long a task may be overtaken while it, or its offer, is in transit between nodes.
const IN_TRANSIT: i64 = SECOND / 10;
/// How long a task may be overtaken if its offer may have been lost.
const AFTER_LOSS: i64 = 4 * SECOND;
/// How much younger than the oldest waiting task a task may be, if it starts in the entry that completes another task.
const YOUNGER: i64 = SECOND / 2;
/// Time after an episode of faults until the order is checked again.
const RECOVERY: i64 = 4 * SECOND;

struct Waiting {
    task: Task,
    shard: usize,
    first_overtaken: Option<i64>,
}

struct World {
    seed: u64,
    cluster: Cluster,
    queue: QueueKey,
    state: RefCell<State>,
}

struct State {
    random: StdRng,
    /// Index of the node that leads each shard.
    leaders: [usize; SHARDS],
    /// The model against which dispatch order is checked: all waiting tasks, by run id.
    waiting: BTreeMap<String, Waiting>,
    /// Tasks that no worker has got yet.
    undelivered: BTreeSet<String>,
    /// For each pair of lanes, the turns that the second lane has had while the first was waiting for a turn.
    passed: BTreeMap<(LaneKey, LaneKey), f32>,
    /// Time at which the latest fault episode ended; the maximum value during an episode.
    calm_since: i64,
    created: usize,
    is_over: bool,
}

impl World {
    fn below(&self, end: usize) -> usize {
        self.state.borrow_mut().random.random_range(0..end)
    }

    async fn pause(&self, milliseconds_max: usize) {
        sleep(Duration::from_millis(1 + self.below(milliseconds_max) as u64)).await;
    }

    fn leader(&self, shard: usize) -> &Matching {
        &self.cluster.nodes[self.state.borrow().leaders[shard]]
    }

    /// Returns the node that forwards an op, and the shard's leader.
    fn on_the_way_to(&self, shard: usize) -> [&Matching; 2] {
        [&self.cluster.nodes[self.below(3)], self.leader(shard)]
    }

    /// Creates a task as a log entry would: either started for a reserved poll, or as a ready row that is then offered.
    async fn create(&self) {
        let (shard, priority, key) =
            (self.below(SHARDS), [2, 3, 3, 3, 4][self.below(5)], self.below(1 + self.seed as usize % 7));
        let run = self.state.borrow().created.to_string();
        self.state.borrow_mut().created += 1;
        self.state.borrow_mut().undelivered.insert(run.clone());
        let reserved = self.on_the_way_to(shard).into_iter().find_map(|node| Some((node, node.reserve(&self.queue)?)));
        self.pause(2).await;
        let task =
            task(&self.queue, &run, priority, self.cluster.time()).with_fairness("k".repeat(key), 1.0 + key as f32);
        self.state.borrow_mut().waiting.insert(run, Waiting { task: task.clone(), shard, first_overtaken: None });
        match reserved {
            Some((node, reserved)) => self.start_for(node, &reserved, task.task),
            None => {
                self.cluster.tables[self.state.borrow().leaders[shard]].tasks.lock().push(task.clone());
                self.leader(shard).offer(vec![task]);
            }
        }
    }

    fn start_for(&self, node: &Matching, reserved: &Reservation, task: op::TaskRef) {
        if self.start(&task.run_id) {
            let workflow_task = Some(Box::new(op::WorkflowTaskStarted { task: Some(task), ..Default::default() }));
            let answer = op::ReservationAnswer { id: reserved.id, workflow_task, ..Default::default() };
            node.fulfil(Started::new(1, answer, Default::default()));
        }
        node.release(reserved.id);
    }

    /// Applies a `StartTask`, and checks that it was the task's turn. Returns `false` if the task has started before.
    fn start(&self, run: &str) -> bool {
        let (now, seed, state) = (self.cluster.time(), self.seed, &mut *self.state.borrow_mut());
        let is_checked = now > state.calm_since.saturating_add(RECOVERY);
        let Some(Waiting { task, shard, .. }) = state.waiting.remove(run) else {
            assert!(!is_checked, "seed {seed}: {run} was dispatched twice");
            return false;
        };
        self.cluster.tables[state.leaders[shard]].tasks.lock().retain(|row| row.task.run_id != run);
        let mut rivals: BTreeMap<LaneKey, &Task> = BTreeMap::new();
        for other in state.waiting.values_mut().filter(|_| is_checked) {
            let may_be_lost = other.task.ready_time < state.calm_since + RECOVERY;
            let is_older = other.task.lane() == task.lane() && other.task.ready_time + YOUNGER < task.ready_time;
            if other.task.priority < task.priority || is_older {
                let overtaken = now - *other.first_overtaken.get_or_insert(now);
                let tolerance = if may_be_lost { AFTER_LOSS } else { IN_TRANSIT };
                assert!(
                    overtaken <= tolerance,
                    "seed {seed}: {run} overtakes {:?}, as others have for {overtaken} ns",
                    other.task
                );
            } else if other.task.priority == task.priority && other.task.lane() != task.lane() && !may_be_lost {
                rivals.insert(other.task.lane(), &other.task);
            }
        }
        state.passed.retain(|(waits, _), _| is_checked && *waits != task.lane());
        for (lane, rival) in rivals {
            let turns = state.passed.entry((lane, task.lane())).or_default();
            *turns += 1.0;
            let share = task.fairness_weight / rival.fairness_weight;
            assert!(*turns <= share + 3.0 * WORKERS as f32, "seed {seed}: {run} is turn {turns} before {rival:?}");
        }
        true
    }

    /// Polls at one node. Now and then the worker dies, during a poll or before its task has started, and another takes its place.
    async fn work(&self, worker: usize) {
        let node = &self.cluster.nodes[worker * (self.seed as usize / 2 % 2) % 3];
        while !self.state.borrow().is_over {
            let lives = Duration::from_millis(if self.below(50) == 0 { self.below(3) as u64 } else { 5000 });
            let run = match timeout(lives, node.poll(request(&self.queue, &worker.to_string(), 2))).await {
                Ok(Ok(PollResult::Task(task))) => {
                    self.state
                        .borrow_mut()
                        .waiting
                        .entry(task.task.run_id.clone())
                        .and_modify(|it| it.first_overtaken = None);
                    self.pause(2).await;
                    (self.below(50) != 0).then(|| task.done().task.run_id).filter(|run| self.start(run))
                }
                Ok(Ok(PollResult::Started(started))) => started.task().map(|task| task.run_id.clone()),
                _ => None,
            };
            let Some(run) = run else { continue };
            assert!(self.state.borrow_mut().undelivered.remove(&run), "seed {}: {run} was given twice", self.seed);
            self.pause(30).await;
            self.answer().await;
        }
    }

    /// Simulates the entry for a completed workflow task, which also starts a waiting task of the same shard.
    async fn answer(&self) {
        let shard = self.below(SHARDS);
        let is_here =
            |task: &Task| self.state.borrow().waiting.get(&task.task.run_id).is_some_and(|it| it.shard == shard);
        let node = self.on_the_way_to(shard)[self.below(2)];
        if let Some(reserved) = node.reserve_for_waiting(&self.queue, &is_here) {
            self.pause(2).await;
            self.start_for(node, &reserved, reserved.task.clone().expect("a waiting task"));
        }
    }

    /// Offers the first task of each lane of each shard, as the leaders do.
    fn scan(&self, is_anew: bool) {
        for shard in 0..SHARDS {
            let state = self.state.borrow();
            let rows = state.waiting.values().filter(|it| it.shard == shard).map(|it| &it.task);
            let first = first_of_lanes(rows, &self.queue);
            match is_anew {
                true => self.leader(shard).offer_anew(first),
                false => self
                    .leader(shard)
                    .offer(first.into_iter().filter(|task| task.is_aged(self.cluster.time())).collect()),
            }
        }
        // A real shard would retry a task that was started for a poll that never came.
        for task in self.cluster.tables.iter().flat_map(|table| std::mem::take(&mut *table.returned.lock())) {
            assert!(self.state.borrow_mut().undelivered.remove(&task.run_id), "seed {}: {task:?} was given", self.seed);
        }
    }

    fn change_leader(&self) {
        let (shard, node) = (self.below(SHARDS), self.below(3));
        let leaders = {
            let state = &mut *self.state.borrow_mut();
            state.leaders[shard] = node;
            for (node, table) in self.cluster.tables.iter().enumerate() {
                let led = state.waiting.values().filter(|it| state.leaders[it.shard] == node);
                *table.tasks.lock() = led.map(|it| it.task.clone()).collect();
            }
            state.leaders
        };
        self.cluster.move_home(leaders[0] as u64 + 1);
        self.scan(true);
    }

    fn set_faults(&self, has_faults: bool) {
        let mut random = StdRng::seed_from_u64(self.below(usize::MAX) as u64);
        *self.cluster.net.link.lock() = Box::new(move || {
            (!has_faults || !random.random_ratio(1, 10)).then(|| Duration::from_millis(random.random_range(0..3)))
        });
        let state = &mut *self.state.borrow_mut();
        state.calm_since = if has_faults { i64::MAX - RECOVERY } else { self.cluster.time() };
        state.waiting.values_mut().for_each(|waiting| waiting.first_overtaken = None);
    }

    /// Creates tasks in bursts that exceed what the workers can do, through two episodes of faults, and waits until all are delivered.
    async fn direct(&self) {
        for second in 0..24 {
            if [0, 9, 11, 21, 23].contains(&second) {
                self.set_faults([9, 21].contains(&second));
            }
            let (end, pause) = (self.cluster.time() + SECOND, [1, 10, 100][self.below(3)]);
            while self.cluster.time() < end {
                self.create().await;
                self.pause(pause).await;
                if self.cluster.time() < self.state.borrow().calm_since && self.below(50) == 0 {
                    self.change_leader();
                }
            }
            self.scan(false);
        }
        for _ in 0..20 {
            sleep(Duration::from_secs(1)).await;
            self.scan(false);
        }
        let state = &mut *self.state.borrow_mut();
        assert!(
            state.created > 100 && state.undelivered.is_empty(),
            "seed {}: {:?} are lost",
            self.seed,
            state.undelivered
        );
        state.is_over = true;
    }
}

pub(super) fn seeds() -> std::ops::Range<u64> {
    let seeds = std::env::var("MATCHING_SEEDS").unwrap_or("0..8".into());
    let (first, end) = seeds.split_once("..").expect("FIRST..END");
    first.parse().expect("a number")..end.parse().expect("a number")
}

#[tokio::test(start_paused = true)]
async fn no_task_is_lost_given_twice_or_out_of_order() {
    for seed in seeds() {
        let state = State {
            random: StdRng::seed_from_u64(seed),
            leaders: [0, 1, 2],
            waiting: BTreeMap::new(),
            undelivered: BTreeSet::new(),
            passed: BTreeMap::new(),
            calm_since: 0,
            created: 0,
            is_over: false,
        };
        let cluster = cluster(Limits { buffered_per_queue: 16, ..Limits::default() });
        let queue = if seed % 2 == 0 { queue("q") } else { sticky_queue("q") };
        let world = World { seed, cluster, queue, state: RefCell::new(state) };
        tokio::join!(world.direct(), join_all((0..WORKERS).map(|worker| world.work(worker))));
    }
}
