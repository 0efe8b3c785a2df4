//! Runs several versions of one task queue behind a rate limit on three nodes, from the seeds of `simulation`. The tasks
//! are activities or Nexus tasks. Messages are delayed, but the home stays, because a new home begins with a full bucket.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use proto::temporal::api::nexus::v1::Request;
use proto::temporal::api::taskqueue::v1::{RateLimit, RateLimitConfig, TaskQueueConfig};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use statemachine::deployment::version;
use statemachine::{QueueKey, TaskType};
use tokio::time::{Instant, sleep};

use super::simulation::seeds;
use super::support::{first_of_lanes, queue, task};
use super::three_nodes::{Cluster, cluster, request};
use crate::{Limits, PollRequest, PollResult};

const TASKS_PER_VERSION: usize = 30;
/// Seconds that a task may take from its dispatch to its worker.
const IN_TRANSIT: f64 = 0.1;
const LOST_AFTER: Duration = Duration::from_secs(600);

struct World {
    seed: u64,
    cluster: Cluster,
    /// The queue of each version. The first is that of unversioned workers.
    queues: Vec<QueueKey>,
    rate: f64,
    /// Set if the workers ask for the limit, instead of an operator.
    is_requested: bool,
    random: RefCell<StdRng>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// The version of each waiting task.
    waiting: BTreeMap<String, usize>,
    starts: Vec<Instant>,
    /// For each version, the turns that others have had while it was waiting for one.
    passed: BTreeMap<usize, usize>,
}

impl World {
    fn new(seed: u64) -> Self {
        let (cluster, mut random) = (cluster(Limits::default()), StdRng::seed_from_u64(seed));
        let kinds = [(TaskType::Activity, false), (TaskType::Nexus, false), (TaskType::Activity, true)];
        let (task_type, is_requested) = kinds[seed as usize % 3];
        let (key, rate) = (QueueKey { task_type, ..queue("q") }, [6.0_f32, 0.5, 2.0][seed as usize / 3 % 3]);
        if !is_requested {
            let limit = RateLimitConfig { rate_limit: Some(RateLimit { requests_per_second: rate }), metadata: None };
            let config = TaskQueueConfig { queue_rate_limit: Some(limit), ..Default::default() };
            let config = statemachine::state::QueueConfig { config: Some(config), ..Default::default() };
            cluster.nodes.iter().for_each(|node| node.configure(vec![(key.clone(), config.clone())]));
        }
        let mut queues = vec![key.clone()];
        for build in 0..random.random_range(2..4_u32) {
            queues.push(key.for_version(Some(&version::new("shop", &build.to_string()))));
        }
        let mut delays = StdRng::seed_from_u64(random.random());
        *cluster.net.link.lock() = Box::new(move || Some(Duration::from_millis(delays.random_range(0..3))));
        let (random, state) = (RefCell::new(random), RefCell::default());
        Self { seed, cluster, queues, rate: rate.into(), is_requested, random, state }
    }

    fn below(&self, end: usize) -> usize {
        self.random.borrow_mut().random_range(0..end)
    }

    /// Creates a task at any node. Each version gets its tasks while the earlier ones still have a backlog.
    async fn create(&self, number: usize) {
        let (version, node, name) = (number / TASKS_PER_VERSION, self.below(3), number.to_string());
        sleep(Duration::from_secs_f64(5.0 + 4.3 * version as f64 / self.rate + self.below(100) as f64 / 1000.0)).await;
        self.state.borrow_mut().waiting.insert(name.clone(), version);
        let (queue, matching) = (&self.queues[version], &self.cluster.nodes[node]);
        if queue.task_type == TaskType::Nexus {
            let request = Request { endpoint: name, ..Default::default() };
            let reply = matching.nexus_task(queue, request, None, Instant::now() + LOST_AFTER).await;
            assert!(reply.is_ok(), "seed {}: {number} got {reply:?}", self.seed);
        } else {
            assert!(matching.reserve(queue).is_none(), "seed {}: {number} bypasses the limit", self.seed);
            let task = task(queue, &name, 3, self.cluster.time());
            self.cluster.tables[node].tasks.lock().push(task.clone());
            matching.offer(vec![task]);
        }
    }

    async fn work(&self, worker: usize) {
        let (version, node) = (worker % self.queues.len(), &self.cluster.nodes[self.below(3)]);
        loop {
            let max_tasks_per_second = self.is_requested.then_some(self.rate);
            let poll = PollRequest { max_tasks_per_second, ..request(&self.queues[version], &worker.to_string(), 60) };
            let PollResult::Task(task) = node.poll(poll).await.expect("within the limits") else { continue };
            let task = task.done();
            match &task.query {
                Some(asked) => {
                    self.start(&asked.nexus.as_ref().expect("a Nexus task").endpoint, version);
                    node.complete_nexus_task(asked.asking_node, asked.id, Default::default()).await;
                }
                None => self.start(&task.task.run_id, version),
            }
            sleep(Duration::from_millis(self.below(30) as u64)).await;
        }
    }

    /// Checks that the limit allows this task, and that no other version starves.
    fn start(&self, name: &str, version: usize) {
        let (seed, burst, state) = (self.seed, self.rate.max(1.0), &mut *self.state.borrow_mut());
        assert_eq!(state.waiting.remove(name), Some(version), "seed {seed}: {name} does not wait for this worker");
        self.cluster.tables.iter().for_each(|table| table.tasks.lock().retain(|row| row.task.run_id != name));
        state.starts.push(Instant::now());
        for (since, count) in state.starts.iter().rev().zip(1_u32..) {
            let seconds = since.elapsed().as_secs_f64();
            let allowed = burst + self.rate * (seconds + IN_TRANSIT);
            assert!(f64::from(count) <= allowed, "seed {seed}: {count} tasks in {seconds} s");
        }
        for other in 0..self.queues.len() {
            let is_passed = other != version && state.waiting.values().any(|waits| *waits == other);
            let turns = state.passed.entry(other).or_default();
            *turns = if is_passed { *turns + 1 } else { 0 };
            assert!(*turns <= burst as usize + 2 * self.queues.len(), "seed {seed}: version {other} starves");
        }
    }

    /// Offers old tasks again every second, as the leaders do, until all have started.
    async fn scan(&self, tasks: usize) {
        while self.state.borrow().starts.len() < tasks {
            let is_in_time = self.cluster.net.began.elapsed() < LOST_AFTER;
            assert!(is_in_time, "seed {}: {:?} are lost", self.seed, self.state.borrow().waiting);
            sleep(Duration::from_secs(1)).await;
            for (node, table) in self.cluster.nodes.iter().zip(&self.cluster.tables) {
                let rows = table.tasks.lock().clone();
                let first = self.queues.iter().flat_map(|queue| first_of_lanes(rows.iter(), queue));
                node.offer(first.filter(|task| task.is_aged(self.cluster.time())).collect());
            }
        }
    }

    async fn direct(&self) {
        let tasks = TASKS_PER_VERSION * self.queues.len();
        tokio::join!(self.scan(tasks), join_all((0..tasks).map(|number| self.create(number))));
        let state = self.state.borrow();
        let rate = tasks as f64 / (state.starts[tasks - 1] - state.starts[0]).as_secs_f64();
        assert!(rate >= 0.95 * self.rate, "seed {}: {rate} tasks a second, of {}", self.seed, self.rate);
    }
}

#[tokio::test(start_paused = true)]
async fn versions_share_the_whole_rate_limit_and_none_starves() {
    for seed in seeds() {
        let world = World::new(seed);
        let workers = join_all((0..2 * world.queues.len()).map(|worker| world.work(worker)));
        tokio::select! {
            biased;
            () = world.direct() => {}
            _ = workers => unreachable!("workers poll for ever"),
        }
    }
}
