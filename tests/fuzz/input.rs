//! Reads an input as texts, or as a series of choices.

use std::borrow::Cow;

/// Separates the parts of an input. UTF-8 never contains this byte, and mutating one part does not change the meaning
/// of the others.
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

/// Reads an input as a series of choices, one byte each. The byte 0 selects the simplest option, and an exhausted input
/// yields zeros.
pub struct Choices<'i>(pub &'i [u8]);

impl<'i> Choices<'i> {
    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or_default()
    }

    pub fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()) % bound
    }

    /// Returns true for about one in `number` byte values, and never for the byte 0.
    pub fn one_in(&mut self, number: usize) -> bool {
        self.below(number) == number - 1
    }

    /// Chooses one of `items`, which must not be empty.
    pub fn of<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    /// Chooses one of `items`, or returns `None` if there are none.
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
