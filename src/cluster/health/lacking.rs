//! Finds the copies of the system shard that lack its latest entries. A majority suffices to commit an entry, but a recovery can go
//! on from any single node, and a restore from the backup. An entry that must outlast those has to reach them all.

use std::sync::Arc;
use std::time::Duration;

use proto::everstep::admin::v1::{ClusterStatusResponse, NodeStatus};
use statemachine::tables;
use tokio::time::{Instant, sleep};

use super::liveness::takes_entries;
use super::status::backup_of;
use crate::{RouteError, SYSTEM_SHARD, Server, Target};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

struct Lacking {
    name: String,
    /// Waiting does not help.
    is_failing: bool,
}

impl Server {
    /// Waits until all nodes and the continuous backup have what the system shard has committed by now, but not for those that
    /// are failing, nor beyond `until`. Returns the names of those that may lack it.
    ///
    /// A node that loses power may forget that it has applied an entry, unless it has synced a later one. `with_later_entry` commits
    /// and awaits such an entry too.
    pub async fn await_all_copies(
        self: &Arc<Self>,
        with_later_entry: bool,
        until: Instant,
    ) -> Result<Vec<String>, RouteError> {
        let rows = self.router.read(Target::System, until).await?;
        let time = tables::shard_time(&rows).map_err(|fault| RouteError::Unavailable { why: fault.to_string() })?;
        drop(rows);
        let own = self.node_status().replicas.into_iter().find(|replica| replica.shard == SYSTEM_SHARD);
        let index = own.ok_or_else(|| self.router.not_ready())?.applied;
        self.want_backup_after(time);
        let lacking = self.await_copies(index, time, until).await;
        if !with_later_entry || !lacking.is_empty() || self.directory.read_only().is_some() {
            return Ok(lacking);
        }
        let later = self.router.commit_nothing(Target::System, until).await?;
        Ok(self.await_copies(later.index, time, until).await)
    }

    async fn await_copies(self: &Arc<Self>, index: u64, time: i64, until: Instant) -> Vec<String> {
        loop {
            let lacking = lacking(&self.status().await, index, time);
            if lacking.iter().all(|it| it.is_failing) || Instant::now() + CHECK_INTERVAL >= until {
                return lacking.into_iter().map(|it| it.name).collect();
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Only the leader knows what a follower has on its disk, because a node may apply an entry before it has synced it. A node must also
/// have applied a seal, to keep to it as a leader.
fn lacking(status: &ClusterStatusResponse, index: u64, time: i64) -> Vec<Lacking> {
    let leader = status.shards.iter().find(|shard| shard.shard == SYSTEM_SHARD).map(|shard| shard.leader);
    let mut replicas = status.nodes.iter().filter(|node| Some(node.node_id) == leader).flat_map(|node| &node.replicas);
    let replica = replicas.find(|replica| replica.shard == SYSTEM_SHARD);
    let has_entry = |node| {
        replica.is_some_and(|replica| match Some(node) == leader {
            true => replica.applied >= index,
            false => replica.followers.iter().any(|follower| follower.node_id == node && follower.matching >= index),
        })
    };
    let has_applied =
        |node: &NodeStatus| node.replicas.iter().any(|it| it.shard == SYSTEM_SHARD && it.applied >= index);
    let nodes =
        status.nodes.iter().filter(|node| !takes_entries(node) || !has_entry(node.node_id) || !has_applied(node));
    let nodes = nodes.map(|node| Lacking { name: format!("node {}", node.node_id), is_failing: !takes_entries(node) });
    let backup = backup_of(status).filter(|backup| backup.time <= time);
    let backup = backup.map(|backup| Lacking { name: "the backup".into(), is_failing: !backup.error.is_empty() });
    nodes.chain(backup).collect()
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::{BackupStatus, FollowerStatus, ReplicaStatus, ShardStatus};

    use super::*;

    #[test]
    fn a_copy_counts_only_once_the_leader_knows_that_it_has_the_entry() {
        let follower = |(node_id, matching)| FollowerStatus { node_id, matching, ..Default::default() };
        let mut nodes = [1, 2, 3].map(|node_id| NodeStatus { node_id, up: true, ..Default::default() });
        let followers = [(2, 9), (3, 7)].map(follower).into();
        nodes.iter_mut().for_each(|node| node.replicas = vec![ReplicaStatus { applied: 9, ..Default::default() }]);
        nodes[0].replicas = vec![ReplicaStatus { applied: 9, followers, ..Default::default() }];
        nodes[0].backup = Some(BackupStatus { time: 100, ..Default::default() });
        let shards = vec![ShardStatus { leader: 1, ..Default::default() }];
        let mut status = ClusterStatusResponse { nodes: nodes.into(), shards, ..Default::default() };
        let names =
            |status: &_, index, time| Vec::from_iter(lacking(status, index, time).into_iter().map(|it| it.name));
        assert!(names(&status, 7, 99).is_empty());
        assert_eq!(names(&status, 8, 100), ["node 3", "the backup"]);
        status.nodes[2].replicas[0].applied = 6;
        assert_eq!(names(&status, 7, 99), ["node 3"], "it has only logged the entry");
        status.nodes[2].replicas[0].applied = 7;
        status.nodes[1].up = false;
        assert_eq!(names(&status, 7, 99), ["node 2"], "it would miss the next entry");
        status.shards[0].leader = 0;
        assert_eq!(names(&status, 7, 99), ["node 1", "node 2", "node 3"]);
    }
}
