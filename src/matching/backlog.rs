//! The waiting tasks of one queue at its home, in dispatch order: by priority, then in turns by fairness key, then by age.
//!
//! The tasks of one priority and fairness key form a *lane*. Every lane is in memory, but only the tasks whose turn is near. The others
//! stay in the ready tables of their shards, and are pulled from there shortly before their turn (docs/internals/adr/0013-backlogs.md).
//!
//! Lanes take turns by self-clocked fair queueing: the lane with the lowest pass value is next. Its following turn, like the first one
//! of a new lane, comes one stride after the latest turn of its priority. So an empty lane needs no memory, and earns no credit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};
use std::hash::BuildHasher;

use super::types::{LaneKey, Place, Task};

/// Stride of a lane of weight 1. Weights range from 0.001 to 1000.
const STRIDE: f64 = 1e9;

/// A request for the tasks of a lane from a place on.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    pub lane: LaneKey,
    pub from: Place,
    pub max: usize,
}

/// Says whether the rate limit of a lane with this weight allows a task.
pub(super) type Allows<'a> = &'a mut dyn FnMut(&LaneKey, f32) -> bool;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    lanes: HashMap<LaneKey, Lane>,
    turns: BTreeSet<Turn>,
    /// Pass value of the latest turn of each priority.
    passes: BTreeMap<i32, u128>,
    loaded: usize,
    /// Number of lanes that have tasks in the tables only.
    incomplete: usize,
    taken_since_pull: usize,
    is_pulling: bool,
}

/// Priority, pass value, ready time of the first task, and lane.
type Turn = (i32, u128, i64, LaneKey);

#[derive(Debug, Default)]
struct Lane {
    tasks: BTreeMap<Place, Box<Task>>,
    /// The tables may have tasks from here on that are not loaded.
    unloaded: Option<Place>,
    /// The same for the tasks that are being pulled.
    pulling: Option<Place>,
    pass: u128,
    weight: f32,
}

impl Lane {
    fn bound(&self) -> Option<&Place> {
        self.unloaded.iter().chain(&self.pulling).min()
    }

    /// Returns the tasks that no unloaded one can be ahead of.
    fn ready(&self) -> impl Iterator<Item = &Task> {
        let is_ready = |(place, _): &(&Place, _)| self.bound().is_none_or(|bound| *place < bound);
        self.tasks.iter().take_while(is_ready).map(|(_, task)| task.as_ref())
    }

    fn turn(&self, key: &LaneKey) -> Option<Turn> {
        let first = self.tasks.keys().take(1).chain(self.bound()).min()?;
        Some((key.priority, self.pass, first.ready_time, key.clone()))
    }

    fn stride(&self) -> u128 {
        (STRIDE / f64::from(self.weight).clamp(0.001, 1000.0)) as u128
    }

    fn leave_from(&mut self, place: Place) {
        self.unloaded = self.unloaded.take().into_iter().chain([place]).min();
    }

    /// Adds a task, unless the lane has a later version of it.
    fn load(&mut self, place: Place, task: Task) {
        let version = |task: &Task| (task.task.stamp, task.task.attempt);
        if self.tasks.get(&place).is_none_or(|known| version(known) < version(&task)) {
            self.tasks.insert(place, Box::new(task));
        }
    }
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Returns the number of tasks in memory.
    pub(super) fn loaded(&self) -> usize {
        self.loaded
    }

    pub(super) fn lanes(&self) -> impl ExactSizeIterator<Item = &LaneKey> {
        self.lanes.keys()
    }

    pub(super) fn has_lane(&self, lane: &LaneKey) -> bool {
        self.lanes.contains_key(lane)
    }

    pub(super) fn contains(&self, task: &Task) -> bool {
        let known = self.lanes.get(&task.lane()).and_then(|lane| lane.tasks.get(&task.place()));
        known.is_some_and(|known| known.key() == task.key())
    }

    /// Returns the ready time of the task whose turn it is.
    pub(super) fn next_ready_time(&self) -> Option<i64> {
        self.turns.first().map(|turn| turn.2)
    }

    /// Adds a task. Without room, or behind tasks that are not loaded, it stays in its table.
    pub(super) fn insert(&mut self, task: Task, has_room: bool) {
        let place = task.place();
        self.edit(&task.lane(), task.fairness_weight, |lane| {
            if has_room && lane.unloaded.as_ref().is_none_or(|unloaded| place < *unloaded) {
                lane.load(place, task);
            } else {
                lane.leave_from(place);
            }
        });
    }

    /// Notes that the tables may have unknown tasks behind this one.
    pub(super) fn expect_more_after(&mut self, task: &Task) {
        self.edit(&task.lane(), task.fairness_weight, |lane| lane.leave_from(task.place().next()));
    }

    /// Adds a lane that was found in the tables. Nobody remembers whose turn it was, so its first one comes at a random point of its
    /// stride. Otherwise the same lanes would begin each time that the home moves.
    pub(super) fn add_listed(&mut self, first: &Task) {
        let key = first.lane();
        let thousandths = if self.has_lane(&key) { 0 } else { u128::from(self.lanes.hasher().hash_one(&key) % 1000) };
        self.edit(&key, first.fairness_weight, |lane| {
            lane.pass -= lane.stride() * thousandths / 1000;
            lane.leave_from(first.place().next());
        });
    }

    /// Returns the lane whose turn it is, passing over those that their rate limit holds back.
    fn current(&self, allows: Allows<'_>) -> Option<&Lane> {
        self.allowed(allows).next().map(|(_, lane)| lane)
    }

    fn allowed<'b: 'a, 'a>(&'b self, allows: Allows<'a>) -> impl Iterator<Item = (&'b Turn, &'b Lane)> + 'a {
        let lanes = self.turns.iter().map(|turn| (turn, &self.lanes[&turn.3]));
        lanes.filter(move |(turn, lane)| allows(&turn.3, lane.weight))
    }

    /// Returns the task whose turn it is, unless it has to be pulled first.
    pub(super) fn next(&self, allows: Allows<'_>) -> Option<&Task> {
        self.current(allows)?.ready().next()
    }

    /// Returns whether a task could be dispatched if it were loaded.
    pub(super) fn waits_for_pull(&self, allows: Allows<'_>) -> bool {
        self.incomplete > 0 && self.current(allows).is_some_and(|lane| lane.ready().next().is_none())
    }

    /// Returns the next tasks, as far as they are loaded and no other lane has a turn between them.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = &Task> {
        let mut turns = self.turns.iter();
        let (first, second) = (turns.next(), turns.next());
        let is_shared = first.zip(second).is_some_and(|(first, second)| first.0 == second.0);
        let tasks = first.into_iter().flat_map(|turn| self.lanes[&turn.3].ready());
        tasks.take(if is_shared { 1 } else { usize::MAX })
    }

    /// Removes a task, as the turn of its lane.
    pub(super) fn take(&mut self, key: &LaneKey, place: &Place) -> Option<Task> {
        let Lane { pass, weight, .. } = *self.lanes.get(key)?;
        let latest = self.passes.entry(key.priority).or_default();
        *latest = pass.max(*latest);
        let latest = *latest;
        self.taken_since_pull += 1;
        self.edit(key, weight, |lane| {
            let task = lane.tasks.remove(place)?;
            lane.weight = task.fairness_weight;
            lane.pass = latest + lane.stride();
            Some(*task)
        })
    }

    /// Drops the tasks of a lane that `keep` does not accept.
    pub(super) fn retain(&mut self, key: &LaneKey, keep: impl Fn(&Task) -> bool) {
        if let Some(weight) = self.lanes.get(key).map(|lane| lane.weight) {
            self.edit(key, weight, |lane| lane.tasks.retain(|_, task| keep(task)));
        }
    }

    /// Drops a lane that has no loaded tasks, to make room for another. The scans of the tables find it again.
    pub(super) fn evict(&mut self, key: &LaneKey) {
        if self.lanes.get(key).is_some_and(|lane| lane.tasks.is_empty()) {
            self.edit(key, 1.0, |lane| (lane.unloaded, lane.pulling) = (None, None));
        }
    }

    /// Forgets everything but the queries, which have no table.
    pub(super) fn forget_lanes(&mut self) {
        let queries = std::mem::take(self).lanes.remove(&LaneKey::QUERIES).unwrap_or_default();
        self.edit(&LaneKey::QUERIES, 1.0, |lane| lane.tasks = queries.tasks);
    }

    /// Leaves all tasks to the tables. Those that no longer exist are thereby forgotten.
    pub(super) fn unload(&mut self) {
        let is_loaded = |(key, lane): &(&LaneKey, &Lane)| **key != LaneKey::QUERIES && !lane.tasks.is_empty();
        let keys: Vec<LaneKey> = self.lanes.iter().filter(is_loaded).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.edit(&key, 1.0, |lane| {
                if let Some((first, _)) = std::mem::take(&mut lane.tasks).pop_first() {
                    lane.leave_from(first);
                }
            });
        }
    }

    /// Returns the pages that the next `turns` need, if it is time to pull them. [`Backlog::pulled`] must follow unless there are none.
    pub(super) fn begin_pull(&mut self, turns: usize, allows: Allows<'_>) -> Vec<Page> {
        if self.incomplete == 0 || self.is_pulling {
            return Vec::new();
        }
        if self.taken_since_pull * 2 < turns && !self.waits_for_pull(allows) {
            return Vec::new();
        }
        // Lanes that came later have pushed the loaded tasks back.
        if self.loaded > 3 * turns {
            self.unload();
        }
        let pages = self.missing(turns, allows);
        for page in &pages {
            self.edit(&page.lane, 1.0, |lane| lane.pulling = lane.unloaded.take());
        }
        (self.is_pulling, self.taken_since_pull) = (!pages.is_empty(), 0);
        pages
    }

    /// Plays the next turns through, assuming that no lane with unloaded tasks runs out.
    fn missing(&self, turns: usize, allows: Allows<'_>) -> Vec<Page> {
        let lanes: Vec<(&Turn, &Lane)> = self.allowed(allows).take(turns).collect();
        let mut needed = vec![0; lanes.len()];
        let mut order: BinaryHeap<_> =
            lanes.iter().enumerate().map(|(at, (turn, _))| Reverse((turn.0, turn.1, at))).collect();
        for _ in 0..turns {
            let Some(Reverse((priority, pass, at))) = order.pop() else { break };
            let (_, lane) = lanes[at];
            needed[at] += 1;
            if lane.unloaded.is_some() || needed[at] < lane.tasks.len() {
                order.push(Reverse((priority, pass + lane.stride(), at)));
            }
        }
        let page = |((turn, lane), needed): ((&Turn, &Lane), usize)| {
            let max = needed.checked_sub(lane.ready().count()).filter(|max| *max > 0)?;
            Some(Page { lane: turn.3.clone(), from: lane.unloaded.clone()?, max })
        };
        lanes.into_iter().zip(needed).filter_map(page).collect()
    }

    /// Loads the answers of all leaders to a pull. `prepare` returns `false` for a task that has been dispatched meanwhile.
    pub(super) fn pulled(&mut self, pages: &[Page], tasks: Vec<Task>, mut prepare: impl FnMut(&mut Task) -> bool) {
        self.is_pulling = false;
        for (page, tasks) in pages.iter().zip(merge_pages(pages, tasks)) {
            if self.lanes.get(&page.lane).is_none_or(|lane| lane.pulling.as_ref() != Some(&page.from)) {
                continue;
            }
            self.edit(&page.lane, 1.0, |lane| {
                lane.pulling = None;
                if let Some(last) = tasks.get(page.max - 1) {
                    lane.leave_from(last.place().next());
                }
                for mut task in tasks {
                    if prepare(&mut task) {
                        lane.load(task.place(), task);
                    }
                }
            });
        }
    }

    /// Changes a lane, and keeps its turn and the counts up to date. A new lane gets `weight`, and an empty one is dropped.
    fn edit<R>(&mut self, key: &LaneKey, weight: f32, change: impl FnOnce(&mut Lane) -> R) -> R {
        let mut lane = self.lanes.remove(key).unwrap_or_else(|| {
            let lane = Lane { weight, ..Lane::default() };
            Lane { pass: self.passes.get(&key.priority).unwrap_or(&0) + lane.stride(), ..lane }
        });
        if let Some(turn) = lane.turn(key) {
            self.turns.remove(&turn);
        }
        self.loaded -= lane.tasks.len();
        self.incomplete -= usize::from(lane.bound().is_some());
        let result = change(&mut lane);
        self.loaded += lane.tasks.len();
        self.incomplete += usize::from(lane.bound().is_some());
        if lane.tasks.is_empty() {
            // An emptied map keeps its memory.
            lane.tasks = BTreeMap::new();
        }
        if let Some(turn) = lane.turn(key) {
            self.turns.insert(turn);
            self.lanes.insert(key.clone(), lane);
        }
        result
    }
}

/// Returns the tasks of each page, given those that several tables have for the pages.
pub fn merge_pages(pages: &[Page], tasks: Vec<Task>) -> Vec<Vec<Task>> {
    let mut lanes: HashMap<LaneKey, BTreeMap<Place, Task>> = HashMap::new();
    for task in tasks {
        lanes.entry(task.lane()).or_default().insert(task.place(), task);
    }
    let of_page = |page: &Page| {
        let tasks = lanes.remove(&page.lane).unwrap_or_default().split_off(&page.from);
        tasks.into_values().take(page.max).collect()
    };
    pages.iter().map(of_page).collect()
}
