//! Keeps the namespaces sealed that were exported after the restored moment, because another server runs their workflows now.

use std::collections::BTreeSet;

use everstep_base::blocking;
use everstep_raft::Rebuild;
use futures::{stream, StreamExt, TryStreamExt};
use proto::everstep::migration::v1::op::Kind as MigrationKind;
use proto::everstep::peer::v1::{Entry, EntryKind};
use proto::Message;
use statemachine::op::op::Kind;
use statemachine::op::Proposal;
use statemachine::state::migration::Stage;
use statemachine::tables;

use super::checks::read_segment;
use super::restore::command;
use super::{Storage, StoredCluster};

/// The system shard's segments are small.
const SEGMENTS_AHEAD: usize = 16;

#[derive(Default)]
pub struct LaterExports {
    /// The names of the namespaces that were open at the restored moment, and are sealed.
    pub namespaces: Vec<String>,
    /// The backup lacks some of the later log, which may have further exports.
    pub is_incomplete: bool,
}

/// Applies the seals and their undoings that follow in the backup to the restored system shard.
pub(super) async fn seal(
    storage: &Storage,
    cluster: &StoredCluster,
    moment: i64,
    system: &mut Rebuild,
) -> anyhow::Result<LaterExports> {
    let (folder, before) = (&cluster.folder(0), sealed(system)?);
    let (mut next, mut is_incomplete) = (system.last() + 1, false);
    let later = Vec::from_iter(cluster.shards[0].log.keys().copied().filter(|segment| segment.last >= next));
    let end = later.iter().map(|segment| segment.last).max();
    let mut segments = stream::iter(later).map(|it| read_segment(storage, folder, it)).buffered(SEGMENTS_AHEAD);
    while let Some(entries) = segments.try_next().await? {
        for entry in entries.into_iter().flatten() {
            if entry.index >= next {
                is_incomplete |= std::mem::replace(&mut next, entry.index + 1) < entry.index;
                if let Some(kind) = change_of_seal(&entry) {
                    blocking::in_place(|| system.apply_last(command(kind, moment)))?;
                }
            }
        }
    }
    let namespaces = sealed(system)?.difference(&before).cloned().collect();
    Ok(LaterExports { namespaces, is_incomplete: is_incomplete || end >= Some(next) })
}

fn change_of_seal(entry: &Entry) -> Option<Kind> {
    let is_proposal = matches!(entry.kind(), EntryKind::Proposal | EntryKind::ProposalWithFormat);
    let kind = Proposal::decode(is_proposal.then(|| entry.payload.clone())?).ok()?.op?.kind?;
    let Kind::Migration(op) = &kind else { return None };
    matches!(op.kind, Some(MigrationKind::Seal(_) | MigrationKind::Unseal(_))).then_some(kind)
}

fn sealed(system: &Rebuild) -> anyhow::Result<BTreeSet<String>> {
    let all = tables::namespaces(&system.rows(), None, usize::MAX)?.into_iter();
    let sealed = all.filter(|row| row.migration.is_some_and(|migration| migration.stage() == Stage::Sealed));
    Ok(sealed.filter_map(|row| Some(row.info?.name)).collect())
}
