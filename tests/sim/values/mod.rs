//! Generates values for the fields of requests and commands.
//!
//! Most values are plain, so that workflows make progress. A world's settings say how often a value is *odd* (empty,
//! not ASCII, at a limit, an unknown enum number) and how often it is *wrong* (beyond a limit, negative, malformed).
//! `api` or the state machine refuses most wrong values.

mod attributes;
mod options;
mod payloads;
mod specs;
pub mod texts;
mod times;

pub use attributes::CUSTOM_ATTRIBUTES;
use statemachine::Format;
use statemachine::op::NamespaceMetadata;

use crate::known_faults::KnownFault;
use crate::{Random, World};

/// A source of values for one request. Its methods are in the files of this folder.
pub struct Draw<'d> {
    pub world: &'d World,
    pub random: &'d mut Random,
    pub namespace: &'d NamespaceMetadata,
    /// The oldest format by which the request may be applied.
    format: Format,
}

impl<'d> Draw<'d> {
    /// Draws for a request about the workflow, schedule, batch operation or activity with this id.
    pub fn new(world: &'d World, random: &'d mut Random, namespace: &'d NamespaceMetadata, id: &str) -> Self {
        let format = world.shards[world.shard_of(&namespace.id, id)].format();
        Self { world, random, namespace, format }
    }

    pub fn percent(&mut self, chance: u64) -> bool {
        self.random.percent(chance)
    }

    /// Returns true if the next value should be odd.
    pub fn is_odd(&mut self) -> bool {
        !self.world.winding_down && self.random.below(1000) < self.world.settings.odd
    }

    /// Returns true if the next value should be wrong.
    pub fn is_wrong(&mut self) -> bool {
        !self.world.winding_down && self.random.below(1000) < self.world.settings.wrong
    }

    /// Returns true if the request must not trigger this known bug.
    pub fn avoids(&self, fault: KnownFault) -> bool {
        fault.is_in(self.format)
    }

    /// Draws a value in `chance` percent of the cases.
    pub fn maybe<T>(&mut self, chance: u64, value: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.percent(chance).then(|| value(self))
    }

    /// Draws a value for a field that is normally absent. The field is set only as an odd value.
    pub fn rarely<T>(&mut self, value: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.is_odd().then(|| value(self))
    }

    /// Draws a value for a required field. The field is omitted only as a wrong value.
    pub fn required<T>(&mut self, value: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (!self.is_wrong()).then(|| value(self))
    }

    /// Draws `count` values.
    pub fn several<T, C: FromIterator<T>>(&mut self, count: u64, mut value: impl FnMut(&mut Self) -> T) -> C {
        (0..count).map(|_| value(self)).collect()
    }

    /// Returns the number of any value of a protobuf enum, or rarely a number that it does not have.
    pub fn variant<E: TryFrom<i32>>(&mut self) -> i32 {
        if self.is_odd() {
            return self.random.one_of([-1, 99, i32::MIN, i32::MAX]);
        }
        let known: Vec<i32> = (0..64).filter(|number| E::try_from(*number).is_ok()).collect();
        self.random.pick(&known).copied().unwrap_or_default()
    }

    /// Returns a count near `plain`, or one at the ends of the range.
    pub fn count(&mut self, plain: i64) -> i64 {
        match self.is_odd() {
            true => self.random.one_of([0, 1, -1, i64::MIN, i64::MAX]),
            false => self.random.between(0, plain),
        }
    }
}
