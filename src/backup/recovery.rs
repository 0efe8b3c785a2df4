//! What `everstep cluster recover` learns from the backup: whether the cluster still runs, and the writes that the survivors lack.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use everstep_base::{blocking, boxed, clock};
use everstep_cluster::{RecoveryPlan, SYSTEM_SHARD};
use everstep_raft::StoppedNode;
use everstep_storage::StorageConfig;
use statemachine::tables;
use tokio::time::{Instant, sleep};

use super::checks::read_segment;
use super::metadata::progress_file;
use super::objects::Progress;
use super::{Storage, StoredCluster, format_time};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for one round of copying, beside `backup.log_every`.
const ROUND_TIME: Duration = Duration::from_secs(2);
/// A backup that is this much older than two rounds has stopped.
const STOPPED_AFTER: Duration = Duration::from_secs(60);

/// Returns whether a cluster still writes its backup, which takes a quorum in every shard. Calls `on_wait` if only waiting for the
/// next round can tell.
#[boxed]
pub async fn goes_on(
    storage: &Storage,
    uuid: &str,
    log_every: Duration,
    on_wait: fn(Duration),
) -> anyhow::Result<bool> {
    let copied =
        async || anyhow::Ok(Progress::of_all(&progress_file(storage, uuid).await?.unwrap_or_default().contents.shards));
    let (before, wait) = (copied().await?, log_every + log_every / 4 + ROUND_TIME);
    if before < clock::now() - clock::nanos(log_every * 2 + STOPPED_AFTER) {
        return Ok(false);
    }
    on_wait(wait);
    let deadline = Instant::now() + wait;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        if copied().await? > before {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The backup of a cluster that is being recovered.
pub struct LaterLog<'s> {
    storage: &'s Storage,
    cluster: StoredCluster,
}

impl<'s> LaterLog<'s> {
    pub async fn read(storage: &'s Storage, uuid: &str) -> anyhow::Result<Self> {
        Ok(Self { storage, cluster: StoredCluster::read(storage, uuid).await? })
    }

    /// Applies to a stopped node's replicas the entries that only the backup has. They are committed, so a leader would have sent
    /// the same. Returns their number.
    #[boxed]
    pub async fn add_to(&self, data_dir: &Path, node_id: u64) -> anyhow::Result<u64> {
        let node = blocking::in_place(|| StoppedNode::open(data_dir, node_id, StorageConfig::default()))?;
        let system = blocking::in_place(|| node.replica(SYSTEM_SHARD))?;
        let row = system.map(|replica| tables::cluster(&replica.rows())).transpose()?.flatten();
        let mut added = 0;
        // A split needs the running cluster, which gives each child its voters.
        if row.is_some_and(|row| row.splits == self.cluster.splits) {
            for shard in self.cluster.live_shards() {
                added += self.add_to_shard(&node, shard).await?;
            }
        }
        blocking::in_place(|| node.close());
        Ok(added)
    }

    async fn add_to_shard(&self, node: &StoppedNode, shard: usize) -> anyhow::Result<u64> {
        let Some(own) = blocking::in_place(|| node.replica(shard as u32))?.and_then(|replica| replica.last()) else {
            return Ok(0);
        };
        let mut replica = blocking::in_place(|| node.rebuild(shard as u32))?;
        let (before, folder) = (replica.last(), self.cluster.folder(shard));
        let segments = self.cluster.shards[shard].log_after(before);
        let Some(&last) = segments.last() else { return Ok(0) };
        let end = read_segment(self.storage, &folder, last).await?.and_then(|entries| entries.last().cloned());
        // As in an election, the log with the later term, or else the longer one, has all that is committed.
        if end.is_some_and(|end| (end.term, end.index) <= (own.term, own.index)) {
            return Ok(0);
        }
        let mut later = Vec::new();
        for segment in segments {
            let Some(entries) = read_segment(self.storage, &folder, segment).await? else { break };
            later.extend(entries);
            // The own log may go on beyond a damaged segment, and must not be replaced by less.
            if segment.last >= own.index || segment == last {
                blocking::in_place(|| replica.apply(std::mem::take(&mut later), i64::MAX))?;
            }
        }
        let added = replica.last() - before;
        blocking::in_place(|| replica.keep_as_follower())?;
        Ok(added)
    }

    /// Fails if the backup can restore later writes than those that a plan keeps.
    pub fn require_no_later_writes(&self, plan: &RecoveryPlan) -> anyhow::Result<()> {
        let Some(latest) = self.cluster.latest() else { return Ok(()) };
        for shard in self.cluster.shards_at(latest) {
            let copied = self.cluster.shards[shard].log.keys().filter(|segment| segment.time <= latest);
            let copied = copied.map(|segment| segment.last).max().unwrap_or_default();
            let has_all = match plan.kept.get(&(shard as u32)) {
                Some(kept) => kept.last.index >= copied,
                None => plan.has_split(shard as u32),
            };
            ensure!(
                has_all,
                "the backup has writes of shard {shard} that no survivor has, and its log does not continue theirs: run `everstep \
                 backup restore`, which gives the cluster as of {}. To lose those writes, add --ignore-storage",
                format_time(latest)
            );
        }
        Ok(())
    }
}
