//! `everstep cluster status`: prints nodes, shards, leaders and lag, as a table or as JSON.

use std::time::Duration;

use everstep_backup::format_time;
use everstep_base::version;
use everstep_cluster::{NodeState, failover, now, problems, splits, survival};
use proto::everstep::admin::v1::{BackupStatus, ClusterStatusResponse, NodeStatus, ShardStatus};
use serde_json::{Value, json};
use statemachine::time::SECOND;

use crate::table::table;
use crate::{quarantine, standby};

pub(super) fn to_json(status: &ClusterStatusResponse) -> Value {
    json!({
        "cluster_id": status.cluster_id,
        "answered_by": status.answered_by,
        "format": status.format,
        "nodes": status.nodes.iter().map(node_json).collect::<Vec<_>>(),
        "shards": status.shards.iter().map(shard_json).collect::<Vec<_>>(),
        "problems": problems(status),
        "advice": splits::advice(status),
        "replicas": if status.replicas_on_voters { "voters" } else { "all" },
        "split": splits::progress(status),
        "frozen": status.frozen,
        "sealed": status.sealed,
        "standby": standby::to_json(status),
        "survives": survival::survived(status).into_iter().map(survival::name).collect::<Vec<_>>(),
        "survival_goal": survival::goal(status).map(survival::name),
        "leader_regions": status.survival.iter().flat_map(|survival| &survival.leader_regions).collect::<Vec<_>>(),
        "backup": backup_of(status).map(|backup| json!({
            "time": (backup.time > 0).then(|| format_time(backup.time)),
            "age_seconds": age(backup).map(|age| age.as_secs()),
            "error": Some(&backup.error).filter(|error| !error.is_empty()),
            "checked": old_backup_node(status).is_none(),
        })),
        "quarantined_count": status.quarantined_count,
        "quarantined": status.quarantined.iter().map(quarantine::to_json).collect::<Vec<_>>(),
    })
}

fn node_json(node: &NodeStatus) -> Value {
    json!({
        "id": node.node_id,
        "up": node.up,
        "state": NodeState::of(node).name(),
        "draining": node.draining || node.kept_drained,
        "member": node.member,
        "location": Some(&node.location).filter(|location| !location.is_empty()),
        "disk_full": node.disk_full,
        "entries_in_doubt": node.entries_in_doubt,
        "disk_stalled": NodeState::of(node) == NodeState::DiskStalled,
        "broken_links": node.broken_links.iter().map(|to| json!({"node": to.node_id, "via": to.via})).collect::<Vec<_>>(),
        "archive_error": Some(&node.archive_error).filter(|error| !error.is_empty()),
        "overridden_sections": node.policy.iter().flat_map(|policy| &policy.overridden).collect::<Vec<_>>(),
        "disk_free_bytes": node.disk_free_bytes,
        "log_sync_micros": node.log_sync_micros,
        "round_trips": node.round_trips.iter().map(|to| json!({"node": to.node_id, "micros": to.micros})).collect::<Vec<_>>(),
        "version": node.version,
        "commit": node.commit,
        "format": node.format,
        "peer": node.peer_address,
        "api": node.api_address,
        "web": node.web_address,
        "started": node.started / 1_000_000_000,
        "replicas": node.replicas.iter().map(|replica| json!({
            "shard": replica.shard,
            "term": replica.term,
            "leader": replica.leader,
            "last_log": replica.last_log,
            "committed": replica.committed,
            "applied": replica.applied,
            "flushed": replica.flushed,
            "snapshot": replica.snapshot,
            "purged": replica.purged,
            "bytes": replica.bytes,
            "stopped": replica.stopped,
            "failed_entry": replica.failed.as_ref().map(|failed| json!({
                "index": failed.index,
                "op": failed.op,
                "reason": failed.reason,
                "waits_for": replica.waits_for,
            })),
        })).collect::<Vec<_>>(),
    })
}

fn shard_json(shard: &ShardStatus) -> Value {
    json!({
        "id": shard.shard,
        "leader": shard.leader,
        "term": shard.term,
        "committed": shard.committed,
        "voters": shard.voters,
        "target": shard.target,
        "settled": shard.settled,
        "preferred_leader": shard.preferred_leader,
        "first_slot": shard.first_slot,
        "slots": shard.slots,
        "bytes": shard.bytes,
        "replicas": shard.replicas.iter().map(|replica| json!({
            "node": replica.node_id,
            "up": replica.up,
            "applied": replica.applied,
            "lag": replica.lag,
            "learner": replica.learner,
        })).collect::<Vec<_>>(),
    })
}

pub(super) fn to_table(status: &ClusterStatusResponse) -> String {
    let mut nodes = vec![
        ["NODE", "STATE", "LEADS", "API", "PEER", "VERSION", "COMMIT", "FORMATS", "ROUND TRIPS (ms)"]
            .map(String::from)
            .to_vec(),
    ];
    for node in &status.nodes {
        let leads = status.shards.iter().filter(|shard| shard.leader == node.node_id).count();
        nodes.push(vec![
            node.node_id.to_string(),
            NodeState::of(node).name().into(),
            leads.to_string(),
            node.api_address.clone(),
            node.peer_address.clone(),
            node.version.clone(),
            node.commit.clone(),
            if node.up { version::formats(node.format) } else { String::new() },
            round_trips(status, node),
        ]);
    }
    if status.nodes.iter().any(|node| !node.location.is_empty()) {
        let locations = std::iter::once("LOCATION").chain(status.nodes.iter().map(|node| node.location.as_str()));
        nodes.iter_mut().zip(locations).for_each(|(row, location)| row.insert(2, location.into()));
    }
    let mut shards = vec![["SHARD", "LEADER", "TERM", "COMMITTED", "REPLICAS (lag)"].map(String::from).to_vec()];
    for shard in &status.shards {
        let name = if shard.shard == 0 { "system".into() } else { shard.shard.to_string() };
        let leader = if shard.leader == 0 { "none".into() } else { shard.leader.to_string() };
        shards.push(vec![name, leader, shard.term.to_string(), shard.committed.to_string(), replicas(shard)]);
    }
    format!(
        "Cluster {}{}, as node {} sees it{}\n\n{}\n{}\n{}\n{}\n{}{}",
        status.cluster_id,
        if status.frozen { " (frozen: it only answers reads)" } else { "" },
        status.answered_by,
        if status.cluster_id.is_empty() { String::new() } else { format(status) },
        table(&nodes),
        table(&shards),
        failover::role(status).map(|role| role + "\n").unwrap_or_default() + &survival::summary(status),
        backup(status) + &archive(status) + &lease(status) + &capacity(status) + &overridden(status),
        quarantined(status),
        problem_list(&problems(status))
    )
}

fn overridden(status: &ClusterStatusResponse) -> String {
    let line = |node: &NodeStatus| {
        let sections = &node.policy.as_ref().filter(|policy| !policy.overridden.is_empty())?.overridden;
        let (id, sections) = (node.node_id, sections.join("], ["));
        Some(format!(
            "\nThe file of node {id} differs in [{sections}] from `everstep cluster policy`. An edit takes effect once the other files agree."
        ))
    };
    status.nodes.iter().filter_map(line).collect()
}

/// Returns the continuous backup's status, preferably from the system shard's leader, which runs the backup. `None` if
/// no live node reports a backup.
fn backup_of(status: &ClusterStatusResponse) -> Option<&BackupStatus> {
    let copies = |node: &NodeStatus| status.shards.iter().any(|shard| shard.shard == 0 && shard.leader == node.node_id);
    let all = status.nodes.iter().filter_map(|node| Some((copies(node), node.backup.as_ref()?)));
    all.max_by_key(|(copies, backup)| (*copies, backup.time)).map(|(_, backup)| backup)
}

fn age(backup: &BackupStatus) -> Option<Duration> {
    let seconds = now().saturating_sub(backup.time).max(0) / SECOND;
    (backup.time > 0).then(|| Duration::from_secs(seconds.unsigned_abs()))
}

fn backup(status: &ClusterStatusResponse) -> String {
    let Some(backup) = backup_of(status) else {
        return match status.nodes.iter().any(|node| node.up && node.format == 2) {
            true => "Version 0.2.0 does not report its backup.".into(),
            false => "No continuous backup.".into(),
        };
    };
    if failover::following(status).is_some() {
        return "The backup of this cluster begins at its promotion.".into();
    }
    let reached = age(backup).map(|age| match backup.time.saturating_sub(now()) / SECOND {
        ahead @ 2.. => format!("{} ({ahead} s ahead of this machine's clock)", format_time(backup.time)),
        _ => format!("{} ({} s ago)", format_time(backup.time), age.as_secs()),
    });
    let state = match (reached, old_backup_node(status)) {
        (Some(reached), None) if backup.error.is_empty() => format!("can be restored to {reached}"),
        (Some(reached), None) => format!("was copied up to {reached}"),
        (Some(reached), Some(node)) => format!(
            "is copied up to {reached}, but NOT CHECKED by the old version of node {node}; `everstep backup verify` checks it"
        ),
        (None, _) => "has no moment that is known to be restorable".into(),
    };
    match backup.error.as_str() {
        "" => format!("The backup {state}."),
        error => format!("The backup {state}, and FAILS: {error}"),
    }
}

/// Returns the node that runs the backup, if its version may store damaged files.
fn old_backup_node(status: &ClusterStatusResponse) -> Option<u64> {
    let leader = status.shards.first()?.leader;
    status.nodes.iter().any(|node| node.node_id == leader && !everstep_backup::checks_snapshots(node)).then_some(leader)
}

fn archive(status: &ClusterStatusResponse) -> String {
    let failing = status.nodes.iter().filter(|node| !node.archive_error.is_empty());
    String::from_iter(failing.map(|node| format!("\nArchiving FAILS on node {}: {}", node.node_id, node.archive_error)))
}

/// Formats the round-trip times from one node to the other live nodes.
fn round_trips(status: &ClusterStatusResponse, from: &NodeStatus) -> String {
    let to_up =
        from.round_trips.iter().filter(|to| status.nodes.iter().any(|node| node.node_id == to.node_id && node.up));
    to_up.map(|to| format!("{}: {:.1}", to.node_id, to.micros as f64 / 1000.0)).collect::<Vec<_>>().join(", ")
}

fn capacity(status: &ClusterStatusResponse) -> String {
    let split = splits::progress(status).map(|what| format!("Splitting: {what}."));
    split.into_iter().chain(splits::advice(status)).flat_map(|line| ["\n".into(), line]).collect()
}

fn quarantined(status: &ClusterStatusResponse) -> String {
    match status.quarantined_count {
        0 => String::new(),
        count => format!(
            "\n{count} quarantined (see `everstep quarantine --help`):\n{}",
            quarantine::to_table(&status.quarantined)
        ),
    }
}

fn problem_list(problems: &[String]) -> String {
    match problems {
        [] => String::new(),
        problems => format!("\nThe cluster is not healthy:\n  {}\n", problems.join("\n  ")),
    }
}

/// Formats the cluster's data format, with an upgrade hint if a node supports a newer format.
fn format(status: &ClusterStatusResponse) -> String {
    let newest = status.nodes.iter().map(|node| node.format).max().unwrap_or_default();
    match newest > status.format {
        true => {
            format!("; data format {}, `everstep cluster upgrade` switches to format {newest}", status.format)
        }
        false => format!("; data format {}", status.format),
    }
}

/// Formats a shard's replicas with their lag, marking future voters, leaving voters and non-voters.
fn replicas(shard: &ShardStatus) -> String {
    let one = |replica: &proto::everstep::admin::v1::ShardReplica| {
        let node = replica.node_id;
        let is_target = shard.target.is_empty() || shard.target.contains(&node);
        let part = match (replica.learner, is_target) {
            (true, true) => " catching up",
            (true, false) => " non-voter",
            (false, false) => " leaving",
            (false, true) => "",
        };
        match replica.up {
            true => format!("{node} ({}{part})", replica.lag),
            false => format!("{node} (down{part})"),
        }
    };
    shard.replicas.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Names the nodes that lack `backup.lease`, if others have it.
fn lease(status: &ClusterStatusResponse) -> String {
    let known =
        status.nodes.iter().filter_map(|node| Some((node.node_id, node.fencing.as_ref()?.lease_left.is_some())));
    let (with, without): (Vec<_>, Vec<_>) = known.partition(|(_, has_lease)| *has_lease);
    let without = Vec::from_iter(without.iter().map(|(node, _)| node.to_string())).join(", ");
    match with.is_empty() || without.is_empty() {
        true => String::new(),
        false => format!("\n`backup.lease` does not rule out two writers yet. Nodes without it: {without}."),
    }
}

#[cfg(test)]
mod tests {
    use proto::everstep::admin::v1::ShardReplica;

    use super::*;

    fn example() -> ClusterStatusResponse {
        let node = |node_id, up| NodeStatus {
            node_id,
            up,
            api_address: format!("127.0.0.1:{node_id}"),
            ..NodeStatus::default()
        };
        let replica = |node_id, up, lag| ShardReplica { node_id, up, lag, ..ShardReplica::default() };
        let learner = |node_id| ShardReplica { learner: true, ..replica(node_id, true, 7) };
        ClusterStatusResponse {
            cluster_id: "c".into(),
            answered_by: 1,
            format: 1,
            nodes: vec![node(1, true), node(2, false)],
            shards: vec![ShardStatus {
                shard: 0,
                leader: 1,
                term: 3,
                replicas: vec![replica(1, true, 0), replica(2, false, 9), learner(3), learner(4)],
                voters: vec![1, 2],
                target: vec![1, 3],
                ..ShardStatus::default()
            }],
            ..ClusterStatusResponse::default()
        }
    }

    #[test]
    fn the_table_shows_nodes_and_replicas() {
        let text = to_table(&example());
        assert!(text.contains("1     up     1      127.0.0.1:1"), "{text}");
        assert!(
            text.contains(
                "system  1       3     0          1 (0), 2 (down leaving), 3 (7 catching up), 4 (7 non-voter)"
            ),
            "{text}"
        );
    }

    #[test]
    fn the_json_has_nodes_shards_and_problems() {
        let value = to_json(&example());
        assert_eq!(value["shards"][0]["leader"], 1);
        assert_eq!(value["nodes"][1]["up"], false);
        assert_eq!(value["shards"][0]["voters"], json!([1, 2]));
        assert_eq!(value["nodes"][1]["state"], "down");
        assert_eq!(value["problems"], json!(["node 2 is down"]));
    }

    #[test]
    fn the_backup_status_comes_from_the_system_shard_leader() {
        let mut status = example();
        assert!(to_table(&status).contains("No continuous backup.") && to_json(&status)["backup"].is_null());
        status.nodes[1].backup = Some(BackupStatus { time: now(), ..Default::default() });
        status.nodes[0].backup =
            Some(BackupStatus { time: now() - 7200 * SECOND, error: "denied".into(), ..Default::default() });
        status.nodes[0].format = 3;
        assert!(to_table(&status).contains("NOT CHECKED") && to_json(&status)["backup"]["checked"] == false);
        status.nodes[0].format = 4;
        assert!(to_table(&status).contains("(7200 s ago), and FAILS: denied"), "{}", to_table(&status));
        assert!(!to_table(&status).contains("can be restored"));
        assert_eq!(to_json(&status)["backup"]["error"], "denied");
        status.nodes[0].backup = Some(BackupStatus { time: now() + 7200 * SECOND, ..Default::default() });
        assert!(to_table(&status).contains("s ahead of this machine's clock"));
    }

    #[test]
    fn problems_are_listed_below_the_tables() {
        assert!(to_table(&example()).ends_with("\nThe cluster is not healthy:\n  node 2 is down\n"));
        let mut healthy = example();
        healthy.nodes.pop();
        assert!(!to_table(&healthy).contains("not healthy"));
    }
}
