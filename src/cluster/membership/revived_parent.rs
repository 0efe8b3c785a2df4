//! Notices a shard that has gone on after its split.
//!
//! A voter that missed the split and one from an older disk image can be a majority of the parent. No other replica of it is left to
//! compare with, so the system shard keeps the parent's last hashes (`everstep_raft::applied_hash`).

use anyhow::Context;
use bytes::Bytes;
use everstep_base::simulation::{self, Safeguard};
use everstep_raft::Group;
use everstep_raft::applied_hash::{self, id};
use everstep_storage::{ReadView, StoppedNode};
use proto::everstep::admin::v1::AppliedHash;
use statemachine::state::Split;
use statemachine::{split, tables};

use crate::{SYSTEM_SHARD, Server};

/// Returns the last hashes of a split shard. A recovery can finish a split without them.
pub(crate) fn last_hashes(server: &Server, parent: u32) -> anyhow::Result<Vec<AppliedHash>> {
    let system = server.directory.local(SYSTEM_SHARD).context("the system shard is not open")?;
    Ok(applied_hash::decode(tables::last_hashes(&system, parent)?.map(Bytes::from).as_ref()))
}

/// Stops the node if its replica of the parent has committed entries that the children lack.
pub(super) fn stop_if_revived(server: &Server, parent: &Group, split: &Split, hashes: &[AppliedHash]) {
    // If the rows cannot be read, the hashes decide.
    let verdict = by_rows(&parent.read_view(), split, hashes).unwrap_or(None);
    if simulation::omits(Safeguard::DivergenceChecks) || verdict == Some(false) {
        return;
    }
    if verdict.is_some() || server.groups.may_differ(parent, hashes) {
        server.groups.stop_diverged(&format!("shard {} has gone on here after the cluster had split it", split.parent));
    }
    server.groups.stop_if_too_old(parent, hashes);
}

/// Returns whether a stopped node's replica of the parent, which is committed up to the index `last`, has gone on.
pub(super) fn is_revived(node: &StoppedNode, split: &Split, hashes: &[AppliedHash], last: u64) -> anyhow::Result<bool> {
    if let Some(verdict) = by_rows(&node.rows(split.parent)?, split, hashes)? {
        return Ok(verdict);
    }
    // The log can be far ahead of the flushed rows.
    let Some(end) = hashes.iter().max_by_key(|entry| entry.index) else { return Ok(false) };
    let own = node.entry(split.parent, end.index.min(last))?;
    Ok(own.is_some_and(|own| hashes.iter().any(|entry| applied_hash::exclude_each_other(id(entry), own.id))))
}

/// Returns whether a replica has gone on, if it has retired or has passed the entry that should have retired it.
fn by_rows(rows: &ReadView, split: &Split, hashes: &[AppliedHash]) -> anyhow::Result<Option<bool>> {
    if let Some(own) = split::retirement(rows)? {
        return Ok(Some(own.time != split.time));
    }
    let end = hashes.iter().map(|entry| entry.index).max();
    Ok(rows.applied()?.zip(end).is_some_and(|(applied, end)| applied.index >= end).then_some(true))
}
