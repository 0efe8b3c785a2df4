//! Keeps what a list has read beyond its page. Otherwise each page would read the same again, and all pages together would cost
//! the square of the list's length. A page that finds nothing here, as on another node, reads for itself.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const LISTS_MAX: usize = 64;
const BYTES_MAX: usize = 128 << 20;
/// A list is dropped if it asks for no page for this long.
const KEPT_FOR: Duration = Duration::from_secs(60);

pub struct KeptLists<T> {
    /// The most recently used come last.
    lists: Mutex<VecDeque<Kept<T>>>,
    bytes_max: usize,
}

struct Kept<T> {
    id: blake3::Hash,
    used: Instant,
    bytes: usize,
    list: T,
}

/// Returns the id of the list that these parts name, such as its namespace, its query and the time of its first page.
pub fn list_id(parts: &[&[u8]]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&part.len().to_be_bytes()).update(part);
    }
    hasher.finalize()
}

impl<T> KeptLists<T> {
    /// `memory_bytes` is the node's memory.
    pub fn new(memory_bytes: usize) -> Self {
        Self { lists: Mutex::default(), bytes_max: (memory_bytes / 32).min(BYTES_MAX) }
    }

    /// Returns the size up to which one list reads ahead.
    pub fn list_bytes_max(&self) -> usize {
        self.bytes_max / 4
    }

    pub fn take(&self, id: blake3::Hash) -> Option<T> {
        let mut lists = self.lists.lock();
        lists.retain(|kept| kept.used.elapsed() < KEPT_FOR);
        let at = lists.iter().position(|kept| kept.id == id)?;
        lists.remove(at).map(|kept| kept.list)
    }

    pub fn keep(&self, id: blake3::Hash, list: T, bytes: usize) {
        let mut lists = self.lists.lock();
        let mut all = bytes + lists.iter().map(|kept| kept.bytes).sum::<usize>();
        while (all > self.bytes_max || lists.len() >= LISTS_MAX)
            && let Some(oldest) = lists.pop_front()
        {
            all -= oldest.bytes;
        }
        lists.push_back(Kept { id, used: Instant::now(), bytes, list });
    }
}
