//! The round in which a node asks all others for their status, and acts on the answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::periodic;
use proto::everstep::admin::v1::{ClusterStatusResponse, NodeStatus};
use tokio::time::{Instant, sleep_until};

use super::alarms::Alarm;
use super::liveness::{is_silent, is_up};
use super::{links, survival};
use crate::Server;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// For so many rounds a node whose replica differs from another waits for a majority to decide.
const UNDECIDED_ROUNDS_MAX: u32 = 2;

/// Runs until dropped. Stops the node if one of its Raft groups has stopped, because it would refuse that shard's requests
/// forever.
pub(super) async fn run(server: Arc<Server>) {
    let (mut next, mut undecided_rounds) = (periodic::next(CHECK_INTERVAL), 0);
    loop {
        sleep_until(next).await;
        next = periodic::next(CHECK_INTERVAL);
        let asked = Instant::now();
        let others = links::check_all(&server).await;
        let own = server.node_status();
        server.alarm_if_forgotten(&own, &others).await;
        match server.end_if_diverged(&own, &others) {
            Some(why) if undecided_rounds >= UNDECIDED_ROUNDS_MAX => return server.tasks.fail(why),
            Some(_) => undecided_rounds += 1,
            None => undecided_rounds = 0,
        }
        if let Some(replica) = own.replicas.iter().find(|replica| !replica.stopped.is_empty()) {
            return server.tasks.fail(format!("the replica of shard {} ended: {}", replica.shard, replica.stopped));
        }
        server.hold_logs_for_waiting(&others);
        server.follow_backup(&others);
        server.update_alarms(&find_alarms(&server, &own, &others));
        report_node(&server, &own);
        let knows_rollback = !own.rolled_back.is_empty();
        let status = server.merge(others.into_iter().chain([own]).collect(), 0);
        server.confirm_logs(&status, asked);
        if knows_rollback && crate::problems(&status).is_empty() {
            server.uptimes.rolled_back.lock().clear();
        }
        report_cluster(&status);
    }
}

fn find_alarms(server: &Server, own: &NodeStatus, others: &[NodeStatus]) -> BTreeSet<Alarm> {
    let mut found = BTreeSet::new();
    for node in others.iter().chain([own]) {
        let (id, is_silent) = (node.node_id, is_silent(node, own.node_id));
        found.extend(is_silent.then_some(Alarm::SilentNode(id)));
        found.extend((is_silent || !is_up(node)).then_some(Alarm::DownNode(id)));
        found.extend((!is_silent && server.is_far(id)).then_some(Alarm::FarNode(id)));
    }
    found.extend(
        own.broken_links.iter().filter(|link| !link.via.is_empty()).map(|link| Alarm::RelayedNode(link.node_id)),
    );
    // A replica without voters is not part of the shard yet.
    let is_used = |shard| server.directory.replica(shard).is_some() && !server.directory.rows().is_split(shard);
    for replica in own.replicas.iter().filter(|replica| !replica.voters.is_empty() && is_used(replica.shard)) {
        if replica.leader == 0 || found.contains(&Alarm::SilentNode(replica.leader)) {
            found.insert(Alarm::LeaderlessShard(replica.shard));
        }
    }
    for shard in server.directory.data_shards().into_iter().filter(|shard| server.directory.replica(*shard).is_none()) {
        let leads =
            |node: &NodeStatus| node.replicas.iter().any(|its| (its.shard, its.leader) == (shard, node.node_id));
        found.extend((!others.iter().any(leads)).then_some(Alarm::LeaderlessShard(shard)));
    }
    found
}

fn report_node(server: &Server, own: &NodeStatus) {
    let alarms = server.alarms.borrow();
    let down = alarms.down_for(Duration::ZERO).into_iter().filter(|node| *node != own.node_id);
    let relayed = own.broken_links.iter().filter(|link| !link.via.is_empty());
    let longest = own.round_trips.iter().map(|to| Duration::from_micros(to.micros)).max();
    let fencing_fails = own.fencing.as_ref().is_some_and(|fencing| !fencing.error.is_empty())
        || (!own.standby_error.is_empty() && !server.directory.access().is_standby);
    metrics::gauge!("everstep_peers_down").set(down.count() as f64);
    metrics::gauge!("everstep_peers_relayed").set(relayed.count() as f64);
    metrics::gauge!("everstep_peer_round_trip_seconds").set(longest.unwrap_or_default());
    metrics::gauge!("everstep_shards_without_leader").set(alarms.leaderless_shards().len() as f64);
    metrics::gauge!("everstep_fencing_fails").set(u8::from(fencing_fails));
    metrics::gauge!("everstep_entries_in_doubt")
        .set((own.entries_in_doubt + own.removed_with_writes.len() as u64) as f64);
    metrics::gauge!("everstep_standby").set(u8::from(server.directory.access().is_standby));
}

fn report_cluster(status: &ClusterStatusResponse) {
    let lag = status.standby.as_ref().map_or(0, |standby| standby.lag);
    metrics::gauge!("everstep_data_format").set(status.format);
    metrics::gauge!("everstep_quarantined").set(status.quarantined_count as f64);
    metrics::gauge!("everstep_standby_lag_seconds").set(Duration::from_nanos(lag.unsigned_abs()));
    metrics::gauge!("everstep_sealed").set(u8::from(status.sealed));
    let survived = survival::survived(status);
    for loss in survival::LOSSES {
        let name = survival::name(loss);
        metrics::gauge!("everstep_survives", "loss" => name).set(u8::from(survived.contains(&loss)));
        metrics::gauge!("everstep_survival_goal", "loss" => name).set(u8::from(survival::goal(status) == Some(loss)));
    }
}
