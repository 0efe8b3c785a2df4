//! Completes the continuous backup before a node stops whose stop ends a quorum. Afterwards nothing could copy the last writes, and
//! an operator who stops a cluster in order to restore it would lose them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::boxed;
use everstep_base::quorum::has_quorum;
use futures::future::join_all;
use proto::everstep::admin::v1::admin_client::AdminClient;
use proto::everstep::admin::v1::{ClusterStatusResponse, HoldWritesRequest, NodeStatus};
use tokio::time::{Instant, sleep, timeout};

use crate::health::status::backup_of;
use crate::{ReadOnly, Server, Traffic};

/// Longest delay of a stop. Kubernetes and systemd wait longer than that before they kill a process.
pub(super) const TIME_MAX: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes that accept no writes until [`Self::release`], so that none is acknowledged after the backup's last round.
#[derive(Default)]
pub struct Held {
    nodes: Vec<NodeStatus>,
    /// Some shard keeps a quorum. The hold then lasts its time, so that the other nodes can stop before that shard writes again.
    is_partial: bool,
}

/// Returns at once unless the cluster has a backup, and some shard needs this node. Its API must be closed, and its shards running.
#[boxed]
pub async fn complete_backup(server: &Arc<Server>) -> Held {
    let is_copied = matches!(server.directory.read_only(), None | Some(ReadOnly::Sealed));
    if server.backup_status().is_none() || !is_copied {
        return Held::default();
    }
    let mut status = server.status().await;
    let [now, later] = [quorums(&status, |node| node.up), quorums(&status, |node| node.up && !node.draining)];
    if now == later {
        return Held::default();
    } else if now.contains(&false) {
        tracing::warn!(
            "a shard has no quorum, so the backup may lack the other shards' last writes; keep the data directories"
        );
        return Held::default();
    }
    let nodes = status.nodes.iter().filter(|node| node.up).cloned().collect();
    let (deadline, held) = (Instant::now() + TIME_MAX, Held { nodes, is_partial: later.contains(&true) });
    let unheld = held.ask(server, TIME_MAX).await;
    let time = server.shards().map(|shard| server.directory.time(shard)).max().unwrap_or_default();
    server.want_backup_after(time);
    // A backup that fails already gets one more attempt, which may come at once.
    let has_failed = |status: &ClusterStatusResponse| backup_of(status).is_some_and(|backup| !backup.error.is_empty());
    let deadline = if has_failed(&status) { Instant::now() + TIME_MAX / 10 } else { deadline };
    while backup_of(&status).is_none_or(|backup| backup.time <= time) {
        // Another node that stops at the same time has seen the backup complete.
        if quorums(&status, |node| node.up).contains(&false) {
            return held;
        }
        if Instant::now() >= deadline {
            tracing::warn!("the backup has not copied the last writes in time; keep the data directories");
            return held;
        }
        sleep(CHECK_INTERVAL).await;
        status = server.status().await;
    }
    match unheld.is_empty() {
        true => tracing::info!("the backup has all writes"),
        false => {
            tracing::warn!(nodes = ?unheld, "these nodes may have accepted writes that the backup lacks; keep the data directories")
        }
    }
    held
}

/// Returns for each shard whether these nodes are a quorum.
fn quorums(status: &ClusterStatusResponse, counts: impl Fn(&NodeStatus) -> bool) -> Vec<bool> {
    let nodes = BTreeSet::from_iter(status.nodes.iter().filter(|node| counts(node)).map(|node| node.node_id));
    status.shards.iter().map(|shard| has_quorum(&shard.voters.iter().copied().collect(), &nodes)).collect()
}

impl Held {
    /// Lets the other nodes accept writes again, for the day on which this one returns. Its shards must have stopped.
    pub async fn release(self, server: &Server) {
        if !self.is_partial {
            self.ask(server, Duration::ZERO).await;
        }
    }

    /// Returns the nodes that have not confirmed.
    async fn ask(&self, server: &Server, time: Duration) -> Vec<u64> {
        let node_id = server.directory.this_node();
        server.directory.hold_writes(node_id, time);
        let calls =
            self.nodes.iter().map(|node| node.node_id).filter(|other| *other != node_id).map(|other| async move {
                let call = async {
                    let mut admin = AdminClient::new(server.directory.connection(other, Traffic::Polls).ok()?);
                    admin.hold_writes(HoldWritesRequest { node_id, millis: time.as_millis() as u64 }).await.ok()
                };
                timeout(server.answer_timeout(other) * 2, call).await.ok().flatten().is_none().then_some(other)
            });
        join_all(calls).await.into_iter().flatten().collect()
    }
}
