//! Makes a node that cannot do its work give up its shards and its clients.
//!
//! Raft does not see to that: a leader whose disk hangs, or which nobody can call, still sends its heartbeats. The node
//! steps aside only where others can do better, so disks that are slow everywhere cause no election. It never exits, and
//! takes part again once it has recovered. Nothing here touches the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use everstep_base::quorum::has_quorum;
use everstep_storage::DiskState;
use proto::everstep::admin::v1::DiskSpeed;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::links;
use super::liveness::{connected, is_silent, reaches, takes_entries, votes_in_time};
use crate::{SYSTEM_SHARD, Server};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Least time between the pauses of a leader that no quorum answers, because they gain nothing if all nodes are slow.
const PAUSE_INTERVAL: Duration = Duration::from_secs(30);

/// Runs until dropped.
pub(super) async fn run(server: Arc<Server>) {
    let (mut was_stalled, mut last_pause) = (false, None);
    loop {
        periodic::wait(CHECK_INTERVAL).await;
        let is_stalled = server.groups.disk_speed() == DiskSpeed::Stalled;
        metrics::gauge!("everstep_disk_stalled").set(u8::from(is_stalled));
        if is_stalled && !was_stalled {
            ask_again(server.clone()).await;
        }
        let is_unfit = is_stalled || server.groups.disk() == DiskState::Full;
        let (fit, mut silent) = (fit_nodes(&server), server.alarms.borrow().silent_nodes());
        // An alarm outlasts a node's return by up to one round.
        silent
            .retain(|node| server.links.latest(*node).is_none_or(|its| is_silent(&its, server.directory.this_node())));
        let may_pause = last_pause.is_none_or(|last: Instant| last.elapsed() >= PAUSE_INTERVAL);
        for group in server.groups.groups() {
            let voters = || group.status().voters;
            let is_cut_off = !silent.is_empty() && !has_quorum(&voters(), &(&voters() - &silent));
            // Over a slow link, Raft's messages still arrive when no call does. Only a pause shows whether the others can do better.
            if is_cut_off && may_pause && group.is_leader() {
                group.pause_leading();
                last_pause = Some(Instant::now());
            }
            group.allow_leading(!((is_unfit || is_cut_off) && has_quorum(&voters(), &fit)));
        }
        let has_withdrawn = is_unfit && !fit.is_empty();
        server
            .alarms
            .send_if_modified(|alarms| std::mem::replace(&mut alarms.has_withdrawn, has_withdrawn) != has_withdrawn);
        // Logging comes last, because the log may be on the same disk.
        if is_stalled && !was_stalled {
            tracing::error!("the disk is stalled, and this node counts as down");
        } else if was_stalled && !is_stalled {
            tracing::info!("the disk works again");
        }
        was_stalled = is_stalled;
    }
}

/// Gives away the leaderships of a node that cannot finish its start without the system shard. It may have missed the pause of any
/// task queue, so it hands out no task. Runs until the start has ended.
pub(super) async fn yield_while_starting(server: Arc<Server>) {
    while server.starting_since.lock().is_some() {
        let lacks_system_shard = server.alarms.borrow().leaderless_shards().contains(&SYSTEM_SHARD);
        for group in server.groups.groups().into_iter().filter(|_| lacks_system_shard) {
            let status = group.status();
            if let Some(to) = (&server.up_to_date_followers(&status) & &status.voters).pop_first() {
                group.transfer_leader(to).await.ok();
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Gets statuses that show whether the other disks have become slow together with this one. An idle node needs a second more to notice.
async fn ask_again(server: Arc<Server>) {
    sleep(CHECK_INTERVAL).await;
    // Handling the answers may touch the disk, so it has its own task.
    let asked = AbortOnDropHandle::new(tokio::spawn(async move { links::ask_all(&server).await }));
    timeout(CHECK_INTERVAL, asked).await.ok();
}

/// Returns other nodes that take entries, have a quick disk, and reach each other.
fn fit_nodes(server: &Server) -> BTreeSet<u64> {
    let others = server.latest_statuses();
    let fit = others
        .iter()
        .map(|node| &**node)
        .filter(|node| takes_entries(node) && votes_in_time(node) && node.disk_speed() == DiskSpeed::Normal);
    connected(fit, reaches)
}
