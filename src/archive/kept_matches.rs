//! Keeps what a list has read beyond its page. Otherwise each page would read the same files again, and all pages together would
//! cost the square of the list's length. A page that finds nothing here, as on another node, reads the files.

use std::collections::VecDeque;
use std::time::Duration;

use everstep_reads::archived::Matches;
use parking_lot::Mutex;
use tokio::time::Instant;

const LISTS_MAX: usize = 64;
const BYTES_MAX: usize = 128 << 20;
/// The matches of a list are dropped if it asks for no page for this long.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Stands for the namespace, the query and the time of the first page. A list that begins after an erasure has another one.
pub(crate) type ListId = blake3::Hash;

pub(crate) struct KeptMatches {
    /// The most recently used come last.
    lists: Mutex<VecDeque<(ListId, Instant, Matches)>>,
    bytes_max: usize,
}

impl KeptMatches {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { lists: Mutex::default(), bytes_max: bytes_max.min(BYTES_MAX) }
    }

    /// Returns the size up to which one list collects matches. It is at least that of two large pages.
    pub(crate) fn list_bytes_max(&self) -> usize {
        (self.bytes_max / 4).max(4 << 20)
    }

    pub(crate) fn take(&self, id: ListId) -> Option<Matches> {
        let mut lists = self.lists.lock();
        lists.retain(|(_, used, _)| used.elapsed() < KEPT_FOR);
        let at = lists.iter().position(|(own, ..)| *own == id)?;
        lists.remove(at).map(|(.., matches)| matches)
    }

    pub(crate) fn keep(&self, id: ListId, matches: Matches) {
        let mut lists = self.lists.lock();
        let mut bytes = matches.bytes() + lists.iter().map(|(.., matches)| matches.bytes()).sum::<usize>();
        while (bytes > self.bytes_max || lists.len() >= LISTS_MAX)
            && let Some((.., oldest)) = lists.pop_front()
        {
            bytes -= oldest.bytes();
        }
        lists.push_back((id, Instant::now(), matches));
    }
}
