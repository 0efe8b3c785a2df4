//! Wakes the long polls that wait for a run's new history events or for its result.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use everstep_raft::Reader;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Maximum number of runs watched on one node. Watches beyond the limit get no notifications, and wake on a timer
/// instead.
const WATCHED_MAX: usize = 200_000;
/// Maximum time between two wake-ups of a watch, as an Effect may be lost.
const WAKE_INTERVAL: Duration = Duration::from_secs(5);
const UNREGISTERED_WAKE_INTERVAL: Duration = Duration::from_secs(1);

/// Progress of a run on this node's replica. Zero until the run changes for the first time after the watch has begun.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    pub next_event_id: i64,
    pub closed: bool,
}

/// All watches of this node.
#[derive(Default)]
pub struct Watchers {
    runs: Mutex<HashMap<String, Watched>>,
}

struct Watched {
    progress: watch::Sender<Progress>,
    watches: usize,
}

impl Watchers {
    /// Starts to watch a run. The caller must read the run after this call, so that it misses no change. The watch
    /// holds the shard's `reader`, which makes a follower apply entries at once instead of in batches.
    pub fn watch(self: &Arc<Self>, run_id: &str, reader: Option<Reader>) -> Watch {
        let mut runs = self.runs.lock();
        if !runs.contains_key(run_id) && runs.len() >= WATCHED_MAX {
            return Watch { registered: None };
        }
        let watched = runs
            .entry(run_id.to_owned())
            .or_insert_with(|| Watched { progress: watch::Sender::new(Progress::default()), watches: 0 });
        watched.watches += 1;
        let progress = watched.progress.subscribe();
        Watch {
            registered: Some(Registered {
                progress,
                watchers: self.clone(),
                run_id: run_id.to_owned(),
                _reader: reader,
            }),
        }
    }

    pub(super) fn changed(&self, run_id: &str, progress: Progress) {
        if let Some(watched) = self.runs.lock().get(run_id) {
            watched.progress.send_replace(progress);
        }
    }

    /// Wakes all watches, after the replica has installed a snapshot and so skipped entries with their Effects.
    pub(super) fn wake_all(&self) {
        for watched in self.runs.lock().values() {
            watched.progress.send_modify(|_| {});
        }
    }
}

/// A watch of one run. Dropping it ends the watch.
pub struct Watch {
    registered: Option<Registered>,
}

struct Registered {
    progress: watch::Receiver<Progress>,
    watchers: Arc<Watchers>,
    run_id: String,
    _reader: Option<Reader>,
}

impl Watch {
    pub fn progress(&self) -> Progress {
        self.registered.as_ref().map(|registered| *registered.progress.borrow()).unwrap_or_default()
    }

    /// Like [`Self::changed`], but passes over the changes that are known to have left the run open.
    pub async fn may_have_closed(&mut self) {
        loop {
            let before = self.progress();
            self.changed().await;
            if self.progress().closed || self.progress() == before {
                return;
            }
        }
    }

    /// Returns when the run has changed since the last call. May also return without a change: call it in a loop.
    pub async fn changed(&mut self) {
        match &mut self.registered {
            // The result does not matter: the caller reads the run again after a change, a timeout or a closed channel.
            Some(registered) => drop(timeout(WAKE_INTERVAL, registered.progress.changed()).await),
            None => sleep(UNREGISTERED_WAKE_INTERVAL).await,
        }
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let mut runs = self.watchers.runs.lock();
        if let Some(watched) = runs.get_mut(&self.run_id) {
            watched.watches -= 1;
            if watched.watches == 0 {
                runs.remove(&self.run_id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_watch_wakes_on_its_run_and_leaves_nothing_behind() {
        let watchers = Arc::new(Watchers::default());
        let (mut one, mut two) = (watchers.watch("run", None), watchers.watch("run", None));
        let progress = Progress { next_event_id: 4, closed: false };
        watchers.changed("other", Progress::default());
        watchers.changed("run", progress);
        one.changed().await;
        two.changed().await;
        assert_eq!((one.progress(), two.progress()), (progress, progress));
        drop((one, two));
        assert!(watchers.runs.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_between_watch_and_wait_is_not_missed() {
        let watchers = Arc::new(Watchers::default());
        let mut watch = watchers.watch("run", None);
        watchers.changed("run", Progress { next_event_id: 9, closed: true });
        let before = tokio::time::Instant::now();
        watch.changed().await;
        assert_eq!(tokio::time::Instant::now(), before);
        watch.changed().await;
        assert_eq!(tokio::time::Instant::now(), before + WAKE_INTERVAL);
    }
}
