//! The RPCs that change a cluster's nodes, leaders, survival goal and format.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use everstep_base::blocking;
use everstep_raft::Origin;
use proto::everstep::admin::v1 as admin;
use statemachine::op::op::Kind;
use statemachine::op::{DrainNode, JoinNode, PreferLeader, RemoveNode, SetSurvival, SwitchFormat};
use statemachine::{Rule, state};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::service::{AdminService, REQUEST_TIMEOUT, refused};
use crate::health::only_copy;
use crate::membership::{self, Objection, Past, Rows};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long to recheck nodes that seem to be down before refusing an operator's request because of them. Such a node
/// may only be slow or starting, or its connection may have broken.
const DOWN_AFTER: Duration = Duration::from_secs(5);

impl AdminService {
    pub(super) async fn greet(&self, request: admin::GreetRequest) -> Result<admin::GreetResponse, Status> {
        let node = request.node_id;
        // Read before the rows, or a node that opens its data meanwhile would claim to have none.
        let opening = self.server.is_opening();
        let rows = self.server.directory.rows();
        let member = rows.members.get(&node);
        let origin = self.server.directory.peers.identity().origin();
        let its_origin = Origin::parse(&request.origin);
        let is_ours = origin.agrees(&its_origin);
        let recovered_from = self.server.former_clusters().map_err(|error| Status::unavailable(error.to_string()))?;
        let is_lost = !is_ours && its_origin.uuid.is_some_and(|uuid| recovered_from.contains(&uuid));
        if is_lost {
            self.server.note_lost_caller(&request.peer_address);
        }
        // The status reports a member by itself, but not an earlier node with the same id.
        let has_other_directory =
            |it: &state::Member| membership::is_other_directory(&it.incarnation, &request.incarnation);
        let is_outsider = !rows.nodes.contains(&node) || member.is_some_and(has_other_directory);
        if request.removed_with_writes != 0 && is_ours && is_outsider && !rows.nodes.is_empty() {
            let stored = self.server.alarm_for_removed(request.removed_with_writes).await;
            stored.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let is_member = is_ours
            && rows.nodes.contains(&node)
            && member.is_some_and(|member| member.incarnation == request.incarnation);
        if is_member && !request.peer_address.is_empty() {
            self.server.directory.peers.addresses().set_reported(node, &request.peer_address);
        } else if is_ours && opening {
            self.server.directory.peers.addresses().set_claimed(node, &request.peer_address);
        }
        if self.server.directory.peers.node(node).is_some() {
            self.server.links.note_start(node, request.started);
        }
        self.server.note_uptime_from(&request.origin, node, request.started, request.uptime.as_ref());
        let cluster = self.server.directory.cluster();
        let asked = BTreeSet::from_iter(request.hashes_of);
        let splits = Vec::from_iter(rows.splits.iter().filter(|split| asked.contains(&split.parent)).cloned());
        let mut hashes = BTreeMap::new();
        for shard in self.server.shards().filter(|shard| asked.contains(shard)) {
            hashes.extend(self.server.groups.group(shard).map(|group| (shard, group.all_applied_hashes())));
        }
        for split in &splits {
            let last = membership::last_hashes(&self.server, split.parent);
            hashes.insert(split.parent, last.map_err(|error| Status::unavailable(error.to_string()))?);
        }
        let committed = blocking::in_place(|| membership::committed(&self.server, &request.committed_of));
        let state =
            if is_lost { membership::state_name(state::MemberState::Removed) } else { membership::name(member) };
        Ok(admin::GreetResponse {
            peer_addresses: self.server.directory.peers.nodes().into_iter().map(|member| member.peer_address).collect(),
            hashes: hashes.into_iter().map(|(shard, entries)| (shard, admin::AppliedHashes { entries })).collect(),
            committed: committed.map_err(|error| Status::unavailable(error.to_string()))?,
            recovered_from,
            accepts_writes: self.server.accepts_writes(),
            splits,
            opening: opening && cluster.is_none(),
            policy: self.server.directory.policy().unwrap_or_default().sections,
            cluster_id: cluster.map(|cluster| cluster.cluster_id.clone()).unwrap_or_default(),
            known: rows.nodes.contains(&node),
            state: state.into(),
            incarnation: member.map(|member| member.incarnation.clone()).unwrap_or_default(),
            time: everstep_base::clock::wall(),
            node_id: self.server.directory.this_node(),
            started: self.server.metadata.started,
            origin: origin.to_string(),
            own_incarnation: self.server.metadata.incarnation.clone(),
            founders: self.server.founders.lock().0.clone(),
            uptime: Some(self.server.uptimes.own()),
            is_alone: self.server.directory.peers.nodes().len() <= 1,
            lacks_leader: self.server.directory.leader_of(crate::SYSTEM_SHARD).is_none(),
        })
    }

    pub(super) async fn join_node(&self, request: admin::JoinNodeRequest) -> Result<admin::JoinNodeResponse, Status> {
        let cluster = self.server.directory.cluster();
        let cluster = cluster.ok_or_else(|| Status::unavailable("this node does not belong to a cluster yet"))?;
        if cluster.cluster_id != request.cluster_id {
            return Err(refused(format!(
                "this node belongs to the cluster `{}`, not to `{}`",
                cluster.cluster_id, request.cluster_id
            )));
        }
        if request.format.max(1) < cluster.feature_level {
            return Err(refused(format!(
                "the Everstep version of node {} is too old for the cluster's data format {}: start it with a newer \
                 version",
                request.node_id, cluster.feature_level
            )));
        }
        let node = state::Node {
            node_id: request.node_id,
            peer_address: request.peer_address,
            api_address: request.api_address,
            web_address: request.web_address,
            location: request.location,
        };
        let is_new = self.server.directory.peers.node(request.node_id).is_none();
        self.commit(Kind::JoinNode(JoinNode { node: Some(node), incarnation: request.incarnation })).await?;
        self.server.directory.update_peers();
        if is_new {
            self.server.uptimes.note_joined(request.node_id);
        }
        let nodes = self.server.directory.peers.nodes().into_iter();
        let nodes = nodes.map(|node| admin::JoinedNode { node_id: node.node_id, peer_address: node.peer_address });
        let origin = self.server.directory.peers.identity().origin().to_string();
        let Past { clusters: recovered_from, addresses: lost_addresses } = self.server.past.lock().clone();
        Ok(admin::JoinNodeResponse { nodes: nodes.collect(), origin, recovered_from, lost_addresses })
    }

    pub(super) async fn remove_node(&self, request: admin::RemoveNodeRequest) -> Result<admin::ChangeResponse, Status> {
        self.remove(request, None).await
    }

    pub(super) async fn replace_node(
        &self,
        request: admin::ReplaceNodeRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        let admin::ReplaceNodeRequest { node_id, replaced_by, force } = request;
        self.remove(admin::RemoveNodeRequest { node_id, ignore_goal: false, force }, Some(replaced_by)).await
    }

    pub(super) async fn drain_node(&self, request: admin::DrainNodeRequest) -> Result<admin::ChangeResponse, Status> {
        let admin::DrainNodeRequest { node_id, undo } = request;
        if undo {
            self.commit(Kind::DrainNode(DrainNode { node_id, draining: false })).await?;
            return Ok(admin::ChangeResponse::default());
        }
        self.checked(|rows, status| membership::draining(rows, status, node_id)).await?;
        self.commit(Kind::DrainNode(DrainNode { node_id, draining: true })).await?;

        let leads_none = || {
            self.server
                .shards()
                .all(|shard| self.server.directory.leader_of(shard).is_some_and(|leader| leader != node_id))
        };
        let later = "the node still leads some shards; their leaderships will move once other nodes have caught up";
        Ok(self.wait(leads_none, later).await)
    }

    pub(super) async fn transfer_leader(
        &self,
        request: admin::TransferLeaderRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        let admin::TransferLeaderRequest { shard, node_id } = request;
        if node_id != 0 {
            self.checked(|rows, status| membership::transfer(rows, status, shard, node_id)).await?;
        }
        self.commit(Kind::PreferLeader(PreferLeader { shard, node_id })).await?;
        let leads = || node_id == 0 || self.server.directory.leader_of(shard) == Some(node_id);
        Ok(self.wait(leads, "the node does not lead the shard yet; it will once it has caught up").await)
    }

    pub(super) async fn set_survival(
        &self,
        request: admin::SetSurvivalRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        self.require("survival goals", Rule::Locations).await?;
        let (rows, mut survival) = (self.rows().await?, request.survival.unwrap_or_default());
        state::Loss::try_from(survival.goal)
            .map_err(|_| Status::invalid_argument("this node does not know that goal"))?;
        if request.keep_leader_regions {
            survival.leader_regions.clone_from(&rows.survival.leader_regions);
        }
        membership::survival(&rows, &survival).map_err(|objection| refused(objection.why()))?;
        self.commit(Kind::SetSurvival(SetSurvival { survival: Some(survival) })).await?;
        Ok(admin::ChangeResponse::default())
    }

    pub(super) async fn switch_format(
        &self,
        _request: admin::SwitchFormatRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        let status = self.server.status().await;
        let format = membership::newest_of_all(&status).map_err(refused)?;
        if format <= self.server.directory.format() {
            let newest = status.nodes.iter().map(|node| node.format).max().unwrap_or_default();
            if let Some(old) = status.nodes.iter().find(|node| node.format < newest) {
                let (node, version) = (old.node_id, &old.version);
                return Err(refused(format!(
                    "node {node} runs version {version}, which does not know data format {newest}"
                )));
            }
            let note = format!(
                "the cluster already uses data format {}, the newest that all nodes support",
                self.server.directory.format().number()
            );
            return Ok(admin::ChangeResponse { note });
        }
        self.commit(Kind::SwitchFormat(SwitchFormat { format: format.number() })).await?;
        Ok(admin::ChangeResponse::default())
    }

    /// Runs `check` on the membership rows and the cluster's status. If `check` refuses because nodes seem to be down,
    /// retries for up to `DOWN_AFTER`.
    pub(super) async fn checked<T>(
        &self,
        check: impl Fn(&Rows, &admin::ClusterStatusResponse) -> Result<T, Objection>,
    ) -> Result<T, Status> {
        let end = Instant::now() + DOWN_AFTER;
        loop {
            // The status is read last: reading the rows may wait for an election, and more nodes may be up afterwards.
            let rows = self.rows().await?;
            match check(&rows, &self.server.status().await) {
                Ok(checked) => return Ok(checked),
                Err(Objection::WhileDown(_)) if Instant::now() < end => sleep(CHECK_INTERVAL).await,
                Err(refusal) => return Err(refused(refusal.why())),
            }
        }
    }

    async fn remove(
        &self,
        admin::RemoveNodeRequest { node_id, ignore_goal, force }: admin::RemoveNodeRequest,
        replaced_by: Option<u64>,
    ) -> Result<admin::ChangeResponse, Status> {
        let check = |rows: &Rows, status: &admin::ClusterStatusResponse| {
            let has_not_joined = rows.members.get(&node_id).is_none_or(|member| member.incarnation.is_empty());
            if status.awaits_nodes && rows.nodes.contains(&node_id) && has_not_joined {
                return Err(Objection::Always(format!(
                    "node {node_id} has not joined this restored cluster, and may still serve the original: start it with an \
                     empty data directory, or restore again with other `peers`"
                )));
            }
            let node = status.nodes.iter().find(|node| node.node_id == node_id);
            if node.is_some_and(|node| node.entries_in_doubt > 0) {
                return Err(Objection::Always(format!(
                    "node {node_id} has the only copy of entries in doubt: see docs/repair.md#replaced-entries first"
                )));
            }
            let note = membership::removal(rows, status, node_id, replaced_by)?;
            if !ignore_goal {
                membership::goal_without(rows, status, node_id)?;
            }
            let warning = node.and_then(|node| only_copy::warning(status, node));
            if let Some(warning) = warning.as_ref().filter(|_| !force) {
                let remedy = if node.is_some_and(|node| node.up) { "Try again" } else { "Start the node if you can" };
                return Err(Objection::WhileDown(format!("{warning}. {remedy}, or give such writes up with --force")));
            }
            Ok((warning, note))
        };
        let (warning, note) = self.checked(check).await?;
        // A pod that has lost its volume asks by itself. Waiting would not bring the writes back, but an operator has to learn of them.
        let is_data_lost = ignore_goal;
        if is_data_lost && warning.is_some() {
            self.server.alarm_for_removed(node_id).await.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        self.commit(Kind::RemoveNode(RemoveNode { node_id, replaced_by: replaced_by.unwrap_or_default() })).await?;
        if force && (warning.is_some() || !is_data_lost) {
            self.server.uptimes.give_up(node_id);
            self.server.note_checked_removal(node_id);
        }
        let notes = warning.into_iter().chain([note]).filter(|note| !note.is_empty());
        Ok(admin::ChangeResponse { note: Vec::from_iter(notes).join("; ") })
    }

    /// Waits until `done` returns true. On timeout the response is still a success, and carries `later` as a note for
    /// the operator.
    async fn wait(&self, done: impl Fn() -> bool, later: &str) -> admin::ChangeResponse {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while !done() {
            if Instant::now() >= deadline {
                return admin::ChangeResponse { note: later.into() };
            }
            sleep(CHECK_INTERVAL).await;
        }
        admin::ChangeResponse::default()
    }
}
