//! The `Admin` gRPC service for operators and joining nodes, on the peer port. Its RPCs do not need the headers that
//! identify a calling node: operators have no node id, and a joining node is not a member yet.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use everstep_base::audit::AuditLog;
use everstep_base::listener::Client;
use everstep_raft::Origin;
use proto::everstep::admin::v1 as admin;
use proto::everstep::key::v1 as key;
use proto::everstep::nexus::v1 as nexus;
use proto::everstep::time_zones::v1::Op as TimeZoneDatabase;
use proto::Message;
use statemachine::op::{
    answer, op::Kind, DrainNode, JoinNode, NamespaceAnswer, PreferLeader, RemoveNode, Resync, SealShard, SetSurvival,
    SwitchFormat,
};
use statemachine::quarantine::describe;
use statemachine::time_zones::database;
use statemachine::{state, tables, Rule};
use tokio::time::{sleep, Instant};
use tonic::{Code, Request, Response, Status};

use super::members::{self, Refusal, Rows};
use super::{digests, time_zones, Router, Succession, Target, SYSTEM_SHARD};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum size of an API key with its permissions.
const KEY_BYTES_MAX: usize = 64 << 10;
const PARTITION_MAX: Duration = Duration::from_secs(60);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// How long to recheck nodes that seem to be down before refusing an operator's request because of them. Such a node
/// may only be slow or starting, or its connection may have broken.
const DOWN_AFTER: Duration = Duration::from_secs(5);

pub struct AdminService {
    router: Arc<Router>,
    /// The audit log for changes. `None` if auditing is off.
    audit: Option<Arc<AuditLog>>,
    succession: Arc<dyn Succession>,
}

impl AdminService {
    pub fn new(router: Arc<Router>, audit: Option<Arc<AuditLog>>, succession: Arc<dyn Succession>) -> Self {
        Self { router, audit, succession }
    }

    /// Reads the membership rows from the system shard, linearizably.
    async fn rows(&self) -> Result<Rows, Status> {
        let rows = self.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        Rows::read(&rows).map_err(|fault| Status::internal(fault.to_string()))
    }

    /// Commits an op of the system shard and waits until it is applied on this node.
    async fn commit(&self, kind: Kind) -> Result<answer::Kind, Status> {
        self.commit_in(SYSTEM_SHARD, kind).await
    }

    async fn commit_in(&self, shard: u32, kind: Kind) -> Result<answer::Kind, Status> {
        self.router.commit(shard, kind, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// Runs `check` on the membership rows and the cluster's status. If `check` refuses because nodes seem to be down,
    /// retries for up to `DOWN_AFTER`.
    async fn checked<T>(
        &self,
        check: impl Fn(&Rows, &admin::ClusterStatusResponse) -> Result<T, Refusal>,
    ) -> Result<T, Status> {
        let end = Instant::now() + DOWN_AFTER;
        loop {
            // The status is read last: reading the rows may wait for an election, and more nodes may be up afterwards.
            let rows = self.rows().await?;
            match check(&rows, &self.router.status().await) {
                Ok(checked) => return Ok(checked),
                Err(Refusal::WhileDown(_)) if Instant::now() < end => sleep(CHECK_INTERVAL).await,
                Err(refusal) => return Err(refused(refusal.why())),
            }
        }
    }

    async fn remove(
        &self,
        node_id: u64,
        replaced_by: Option<u64>,
        ignore_goal: bool,
    ) -> Result<admin::ChangeResponse, Status> {
        let check = |rows: &Rows, status: &admin::ClusterStatusResponse| {
            let note = members::removal(rows, status, node_id, replaced_by)?;
            if !ignore_goal {
                members::goal_without(rows, status, node_id)?;
            }
            Ok(note)
        };
        let note = self.checked(check).await?;
        self.commit(Kind::RemoveNode(RemoveNode { node_id, replaced_by: replaced_by.unwrap_or_default() })).await?;
        Ok(admin::ChangeResponse { note })
    }

    /// Fails if the cluster's data format lacks `rule`.
    async fn require(&self, feature: &str, rule: Rule) -> Result<(), Status> {
        if !self.router.directory.format().has(rule) {
            // A node that is starting or behind does not know the format yet.
            self.rows().await?;
        }
        self.router.directory.require(feature, rule).map_err(refused)
    }

    async fn change_keys(&self, kind: key::op::Kind) -> Result<admin::ChangeResponse, Status> {
        self.commit(Kind::Key(key::Op { kind: Some(kind) })).await?;
        Ok(admin::ChangeResponse::default())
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

fn refused(why: String) -> Status {
    Status::failed_precondition(why)
}

fn no_chaos() -> Status {
    refused("fault injection is disabled on this node; enable it with `chaos = true` in the configuration".into())
}

/// Implements the `Admin` trait by forwarding each RPC to the method of the same name. RPCs listed under `changes` are
/// recorded in the audit log.
macro_rules! serve {
    (reads { $($read:ident($read_request:ident) -> $read_response:ident;)* }
     changes { $($change:ident($change_request:ident) -> $change_response:ident;)* }) => {
        #[tonic::async_trait]
        impl admin::admin_server::Admin for AdminService {
            $(async fn $read(
                &self,
                request: Request<admin::$read_request>,
            ) -> Result<Response<admin::$read_response>, Status> {
                self.$read(request.into_inner()).await.map(Response::new)
            })*
            $(async fn $change(
                &self,
                request: Request<admin::$change_request>,
            ) -> Result<Response<admin::$change_response>, Status> {
                let client = request.extensions().get::<Client>();
                let record = self.audit.as_ref().map(|log| log.begin(request.get_ref(), "", client));
                let result = self.$change(request.into_inner()).await;
                if let Some(record) = record {
                    record.end(result.as_ref().map_or_else(Status::code, |_| Code::Ok));
                }
                result.map(Response::new)
            })*
        }
    };
}

serve! {
    reads {
        cluster_status(ClusterStatusRequest) -> ClusterStatusResponse;
        greet(GreetRequest) -> GreetResponse;
        list_endpoints(ListEndpointsRequest) -> ListEndpointsResponse;
        list_keys(ListKeysRequest) -> ListKeysResponse;
        list_quarantined(ListQuarantinedRequest) -> ListQuarantinedResponse;
        read_audit(ReadAuditRequest) -> ReadAuditResponse;
        shard_digests(ShardDigestsRequest) -> ShardDigestsResponse;
        time_zones(TimeZonesRequest) -> TimeZonesResponse;
    }
    changes {
        join_node(JoinNodeRequest) -> JoinNodeResponse;
        remove_node(RemoveNodeRequest) -> ChangeResponse;
        replace_node(ReplaceNodeRequest) -> ChangeResponse;
        drain_node(DrainNodeRequest) -> ChangeResponse;
        transfer_leader(TransferLeaderRequest) -> ChangeResponse;
        set_survival(SetSurvivalRequest) -> ChangeResponse;
        seal_cluster(SealClusterRequest) -> ChangeResponse;
        promote_standby(PromoteStandbyRequest) -> PromoteStandbyResponse;
        switch_format(SwitchFormatRequest) -> ChangeResponse;
        refuse_entry(RefuseEntryRequest) -> ChangeResponse;
        release_quarantined(ReleaseQuarantinedRequest) -> ChangeResponse;
        resync(ResyncRequest) -> ChangeResponse;
        update_time_zones(UpdateTimeZonesRequest) -> ChangeResponse;
        create_key(CreateKeyRequest) -> ChangeResponse;
        revoke_key(RevokeKeyRequest) -> ChangeResponse;
        limit_namespace(LimitNamespaceRequest) -> LimitNamespaceResponse;
        allow_callers(AllowCallersRequest) -> AllowCallersResponse;
        cut_off(CutOffRequest) -> CutOffResponse;
        delay_links(DelayLinksRequest) -> CutOffResponse;
    }
}

impl AdminService {
    async fn cluster_status(
        &self,
        _request: admin::ClusterStatusRequest,
    ) -> Result<admin::ClusterStatusResponse, Status> {
        Ok(self.router.status().await)
    }

    async fn greet(&self, request: admin::GreetRequest) -> Result<admin::GreetResponse, Status> {
        let node = request.node_id;
        let rows = self.router.directory.rows();
        let member = rows.members.get(&node);
        let origin = self.router.directory.peers.identity().origin();
        let is_member = rows.nodes.contains(&node)
            && member.is_some_and(|member| member.incarnation == request.incarnation)
            && origin.agrees(&Origin::parse(&request.origin));
        if is_member && !request.peer_address.is_empty() {
            self.router.directory.peers.addresses().set_reported(node, &request.peer_address);
        }
        let cluster = self.router.directory.cluster();
        Ok(admin::GreetResponse {
            opening: cluster.is_none() && self.router.is_opening(),
            cluster_id: cluster.map(|cluster| cluster.cluster_id.clone()).unwrap_or_default(),
            known: rows.nodes.contains(&node),
            state: members::name(member).into(),
            incarnation: member.map(|member| member.incarnation.clone()).unwrap_or_default(),
            time: everstep_base::clock::wall(),
            node_id: self.router.directory.this_node(),
            started: self.router.metadata.started,
            origin: origin.to_string(),
        })
    }

    async fn join_node(&self, request: admin::JoinNodeRequest) -> Result<admin::JoinNodeResponse, Status> {
        let cluster = self.router.directory.cluster();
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
        self.commit(Kind::JoinNode(JoinNode { node: Some(node), incarnation: request.incarnation })).await?;
        // Reading the rows also updates the list of peers.
        self.router.directory.rows();
        let nodes = self.router.directory.peers.nodes().into_iter();
        let nodes = nodes.map(|node| admin::JoinedNode { node_id: node.node_id, peer_address: node.peer_address });
        let origin = self.router.directory.peers.identity().origin().to_string();
        Ok(admin::JoinNodeResponse { nodes: nodes.collect(), origin })
    }

    async fn remove_node(&self, request: admin::RemoveNodeRequest) -> Result<admin::ChangeResponse, Status> {
        self.remove(request.node_id, None, request.ignore_goal).await
    }

    async fn replace_node(&self, request: admin::ReplaceNodeRequest) -> Result<admin::ChangeResponse, Status> {
        self.remove(request.node_id, Some(request.replaced_by), false).await
    }

    async fn drain_node(&self, request: admin::DrainNodeRequest) -> Result<admin::ChangeResponse, Status> {
        let admin::DrainNodeRequest { node_id, undo } = request;
        if undo {
            self.commit(Kind::DrainNode(DrainNode { node_id, draining: false })).await?;
            return Ok(admin::ChangeResponse::default());
        }
        self.checked(|rows, status| members::draining(rows, status, node_id)).await?;
        self.commit(Kind::DrainNode(DrainNode { node_id, draining: true })).await?;
        let shards: Vec<u32> = self.router.shards().collect();
        let leads_none = || {
            shards.iter().all(|&shard| self.router.directory.leader_of(shard).is_some_and(|leader| leader != node_id))
        };
        let later = "the node still leads some shards; their leaderships will move once other nodes have caught up";
        Ok(self.wait(leads_none, later).await)
    }

    async fn transfer_leader(&self, request: admin::TransferLeaderRequest) -> Result<admin::ChangeResponse, Status> {
        let admin::TransferLeaderRequest { shard, node_id } = request;
        if node_id != 0 {
            self.checked(|rows, status| members::transfer(rows, status, shard, node_id)).await?;
        }
        self.commit(Kind::PreferLeader(PreferLeader { shard, node_id })).await?;
        let leads = || node_id == 0 || self.router.directory.leader_of(shard) == Some(node_id);
        Ok(self.wait(leads, "the node does not lead the shard yet; it will once it has caught up").await)
    }

    async fn set_survival(&self, request: admin::SetSurvivalRequest) -> Result<admin::ChangeResponse, Status> {
        self.require("survival goals", Rule::Locations).await?;
        let (rows, mut survival) = (self.rows().await?, request.survival.unwrap_or_default());
        state::Loss::try_from(survival.goal)
            .map_err(|_| Status::invalid_argument("this node does not know that goal"))?;
        if request.keep_leader_regions {
            survival.leader_regions.clone_from(&rows.survival.leader_regions);
        }
        members::survival(&rows, &survival).map_err(|refusal| refused(refusal.why()))?;
        self.commit(Kind::SetSurvival(SetSurvival { survival: Some(survival) })).await?;
        Ok(admin::ChangeResponse::default())
    }

    async fn seal_cluster(&self, request: admin::SealClusterRequest) -> Result<admin::ChangeResponse, Status> {
        self.require("seals", Rule::Standby).await?;
        let (deadline, mut number) = (Instant::now() + REQUEST_TIMEOUT, 0);
        for shard in self.router.shards() {
            let rows = self.router.read(Target::Shard(shard), deadline).await;
            let row = tables::shard_row(&rows.map_err(|error| Status::unavailable(error.to_string()))?);
            let access = row.map_err(|fault| Status::internal(fault.to_string()))?.access;
            if access.is_standby {
                return Err(refused("this cluster is a standby: seal its primary, or promote it".into()));
            }
            number = number.max(access.seal_number);
        }
        let (is_sealed, successor) = (number % 2 == 1, self.router.successor());
        if request.undo && is_sealed {
            match self.succession.withdraw_seal(number, request.force).await {
                Err(error) if request.force => tracing::warn!(why = error.message(), "unsealing by force"),
                withdrawn => withdrawn?,
            }
        }
        if !request.undo && !is_sealed {
            self.succession.mark_storage(number + 1).await;
        }
        let seal = SealShard { number: number + u32::from(is_sealed == request.undo), ..Default::default() };
        self.router.set_seal(seal, Instant::now() + REQUEST_TIMEOUT).await?;
        let has_backup = self.router.backup_status().is_some();
        let note = match request.undo {
            true if !is_sealed => "it was not sealed",
            true if successor.is_some() => {
                "its standby was promoted, and runs the same workflows until you seal or stop it"
            }
            true if request.force && has_backup => {
                "a standby that was promoted runs the same workflows; promote no other before it has caught up"
            }
            false if successor.is_some() => "its standby was promoted already",
            false if !has_backup => {
                "without `backup.storage`, no standby learns of the seal, and `unseal` needs --force"
            }
            _ => "",
        };
        Ok(admin::ChangeResponse { note: note.into() })
    }

    async fn promote_standby(
        &self,
        request: admin::PromoteStandbyRequest,
    ) -> Result<admin::PromoteStandbyResponse, Status> {
        self.succession.promote(request.force).await
    }

    async fn switch_format(&self, _request: admin::SwitchFormatRequest) -> Result<admin::ChangeResponse, Status> {
        let status = self.router.status().await;
        let format = members::newest_of_all(&status).map_err(refused)?;
        if format <= self.router.directory.format() {
            let newest = status.nodes.iter().map(|node| node.format).max().unwrap_or_default();
            if let Some(old) = status.nodes.iter().find(|node| node.format < newest) {
                let (node, version) = (old.node_id, &old.version);
                return Err(refused(format!(
                    "node {node} runs version {version}, which does not know data format {newest}"
                )));
            }
            let note = format!(
                "the cluster already uses data format {}, the newest that all nodes support",
                self.router.directory.format().number()
            );
            return Ok(admin::ChangeResponse { note });
        }
        self.commit(Kind::SwitchFormat(SwitchFormat { format: format.number() })).await?;
        Ok(admin::ChangeResponse::default())
    }

    async fn refuse_entry(&self, request: admin::RefuseEntryRequest) -> Result<admin::ChangeResponse, Status> {
        let refusal = self.router.refuse_entry(request.shard, request.index).await;
        let note = refusal.map_err(refused)?;
        let applied = self.router.wait_applied(request.shard, request.index, Instant::now() + REQUEST_TIMEOUT).await;
        applied.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(admin::ChangeResponse { note })
    }

    async fn list_quarantined(
        &self,
        request: admin::ListQuarantinedRequest,
    ) -> Result<admin::ListQuarantinedResponse, Status> {
        self.router.list_quarantined(request, Instant::now() + REQUEST_TIMEOUT).await
    }

    async fn release_quarantined(
        &self,
        request: admin::ReleaseQuarantinedRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        if !self.router.directory.data_shards().contains(&request.shard) {
            return Err(Status::invalid_argument(format!("there is no data shard {}", request.shard)));
        }
        self.require("releases from quarantine", Rule::Quarantine).await?;
        let release = request.release.unwrap_or_default();
        let (subject, discard_messages) = (release.subject.clone().unwrap_or_default(), release.discard_messages);
        self.commit_in(request.shard, Kind::Release(release)).await?;
        let (namespace, what) = (self.router.directory.namespace_of(&subject), describe(&subject));
        tracing::info!(namespace, %what, discard_messages, "released from quarantine by an operator");
        Ok(admin::ChangeResponse::default())
    }

    async fn resync(&self, _request: admin::ResyncRequest) -> Result<admin::ChangeResponse, Status> {
        self.require("resyncs", Rule::Resync).await?;
        for shard in self.router.directory.data_shards() {
            self.commit_in(shard, Kind::Resync(Resync {})).await?;
        }
        Ok(admin::ChangeResponse::default())
    }

    async fn time_zones(&self, _request: admin::TimeZonesRequest) -> Result<admin::TimeZonesResponse, Status> {
        time_zones::status(&self.router, Instant::now() + REQUEST_TIMEOUT).await
    }

    async fn update_time_zones(&self, request: admin::UpdateTimeZonesRequest) -> Result<admin::ChangeResponse, Status> {
        let admin::UpdateTimeZonesRequest { version, zones, force } = request;
        self.require("updates of time zones", Rule::TimeZonesAreData).await?;
        database::check(&version, &zones).map_err(Status::invalid_argument)?;
        let before = time_zones::status(&self.router, Instant::now() + REQUEST_TIMEOUT).await?;
        let (edition, note) = time_zones::edition_for(&version, force, &before).map_err(refused)?;
        let op = TimeZoneDatabase { edition: Some(edition), zones };
        for shard in before.shards.iter().filter(|shard| shard.edition != op.edition) {
            self.commit_in(shard.shard, Kind::TimeZones(op.clone())).await?;
        }
        let after = time_zones::status(&self.router, Instant::now() + REQUEST_TIMEOUT).await?;
        if after.shards.iter().any(|shard| shard.edition != op.edition) {
            return Err(Status::aborted("another update has replaced the time zone database meanwhile"));
        }
        Ok(admin::ChangeResponse { note })
    }

    async fn create_key(&self, request: admin::CreateKeyRequest) -> Result<admin::ChangeResponse, Status> {
        let created = request.key.unwrap_or_default();
        self.require("API keys", Rule::ApiKeys).await?;
        if created.id.is_empty() || created.hash.len() != 32 || created.encoded_len() > KEY_BYTES_MAX {
            return Err(Status::invalid_argument("the API key needs an id, a SHA-256, and at most 64 KiB"));
        }
        let create = key::op::Kind::Create(key::Create { key: Some(created) });
        self.change_keys(create).await
    }

    async fn revoke_key(&self, request: admin::RevokeKeyRequest) -> Result<admin::ChangeResponse, Status> {
        let revoke = key::op::Kind::Revoke(key::Revoke { id: request.id });
        self.change_keys(revoke).await
    }

    async fn list_keys(&self, _request: admin::ListKeysRequest) -> Result<admin::ListKeysResponse, Status> {
        let rows = self.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        let keys = tables::api_keys(&rows, usize::MAX).map_err(|fault| Status::internal(fault.to_string()))?;
        Ok(admin::ListKeysResponse { keys })
    }

    async fn limit_namespace(
        &self,
        request: admin::LimitNamespaceRequest,
    ) -> Result<admin::LimitNamespaceResponse, Status> {
        let limits = request.limits.unwrap_or_default();
        self.require("limits of a namespace", Rule::NamespaceLimits).await?;
        let answer = self.commit(Kind::SetNamespaceLimits(limits)).await?;
        let answer::Kind::Namespace(NamespaceAnswer { namespace: Some(namespace) }) = answer else {
            return Err(Status::internal("unexpected answer to SetNamespaceLimits"));
        };
        Ok(admin::LimitNamespaceResponse { limits: Some(namespace.limits.unwrap_or_default()) })
    }

    async fn list_endpoints(
        &self,
        request: admin::ListEndpointsRequest,
    ) -> Result<admin::ListEndpointsResponse, Status> {
        let rows = self.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        let page = tables::endpoints_after(&rows, &request.after, usize::MAX);
        Ok(admin::ListEndpointsResponse { endpoints: page.map_err(|fault| Status::internal(fault.to_string()))? })
    }

    async fn allow_callers(&self, request: admin::AllowCallersRequest) -> Result<admin::AllowCallersResponse, Status> {
        self.require("Nexus endpoints", Rule::Nexus).await?;
        let kind = Some(nexus::op::Kind::AllowCallers(request.callers.unwrap_or_default()));
        match self.commit(Kind::Nexus(nexus::Op { kind })).await? {
            answer::Kind::Endpoint(endpoint) => Ok(admin::AllowCallersResponse { endpoint: Some(endpoint) }),
            _ => Err(Status::internal("unexpected answer to AllowCallers")),
        }
    }

    async fn read_audit(&self, request: admin::ReadAuditRequest) -> Result<admin::ReadAuditResponse, Status> {
        let log = self.audit.clone().ok_or_else(|| refused("this node has no audit log (`audit.file`)".into()))?;
        let read = tokio::task::spawn_blocking(move || log.read(&request.since, request.max as usize)).await;
        let entries = read.map_err(io::Error::other).and_then(|entries| entries);
        Ok(admin::ReadAuditResponse { entries: entries.map_err(|error| Status::internal(error.to_string()))? })
    }

    async fn cut_off(&self, request: admin::CutOffRequest) -> Result<admin::CutOffResponse, Status> {
        if !self.router.metadata.chaos {
            return Err(no_chaos());
        }
        let admin::CutOffRequest { nodes, millis } = request;
        let time = Duration::from_millis(millis).min(PARTITION_MAX);
        tracing::warn!(?nodes, ?time, "simulating a network partition, as requested");
        self.router.directory.peers.test_partition.start(&nodes, time);
        Ok(admin::CutOffResponse {})
    }

    async fn delay_links(&self, request: admin::DelayLinksRequest) -> Result<admin::CutOffResponse, Status> {
        let delays = self.router.directory.peers.test_delays.as_ref().ok_or_else(no_chaos)?;
        let round_trip = Duration::from_millis(request.round_trip_millis).min(DELAY_MAX);
        let time = Duration::from_millis(request.millis).min(PARTITION_MAX);
        tracing::warn!(nodes = ?request.nodes, ?round_trip, ?time, "simulating slow links, as requested");
        delays.start(&request.nodes, round_trip, time);
        Ok(admin::CutOffResponse {})
    }

    async fn shard_digests(&self, request: admin::ShardDigestsRequest) -> Result<admin::ShardDigestsResponse, Status> {
        let admin::ShardDigestsRequest { shard, index } = request;
        let shards = match index {
            0 => digests::current(&self.router).await?,
            _ => vec![digests::after_entry(&self.router, shard, index).await?],
        };
        Ok(admin::ShardDigestsResponse { shards })
    }
}
