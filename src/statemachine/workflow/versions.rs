//! Records which worker versions have completed a run's workflow tasks: build ids, binary checksums and auto-reset
//! points.

use proto::temporal::api::enums::v1::VersioningBehavior;
use proto::temporal::api::history::v1::WorkflowTaskCompletedEventAttributes;
use proto::temporal::api::workflow::v1::ResetPointInfo;

use super::Run;
use super::keywords::{keyword_list, set_keyword_list};
use crate::time::timestamp;

/// Number of reset points that a run keeps (Temporal: history.historyMaxAutoResetPoints).
const RESET_POINTS_MAX: usize = 20;
pub const UNVERSIONED: &str = "unversioned";

#[expect(deprecated, reason = "SDKs still send checksums and version stamps")]
pub fn completed(run: &mut Run, event_id: i64, a: &WorkflowTaskCompletedEventAttributes, time: i64) {
    let build_id = a.worker_version.as_ref().map(|stamp| stamp.build_id.clone()).unwrap_or_default();
    if a.worker_version.is_some() {
        run.row.worker_version.clone_from(&a.worker_version);
    }
    let is_versioned = a.versioning_behavior() != VersioningBehavior::Unspecified;
    let mut build_ids = Vec::from_iter((!is_versioned).then(|| UNVERSIONED.to_owned()));
    if !build_id.is_empty() {
        build_ids.push(format!("{UNVERSIONED}:{build_id}"));
    }
    add_to_list(run, "BuildIds", build_ids);
    if !a.binary_checksum.is_empty() {
        add_to_list(run, "BinaryChecksums", vec![a.binary_checksum.clone()]);
    }
    let build_id = a.deployment_version.as_ref().map_or(&build_id, |version| &version.build_id);
    add_reset_point(run, event_id, &a.binary_checksum, build_id, time);
}

#[expect(deprecated, reason = "SDKs still send checksums")]
fn add_reset_point(run: &mut Run, event_id: i64, binary_checksum: &str, build_id: &str, time: i64) {
    let run_id = run.row.run_id.clone();
    let points = &mut run.row.reset_points.get_or_insert_default().points;
    let known = points.iter().any(|point| {
        if build_id.is_empty() {
            point.binary_checksum == binary_checksum && point.build_id.is_empty()
        } else {
            point.build_id == build_id
        }
    });
    if known {
        return;
    }
    points.push(ResetPointInfo {
        binary_checksum: binary_checksum.into(),
        build_id: build_id.into(),
        run_id,
        first_workflow_task_completed_id: event_id,
        create_time: Some(timestamp(time)),
        resettable: true,
        ..Default::default()
    });
    if points.len() > RESET_POINTS_MAX {
        points.remove(0);
    }
}

/// Adds values to a KeywordList search attribute in order, without duplicates.
fn add_to_list(run: &mut Run, name: &str, values: Vec<String>) {
    let mut list = keyword_list(run, name);
    let before = list.len();
    for value in values {
        if !list.contains(&value) {
            list.push(value);
        }
    }
    if list.len() > before {
        set_keyword_list(run, name, &list);
    }
}
