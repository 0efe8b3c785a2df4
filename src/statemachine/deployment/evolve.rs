//! Applies events to a run's versioning state, and keeps its search attributes and the Pinned table in line with it.

use proto::temporal::api::enums::v1::VersioningBehavior as Behavior;
use proto::temporal::api::history::v1::{
    WorkflowExecutionStartedEventAttributes, WorkflowTaskCompletedEventAttributes,
};
use proto::temporal::api::workflow::v1::VersioningOverride;
use proto::temporal::api::workflow::v1::versioning_override::Override;

use super::version::{self, Version};
use super::{overrides, route};
use crate::workflow::Run;
use crate::workflow::keywords::{keyword_list, set_keyword, set_keyword_list};
use crate::workflow::versions::UNVERSIONED;
use crate::{Txn, tables};

const BUILD_IDS: &str = "BuildIds";
const USED_VERSIONS: &str = "TemporalUsedWorkerDeploymentVersions";
const PINNED_PREFIX: &str = "pinned:";
/// Maximum total length of the versions that a run lists as used. The oldest make way.
const USED_VERSIONS_BYTES_MAX: usize = 2000;

pub fn started(run: &mut Run, a: &WorkflowExecutionStartedEventAttributes) {
    if let Some(version) = &a.inherited_pinned_version {
        declare(run, Behavior::Pinned, Some(version));
    } else if let Some(inherited) = &a.inherited_auto_upgrade_info {
        declare(run, Behavior::AutoUpgrade, inherited.source_deployment_version.as_ref());
        let info = run.row.versioning.get_or_insert_default();
        info.revision_number = inherited.source_deployment_revision_number;
        info.continue_as_new_initial_versioning_behavior = inherited.continue_as_new_initial_versioning_behavior;
    }
    run.row.declined_target = a.declined_target_version_upgrade.clone().map(Box::new);
    if run.row.versioning.is_some() || a.versioning_override.is_some() {
        set_override(run, a.versioning_override.as_ref());
    }
}

#[expect(deprecated, reason = "clients still read the version's string form")]
fn declare(run: &mut Run, behavior: Behavior, version: Option<&Version>) {
    let version = version.filter(|_| behavior != Behavior::Unspecified);
    if version.is_some() || run.row.versioning.is_some() {
        let info = run.row.versioning.get_or_insert_default();
        info.set_behavior(if version.is_some() { behavior } else { Behavior::Unspecified });
        info.version = version.map(version::dotted).unwrap_or_default();
        info.deployment_version = version.cloned();
    }
}

/// Sets or removes the override. A run that the override pins stops moving to another version.
pub fn set_override(run: &mut Run, given: Option<&VersioningOverride>) {
    let shown = given.and_then(overrides::shown);
    if shown.is_none() && run.row.versioning.is_none() {
        return;
    }
    let info = run.row.versioning.get_or_insert_default();
    if shown.as_ref().and_then(overrides::version_of).is_some() {
        info.version_transition = None;
    }
    info.versioning_override = shown;
    run.row.worker_deployment_name =
        route::declared(&run.row).1.map(|version| version.deployment_name.clone()).unwrap_or_default();
    write_attributes(run, false);
}

pub fn task_completed(run: &mut Run, a: &WorkflowTaskCompletedEventAttributes) {
    let worker = a.deployment_version.as_ref();
    let had_deployment = !run.row.worker_deployment_name.is_empty();
    run.row.worker_deployment_name.clone_from(&a.worker_deployment_name);
    declare(run, a.versioning_behavior(), worker);
    if let Some(info) = run.row.versioning.as_mut() {
        info.version_transition.take_if(|transition| transition.deployment_version.as_ref() == worker);
        info.versioning_override.take_if(|given| {
            matches!(given.r#override, Some(Override::OneTime(_))) && overrides::version_of(given) == worker
        });
    }
    if let Some(used) = worker.map(version::text) {
        let mut versions = keyword_list(run, USED_VERSIONS);
        if !versions.contains(&used) {
            versions.push(used);
            while versions.iter().map(String::len).sum::<usize>() > USED_VERSIONS_BYTES_MAX {
                versions.remove(0);
            }
            set_keyword_list(run, USED_VERSIONS, &versions);
        }
    }
    if had_deployment || run.row.versioning.is_some() || !a.worker_deployment_name.is_empty() {
        write_attributes(run, true);
    }
}

/// Returns whether a worker of this version has completed a workflow task of the run.
pub fn has_used(run: &Run, worker: &Version) -> bool {
    keyword_list(run, USED_VERSIONS).contains(&version::text(worker))
}

/// Writes the search attributes that show the run's deployment, version and behavior.
fn write_attributes(run: &mut Run, has_worker: bool) {
    let (behavior, version) = route::declared(&run.row);
    let deployment = version.map_or(&run.row.worker_deployment_name, |version| &version.deployment_name).clone();
    let version = version.map(version::text).unwrap_or_default();
    let (shown, first_build_id) = match behavior {
        Behavior::Pinned => ("Pinned", Some(format!("{PINNED_PREFIX}{version}"))),
        Behavior::AutoUpgrade => ("AutoUpgrade", None),
        Behavior::Unspecified => {
            ("", (has_worker || run.row.previous_started_event_id > 0).then(|| UNVERSIONED.into()))
        }
    };
    let others =
        keyword_list(run, BUILD_IDS).into_iter().filter(|id| id != UNVERSIONED && !id.starts_with(PINNED_PREFIX));
    set_keyword_list(run, BUILD_IDS, &first_build_id.into_iter().chain(others).collect::<Vec<_>>());
    set_keyword(run, "TemporalWorkerDeployment", &deployment);
    set_keyword(run, "TemporalWorkerDeploymentVersion", &version);
    set_keyword(run, "TemporalWorkflowVersioningBehavior", shown);
}

/// Lists an open run under the version that it is pinned to, which keeps that version from counting as drained.
pub fn count_pin(txn: &mut Txn<'_>, run: &mut Run) {
    let (behavior, version) = route::declared(&run.row);
    let pin = version.filter(|_| behavior == Behavior::Pinned && run.is_open() && run.row.visible).cloned();
    if pin == run.row.counted_pin {
        return;
    }
    for (version, is_pinned) in [(&run.row.counted_pin, false), (&pin, true)] {
        if let Some(version) = version {
            tables::set_pinned(txn, &run.row.namespace_id, version, run.key, is_pinned);
        }
    }
    run.row.counted_pin = pin;
}
