//! Settings of a simulated world, derived from its seed: its size, the probabilities of events, and its limits.

use std::collections::BTreeMap;

use statemachine::Format;
use statemachine::limits::Limits;
use statemachine::time::{HOUR, MILLISECOND, MINUTE, SECOND};

use crate::Random;
use crate::steps::{STEP_KINDS, StepKind, Theme};
use crate::values::texts::pool;

#[derive(Debug, Clone)]
pub struct Settings {
    /// Number of data shards.
    pub shards: usize,
    /// Number of followers per shard.
    pub followers: usize,
    /// The format that the cluster begins in.
    pub first_format: Format,
    /// The newest format that it may switch to.
    pub last_format: Format,
    /// Ids of workflows, schedules, batch operations and standalone activities. There are few, so that requests often
    /// collide.
    pub workflow_ids: Vec<String>,
    /// Ids of activities, timers and updates within a workflow.
    pub inner_ids: Vec<String>,
    pub queues: Vec<String>,
    /// Names of the namespaces that clients use.
    pub namespaces: Vec<String>,
    /// Retention of a new namespace, in ns.
    pub retention: i64,
    pub limits: Limits,
    /// Odd (unusual but valid) values per thousand; see `values`.
    pub odd: u64,
    /// Invalid values per thousand.
    pub wrong: u64,
    /// Whether messages between shards may be lost permanently, so that their senders wait until a resync.
    pub loses_messages: bool,
    /// Percentage of effects that are lost.
    pub lost_effects: u64,
    /// Percentage of proposals that are repeated immediately.
    pub doubled: u64,
    /// Percentage of poll answers that never reach their worker.
    pub lost_polls: u64,
    /// Percentage of polls and completions by a worker of another version than the task's.
    pub wrong_versions: u64,
    /// Maximum difference between the leaders' clocks, in ns.
    pub skew: i64,
    /// Maximum time that passes with a step, in ns.
    pub time_step_max: i64,
    weights: Vec<u64>,
}

impl Settings {
    pub fn of_seed(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x5e77_1265);
        // Consecutive seeds begin in consecutive formats.
        let formats = &Format::ALL[(seed % Format::ALL.len() as u64) as usize..];
        let odd = random.one_of([0, 20, 60, 150]);
        let mut names = |head: &str, counts: [usize; 3]| {
            let count = random.one_of(counts);
            pool(&mut random, head, count, odd / 3)
        };
        Self {
            workflow_ids: names("w", [2, 5, 12]),
            inner_ids: names("a", [5, 5, 12]),
            queues: names("q", [1, 2, 2]),
            namespaces: names("namespace-", [1, 2, 2]),
            shards: random.between(1, 3) as usize,
            followers: random.between(1, 2) as usize,
            first_format: formats[0],
            last_format: if random.percent(50) { Format::NEWEST } else { formats[random.index(formats.len())] },
            retention: random.one_of([10 * SECOND, 5 * MINUTE, 2 * HOUR]),
            limits: limits(&mut random),
            odd,
            wrong: if odd == 0 { 0 } else { random.one_of([2, 5, 15]) },
            loses_messages: random.percent(30),
            lost_effects: random.one_of([0, 5, 40, 100]),
            doubled: random.one_of([0, 5, 30]),
            lost_polls: random.one_of([0, 5, 20]),
            skew: random.one_of([0, 3 * SECOND]),
            time_step_max: random.one_of([MILLISECOND, 20 * MILLISECOND, 200 * MILLISECOND, 2 * SECOND]),
            weights: weights(&mut random),
            wrong_versions: random.one_of([0, 3, 10]),
        }
    }

    /// Draws the kind of a step.
    pub fn draw(&self, random: &mut Random) -> StepKind {
        let total = self.weights.iter().sum();
        let mut left = random.below(total);
        for (kind, weight) in STEP_KINDS.iter().zip(&self.weights) {
            if left < *weight {
                return *kind;
            }
            left -= weight;
        }
        StepKind::PollWorkflow
    }
}

/// Returns this seed's weight for each kind of step. Some kinds become rare or impossible and others frequent, to find
/// bugs that need a skewed mix of steps.
fn weights(random: &mut Random) -> Vec<u64> {
    let mut themes = BTreeMap::from([(Theme::Vital, 4)]);
    let scale = |kind: &StepKind| {
        let base = kind.weight() * *themes.entry(kind.theme()).or_insert_with(|| random.one_of([0, 0, 1, 4, 4, 12]));
        match random.below(12) {
            0 if kind.theme() != Theme::Vital => 0,
            1 => base * 4,
            2 => base.div_ceil(4),
            _ => base,
        }
    };
    STEP_KINDS.iter().map(scale).collect()
}

/// Returns the limits with the default budget.
pub fn with_full_budget(limits: &Limits) -> Limits {
    let Limits { entry_steps, entry_bytes, .. } = Limits::default();
    Limits { entry_steps, entry_bytes, ..limits.clone() }
}

/// Returns the world's limits. They are low in half of the worlds, so that they are reached, and so is the budget of an entry.
fn limits(random: &mut Random) -> Limits {
    let mut limits = Limits { history_events: 300, ..Limits::default() };
    limits.run_gap_min = random.one_of([0, SECOND]);
    limits.workflow_task_heartbeat = random.one_of([5 * SECOND, 30 * MINUTE]);
    // These budgets are far below the server's minimum, because simulated workflows are small.
    match random.below(6) {
        0 | 1 => limits.entry_steps = random.one_of([2400, 4000, 10_000]),
        2 => limits.entry_bytes = random.one_of([64 << 10, 512 << 10]),
        _ => {}
    }
    if random.percent(50) {
        limits.history_events = random.between(20, 120);
        limits.history_bytes = random.one_of([4 << 10, 50 << 20]);
        limits.suggest_continue_events = random.between(5, 50);
        limits.signals = random.between(3, 40);
        limits.buffered_events = random.one_of([2, 5, 100]);
        limits.buffered_bytes = random.one_of([500, 2 << 20]);
        limits.pending_activities = random.between(1, 6) as i32;
        limits.pending_children = random.between(1, 4) as i32;
        limits.pending_signals = random.between(1, 3) as i32;
        limits.pending_cancels = random.between(1, 3) as i32;
        limits.updates_in_flight = random.between(1, 4);
        limits.updates_total = random.between(2, 20);
        limits.blob_bytes = random.one_of([40, 1000, 2 << 20]);
        limits.memo_bytes = random.one_of([60, 1000, 2 << 20]);
        limits.eager_activities = random.percent(70);
        limits.cross_namespace_commands = random.percent(70);
    }
    limits
}
