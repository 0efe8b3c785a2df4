//! A queue's waiting tasks at its home, in dispatch order: by priority, then taking turns by fairness key, then by age.
//!
//! The tasks of one priority and fairness key form a *lane*. A backlog may be far larger than memory, so the home keeps
//! every lane but only the tasks whose turn is near. The rest stay in their shards' ready tables, and are *pulled* from
//! the shard leaders shortly before their turn (docs/internals/adr/0013-backlogs.md). Each lane has a *bound*: the
//! position from which the tables may hold tasks that are not loaded. A lane dispatches only tasks before its bound. If
//! it has none when its turn comes, the whole queue waits for the pull, because letting another lane go first would
//! break the order.
//!
//! Lanes take turns by self-clocked fair queueing. Each lane has a *pass*, a virtual time, and the lane with the lowest
//! pass goes next. After its turn, or when it is new, a lane's pass is set one *stride* after the latest pass served at
//! its priority. The stride is inversely proportional to the lane's weight, so heavier lanes get more turns. An empty
//! lane needs no state, and saves up no turns for later.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap};
use std::hash::BuildHasher;

use super::lane_pages::merge_pages;
use super::turns::{Turn, Turns};
use super::types::{LaneKey, Place, Task};

/// Virtual time between two turns of a lane with weight 1. Other lanes divide it by their weight.
const STRIDE: f64 = 1e9;

/// A request for up to `max` tasks of one lane from the ready tables, starting at position `from`.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    pub lane: LaneKey,
    pub from: Place,
    pub max: usize,
}

/// Given a lane and its weight, returns whether the lane's rate limit allows another task.
pub(super) type Allows<'a> = &'a mut dyn FnMut(&LaneKey, f32) -> bool;
/// Returns how many more tasks a lane's concurrency limit allows.
pub(super) type Room<'a> = &'a dyn Fn(&LaneKey) -> usize;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    lanes: HashMap<LaneKey, Lane>,
    turns: Turns,
    /// For each priority, the pass (virtual time) of the latest dispatched task.
    passes: BTreeMap<i32, u128>,
    loaded: usize,
    /// Number of lanes that may have more tasks in the ready tables than are loaded.
    incomplete: usize,
    taken_since_pull: usize,
    is_pulling: bool,
}

#[derive(Debug, Default)]
struct Lane {
    tasks: BTreeMap<Place, Box<Task>>,
    /// Position from which the ready tables may hold tasks of this lane that are not loaded.
    unloaded: Option<Place>,
    /// Position at which the pull in progress starts. Tasks from there on cannot be dispatched until the pull returns.
    pulling: Option<Place>,
    pass: u128,
    weight: f32,
    /// The lane's key is at its concurrency limit. The lane has neither a turn nor loaded tasks.
    is_held: bool,
}

impl Lane {
    fn bound(&self) -> Option<&Place> {
        self.unloaded.iter().chain(&self.pulling).min()
    }

    /// Returns the tasks that can be dispatched in order: those before the first position that may hold an unloaded
    /// task.
    fn ready(&self) -> impl Iterator<Item = &Task> {
        let is_ready = |(place, _): &(&Place, _)| self.bound().is_none_or(|bound| *place < bound);
        self.tasks.iter().take_while(is_ready).map(|(_, task)| task.as_ref())
    }

    fn turn(&self, key: &LaneKey) -> Option<Turn> {
        let first = self.tasks.keys().take(1).chain(self.bound()).min().filter(|_| !self.is_held)?;
        Some((key.priority, self.pass, first.ready_time, key.clone()))
    }

    fn stride(&self) -> u128 {
        (STRIDE / f64::from(self.weight)) as u128
    }

    fn leave_from(&mut self, place: Place) {
        self.unloaded = self.unloaded.take().into_iter().chain([place]).min();
    }

    fn unload(&mut self) {
        if let Some((first, _)) = std::mem::take(&mut self.tasks).pop_first() {
            self.leave_from(first);
        }
    }

    /// Ends a pull with its tasks, in order. If there are `max` of them, the tables may hold more.
    fn fill(&mut self, tasks: Vec<Task>, max: usize, mut prepare: impl FnMut(&mut Task) -> bool) {
        self.pulling = None;
        if let Some(last) = tasks.get(max - 1) {
            self.leave_from(last.place().next());
        }
        for mut task in tasks.into_iter().take(max) {
            if prepare(&mut task) {
                self.load(task.place(), task);
            }
        }
    }

    /// Adds a task, unless the lane already has it with the same or a later stamp and attempt.
    fn load(&mut self, place: Place, task: Task) {
        let version = |task: &Task| (task.task.stamp, task.task.attempt, task.task.enqueues);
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

    /// Returns the ready time of the next task to be dispatched.
    pub(super) fn next_ready_time(&self) -> Option<i64> {
        self.turns.all().next().map(|turn| turn.2)
    }

    /// Adds a task. If memory is full or older tasks of its lane are not loaded, the task is left in its ready table,
    /// and the lane only remembers the position from which to pull.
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

    /// Records that the ready tables may hold more tasks of this task's lane after it, so that they get pulled.
    pub(super) fn expect_more_after(&mut self, task: &Task) {
        self.edit(&task.lane(), task.fairness_weight, |lane| lane.leave_from(task.place().next()));
    }

    /// Adds a lane that was found by listing the ready tables. A new home does not know whose turn it was, so the
    /// lane's first turn comes at a random point within its stride. Otherwise the same lanes would go first each time
    /// the home moves.
    pub(super) fn add_listed(&mut self, first: &Task) {
        let key = first.lane();
        let thousandths = if self.has_lane(&key) { 0 } else { u128::from(self.lanes.hasher().hash_one(&key) % 1000) };
        self.edit(&key, first.fairness_weight, |lane| {
            lane.pass -= lane.stride() * thousandths / 1000;
            lane.leave_from(first.place().next());
        });
    }

    /// Returns the lane that goes next, skipping lanes that are held back by their rate limit.
    fn current(&self, allows: Allows<'_>) -> Option<&Lane> {
        self.allowed(allows).next().map(|(_, lane)| lane)
    }

    fn allowed<'b: 'a, 'a>(&'b self, allows: Allows<'a>) -> impl Iterator<Item = (&'b Turn, &'b Lane)> + 'a {
        let lanes = self.turns.unblocked().map(|turn| (turn, &self.lanes[&turn.3]));
        lanes.filter(move |(turn, lane)| allows(&turn.3, lane.weight))
    }

    /// Returns the next task to dispatch, or `None` if there is none or it has to be pulled from its ready table first.
    pub(super) fn next(&self, allows: Allows<'_>) -> Option<&Task> {
        self.current(allows)?.ready().next()
    }

    /// Returns whether dispatch is stalled because the next task is still in its ready table.
    pub(super) fn waits_for_pull(&self, allows: Allows<'_>) -> bool {
        self.incomplete > 0 && self.current(allows).is_some_and(|lane| lane.ready().next().is_none())
    }

    /// Returns the loaded tasks that are certain to be dispatched next. If several lanes share the most urgent
    /// priority, they take turns, so only one task is returned.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = &Task> {
        let mut turns = self.turns.all();
        let (first, second) = (turns.next(), turns.next());
        let is_shared = first.zip(second).is_some_and(|(first, second)| first.0 == second.0);
        let tasks = first.into_iter().flat_map(|turn| self.lanes[&turn.3].ready());
        tasks.take(if is_shared { 1 } else { usize::MAX })
    }

    /// Removes a task for dispatch. This uses up its lane's turn.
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
    pub(super) fn retain(&mut self, key: &LaneKey, mut keep: impl FnMut(&Task) -> bool) {
        if let Some(weight) = self.lanes.get(key).map(|lane| lane.weight) {
            self.edit(key, weight, |lane| lane.tasks.retain(|_, task| keep(task)));
        }
    }

    /// Drops a lane that has no loaded tasks, to free memory for another lane. The shard leaders' periodic scans offer
    /// the dropped lane again.
    pub(super) fn evict(&mut self, key: &LaneKey) {
        if self.lanes.get(key).is_some_and(|lane| lane.tasks.is_empty()) {
            self.edit(key, 1.0, |lane| (lane.unloaded, lane.pulling) = (None, None));
        }
    }

    /// Drops all lanes and tasks except queries, which exist only in memory and could not be read again.
    pub(super) fn forget_lanes(&mut self) {
        let queries = std::mem::take(self).lanes.remove(&LaneKey::QUERIES).unwrap_or_default();
        self.edit(&LaneKey::QUERIES, 1.0, |lane| lane.tasks = queries.tasks);
    }

    /// Drops the loaded tasks but keeps the lanes and their turns. The tasks are pulled again when needed, except those
    /// that have been deleted meanwhile.
    pub(super) fn unload(&mut self) {
        let is_loaded = |(key, lane): &(&LaneKey, &Lane)| **key != LaneKey::QUERIES && !lane.tasks.is_empty();
        let keys: Vec<LaneKey> = self.lanes.iter().filter(is_loaded).map(|(key, _)| key.clone()).collect();
        keys.iter().for_each(|key| self.unload_lane(key));
    }

    pub(super) fn unload_lane(&mut self, key: &LaneKey) {
        self.edit(key, 1.0, Lane::unload);
    }

    pub(super) fn is_held(&self, key: &LaneKey) -> bool {
        self.lanes.get(key).is_some_and(|lane| lane.is_held)
    }

    pub(super) fn set_held(&mut self, key: &LaneKey, is_held: bool) {
        self.edit(key, 1.0, |lane| lane.is_held = is_held);
    }

    /// Passes over this lane and the others of its group, until [`Backlog::unblock`].
    pub(super) fn block(&mut self, key: &LaneKey) {
        self.turns.block(key);
    }

    pub(super) fn unblock(&mut self) {
        self.turns.unblock();
    }

    /// Returns the lanes that are neither held nor blocked, in their order.
    pub(super) fn open_lanes(&self) -> impl Iterator<Item = &LaneKey> {
        self.turns.unblocked().map(|turn| &turn.3)
    }

    pub(super) fn current_lane(&self, allows: Allows<'_>) -> Option<LaneKey> {
        self.allowed(allows).next().map(|(turn, _)| turn.3.clone())
    }

    /// Returns the first `max` lanes of each blocked group.
    pub(super) fn blocked_lanes(&self, max: usize, allows: Allows<'_>) -> Vec<LaneKey> {
        let mut lanes = Vec::new();
        for turns in self.turns.blocked_groups() {
            lanes.extend(
                turns.iter().map(|turn| &turn.3).filter(|key| allows(key, self.lanes[key].weight)).take(max).cloned(),
            );
        }
        lanes
    }

    /// Begins to read a lane from its start. The caller must follow with [`Backlog::end_reread`].
    pub(super) fn begin_reread(&mut self, key: &LaneKey) {
        self.edit(key, 1.0, |lane| {
            lane.unload();
            (lane.pulling, lane.unloaded) = (lane.bound().cloned(), None);
        });
    }

    /// Loads a lane's first tasks, or leaves them to a pull if they could not be read.
    pub(super) fn end_reread(
        &mut self,
        key: &LaneKey,
        max: usize,
        tasks: Option<Vec<Task>>,
        prepare: impl FnMut(&mut Task) -> bool,
    ) {
        self.edit(key, 1.0, |lane| match (lane.pulling.take(), tasks) {
            (Some(_), Some(tasks)) => lane.fill(tasks, max, prepare),
            (Some(from), None) => lane.leave_from(from),
            (None, _) => {}
        });
    }

    /// Returns the pages to pull so that the next `turns` dispatches find their tasks in memory. A pull begins when
    /// half that many tasks have been dispatched since the last pull, or when dispatch is stalled. Only one pull runs
    /// at a time, so the caller must follow a non-empty result with [`Backlog::pulled`].
    pub(super) fn begin_pull(&mut self, turns: usize, allows: Allows<'_>, room: Room<'_>) -> Vec<Page> {
        if self.incomplete == 0 || self.is_pulling {
            return Vec::new();
        }
        if self.taken_since_pull * 2 < turns && !self.waits_for_pull(allows) {
            return Vec::new();
        }
        // Newer lanes have overtaken the loaded tasks, which would occupy memory long before their turn.
        if self.loaded > 3 * turns {
            self.unload();
        }
        let pages = self.missing(turns, allows, room);
        for page in &pages {
            self.edit(&page.lane, 1.0, |lane| lane.pulling = lane.unloaded.take());
        }
        (self.is_pulling, self.taken_since_pull) = (!pages.is_empty(), 0);
        pages
    }

    /// Simulates the next `turns` dispatches, and returns a page for each lane that would run out of loaded tasks.
    /// Assumes that a lane with unloaded tasks has enough of them.
    fn missing(&self, turns: usize, allows: Allows<'_>, room: Room<'_>) -> Vec<Page> {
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
            let max = needed.min(room(&turn.3)).checked_sub(lane.ready().count()).filter(|max| *max > 0)?;
            Some(Page { lane: turn.3.clone(), from: lane.unloaded.clone()?, max })
        };
        lanes.into_iter().zip(needed).filter_map(page).collect()
    }

    /// Loads the tasks that the shard leaders returned for a pull. `prepare` returns `false` to skip a task that has
    /// been dispatched meanwhile.
    pub(super) fn pulled(&mut self, pages: &[Page], tasks: Vec<Task>, mut prepare: impl FnMut(&mut Task) -> bool) {
        self.is_pulling = false;
        for (page, tasks) in pages.iter().zip(merge_pages(pages, tasks)) {
            if self.lanes.get(&page.lane).is_none_or(|lane| lane.pulling.as_ref() != Some(&page.from)) {
                continue;
            }
            self.edit(&page.lane, 1.0, |lane| lane.fill(tasks, page.max, &mut prepare));
        }
    }

    /// Changes a lane, and keeps the dispatch order and the counters up to date. A missing lane is created with
    /// `weight`, and a lane that ends up empty is dropped.
    fn edit<R>(&mut self, key: &LaneKey, weight: f32, change: impl FnOnce(&mut Lane) -> R) -> R {
        let mut lane = self.lanes.remove(key).unwrap_or_else(|| {
            let lane = Lane { weight, ..Lane::default() };
            Lane { pass: self.passes.get(&key.priority).unwrap_or(&0) + lane.stride(), ..lane }
        });
        let old = lane.turn(key);
        self.loaded -= lane.tasks.len();
        self.incomplete -= usize::from(lane.bound().is_some());
        let result = change(&mut lane);
        if lane.is_held {
            lane.unload();
        }
        self.loaded += lane.tasks.len();
        self.incomplete += usize::from(lane.bound().is_some());
        if lane.tasks.is_empty() {
            // An emptied `BTreeMap` keeps its allocation, so it is replaced.
            lane.tasks = BTreeMap::new();
        }
        self.turns.replace(key, old.as_ref(), lane.turn(key));
        if !lane.tasks.is_empty() || lane.bound().is_some() {
            self.lanes.insert(key.clone(), lane);
        }
        result
    }
}
