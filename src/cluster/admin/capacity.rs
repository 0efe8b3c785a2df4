//! The RPCs that change the number of shards, and which nodes have their replicas.

use proto::everstep::admin::v1 as admin;
use statemachine::Rule;
use statemachine::op::SetReplicas;
use statemachine::op::change_shards::Step;
use statemachine::op::op::Kind;
use statemachine::split::layout::SHARDS_MAX;
use statemachine::state::Replicas;
use tonic::Status;

use super::service::AdminService;
use crate::failover;
use crate::membership::{Objection, Rows, room_for_all, splits, voters_suffice};

impl AdminService {
    pub(super) async fn set_replicas(
        &self,
        request: admin::SetReplicasRequest,
    ) -> Result<admin::ChangeResponse, Status> {
        self.require("choices of replicas", Rule::ReplicasOnVoters).await?;
        match request.replicas() {
            Replicas::Unspecified => return Err(Status::invalid_argument("replicas: must be `voters` or `all`")),
            Replicas::All => self.checked(|rows, status| room_for_all(rows, status).map_err(Objection::Always)).await?,
            Replicas::Voters => {
                self.checked(|rows, status| voters_suffice(rows, status).map_err(Objection::Always)).await?
            }
        }
        self.commit(Kind::SetReplicas(SetReplicas { replicas: request.replicas })).await?;
        Ok(admin::ChangeResponse::default())
    }

    pub(super) async fn split_shards(
        &self,
        request: admin::SplitShardsRequest,
    ) -> Result<admin::SplitShardsResponse, Status> {
        let admin::SplitShardsRequest { shards, dry_run } = request;
        if let Some(shards) = shards.filter(|shards| !(1..=SHARDS_MAX).contains(shards)) {
            return Err(Status::invalid_argument(format!("a cluster has 1 to {SHARDS_MAX} data shards, not {shards}")));
        }
        self.require("splits", Rule::Splits).await?;
        let check = |_: &Rows, status: &admin::ClusterStatusResponse| {
            if shards.is_none() && failover::following(status).is_some() {
                return Err(Objection::Always(splits::ON_A_STANDBY.into()));
            }
            let least = splits::planned_count(status);
            let shards = shards.unwrap_or(least);
            if shards < least {
                let planned = if status.planned_split.is_some() { " after its planned split" } else { "" };
                let hint = if status.wanted_shards > least { "; `--cancel` stops further splits" } else { "" };
                return Err(Objection::Always(format!(
                    "the cluster has {least} data shards{planned}, and shards cannot be merged{hint}"
                )));
            }
            let splits = Vec::from_iter(splits::to_come(status, shards));
            let obstacle = splits.iter().find_map(|split| splits::obstacle(status, split));
            match obstacle.or_else(|| splits::overcrowded(status, &splits)).filter(|_| shards > least) {
                Some(why) if status.wanted_shards > least => Err(Objection::WhileDown(format!(
                    "the splits wait, because {why}; the earlier request for {} shards holds, unless you pass `--cancel`",
                    status.wanted_shards
                ))),
                Some(why) => Err(Objection::WhileDown(format!("no shard is split, because {why}"))),
                None => Ok(splits),
            }
        };
        let splits = self.checked(check).await?;
        if !dry_run {
            self.commit(splits::op(Step::Want(shards.unwrap_or_default()))).await?;
        }
        Ok(admin::SplitShardsResponse { splits })
    }
}
