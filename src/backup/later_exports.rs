//! Keeps the namespaces sealed that were exported after the restored moment, because another server runs their workflows now.
//!
//! The export may have left a cluster that was restored or recovered from this one, so the other backups in the storage count too.
//! A seal names its namespace by id, so those of unrelated clusters change nothing.

use std::collections::BTreeSet;

use anyhow::bail;
use everstep_base::blocking;
use everstep_raft::Rebuild;
use futures::{StreamExt, TryStreamExt, stream};
use proto::Message;
use proto::everstep::migration::v1::op::Kind as MigrationKind;
use proto::everstep::migration::v1::{Op, Seal, UndoImport};
use proto::everstep::peer::v1::{Entry, EntryKind};
use statemachine::op::Proposal;
use statemachine::op::op::Kind;
use statemachine::state::migration::Stage;
use statemachine::system::namespace::is_deleted;
use statemachine::tables;

use super::catalog::uuids;
use super::checks::read_segment;
use super::restore::command;
use super::{Storage, StoredCluster};

/// The system shard's segments are small.
const SEGMENTS_AHEAD: usize = 16;

#[derive(Default)]
pub struct LaterExports {
    /// The namespaces that were open at the restored moment, and are sealed.
    pub sealed: Vec<String>,
    /// The namespaces whose import was unfinished at that moment. Their copies are deleted, so that nobody finishes it again.
    pub deleted: Vec<String>,
    /// The namespaces that were sealed at that moment, and are open, because their export was given up. It may have suspended
    /// their schedules.
    pub reopened: Vec<String>,
    /// The storage lacks some of the later log, which may have further exports.
    pub is_incomplete: bool,
}

/// Applies the seals and their undoings that follow in the storage to the restored system shard.
pub(super) async fn seal(
    storage: &Storage,
    cluster: &StoredCluster,
    moment: i64,
    system: &mut Rebuild,
) -> anyhow::Result<LaterExports> {
    let (mut ops, mut found) = (Vec::new(), LaterExports::default());
    found.is_incomplete = !read_changes(storage, cluster, system.last() + 1, &mut ops).await?;
    for uuid in uuids(storage).await?.iter().filter(|uuid| **uuid != cluster.uuid) {
        // Another cluster's backup may be damaged or have other keys, which must not stop this restore.
        let Ok(other) = StoredCluster::read(storage, uuid).await else {
            found.is_incomplete = true;
            continue;
        };
        let later = other.shards.first().and_then(|objects| objects.log.keys().find(|segment| segment.time > moment));
        if let Some(segment) = later {
            let mut others = Vec::new();
            let is_whole = read_changes(storage, &other, segment.first, &mut others).await.unwrap_or(false);
            // A copy that was opened by force, as in a drill, must not undo a seal that it has only inherited.
            let mut own_seals = BTreeSet::new();
            ops.extend(others.into_iter().filter(|(_, op)| {
                let id = op.namespace.as_ref().map(|namespace| namespace.id.clone());
                own_seals.extend(matches!(op.kind, Some(MigrationKind::Seal(_))).then(|| id.clone()));
                own_seals.contains(&id)
            }));
            found.is_incomplete |= !is_whole && other.cluster_id == cluster.cluster_id;
        }
    }
    ops.sort_by_key(|(time, _)| *time);
    let before = sealed(system)?;
    for (_, op) in ops {
        let op = instead_of(op, system, &mut found.deleted)?;
        blocking::in_place(|| system.apply_last(command(Kind::Migration(op), moment)))?;
    }
    let after = sealed(system)?;
    Ok(LaterExports { sealed: Vec::from_iter(&after - &before), reopened: Vec::from_iter(&before - &after), ..found })
}

/// Adds the changes of seals from the entry `next` on, with their times. Returns whether no entry was missing.
async fn read_changes(
    storage: &Storage,
    cluster: &StoredCluster,
    mut next: u64,
    ops: &mut Vec<(i64, Op)>,
) -> anyhow::Result<bool> {
    let later = Vec::from_iter(cluster.shards[0].log.keys().copied().filter(|segment| segment.last >= next));
    let (folder, end) = (&cluster.folder(0), later.iter().map(|segment| segment.last).max());
    let mut segments = stream::iter(later).map(|it| read_segment(storage, folder, it)).buffered(SEGMENTS_AHEAD);
    let (mut is_whole, mut clock) = (true, 0);
    while let Some(entries) = segments.try_next().await? {
        for entry in entries.into_iter().flatten() {
            if entry.index >= next {
                is_whole &= std::mem::replace(&mut next, entry.index + 1) == entry.index;
                if let Some((time, op)) = change_of_seal(&entry) {
                    clock = time.max(clock);
                    ops.push((clock, op));
                }
            }
        }
    }
    Ok(is_whole && end < Some(next))
}

fn change_of_seal(entry: &Entry) -> Option<(i64, Op)> {
    let is_proposal = matches!(entry.kind(), EntryKind::Proposal | EntryKind::ProposalWithFormat);
    let proposal = Proposal::decode(is_proposal.then(|| entry.payload.clone())?).ok()?;
    let Kind::Migration(op) = proposal.op?.kind? else { return None };
    matches!(op.kind, Some(MigrationKind::Seal(_) | MigrationKind::Unseal(_)))
        .then_some((proposal.time_and_seed?.now, op))
}

/// Returns the op itself, unless it ends the export of a namespace that the restored shard is still importing, and cannot seal.
fn instead_of(op: Op, system: &Rebuild, deleted: &mut Vec<String>) -> anyhow::Result<Op> {
    let (Some(MigrationKind::Seal(Seal { cut: true, .. })), Some(named)) = (&op.kind, &op.namespace) else {
        return Ok(op);
    };
    let row =
        tables::namespace(&system.rows(), &named.id)?.filter(|row| row.import_epoch == op.epoch && !is_deleted(row));
    match row.and_then(|row| row.migration).map(|migration| migration.stage()) {
        Some(Stage::Copying) => {
            deleted.push(named.name.clone());
            Ok(Op { kind: Some(MigrationKind::UndoImport(UndoImport {})), ..op })
        }
        Some(Stage::Waking) => bail!(
            "the namespace {:?} was exported later, and cannot be sealed at this moment, when its import was just ending: \
             choose a slightly earlier or later one",
            named.name
        ),
        Some(Stage::Sealed | Stage::HistoryFiles) | None => Ok(op),
    }
}

fn sealed(system: &Rebuild) -> anyhow::Result<BTreeSet<String>> {
    let all = tables::namespaces(&system.rows(), None, usize::MAX)?.into_iter();
    let sealed = all.filter(statemachine::migration::is_sealed);
    Ok(sealed.filter_map(|row| Some(row.info?.name)).collect())
}
