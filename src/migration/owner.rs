//! Sees to it that a namespace is handed to one target only.
//!
//! The source records its *successor*, a number that identifies one copy: an Everstep cluster in its seal, and Temporal in
//! the namespace's data. Only that copy's `undo` reopens the source. A restore of the target has the same copy, so the source's
//! data also names the target's cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use proto::everstep::migration::v1::{Seal, op::Kind};
use proto::temporal::api::namespace::v1::UpdateNamespaceInfo;
use proto::temporal::api::workflowservice::v1::UpdateNamespaceRequest;
use statemachine::state::migration::Stage;

use super::condition::Condition;
use super::server::{Failed, Server};
use super::{Migration, fence, outage};

/// Prefix of the keys that migrations write into the data of Temporal's namespaces.
pub const KEY_PREFIX: &str = "everstep-";
pub const SUCCESSOR_KEY: &str = "everstep-successor";
/// The UUID of the Everstep cluster at which the latest `finish` has begun.
const CLUSTER_KEY: &str = "everstep-successor-cluster";
/// Names the successor once it has taken over.
pub const CUT_KEY: &str = "everstep-handed-over";
/// In the data of the target's namespace: the [`marks`] that Temporal had at the hand-over.
pub const MARKS_KEY: &str = "everstep-marks-at-source";
pub const IS_CUT: &str = "`finish` has made the cut; run it to its end, or see `undo --force`";

/// Returns the successor that the source has recorded.
pub async fn successor(source: &Server) -> anyhow::Result<Option<i64>> {
    if source.is_everstep() {
        let migration = source.migration().await?.namespace.and_then(|namespace| namespace.migration);
        return Ok(migration.filter(|migration| migration.stage() == Stage::Sealed).map(|sealed| sealed.successor));
    }
    // A late request of an earlier migration can clear the mark, but not the hand-over.
    let data = all_data(source).await?;
    Ok([SUCCESSOR_KEY, CUT_KEY].into_iter().find_map(|key| data.get(key)?.parse().ok()))
}

/// Returns the source for changes that are right only while its successor is one of `expected`.
pub fn while_successor<const N: usize>(source: &Server, expected: [Option<i64>; N]) -> Server {
    source.only_while(Condition::new(
        source,
        move |source| async move { Ok(expected.contains(&successor(&source).await?)) },
    ))
}

/// Returns the successor in the data of Temporal's namespace. It is empty once the namespace has been reopened.
async fn mark(source: &Server) -> anyhow::Result<Option<String>> {
    data(source, SUCCESSOR_KEY).await
}

pub async fn data(server: &Server, key: &str) -> anyhow::Result<Option<String>> {
    Ok(all_data(server).await?.remove(key))
}

pub async fn all_data(server: &Server) -> anyhow::Result<BTreeMap<String, String>> {
    Ok(server.describe_namespace().await?.and_then(|described| described.namespace_info).unwrap_or_default().data)
}

/// Parses a JSON array of names from a namespace's data.
pub fn names_in(server: &Server, key: &str, value: &str) -> anyhow::Result<BTreeSet<String>> {
    serde_json::from_str(value).with_context(|| format!("the key {key} in the namespace's data at {server}"))
}

/// Returns a digest of Temporal's successor and closed task queues, if it has a successor. A restore of Temporal takes them back.
pub async fn marks(source: &Server) -> anyhow::Result<Option<String>> {
    let Some(successor) = mark(source).await? else { return Ok(None) };
    let marks = serde_json::to_vec(&(successor, fence::recorded(source).await?))?;
    Ok(Some(blake3::hash(&marks).to_hex()[..16].into()))
}

/// Returns whether the copy `own` is the source's successor, or the source has not let anybody record one.
pub async fn may_take_over(migration: &Migration, own: i64) -> anyhow::Result<bool> {
    let source = &migration.source;
    if source.is_everstep() {
        return Ok(successor(source).await? == Some(own));
    }
    let expected = data(&migration.target, MARKS_KEY).await?;
    Ok(mark(source).await?.is_none_or(|mark| mark == own.to_string())
        && (expected.is_none() || expected == marks(source).await?))
}

/// Fails if the source has a successor other than the copy `own`.
pub async fn require_no_other(migration: &Migration, own: Option<i64>) -> anyhow::Result<()> {
    let source = &migration.source;
    ensure!(
        successor(source).await?.is_none_or(|successor| Some(successor) == own),
        "{source} has handed the namespace {:?} to another target, or has begun to. Move it on from there, or `undo` that \
         migration; if that target is lost, use `undo --force`",
        source.namespace
    );
    Ok(())
}

/// Closes the namespace of an Everstep cluster to workers and clients, for the copy `own`. Its data cannot change afterwards.
pub async fn seal(Migration { source, target, .. }: &Migration, own: i64) -> anyhow::Result<()> {
    if source.migration().await?.namespace.is_some_and(|row| row.migration.is_none()) {
        let cluster = target.cluster().map(|uuid| (CLUSTER_KEY, uuid.into()));
        put_all_data(source, cluster.into_iter().chain([(outage::KEY, outage::beginning(source).await?)])).await?;
    }
    source.change_migration(Kind::Seal(Seal { cut: false, successor: own })).await?;
    Ok(())
}

/// Fixes the cut of a sealed namespace, and returns its time.
pub async fn cut_seal(source: &Server, own: i64) -> anyhow::Result<i64> {
    let sealed = source.change_migration(Kind::Seal(Seal { cut: true, successor: own })).await?;
    Ok(sealed.migration.map_or(0, |migration| migration.cut_time))
}

/// Records that the copy `own` has taken over, after which only force reopens the source. An Everstep source then also keeps to itself
/// how its own copies of the runs end.
pub async fn cut(source: &Server, own: i64) -> anyhow::Result<()> {
    if source.is_everstep() {
        cut_seal(source, own).await?;
    } else if successor(source).await? == Some(own) && !is_cut_for(source, own).await? {
        put_data(source, CUT_KEY, own.to_string()).await?;
    }
    Ok(())
}

pub async fn is_cut_for(source: &Server, own: i64) -> anyhow::Result<bool> {
    if source.is_everstep() {
        let migration = source.migration().await?.namespace.and_then(|namespace| namespace.migration);
        return Ok(migration.is_some_and(|sealed| sealed.successor == own && sealed.cut_time != 0));
    }
    Ok(data(source, CUT_KEY).await? == Some(own.to_string()))
}

/// Returns whether the copy `own`, which is unfinished at the target, may be serving in a cluster from which the target stems.
pub async fn may_serve_elsewhere(migration: &Migration, own: i64) -> anyhow::Result<bool> {
    let (source, target) = (&migration.source, &migration.target);
    Ok(is_cut_for(source, own).await? || has_begun_elsewhere(source, target, own).await?)
}

pub async fn has_begun_elsewhere(source: &Server, target: &Server, own: i64) -> anyhow::Result<bool> {
    let Some(cluster) = target.cluster() else { return Ok(false) };
    let recorded = data(source, CLUSTER_KEY).await?;
    Ok(recorded.is_some_and(|uuid| uuid != cluster) && successor(source).await? == Some(own))
}

/// Records the copy `own` and its cluster as the successor of a Temporal namespace. Temporal cannot compare and set, so the
/// importer reads them back after its last pass, which takes seconds.
pub async fn record_successor(Migration { source, target, .. }: &Migration, own: i64) -> Result<(), Failed> {
    let data = [(SUCCESSOR_KEY, own.to_string()), (CLUSTER_KEY, target.cluster().unwrap_or_default().into())];
    put_all_data(&while_successor(source, [None, Some(own)]), data).await
}

pub async fn put_data(server: &Server, key: &str, value: String) -> Result<(), Failed> {
    put_all_data(server, [(key, value)]).await
}

pub async fn put_all_data(
    server: &Server,
    data: impl IntoIterator<Item = (impl Into<String>, String)>,
) -> Result<(), Failed> {
    let data = data.into_iter().map(|(key, value)| (key.into(), value)).collect();
    let update_info = Some(UpdateNamespaceInfo { data, ..Default::default() });
    let request = UpdateNamespaceRequest { namespace: server.namespace.clone(), update_info, ..Default::default() };
    server.call(request).await.map(drop)
}
