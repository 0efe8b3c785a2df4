//! Keeps the namespaces sealed that were exported after the restored moment, because another server runs their workflows now.
//! API keys that were revoked after that moment stay revoked in the same way.
//!
//! The export may have left a cluster that was restored or recovered from this one, so the other backups in the storage count too.
//! A seal names its namespace by id, so those of unrelated clusters change nothing.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::bail;
use everstep_base::blocking;
use everstep_raft::Rebuild;
use futures::{StreamExt, TryStreamExt, stream};
use proto::Message;
use proto::everstep::key::v1 as key;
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
use super::rebuild::{in_scratch, install};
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

/// What the system shard's log has after the restored moment.
#[derive(Default)]
pub(super) struct Later {
    /// The changes of seals, with their times.
    seals: Vec<(i64, Op)>,
    revoked_keys: BTreeSet<String>,
    /// Some of the log is missing.
    is_incomplete: bool,
}

/// Reads what follows the restored system shard in the storage.
pub(super) async fn read(storage: &Storage, cluster: &StoredCluster, moment: i64, last: u64) -> anyhow::Result<Later> {
    let mut found = read_changes(storage, cluster, last + 1).await?;
    for uuid in uuids(storage).await?.iter().filter(|uuid| **uuid != cluster.uuid) {
        // Another cluster's backup may be damaged or have other keys, which must not stop this restore.
        let Ok(other) = StoredCluster::read(storage, uuid).await else {
            found.is_incomplete = true;
            continue;
        };
        let later = other.shards.first().and_then(|objects| objects.log.keys().find(|segment| segment.time > moment));
        if let Some(segment) = later {
            let others = read_changes(storage, &other, segment.first).await;
            let others = others.unwrap_or(Later { is_incomplete: true, ..Later::default() });
            // A copy that was opened by force, as in a drill, must not undo a seal that it has only inherited.
            let mut own_seals = BTreeSet::new();
            found.seals.extend(others.seals.into_iter().filter(|(_, op)| {
                let id = op.namespace.as_ref().map(|namespace| namespace.id.clone());
                own_seals.extend(matches!(op.kind, Some(MigrationKind::Seal(_))).then(|| id.clone()));
                own_seals.contains(&id)
            }));
            found.revoked_keys.extend(others.revoked_keys);
            found.is_incomplete |= others.is_incomplete && other.cluster_id == cluster.cluster_id;
        }
    }
    found.seals.sort_by_key(|(time, _)| *time);
    Ok(found)
}

impl Later {
    /// Applies the seals and their undoings to the restored system shard.
    pub(super) fn seal(self, moment: i64, system: &mut Rebuild) -> anyhow::Result<LaterExports> {
        let (before, mut deleted) = (sealed(system)?, Vec::new());
        for (_, op) in self.seals {
            let op = instead_of(op, system, &mut deleted)?;
            blocking::in_place(|| system.apply_last(command(Kind::Migration(op), moment)))?;
        }
        let after = sealed(system)?;
        let (sealed, reopened) = (Vec::from_iter(&after - &before), Vec::from_iter(&before - &after));
        Ok(LaterExports { sealed, deleted, reopened, is_incomplete: self.is_incomplete })
    }

    /// Revokes the restored keys that were revoked later, and returns their names. Between one-off backups the log is missing, so
    /// the newest snapshot is opened below `scratch`.
    pub(super) async fn revoke_keys(
        &self,
        storage: &Storage,
        (cluster, moment): (&StoredCluster, i64),
        system: &mut Rebuild,
        scratch: &Path,
    ) -> anyhow::Result<Vec<String>> {
        let keys = tables::api_keys(&system.rows(), usize::MAX)?;
        let newest = cluster.newest_snapshot(0).filter(|it| it.index > system.last() && it.time > moment);
        let left = match newest.filter(|_| self.is_incomplete && !keys.is_empty()) {
            Some(snapshot) => {
                let read = async |replica: &mut Rebuild| match install(storage, cluster, (0, snapshot), replica).await?
                {
                    Some(_damaged) => Ok(None),
                    None => Ok(Some(tables::api_keys(&replica.rows(), usize::MAX)?)),
                };
                in_scratch(scratch, 0, read).await?
            }
            None => None,
        };
        let left = left.map(|keys| BTreeSet::from_iter(keys.into_iter().map(|key| key.id)));
        let is_revoked =
            |id: &String| self.revoked_keys.contains(id) || left.as_ref().is_some_and(|it| !it.contains(id));
        let mut names = Vec::new();
        for key::Key { id, name, .. } in keys.into_iter().filter(|key| is_revoked(&key.id)) {
            let revoke = key::Op { kind: Some(key::op::Kind::Revoke(key::Revoke { id })) };
            blocking::in_place(|| system.apply_last(command(Kind::Key(revoke), moment)))?;
            names.push(name);
        }
        Ok(names)
    }
}

/// Reads one cluster's log from the entry `next` on.
async fn read_changes(storage: &Storage, cluster: &StoredCluster, mut next: u64) -> anyhow::Result<Later> {
    let later = Vec::from_iter(cluster.shards[0].log.keys().copied().filter(|segment| segment.last >= next));
    let (folder, end) = (&cluster.folder(0), later.iter().map(|segment| segment.last).max());
    let mut segments = stream::iter(later).map(|it| read_segment(storage, folder, it)).buffered(SEGMENTS_AHEAD);
    let (mut found, mut clock) = (Later::default(), 0);
    while let Some(entries) = segments.try_next().await? {
        for entry in entries.into_iter().flatten() {
            if entry.index < next {
                continue;
            }
            found.is_incomplete |= std::mem::replace(&mut next, entry.index + 1) != entry.index;
            match op_of(&entry) {
                Some((
                    time,
                    Kind::Migration(op @ Op { kind: Some(MigrationKind::Seal(_) | MigrationKind::Unseal(_)), .. }),
                )) => {
                    clock = time.max(clock);
                    found.seals.push((clock, op));
                }
                Some((_, Kind::Key(key::Op { kind: Some(key::op::Kind::Revoke(revoke)) }))) => {
                    found.revoked_keys.insert(revoke.id);
                }
                _ => {}
            }
        }
    }
    found.is_incomplete |= end >= Some(next);
    Ok(found)
}

fn op_of(entry: &Entry) -> Option<(i64, Kind)> {
    let is_proposal = matches!(entry.kind(), EntryKind::Proposal | EntryKind::ProposalWithFormat);
    let proposal = Proposal::decode(is_proposal.then(|| entry.payload.clone())?).ok()?;
    Some((proposal.time_and_seed?.now, proposal.op?.kind?))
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
