//! Wakes the long polls that wait for a run's new history events or for its result.

use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use everstep_raft::Reader;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use parking_lot::Mutex;
use proto::everstep::peer::v1::WatchRunRequest;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::{Directory, Target, Traffic};

/// Maximum number of runs watched on one node. Watches beyond the limit get no notifications, and wake on a timer
/// instead.
const WATCHED_MAX: usize = 200_000;
/// Maximum time between two wake-ups of a watch, as an Effect may be lost.
const WAKE_INTERVAL: Duration = Duration::from_secs(5);
const UNREGISTERED_WAKE_INTERVAL: Duration = Duration::from_secs(1);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// So many notices that have arrived together count as one.
const NOTICES_MAX: usize = 1024;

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
            return Watch { registered: None, source: None, remote: None };
        }
        let watched = runs
            .entry(run_id.to_owned())
            .or_insert_with(|| Watched { progress: watch::Sender::new(Progress::default()), watches: 0 });
        watched.watches += 1;
        let progress = watched.progress.subscribe();
        Watch {
            source: None,
            remote: None,
            registered: Some(Registered {
                progress,
                watchers: self.clone(),
                run_id: run_id.to_owned(),
                _reader: reader,
            }),
        }
    }

    pub fn changed(&self, run_id: &str, progress: Progress) {
        if let Some(watched) = self.runs.lock().get(run_id) {
            watched.progress.send_replace(progress);
        }
    }

    /// Wakes all watches, after the replica has installed a snapshot and so skipped entries with their Effects.
    pub fn wake_all(&self) {
        for watched in self.runs.lock().values() {
            watched.progress.send_modify(|_| {});
        }
    }
}

impl Directory {
    /// Starts to watch a run, here or at its shard's leader. The caller must read the run after this call.
    pub fn watch(self: &Arc<Self>, target: Target<'_>, run_id: &str) -> Watch {
        self.watch_in(
            self.shard_of(target),
            target.slot(),
            WatchRunRequest { run_id: run_id.into(), only_close: false },
        )
    }

    /// Like [`Self::watch`], but a leader does not report the changes that leave the run open.
    pub fn watch_close(self: &Arc<Self>, target: Target<'_>, run_id: &str) -> Watch {
        self.watch_in(self.shard_of(target), target.slot(), WatchRunRequest { run_id: run_id.into(), only_close: true })
    }

    fn watch_in(self: &Arc<Self>, shard: u32, slot: Option<u16>, run: WatchRunRequest) -> Watch {
        let source = slot.map(|slot| Source { directory: self.clone(), run: run.clone(), slot, shard });
        if let Some(group) = self.replica(shard) {
            return Watch { source, ..self.watchers.watch(&run.run_id, Some(group.add_reader(slot))) };
        }
        let of_one_leader = move |(directory, run): (Arc<Self>, WatchRunRequest)| {
            let mut leadership = directory.leader_hints.watch(shard);
            let leader = leadership.borrow_and_update().leader;
            let opened = stream::once(async move { directory.notices_from(leader?, run).await });
            let notices =
                opened.filter_map(ready).flatten().chain(stream::once(async { sleep(RECONNECT_DELAY).await }));
            notices.take_until(async move { leadership.changed().await })
        };
        let notices = stream::repeat((self.clone(), run)).flat_map(of_one_leader);
        Watch { source, registered: None, remote: Some(notices.ready_chunks(NOTICES_MAX).map(drop).boxed()) }
    }

    async fn notices_from(&self, node: u64, run: WatchRunRequest) -> Option<BoxStream<'static, ()>> {
        if node == self.this_node() {
            return Some(self.notices(run));
        }
        let opened = self.peers.client_for(node, Traffic::Polls).ok()?.watch_run(run).await.ok()?;
        Some(opened.into_inner().take_while(|notice| ready(notice.is_ok())).map(drop).boxed())
    }

    /// Yields whenever a run of a led shard may have changed. The first notice covers the time before this call.
    pub(crate) fn notices(&self, WatchRunRequest { run_id, only_close }: WatchRunRequest) -> BoxStream<'static, ()> {
        let later = stream::unfold(self.watchers.watch(&run_id, None), move |mut watch| async move {
            match only_close {
                true => watch.may_have_closed().await,
                false => watch.changed().await,
            }
            Some(((), watch))
        });
        stream::iter([()]).chain(later).boxed()
    }
}

/// A watch of one run. Dropping it ends the watch.
pub struct Watch {
    registered: Option<Registered>,
    /// The notices of the shard's leader, on a node without a replica.
    remote: Option<BoxStream<'static, ()>>,
    source: Option<Source>,
}

/// The shard in which a run is watched.
struct Source {
    directory: Arc<Directory>,
    run: WatchRunRequest,
    slot: u16,
    shard: u32,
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
        if let Some(Source { directory, run, slot, shard }) = &self.source {
            let owner = directory.owner_of(*slot);
            if owner != *shard || (self.remote.is_none() && directory.replica(owner).is_none()) {
                *self = directory.watch_in(owner, Some(*slot), run.clone());
                return;
            }
        }
        match (&mut self.registered, &mut self.remote) {
            // The result does not matter: the caller reads the run again after a change, a timeout or a closed channel.
            (Some(registered), _) => drop(timeout(WAKE_INTERVAL, registered.progress.changed()).await),
            (None, Some(notices)) => drop(timeout(WAKE_INTERVAL, notices.next()).await),
            (None, None) => sleep(UNREGISTERED_WAKE_INTERVAL).await,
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
