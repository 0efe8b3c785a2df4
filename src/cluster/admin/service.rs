//! The `Admin` gRPC service for operators and joining nodes, on the peer port. Its RPCs do not need the headers that
//! identify a calling node: operators have no node id, and a joining node is not a member yet.

use std::sync::Arc;
use std::time::Duration;

use everstep_base::audit::AuditLog;
use everstep_base::listener::Client;
use everstep_reads::requests::GetShard;
use everstep_storage::truncated::Verdict;
use proto::everstep::admin::v1 as admin;
use proto::everstep::time_zones::v1::Op as TimeZoneDatabase;
use statemachine::Rule;
use statemachine::op::op::Kind;
use statemachine::op::{Resync, SealShard, answer};
use statemachine::quarantine::describe;
use statemachine::split::layout;
use statemachine::time_zones::database;
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status};

use super::policy::TryPolicy;
use super::{digests, time_zones};
use crate::membership::Rows;
use crate::{Consistency, Failover, SYSTEM_SHARD, Server, Target};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub struct AdminService {
    pub(super) server: Arc<Server>,
    /// The audit log for changes. `None` if auditing is off.
    pub(super) audit: Option<Arc<AuditLog>>,
    failover: Arc<dyn Failover>,
    pub(super) try_policy: TryPolicy,
}

impl AdminService {
    pub fn new(
        server: Arc<Server>,
        audit: Option<Arc<AuditLog>>,
        failover: Arc<dyn Failover>,
        try_policy: TryPolicy,
    ) -> Self {
        Self { server, audit, failover, try_policy }
    }

    /// Reads the membership rows from the system shard, linearizably.
    pub(super) async fn rows(&self) -> Result<Rows, Status> {
        let rows = self.server.router.read(Target::System, Instant::now() + REQUEST_TIMEOUT).await;
        let rows = rows.map_err(|error| Status::unavailable(error.to_string()))?;
        Rows::read(&rows).map_err(|fault| Status::internal(fault.to_string()))
    }

    /// Commits an op of the system shard and waits until it is applied on this node.
    pub(super) async fn commit(&self, kind: Kind) -> Result<answer::Kind, Status> {
        self.commit_in(SYSTEM_SHARD, kind).await
    }

    async fn commit_in(&self, shard: u32, kind: Kind) -> Result<answer::Kind, Status> {
        self.server.router.commit(shard, kind, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// Commits an op in a shard, or in its children if it is split meanwhile. The op must be harmless to repeat.
    async fn commit_across_splits(&self, shard: u32, kind: Kind) -> Result<(), Status> {
        let mut left = vec![shard];
        while let Some(shard) = left.pop() {
            match self.commit_in(shard, kind.clone()).await {
                Ok(_) => {}
                Err(error) if error.code() != Code::Unavailable => return Err(error),
                Err(error) => left.extend(self.children_of(shard).await.ok_or(error)?),
            }
        }
        Ok(())
    }

    /// Returns the children of a shard that has been split. Waits a while for a split that is under way.
    async fn children_of(&self, shard: u32) -> Option<Vec<u32>> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let rows = self.rows().await.ok()?;
            if let Some(split) = layout::end_of(&rows.splits, shard) {
                return Some(split.children.iter().map(|child| child.shard).collect());
            }
            rows.planned_split.filter(|split| split.parent == shard)?;
            self.server.router.await_split(shard, deadline).await.ok()?;
        }
    }

    /// Fails if the cluster's data format lacks `rule`.
    pub(super) async fn require(&self, feature: &str, rule: Rule) -> Result<(), Status> {
        if !self.server.directory.format().has(rule) {
            // A node that is starting or behind does not know the format yet.
            self.rows().await?;
        }
        self.server.directory.require(feature, rule).map_err(refused)
    }
}

pub(super) fn refused(why: String) -> Status {
    Status::failed_precondition(why)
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
        get_policy(GetPolicyRequest) -> GetPolicyResponse;
        greet(GreetRequest) -> GreetResponse;
        hold_writes(HoldWritesRequest) -> HoldWritesResponse;
        list_endpoints(ListEndpointsRequest) -> ListEndpointsResponse;
        list_keys(ListKeysRequest) -> ListKeysResponse;
        list_quarantined(ListQuarantinedRequest) -> ListQuarantinedResponse;
        list_settings(ListSettingsRequest) -> ListSettingsResponse;
        plan_settings(PlanSettingsRequest) -> PlanSettingsResponse;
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
        set_replicas(SetReplicasRequest) -> ChangeResponse;
        split_shards(SplitShardsRequest) -> SplitShardsResponse;
        seal_cluster(SealClusterRequest) -> ChangeResponse;
        promote_standby(PromoteStandbyRequest) -> PromoteStandbyResponse;
        remove_standby(RemoveStandbyRequest) -> RemoveStandbyResponse;
        change_policy(ChangePolicyRequest) -> ChangeResponse;
        switch_format(SwitchFormatRequest) -> ChangeResponse;
        refuse_entry(RefuseEntryRequest) -> ChangeResponse;
        release_quarantined(ReleaseQuarantinedRequest) -> ChangeResponse;
        disarm(DisarmRequest) -> ChangeResponse;
        resync(ResyncRequest) -> ChangeResponse;
        update_time_zones(UpdateTimeZonesRequest) -> ChangeResponse;
        create_key(CreateKeyRequest) -> ChangeResponse;
        revoke_key(RevokeKeyRequest) -> ChangeResponse;
        limit_namespace(LimitNamespaceRequest) -> LimitNamespaceResponse;
        change_settings(ChangeSettingsRequest) -> ChangeSettingsResponse;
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
        Ok(self.server.status().await)
    }

    async fn seal_cluster(&self, request: admin::SealClusterRequest) -> Result<admin::ChangeResponse, Status> {
        self.require("seals", Rule::Standby).await?;
        let (deadline, mut number) = (Instant::now() + REQUEST_TIMEOUT, 0);
        for shard in self.server.shards() {
            let access = self
                .server
                .router
                .fetch(Target::Shard(shard), GetShard {}, Consistency::Linearizable, deadline)
                .await?;
            if access.is_standby {
                return Err(refused("this cluster is a standby: seal its primary, or promote it".into()));
            }
            number = number.max(access.seal_number);
        }
        if number % 2 == 1 && !request.undo {
            self.failover.look_for_successor().await;
        }
        let (is_sealed, successor) = (number % 2 == 1, self.server.successor());
        if request.undo && is_sealed {
            match self.failover.withdraw_seal(number, request.force).await {
                Err(error) if request.force && self.server.has_standby() => {
                    return Err(refused(format!(
                        "{}. A standby could still be promoted under this seal. To go on without the storage, stop all \
                         standbys, and run `everstep standby remove` first",
                        error.message()
                    )));
                }
                Err(error) if request.force => tracing::warn!(why = error.message(), "unsealing by force"),
                withdrawn => withdrawn?,
            }
        }
        if !request.undo && !is_sealed {
            self.failover.mark_storage(number + 1).await;
        }
        let seal = SealShard { number: number + u32::from(is_sealed == request.undo), ..Default::default() };
        self.server.set_seal(seal, Instant::now() + REQUEST_TIMEOUT).await?;
        let has_backup = self.server.backup_status().is_some();
        let note = match request.undo {
            true if !is_sealed => "it was not sealed",
            true if successor.is_some() => {
                "a standby or a recovery has claimed its place; if that cluster serves, it runs the same workflows until you seal or stop it"
            }
            true if request.force && (has_backup || self.server.fencing().has_standby) => {
                "a standby that was promoted runs the same workflows; promote no other while its status shows this seal"
            }
            false if successor.is_some() => "its standby was promoted already, or it was recovered from other nodes",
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
        self.failover.promote(request).await
    }

    async fn remove_standby(
        &self,
        request: admin::RemoveStandbyRequest,
    ) -> Result<admin::RemoveStandbyResponse, Status> {
        self.require("removals of standbys", Rule::ClusterPolicy).await?;
        if self.server.directory.access().is_standby {
            return Err(refused("this cluster is a standby: stop it, and run the command on its primary".into()));
        }
        let had_standby = self.server.has_standby();
        match self.failover.release_standbys().await {
            Err(error) if error.code() != Code::Unavailable => return Err(error),
            Err(error) if had_standby && !request.without_storage => {
                return Ok(admin::RemoveStandbyResponse { had_standby, storage_error: error.message().into() });
            }
            Ok(()) | Err(_) => self.server.set_has_standby(false).await?,
        }
        super::policy::await_nodes(&self.server, |node| node.fencing.as_ref().is_none_or(|it| it.lease_left.is_none()))
            .await?;
        Ok(admin::RemoveStandbyResponse { had_standby, ..Default::default() })
    }

    async fn hold_writes(&self, request: admin::HoldWritesRequest) -> Result<admin::HoldWritesResponse, Status> {
        if self.server.directory.members().contains(&request.node_id) {
            let time = Duration::from_millis(request.millis).min(super::last_copy::TIME_MAX);
            self.server.directory.hold_writes(request.node_id, time);
        }
        Ok(admin::HoldWritesResponse {})
    }

    async fn refuse_entry(&self, request: admin::RefuseEntryRequest) -> Result<admin::ChangeResponse, Status> {
        let refusal = self.server.refuse_entry(request.shard, request.index).await;
        let note = refusal.map_err(refused)?;
        let applied =
            self.server.router.wait_applied(request.shard, request.index, Instant::now() + REQUEST_TIMEOUT).await;
        applied.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(admin::ChangeResponse { note })
    }

    async fn list_quarantined(
        &self,
        request: admin::ListQuarantinedRequest,
    ) -> Result<admin::ListQuarantinedResponse, Status> {
        self.server.list_quarantined(request, Instant::now() + REQUEST_TIMEOUT).await
    }

    async fn release_quarantined(
        &self,
        request: admin::ReleaseQuarantinedRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        if !self.server.directory.data_shards().contains(&request.shard) {
            return Err(Status::invalid_argument(format!("there is no data shard {}", request.shard)));
        }
        self.require("releases from quarantine", Rule::Quarantine).await?;
        let release = request.release.unwrap_or_default();
        let (subject, discard_messages) = (release.subject.clone().unwrap_or_default(), release.discard_messages);
        self.commit_in(request.shard, Kind::Release(release)).await?;
        let (namespace, what) = (self.server.directory.namespace_of(&subject), describe(&subject));
        tracing::info!(namespace, %what, discard_messages, "released from quarantine by an operator");
        Ok(admin::ChangeResponse::default())
    }

    async fn disarm(&self, request: admin::DisarmRequest) -> Result<admin::ChangeResponse, Status> {
        if self.server.entries_in_doubt() > request.entries {
            return Err(refused("further entries are in doubt by now; look at them first".into()));
        }
        self.server.judge_entries(Verdict::Cleared).await?;
        let stored = self.server.disarm_for_removed(&request.removed_with_writes).await;
        stored.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(admin::ChangeResponse::default())
    }

    async fn resync(&self, _request: admin::ResyncRequest) -> Result<admin::ChangeResponse, Status> {
        self.require("resyncs", Rule::Resync).await?;
        let note = self.server.switch_format_for_imports().await?;
        for shard in self.server.directory.data_shards() {
            self.commit_across_splits(shard, Kind::Resync(Resync::default())).await?;
        }
        if self.server.directory.format().has(Rule::SweepsRepeated) {
            self.commit(Kind::Resync(Resync::default())).await?;
        }
        Ok(admin::ChangeResponse { note })
    }

    async fn time_zones(&self, _request: admin::TimeZonesRequest) -> Result<admin::TimeZonesResponse, Status> {
        time_zones::status(&self.server, Instant::now() + REQUEST_TIMEOUT).await
    }

    async fn update_time_zones(&self, request: admin::UpdateTimeZonesRequest) -> Result<admin::ChangeResponse, Status> {
        let admin::UpdateTimeZonesRequest { version, zones, force } = request;
        self.require("updates of time zones", Rule::TimeZonesAreData).await?;
        database::check(&version, &zones).map_err(Status::invalid_argument)?;
        let before = time_zones::status(&self.server, Instant::now() + REQUEST_TIMEOUT).await?;
        let (edition, note) = time_zones::edition_for(&version, force, &before).map_err(refused)?;
        let op = TimeZoneDatabase { edition: Some(edition), zones };
        for shard in before.shards.iter().filter(|shard| shard.edition != op.edition) {
            self.commit_across_splits(shard.shard, Kind::TimeZones(op.clone())).await?;
        }
        let after = time_zones::status(&self.server, Instant::now() + REQUEST_TIMEOUT).await?;
        if after.shards.iter().any(|shard| shard.edition != op.edition) {
            return Err(Status::aborted("another update has replaced the time zone database meanwhile"));
        }
        Ok(admin::ChangeResponse { note })
    }

    async fn shard_digests(&self, request: admin::ShardDigestsRequest) -> Result<admin::ShardDigestsResponse, Status> {
        let admin::ShardDigestsRequest { shard, index } = request;
        let shards = match index {
            0 => digests::current(&self.server).await?,
            _ => vec![digests::after_entry(&self.server, shard, index).await?],
        };
        Ok(admin::ShardDigestsResponse { shards })
    }
}
