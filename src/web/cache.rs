//! Caches results that may take longer to compute than a page can wait, such as the count of a million workflows.
//!
//! An expired result is recomputed in a background task, and concurrent requests for the same key share that task. A
//! page waits for it briefly and otherwise shows the previous result. The task runs on, so a later live update of the
//! page gets the new result.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, FutureExt, Shared};
use parking_lot::{Mutex, MutexGuard};
use tonic::Status;

/// A result stays valid for this many times as long as it took to compute, so that pages left open cause little load.
const VALID_FACTOR: u32 = 20;

/// The latest result for a key, or `None` while its first result is still being computed.
pub(super) type Cached<V> = Option<Result<Arc<V>, Status>>;

pub(super) struct Cache<V> {
    entries: Arc<Mutex<HashMap<String, Entry<V>>>>,
    entries_max: usize,
    /// Minimum and maximum time for which a result stays valid.
    valid: (Duration, Duration),
}

struct Entry<V> {
    last: Cached<V>,
    valid_until: Instant,
    loading: Option<Shared<BoxFuture<'static, ()>>>,
}

impl<V: Send + Sync + 'static> Cache<V> {
    pub(super) fn new(entries_max: usize, valid: (Duration, Duration)) -> Self {
        Self { entries: Arc::default(), entries_max, valid }
    }

    /// Returns the latest result for a key. If it has expired, runs `load` in the background and waits at most `wait`
    /// for the new result.
    pub(super) async fn get(
        &self,
        key: &str,
        wait: Duration,
        load: impl Future<Output = Result<V, Status>> + Send + 'static,
    ) -> Cached<V> {
        let loading = {
            let mut entries = lock(&self.entries);
            if entries.len() >= self.entries_max && !entries.contains_key(key) {
                entries.retain(|_, entry| entry.loading.is_some());
            }
            let now = Instant::now();
            let entry = entries.entry(key.to_owned()).or_insert(Entry { last: None, valid_until: now, loading: None });
            if entry.loading.is_none() && entry.valid_until > now {
                return entry.last.clone();
            }
            entry.loading.get_or_insert_with(|| self.begin(key.to_owned(), load)).clone()
        };
        let _ = tokio::time::timeout(wait, loading).await;
        lock(&self.entries).get(key).and_then(|entry| entry.last.clone())
    }

    fn begin(
        &self,
        key: String,
        load: impl Future<Output = Result<V, Status>> + Send + 'static,
    ) -> Shared<BoxFuture<'static, ()>> {
        let (entries, (least, most), begun) = (self.entries.clone(), self.valid, Instant::now());
        let task = tokio::spawn(async move {
            let result = everstep_base::panics::catch(load).await.and_then(|result| result.map(Arc::new));
            let valid = if result.is_ok() { (begun.elapsed() * VALID_FACTOR).clamp(least, most) } else { least };
            lock(&entries)
                .insert(key, Entry { last: Some(result), valid_until: Instant::now() + valid, loading: None });
        });
        task.map(drop).boxed().shared()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_previous_result_is_returned_while_a_slow_load_runs() {
        let (cache, long) = (Cache::new(1, (Duration::ZERO, Duration::ZERO)), Duration::from_secs(60));
        let value = |cached: Cached<u8>| cached.map(|result| *result.expect("no error"));
        assert_eq!(value(cache.get("a", long, async { Ok(1) }).await), Some(1));
        let (send, slow) = tokio::sync::oneshot::channel();
        assert_eq!(value(cache.get("a", Duration::ZERO, async { Ok(slow.await.expect("sent")) }).await), Some(1));
        send.send(2).expect("it still loads");
        assert_eq!(value(cache.get("a", long, async { Ok(3) }).await), Some(2), "one load at a time");
    }
}
