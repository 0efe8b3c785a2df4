//! Reads an input as texts, or as a series of choices.

use std::borrow::Cow;

/// Separates the parts of an input. UTF-8 never contains it, and a change of one part leaves the others their meaning.
pub const SEPARATOR: u8 = 0xff;

pub fn parts(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    input.split(|byte| *byte == SEPARATOR)
}

pub fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// Returns the first parts as texts. Missing ones are empty.
pub fn texts<const N: usize>(input: &[u8]) -> [Cow<'_, str>; N] {
    let mut parts = parts(input);
    std::array::from_fn(|_| text(parts.next().unwrap_or_default()))
}

/// Choices of one byte each. 0 is the plainest choice, and also what follows the end of the input.
pub struct Choices<'i>(pub &'i [u8]);

impl<'i> Choices<'i> {
    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or_default()
    }

    pub fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()) % bound
    }

    /// Returns true for one in `number` bytes, and never for 0.
    pub fn one_in(&mut self, number: usize) -> bool {
        self.below(number) == number - 1
    }

    /// Chooses from items that are not empty.
    pub fn of<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    /// Chooses from items, if there are any.
    pub fn any<'t, T>(&mut self, items: &'t [T]) -> Option<&'t T> {
        items.get(self.below(items.len().max(1)))
    }

    /// Returns up to 63 bytes as they are, so that the fuzzer can write texts.
    pub fn bytes(&mut self) -> &'i [u8] {
        let length = self.below(64).min(self.0.len());
        self.0.split_off(..length).unwrap_or_default()
    }

    pub fn number(&mut self) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|_| self.byte()))
    }
}
