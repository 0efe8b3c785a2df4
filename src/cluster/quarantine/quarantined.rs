//! Lists the quarantined workflows, schedules, activities and batch operations of all shards.

use std::sync::Arc;

use everstep_reads::requests::{GetQuarantines, ListQuarantines, Quarantines};
use proto::Message;
use proto::everstep::admin::v1::{ListQuarantinedRequest, ListQuarantinedResponse, NodeStatus, Quarantined};
use statemachine::quarantine::{Quarantine, Subject, SubjectKind};
use statemachine::{Fault, tables};
use tokio::time::Instant;
use tonic::Status;

use crate::{Consistency, Directory, RouteError, SYSTEM_SHARD, Server, Target};

const PAGE_SIZE: usize = 500;
const KINDS: [SubjectKind; 5] =
    [SubjectKind::Workflow, SubjectKind::Schedule, SubjectKind::Activity, SubjectKind::Batch, SubjectKind::Operation];

/// The position after which the next page starts: the shard and subject of the previous page's last item.
#[derive(prost::Message)]
struct PageToken {
    #[prost(uint32, tag = "1")]
    shard: u32,
    #[prost(message, optional, tag = "2")]
    subject: Option<Subject>,
}
proto::impl_message!(PageToken);

impl Server {
    /// Returns a page of quarantined subjects. Each shard is read linearizably.
    pub async fn list_quarantined(
        self: &Arc<Self>,
        request: ListQuarantinedRequest,
        deadline: Instant,
    ) -> Result<ListQuarantinedResponse, Status> {
        if !request.id.is_empty() {
            let quarantined = self.find_quarantined(&request.namespace, &request.id, deadline).await?;
            return Ok(ListQuarantinedResponse { quarantined, ..Default::default() });
        }
        let last = PageToken::decode(request.page_token).map_err(|_| Status::invalid_argument("invalid page token"))?;
        self.directory.cluster().ok_or_else(|| unavailable(self.router.not_ready()))?;
        let mut page = ListQuarantinedResponse::default();
        for shard in self.directory.data_shards().into_iter().filter(|shard| *shard >= last.shard) {
            let after = last.subject.clone().filter(|_| shard == last.shard);
            let read = ListQuarantines { after, max: (PAGE_SIZE - page.quarantined.len()) as u32 };
            let found = self.router.fetch(Target::Shard(shard), read, Consistency::Linearizable, deadline).await;
            let Quarantines { rows: found } = found.map_err(|error| {
                Status::unavailable(format!(
                    "{error}; `everstep cluster status` says why, and names what is quarantined"
                ))
            })?;
            let subject = found.last().and_then(|row| row.subject.clone());
            page.quarantined.extend(found.into_iter().map(|row| self.directory.quarantined(shard, row)));
            if page.quarantined.len() >= PAGE_SIZE {
                page.next_page_token = PageToken { shard, subject }.encode_to_vec().into();
                break;
            }
        }
        Ok(page)
    }

    /// Returns the quarantined subjects with this id, of any kind: workflow, schedule, activity or batch operation.
    async fn find_quarantined(
        self: &Arc<Self>,
        namespace: &str,
        id: &str,
        deadline: Instant,
    ) -> Result<Vec<Quarantined>, Status> {
        let system = self.directory.local(SYSTEM_SHARD).ok_or_else(|| unavailable(self.router.not_ready()))?;
        let found = tables::namespace_by_name(&system, namespace).map_err(internal)?;
        let namespace_id = found.ok_or_else(|| Status::not_found(format!("there is no namespace {namespace:?}")))?.id;
        let target = Target::Workflow { namespace_id: &namespace_id, workflow_id: id };
        let subjects =
            KINDS.map(|kind| Subject { kind: kind as i32, namespace_id: namespace_id.clone(), id: id.into() }).into();
        let found = self.router.fetch(target, GetQuarantines { subjects }, Consistency::Linearizable, deadline).await?;
        Ok(found.rows.into_iter().map(|row| self.directory.quarantined(self.directory.shard_of(target), row)).collect())
    }
}

impl Directory {
    /// Returns the number of quarantines and up to `max` of them, from this node's replicas or else from the statuses.
    /// Both may be stale.
    pub(crate) fn known_quarantines(&self, nodes: &[NodeStatus], max: usize) -> (u64, Vec<Quarantined>) {
        let (mut count, mut first) = (0, Vec::new());
        for shard in self.data_shards() {
            let Some(rows) = self.local(shard) else {
                let replicas = nodes.iter().flat_map(|node| &node.replicas).filter(|replica| replica.shard == shard);
                let latest =
                    replicas.max_by_key(|replica| (replica.term, replica.first_quarantined.len(), replica.applied));
                count += latest.map_or(0, |replica| replica.quarantined);
                let named = latest.into_iter().flat_map(|replica| &replica.first_quarantined).take(max - first.len());
                first.extend(named.map(|row| self.quarantined(shard, row.clone())));
                continue;
            };
            let mut read = || {
                let quarantined = tables::quarantine_totals(&rows)?.quarantined;
                count += quarantined;
                if quarantined > 0 && first.len() < max {
                    let found = tables::quarantines(&rows, None, max - first.len())?;
                    first.extend(found.into_iter().map(|row| self.quarantined(shard, row)));
                }
                Ok::<_, Fault>(())
            };
            if let Err(fault) = read() {
                tracing::warn!(shard, %fault, "cannot read what is quarantined");
            }
        }
        (count, first)
    }

    fn quarantined(&self, shard: u32, row: Quarantine) -> Quarantined {
        Quarantined {
            shard,
            namespace: self.namespace_of(&row.subject.clone().unwrap_or_default()),
            quarantine: Some(row),
        }
    }

    /// Returns the name of a subject's namespace, or the namespace id if the namespace was deleted.
    pub fn namespace_of(&self, subject: &Subject) -> String {
        let row = self.local(SYSTEM_SHARD).and_then(|rows| tables::namespace(&rows, &subject.namespace_id).ok()?);
        row.and_then(|namespace| namespace.info).map_or_else(|| subject.namespace_id.clone(), |info| info.name)
    }
}

fn unavailable(error: RouteError) -> Status {
    Status::unavailable(error.to_string())
}

fn internal(fault: Fault) -> Status {
    Status::internal(fault.to_string())
}
