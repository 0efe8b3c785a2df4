//! Makes room in a deployment that is at a limit, by deleting the versions that nothing uses any more.

use std::collections::BTreeMap;

use everstep_base::blocking;
use everstep_cluster::Target;
use proto::everstep::deployment::v1::op::Kind;
use proto::temporal::api::enums::v1::WorkerDeploymentVersionStatus as Status;
use proto::temporal::api::schedule::v1::schedule_action::Action;
use statemachine::deployment::overrides;
use statemachine::tables::{self, List, VisibleKey};
use statemachine::{Fault, Kv};

use super::{change, Changer};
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
    let (shards, mut pinned) = (changer.frontend.read_all(changer.deadline).await?, BTreeMap::new());
    blocking::in_place(|| shards.iter().try_for_each(|rows| find_pins(rows, changer, &mut pinned)))?;
    Ok(pinned)
}

fn find_pins(rows: &dyn Kv, changer: Changer<'_>, pinned: &mut BTreeMap<String, String>) -> Result<(), Fault> {
    let mut keys = Vec::new();
    VisibleKey::scan(rows, &List::Schedules.id(changer.namespace_id), None, &mut |key, _| {
        keys.push(VisibleKey::decode(key));
        true
    })?;
    for key in keys {
        let row = tables::schedule(rows, key?.run)?.unwrap_or_default();
        let Some(Action::StartWorkflow(start)) = row.schedule.and_then(|schedule| schedule.action?.action) else {
            continue;
        };
        let given = start.versioning_override.and_then(|given| overrides::normalized(&given).ok());
        let version =
            given.as_ref().and_then(overrides::version_of).filter(|version| version.deployment_name == changer.name);
        pinned.extend(version.map(|version| (version.build_id.clone(), row.schedule_id)));
    }
    Ok(())
}
