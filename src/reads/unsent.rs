//! The entries that a list has read and not yet sent, from which a node cuts its pages.

use std::collections::VecDeque;

use prost::bytes::Bytes;
use proto::Message;

use crate::page::Limit;
use crate::requests::{Entry, Listed};

pub struct Unsent {
    entries: VecDeque<Entry>,
    /// Where the list goes on after the last of them; empty at its end.
    next: Bytes,
    encoded_bytes: usize,
}

/// About what a decoded entry takes in memory for each of its encoded bytes.
const MEMORY_PER_BYTE: usize = 4;

impl From<Listed> for Unsent {
    fn from(Listed { entries, next }: Listed) -> Self {
        Self { encoded_bytes: entries.iter().map(Message::encoded_len).sum(), entries: entries.into(), next }
    }
}

impl Unsent {
    /// Returns how many encoded bytes a list may read ahead, if it may keep this much memory.
    pub fn ahead_bytes(memory_bytes: usize) -> u32 {
        (memory_bytes / MEMORY_PER_BYTE).try_into().unwrap_or(u32::MAX)
    }

    pub fn memory_bytes(&self) -> usize {
        self.encoded_bytes * MEMORY_PER_BYTE
    }

    /// Returns the next page, and the position after it.
    pub fn take_page(&mut self, size: i32) -> (Vec<Entry>, Bytes) {
        let (limit, mut page, mut bytes) = (Limit::of_page(size), Vec::<Entry>::new(), 0);
        while !limit.is_reached(page.len(), bytes)
            && let Some(entry) = self.entries.pop_front()
        {
            bytes += entry.encoded_len();
            page.push(entry);
        }
        self.encoded_bytes -= bytes;
        let next = page.last().filter(|_| !self.entries.is_empty()).map_or(&self.next, |last| &last.next).clone();
        (page, next)
    }
}
