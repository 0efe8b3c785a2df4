//! Makes room in a deployment that is at a limit, by deleting the versions that nothing uses any more.

use std::collections::BTreeMap;

use everstep_cluster::Target;
use everstep_reads::requests::FindPinningSchedules;
use proto::everstep::deployment::v1::op::Kind;
use proto::temporal::api::enums::v1::WorkerDeploymentVersionStatus as Status;
use statemachine::tables;

use super::{Changer, change};
use crate::errors::ApiError;

/// Deletes the oldest unused version other than `kept`. Returns false if there is none.
pub(super) async fn delete_unused_version(changer: Changer<'_>, kept: &str) -> Result<bool, ApiError> {
    let rows = changer.frontend.router.read(Target::System, changer.deadline).await?;
    let mut versions = tables::deployment(&rows, changer.namespace_id, changer.name)?.unwrap_or_default().versions;
    drop(rows);
    versions.retain(|row| {
        row.build_id != kept && matches!(row.status(), Status::Inactive | Status::Drained | Status::Created)
    });
    let (server, mut pinned) = (Changer { identity: "", ..changer }, None);
    for row in versions {
        let delete = change::deletion(server, &row.build_id, false).await?;
        if delete.has_pollers || delete.has_pinned_workflows {
            continue;
        }
        if pinned.is_none() {
            pinned = Some(pinned_by_schedules(changer).await?);
        }
        if pinned.as_ref().is_some_and(|pinned| !pinned.contains_key(&row.build_id)) {
            return server.propose(Kind::DeleteVersion(delete)).await.map(|_| true);
        }
    }
    Ok(false)
}

/// Returns the build ids to which schedules pin their workflows, each with the id of one such schedule.
pub(super) async fn pinned_by_schedules(changer: Changer<'_>) -> Result<BTreeMap<String, String>, ApiError> {
    let search = FindPinningSchedules { namespace_id: changer.namespace_id.into(), name: changer.name.into() };
    Ok(changer.frontend.search(search, changer.deadline).await?.by_build_id)
}
