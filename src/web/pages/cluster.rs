//! `/cluster`: shows nodes, shards, leaders and replication lag, and lets operators drain a node or choose a shard's
//! preferred leader.

use axum::Extension;
use axum::response::Response;
use everstep_base::version;
use everstep_cluster::{NodeState, failover, problems, splits, survival};
use maud::{Markup, html};
use prost_types::Timestamp;
use proto::everstep::admin::v1::{DrainNodeRequest, NodeStatus, ShardReplica, ShardStatus, TransferLeaderRequest};
use tonic::Status;

use super::error::ErrorPage;
use super::forms::{button, drastic, hidden, request_id};
use super::parts::{label, taken};
use crate::User;
use crate::format::{bytes, counted};
use crate::input::Fields;
use crate::link::Link;
use crate::notice::done;
use crate::page::Page;

pub(crate) async fn page(Extension(api): User) -> Result<Page, ErrorPage> {
    let status = api.cluster_status().await?;
    let may_change = api.may_operate();
    let problems = problems(&status);
    let body = html! {
        h1 { "Cluster " (status.cluster_id) }
        @if problems.is_empty() { p { (label("green", "Healthy")) " as node " (status.answered_by) " sees it." } }
        @for problem in failover::role(&status).iter().chain(&problems) { p.note { (problem) } }
        p #survival { (survival::summary(&status)) }
        @if let Some(what) = splits::progress(&status) { p.note #split { "Splitting: " (what) "." } }
        @for advice in splits::advice(&status) { p.soft { (advice) } }
        p { a href=(Link::to(&["cluster", "settings"])) { "Limits and other live settings" } }
        (super::quarantine::table(&status))
        h2 { "Nodes" }
        div.scroll tabindex="0" { table {
            thead { tr { th { "Node" } th { "State" } th { "Leads" } th { "Data shards" } th { "API" } th { "Peers" } th { "Version" } th { "Up for" } th { "Disk free" } th { "Log sync" } th title="the longest to another node" { "Round trip" } th {} } }
            tbody { @for node in &status.nodes {
                @let leads = status.shards.iter().filter(|shard| shard.leader == node.node_id).count();
                (node_row(node, leads, may_change))
            } }
        } }
        h2 { "Shards" }
        div.scroll tabindex="0" { table {
            thead { tr { th { "Shard" } th { "Leader" } th title="rises with each election" { "Term" } th { "Committed" } th { "Slots" } th { "Size" } th { "Replicas and their lag" } th {} } }
            tbody { @for shard in &status.shards { (shard_row(shard, may_change)) } }
        } }
        p.soft { "How all of this changed over time is in the dashboards for Grafana that come with Everstep." }
    };
    Ok(Page::new("Cluster", body).live())
}

fn node_row(node: &NodeStatus, leads: usize, may_change: bool) -> Markup {
    let state = NodeState::of(node);
    let colour = match state {
        NodeState::Down | NodeState::DiskStalled | NodeState::DiskFull => "red",
        NodeState::Stopping | NodeState::Joining | NodeState::Leaving | NodeState::Drained => "orange",
        NodeState::Up => "green",
    };
    let started = Timestamp { seconds: node.started / 1_000_000_000, nanos: 0 };
    let id = node.node_id.to_string();
    html! {
        tr id={ "node-" (id) } {
            td.count { (id) }
            td { (label(colour, state.name())) @if !node.location.is_empty() { " in " (node.location) } }
            td.count { (leads) }
            td { @if node.up { (stored(node)) } }
            td { (node.api_address) }
            td { (node.peer_address) }
            td title=[node.up.then(|| format!("data formats {}", version::formats(node.format)))] { (node.version) " " span.soft { (node.commit) } }
            td.time { @if node.up && node.started > 0 { (taken(Some(&started), None)) } }
            td.count { @if node.disk_free_bytes > 0 { (bytes(i64::try_from(node.disk_free_bytes).unwrap_or(i64::MAX))) } }
            td.count { @if node.log_sync_micros > 0 { (millis(node.log_sync_micros)) } }
            td.count { @if let Some(micros) = node.round_trips.iter().map(|to| to.micros).max() { (millis(micros)) } }
            td.tools { @if may_change {
                @if node.kept_drained { (button("Let it lead again", false, &Link::to(&["cluster"]), &[("undo-drain", &id)])) }
                @else if state == NodeState::Up { (drastic(&format!("drain-{id}"), "Drain", &format!("Drain node {id}"), &Link::to(&["cluster"]), html! {
                        p { "It hands over the " (counted(leads, "shard")) " that it leads, and leads none until you let it." } (hidden("drain", &id))
                    })) }
            } }
        }
        @for replica in node.replicas.iter().filter(|replica| !replica.stopped.is_empty()) {
            tr { td {} td.red colspan="11" { "Shard " (replica.shard) " stopped here: " (replica.stopped) } }
        }
    }
}

/// Formats microseconds as `0.8 ms`.
fn millis(micros: u64) -> String {
    format!("{:.1} ms", micros as f64 / 1000.0)
}

fn shard_row(shard: &ShardStatus, may_change: bool) -> Markup {
    let id = shard.shard.to_string();
    html! {
        tr id={ "shard-" (id) } {
            td { @if shard.shard == 0 { "system" } @else { (id) } }
            td { @if shard.leader == 0 { (label("red", "None")) } @else { "node " (shard.leader) } }
            td.count { (shard.term) }
            td.count { (shard.committed) }
            td.count { @if shard.slots > 0 { (shard.slots) } }
            td.count { @if shard.bytes > 0 { (bytes(shard.bytes.cast_signed())) } }
            td { @for replica in &shard.replicas { (replica_label(shard, replica)) " " } }
            td { @if may_change && shard.voters.len() > 1 {
                form.inline id={ "prefer-" (id) } method="post" action=(Link::to(&["cluster"])) {
                    (request_id())
                    input type="hidden" name="shard" value=(id);
                    select name="leader" aria-label={ "Leader of shard " (id) } {
                        option value="0" selected[shard.preferred_leader == 0] { "any leader" }
                        @for voter in &shard.voters { option value=(voter) selected[*voter == shard.preferred_leader] { "node " (voter) } }
                    }
                    button { "Prefer" }
                }
            } }
        }
    }
}

fn stored(node: &NodeStatus) -> String {
    let shards = node.replicas.iter().filter(|replica| replica.shard != 0).map(|replica| replica.shard.to_string());
    shards.reduce(|all, next| format!("{all}, {next}")).unwrap_or_else(|| "none".into())
}

fn replica_label(shard: &ShardStatus, replica: &ShardReplica) -> Markup {
    let change = match (replica.learner, shard.target.is_empty() || shard.target.contains(&replica.node_id)) {
        (true, true) => " arriving",
        (false, false) => " leaving",
        (true, false) | (false, true) => "",
    };
    let colour = match (replica.up, replica.lag) {
        (false, _) => "red",
        (true, 0) => "green",
        (true, _) => "orange",
    };
    label(colour, html! { "node " (replica.node_id) (change) @if replica.up && replica.lag > 0 { " −" (replica.lag) } })
}

pub(crate) async fn change(Extension(api): User, body: String) -> Result<Response, ErrorPage> {
    let fields = Fields::parse(&body);
    let number = |name: &str| {
        fields
            .get(name)
            .parse()
            .map_err(|_| Status::invalid_argument(format!("{name}: {:?} is not a number", fields.get(name))))
    };
    let (changed, effect) = if fields.is_set("drain") || fields.is_set("undo-drain") {
        let undo = !fields.is_set("drain");
        let node_id = number(if undo { "undo-drain" } else { "drain" })?;
        let effect =
            format!("Node {node_id} {}.", if undo { "may lead shards again" } else { "hands over its shards" });
        (api.drain_node(DrainNodeRequest { node_id, undo }).await?, effect)
    } else {
        let shard = u32::try_from(number("shard")?).map_err(|_| Status::invalid_argument("shard: too large"))?;
        let node_id = number("leader")?;
        let effect = match node_id {
            0 => format!("Shard {shard} prefers no leader."),
            _ => format!("Shard {shard} prefers node {node_id}."),
        };
        (api.transfer_leader(TransferLeaderRequest { shard, node_id }).await?, effect)
    };
    let notice = if changed.note.is_empty() { &effect } else { &changed.note };
    Ok(done(notice, &Link::to(&["cluster"])))
}
