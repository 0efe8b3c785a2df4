//! Describes backups, as text and as JSON.

use everstep_backup::{
    Problem, Rehearsal, Restored, StoredCluster, TimeRange, Verified, describe_successor, format_time,
};
use serde_json::{Value, json};

const UNCHECKED_MOMENT: &str = "not checked: whether the latest moment is the last that this cluster has copied; versions before 0.4.0 record too little";

type Rehearsed = anyhow::Result<Vec<Rehearsal>>;

/// Formats the restorable time ranges as a table, one range per row.
pub(super) fn table(clusters: &[StoredCluster]) -> String {
    let mut table = format!("{:<26} {:<26} {:>10}  {:<38} {}\n", "FROM", "TO", "MB", "CLUSTER", "NAME");
    for cluster in clusters {
        for range in cluster.ranges() {
            let (from, until, megabytes) =
                (format_time(range.from), format_time(range.until), cluster.bytes() / 1_000_000);
            let StoredCluster { uuid, cluster_id, .. } = cluster;
            table += &format!("{from:<26} {until:<26} {megabytes:>10}  {uuid:<38} {cluster_id}\n");
        }
    }
    table
}

/// Returns a warning if a cluster's backup has lost objects or cannot be restored, which `list`'s table does not show.
pub(super) fn warnings(cluster: &StoredCluster) -> Option<String> {
    let problem = cluster.problems().into_iter().next();
    let what = match (cluster.latest(), problem) {
        (Some(_), None) => return None,
        (Some(_), Some(problem)) => format!("is incomplete: {problem}"),
        (None, Some(problem)) => format!("cannot be restored: {problem}"),
        (None, None) => "cannot be restored: no copy is complete".into(),
    };
    Some(format!("{} {what}; see `everstep backup verify`", cluster.name()))
}

/// Returns what a restore has left out, or could not check.
pub(super) fn restore_warnings(restored: &Restored) -> Vec<String> {
    let unrecorded = restored.unrecorded_until.map(|until| format!("warning: {}", later_changes(until)));
    let ahead = restored.ahead.as_ref().map(|problem| format!("warning: {problem}"));
    [unrecorded, ahead, restored.is_moment_unchecked.then(|| UNCHECKED_MOMENT.into())].into_iter().flatten().collect()
}

fn later_changes(until: i64) -> String {
    format!(
        "some shards have later changes, up to {}, which cannot be restored without the others: a copy was interrupted or is under \
         way, or the storage lacks its end",
        format_time(until)
    )
}

pub(super) fn to_json(cluster: &StoredCluster) -> Value {
    json!({
        "uuid": cluster.uuid,
        "cluster_id": cluster.cluster_id,
        "bytes": cluster.bytes(),
        "restorable": ranges_json(&cluster.ranges()),
        "gaps": ranges_json(&cluster.gaps()),
        "problems": problems_json(&cluster.problems()),
    })
}

fn problems_json(problems: &[Problem]) -> Value {
    problems.iter().map(ToString::to_string).collect()
}

pub(super) fn ranges_json(ranges: &[TimeRange]) -> Value {
    ranges.iter().map(|range| json!({ "from": format_time(range.from), "to": format_time(range.until) })).collect()
}

pub(super) fn ranges_text(ranges: &[TimeRange]) -> String {
    match ranges {
        [] => "  NOTHING can be restored\n".into(),
        _ => lines("can be restored", ranges),
    }
}

fn lines(what: &str, ranges: &[TimeRange]) -> String {
    ranges
        .iter()
        .map(|range| format!("  {what}: {} to {}\n", format_time(range.from), format_time(range.until)))
        .collect()
}

pub(super) fn verified_text(verified: &Verified, rehearsed: Option<&Rehearsed>) -> String {
    let Verified { cluster, objects, problems, .. } = verified;
    let mut text = format!("{}: {objects} objects with {} MB were read\n", cluster.name(), cluster.bytes() / 1_000_000);
    text += &ranges_text(&cluster.ranges());
    text += &lines("gap", &cluster.gaps());
    text.extend(problems.iter().map(|problem| format!("  LOST: {problem}\n")));
    if !cluster.progress_has_checksum && problems.is_empty() {
        text += &format!("  {UNCHECKED_MOMENT}\n");
    }
    text.extend(cluster.unrecorded_until().map(|until| format!("  note: {}\n", later_changes(until))));
    if let Some(successor) = &verified.successor {
        text += &format!("  note: {}\n", describe_successor(successor));
    }
    match rehearsed {
        None => {}
        Some(Err(error)) => text += &format!("  FAILED: {error:#}\n"),
        Some(Ok(shards)) => text.extend(shards.iter().map(|Rehearsal { shard, index, is_compared, .. }| {
            let compared =
                if *is_compared { "two snapshots give the same rows" } else { "no second snapshot to compare with" };
            format!("  shard {shard} was restored up to entry {index}; {compared}\n")
        })),
    }
    text
}

pub(super) fn verified_json(verified: &Verified, rehearsed: Option<&Rehearsed>) -> Value {
    let mut json = to_json(&verified.cluster);
    json["objects"] = verified.objects.into();
    json["problems"] = problems_json(&verified.problems);
    json["successor"] = verified.successor.clone().into();
    json["later_changes_until"] = verified.cluster.unrecorded_until().map(format_time).into();
    json["latest_moment_checked"] = verified.cluster.progress_has_checksum.into();
    json["whole"] = (verified.is_intact() && !matches!(rehearsed, Some(Err(_)))).into();
    let shard = |shard: &Rehearsal| json!({ "shard": shard.shard, "index": shard.index, "digest": hex::encode(&shard.digest), "compared": shard.is_compared });
    match rehearsed {
        None => {}
        Some(Ok(shards)) => json["restored"] = shards.iter().map(shard).collect(),
        Some(Err(error)) => json["restore_error"] = format!("{error:#}").into(),
    }
    json
}
