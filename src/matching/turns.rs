//! The order in which a queue's lanes take turns. Runs that wait for a place have their lanes in one group for each workflow
//! type, so that passing over a full type costs the same however many keys wait.

use std::collections::{BTreeMap, BTreeSet};

use statemachine::concurrency::lane;

use super::types::LaneKey;

/// A lane's sort key in the dispatch order: priority, pass, ready time of its first task, and the lane itself.
pub(super) type Turn = (i32, u128, i64, LaneKey);

#[derive(Debug, Default)]
pub(super) struct Turns {
    plain: Group,
    of_types: BTreeMap<String, Group>,
}

#[derive(Debug, Default)]
struct Group {
    turns: BTreeSet<Turn>,
    is_blocked: bool,
}

impl Turns {
    fn group(&mut self, lane: &LaneKey) -> &mut Group {
        match lane::of_waiting_runs(&lane.fairness_key) {
            Some((workflow_type, _)) => self.of_types.entry(workflow_type.into()).or_default(),
            None => &mut self.plain,
        }
    }

    /// Replaces a lane's turn.
    pub(super) fn replace(&mut self, lane: &LaneKey, old: Option<&Turn>, new: Option<Turn>) {
        let turns = &mut self.group(lane).turns;
        old.map(|old| turns.remove(old));
        turns.extend(new);
        if turns.is_empty() {
            self.of_types.retain(|_, group| !group.turns.is_empty());
        }
    }

    pub(super) fn block(&mut self, lane: &LaneKey) {
        self.group(lane).is_blocked = true;
    }

    pub(super) fn unblock(&mut self) {
        self.of_types.values_mut().chain([&mut self.plain]).for_each(|group| group.is_blocked = false);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Turn> {
        self.merged(|_| true)
    }

    pub(super) fn unblocked(&self) -> impl Iterator<Item = &Turn> {
        self.merged(|group| !group.is_blocked)
    }

    pub(super) fn blocked_groups(&self) -> impl Iterator<Item = &BTreeSet<Turn>> {
        self.of_types.values().chain([&self.plain]).filter(|group| group.is_blocked).map(|group| &group.turns)
    }

    fn merged(&self, is_wanted: fn(&Group) -> bool) -> impl Iterator<Item = &Turn> {
        let mut plain = is_wanted(&self.plain).then(|| self.plain.turns.iter().peekable());
        let mut others =
            Vec::from_iter(self.of_types.values().filter(|it| is_wanted(it)).map(|it| it.turns.iter().peekable()));
        std::iter::from_fn(move || {
            let firsts = plain.iter_mut().chain(&mut others).filter_map(|turns| Some((*turns.peek()?, turns)));
            firsts.min_by_key(|(first, _)| *first)?.1.next()
        })
    }
}
