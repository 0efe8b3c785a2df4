//! Checks this node's links to the others, and finds relays around the broken ones (`routing::relay`).
//!
//! Each node's status lists its broken links, so a node can work out a path from the statuses that it gets. A path is
//! tried before it is used. Links have a direction: a firewall may let only one of two nodes open connections. A link that is
//! too slow for heartbeats counts as broken if a quicker path exists.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use everstep_base::simulation::{self, Safeguard};
use futures::future::join_all;
use parking_lot::Mutex;
use proto::everstep::admin::v1::{BrokenLink, NodeStatus};
use proto::everstep::peer::v1::NodeStatusRequest;
use rand::seq::SliceRandom;
use statemachine::state;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::liveness::{has_good_link, has_link, responds};
use super::round_trips::is_too_long;
use crate::Server;
use crate::routing::relay::RELAYS_MAX;

/// Number of checks in a row after which a link counts as broken, or one with a relay as working again.
const CHECKS_TO_CHANGE: u32 = 2;
/// A node that has just started or joined is asked this often, for at most `MEETING_TIME`.
const MEETING_INTERVAL: Duration = Duration::from_millis(100);
const MEETING_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Links {
    by_node: Mutex<BTreeMap<u64, Link>>,
    node_started: Notify,
}

#[derive(Default)]
struct Link {
    /// The result of the latest request for the node's status.
    latest: Option<Arc<NodeStatus>>,
    started: i64,
    is_broken: bool,
    /// Number of checks in a row that have contradicted `is_broken`.
    contradictions: u32,
}

impl Links {
    pub(crate) fn latest(&self, node: u64) -> Option<Arc<NodeStatus>> {
        self.with(node, |link| link.latest.clone())
    }

    pub(super) fn note_status(&self, status: &NodeStatus, is_direct: bool) {
        self.with(status.node_id, |link| {
            link.latest = Some(Arc::new(status.clone()));
            if is_direct && responds(status) {
                (link.is_broken, link.contradictions) = (false, 0);
            }
        });
    }

    /// Notes the start time in a node's handshake. Failures to reach its previous process say nothing about the link.
    pub(crate) fn note_start(&self, node: u64, started: i64) {
        self.with(node, |link| {
            if std::mem::replace(&mut link.started, started) != started {
                (link.is_broken, link.contradictions) = (false, 0);
                self.node_started.notify_one();
            }
        });
    }

    /// Notes whether a direct call has worked, and returns whether the link counts as broken.
    fn note_check(&self, node: u64, works: bool) -> bool {
        self.with(node, |link| {
            link.contradictions = if works == link.is_broken { link.contradictions + 1 } else { 0 };
            if link.contradictions >= CHECKS_TO_CHANGE {
                (link.is_broken, link.contradictions) = (!works, 0);
            }
            link.is_broken
        })
    }

    fn is_broken(&self, node: u64) -> bool {
        self.with(node, |link| link.is_broken)
    }

    fn answers(&self, node: u64) -> bool {
        self.latest(node).is_some_and(|status| responds(&status))
    }

    fn with<T>(&self, node: u64, look: impl FnOnce(&mut Link) -> T) -> T {
        look(self.by_node.lock().entry(node).or_default())
    }
}

impl Server {
    fn other_nodes(&self) -> impl Iterator<Item = state::Node> + '_ {
        self.directory.peers.nodes().into_iter().filter(|node| node.node_id != self.directory.this_node())
    }

    /// Returns the latest status of each other member that was asked for one.
    pub(crate) fn latest_statuses(&self) -> Vec<Arc<NodeStatus>> {
        self.other_nodes().filter_map(|node| self.links.latest(node.node_id)).collect()
    }

    pub(super) fn broken_links(&self) -> Vec<BrokenLink> {
        let via = |node| if self.links.answers(node) { self.directory.peers.routes.via(node) } else { Vec::new() };
        let broken = self.other_nodes().map(|node| node.node_id).filter(|node| self.links.is_broken(*node));
        broken.map(|node_id| BrokenLink { node_id, via: via(node_id) }).collect()
    }
}

/// Renews the latest status of each other member.
pub(super) async fn ask_all(server: &Server) {
    join_all(server.other_nodes().map(|node| server.status_of(node))).await;
}

/// Checks all links, and returns the status of each other member.
pub(super) async fn check_all(server: &Server) -> Vec<NodeStatus> {
    server.links.by_node.lock().retain(|node, _| server.directory.peers.node(*node).is_some());
    join_all(server.other_nodes().map(|node| check(server, node))).await
}

async fn check(server: &Server, node: state::Node) -> NodeStatus {
    let (id, peers) = (node.node_id, &server.directory.peers);
    let is_relayed = !peers.routes.via(id).is_empty();
    let anew = async { if is_relayed || server.links.is_broken(id) { try_path(server, id, &[]).await } else { None } };
    let (status, anew) = tokio::join!(server.status_of(node.clone()), anew);
    let is_slow = |round_trip| is_too_long(round_trip, server.groups.config().heartbeat);
    let works_anew = anew.is_some_and(|round_trip| !(is_relayed && responds(&status) && is_slow(round_trip)));
    let is_slow_now = if responds(&status) {
        !works_anew && server.round_trips.to(id).is_some_and(is_slow)
    } else {
        anew.is_some_and(is_slow)
    };
    if is_slow_now {
        let found = find_relays(server, id, has_good_link).await;
        if let Some((via, _)) = found.filter(|(via, round_trip)| !via.is_empty() && !is_slow(*round_trip)) {
            server.links.with(id, |link| (link.is_broken, link.contradictions) = (true, 0));
            peers.set_route(id, &via);
            return status;
        }
    }
    if !server.links.note_check(id, works_anew || (responds(&status) && !is_relayed)) {
        if works_anew {
            peers.set_route(id, &[]);
        }
        return status;
    }
    if responds(&status) {
        return status;
    }
    let via = if works_anew { Some(Vec::new()) } else { find_relays(server, id, has_link).await.map(|(via, _)| via) };
    peers.set_route(id, via.as_deref().unwrap_or_default());
    if via.is_none() {
        return status;
    }
    peers.reconnect(id);
    server.status_of(node).await
}

/// Says whether a path may use the link from one node to another.
type IsUsable = fn(&NodeStatus, u64) -> bool;

/// Returns the relays of a path that works, and its round-trip time.
async fn find_relays(server: &Server, node: u64, is_usable: IsUsable) -> Option<(Vec<u64>, Duration)> {
    let mut relays = server.latest_statuses();
    relays.retain(|relay| responds(relay) && !relay.draining && !simulation::omits(Safeguard::Relays));
    // A path that fails for a reason that no status shows is not the only one that is ever tried.
    relays.shuffle(&mut rand::rng());
    let via = shortest_path(&server.node_status(), &relays, node, is_usable)?;
    try_path(server, node, &via).await.map(|round_trip| (via, round_trip))
}

/// Returns the fewest relays that lead from a node to `target`.
fn shortest_path(start: &NodeStatus, relays: &[Arc<NodeStatus>], target: u64, is_usable: IsUsable) -> Option<Vec<u64>> {
    let (mut unvisited, mut reached) = (Vec::from_iter(relays), VecDeque::from([(Vec::new(), start)]));
    while let Some((via, from)) = reached.pop_front() {
        let works = |to: u64| is_usable(from, to);
        if works(target) {
            return Some(via);
        }
        for relay in unvisited.extract_if(.., |relay| via.len() < RELAYS_MAX && works(relay.node_id)) {
            reached.push_back(([&via[..], &[relay.node_id]].concat(), relay));
        }
    }
    None
}

/// Returns the round-trip time to a node, if it answers in time on a new connection through these relays.
async fn try_path(server: &Server, node: u64, via: &[u64]) -> Option<Duration> {
    let peers = &server.directory.peers;
    let open = peers.opener_via(node, via, CancellationToken::new());
    let mut client = peers.client_on_new_connection(node, open).ok()?;
    // With TLS, a connection takes three round trips.
    let per_hop = server.answer_timeout(node) + server.groups.config().round_trip * 3;
    let limit = per_hop * (via.len() as u32 + 1);
    timeout(limit, client.node_status(status_request())).await.ok()?.ok()?;
    let connected = Instant::now();
    timeout(limit, client.node_status(status_request())).await.ok()?.ok()?;
    Some(connected.elapsed())
}

/// Gets the status and the round trip of a node soon after it, or this one, has started or joined. Until then it counts
/// as down. Runs until dropped.
pub(super) async fn meet_new_nodes(server: Arc<Server>) {
    let mut members = server.directory.row_versions.watch_cluster();
    let is_new =
        |node: &state::Node| server.round_trips.to(node.node_id).is_none() || !server.links.answers(node.node_id);
    loop {
        let end = Instant::now() + MEETING_TIME;
        server.directory.update_peers();
        while Instant::now() < end && server.other_nodes().any(|node| is_new(&node)) {
            join_all(server.other_nodes().filter(is_new).map(|node| server.status_of(node))).await;
            sleep(MEETING_INTERVAL).await;
        }
        tokio::select! {
            () = server.links.node_started.notified() => {}
            _ = members.changed() => {}
        }
    }
}

/// Returns a request that is larger than a packet, so that a link which drops full packets counts as broken.
pub(super) fn status_request() -> NodeStatusRequest {
    NodeStatusRequest { padding: bytes::Bytes::from_static(&[0; 2000]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links_to(nodes: &[u64]) -> Vec<BrokenLink> {
        nodes.iter().map(|&node_id| BrokenLink { node_id, via: Vec::new() }).collect()
    }

    #[test]
    fn the_path_has_the_fewest_relays_and_a_dead_node_has_none() {
        let node = |node_id, to| Arc::new(NodeStatus { node_id, broken_links: links_to(to), ..Default::default() });
        let chain = [node(3, &[1, 5][..]), node(2, &[4, 5])];
        let path_to = |target| shortest_path(&node(1, &[3, 4, 5]), &chain, target, has_link);
        assert_eq!([3, 4, 5].map(path_to), [Some(vec![2]), Some(vec![2, 3]), None]);
    }

    #[test]
    fn a_single_late_answer_changes_no_link() {
        let links = Links::default();
        let states = [false, true, false, false, true, false, true, true].map(|works| links.note_check(2, works));
        assert_eq!(states, [false, false, false, true, true, true, true, false]);
    }
}
