//! Decides among commands that run at once. Only the latest to *claim* the import at the target may write to the copy and close
//! the source. Each `finish` has a claim of its own, the `copy` commands share one, and so do all `undo` commands.

use std::sync::Arc;

use anyhow::{Context, ensure};
use proto::everstep::migration::v1::{self as ops, UndoImport, op::Kind};
use statemachine::migration::UNDO_CLAIM;
use statemachine::state::Namespace;
use statemachine::state::migration::Stage;
use statemachine::system::namespace::is_deleted;

use super::unfinished;
use crate::condition::Condition;
use crate::schedules::Wait;
use crate::server::Server;
use crate::turn::Turn;
use crate::uncertain::Unacknowledged;
use crate::{Migration, late, owner, reopen};

/// A new import has this claim.
const COPY_CLAIM: u64 = 0;
/// The `copy` commands after a `finish` share this one, which keeps the trace of that `finish`.
const LATER_COPY_CLAIM: u64 = 1;
/// The most by which the clocks of the two servers may differ.
const CLOCK_MARGIN: i64 = statemachine::time::MINUTE;

#[derive(Clone, Copy)]
pub struct Claim {
    pub id: u64,
    pub epoch: i64,
}

impl Claim {
    pub async fn for_copy(migration: &Migration, import: &Namespace) -> anyhow::Result<Self> {
        Self::take(migration, import, if has_only_copied(import) { COPY_CLAIM } else { LATER_COPY_CLAIM }).await
    }

    pub async fn for_finish(migration: &Migration, import: &Namespace) -> anyhow::Result<Self> {
        Self::take(migration, import, rand::random_range(LATER_COPY_CLAIM + 1..UNDO_CLAIM)).await
    }

    async fn take(migration: &Migration, import: &Namespace, id: u64) -> anyhow::Result<Self> {
        let epoch = import.import_epoch;
        if claim_of(import) != Some(id) {
            migration.target.change_import(epoch, Kind::Claim(ops::Claim { claim: id, only_from: 0 })).await?;
        }
        Ok(Self { id, epoch })
    }

    /// Returns the migration for changes that must cease when another command claims the import.
    pub fn guard(&self, migration: &Migration) -> Arc<Migration> {
        let (Self { id, epoch }, Migration { source, target, .. }) = (*self, migration);
        let stands = Condition::new(target, move |target| async move {
            Ok(namespace(&target).await?.is_some_and(|row| row.import_epoch == epoch && claim_of(&row) == Some(id)))
        });
        migration.through(source.only_while(stands.clone()), target.only_while(stands))
    }

    /// Reopens the source, unless another `finish` has taken over. Returns the successor if the source stays closed.
    async fn reopen(&self, migration: &Migration, wait: Wait) -> anyhow::Result<Option<i64>> {
        let id = self.id;
        let alone = Condition::new(&migration.target, move |target| async move { is_alone(&target, id).await });
        reopen::for_copy(&migration.source.only_while(alone), &migration.target, self.epoch, wait).await
    }

    /// Takes back what a `finish` that has failed has done to the source, unless another one has taken over.
    pub async fn give_up(&self, migration: &Migration, turn: &Turn) -> anyhow::Result<()> {
        ensure!(is_alone(&migration.target, self.id).await?, "another `finish` has taken over");
        if turn.lasts().await? || owner::successor(&migration.source).await? == Some(self.epoch) {
            self.reopen(migration, Wait::Briefly).await?;
        }
        Ok(())
    }
}

pub async fn undo(migration: &Migration) -> anyhow::Result<bool> {
    let (target, import) = (&migration.target, unfinished(migration).await?);
    let epoch = import.import_epoch;
    note_earlier_commands(&migration.source, &import).await?;
    target.change_import(epoch, Kind::Claim(ops::Claim { claim: UNDO_CLAIM, only_from: 0 })).await?;
    late::require_no_pause(&migration.source).await?;
    let undone = async {
        let successor = Claim { id: UNDO_CLAIM, epoch }.reopen(migration, Wait::UntilDue).await?;
        ensure!(successor != Some(epoch), owner::IS_CUT);
        if let Err(failed) = target.change_import(epoch, Kind::UndoImport(UndoImport {})).await {
            // An earlier attempt may have deleted the copy.
            ensure!(namespace(target).await?.is_none(), failed);
        }
        Ok(owner::successor(&migration.source).await?.is_none())
    };
    match undone.await {
        Err(error) if error.is::<Unacknowledged>() => Err(error),
        undone => undone.context(
            "the `undo` is not complete: run it again, or `verify` if another command has run `finish` meanwhile",
        ),
    }
}

/// Where the source's data has no record of commands, the import's beginning and its previous claim tell of them. Must come before this
/// command's own record.
pub async fn note_earlier_commands(source: &Server, import: &Namespace) -> anyhow::Result<()> {
    if !has_only_copied(import) && !late::can_record(source).await? {
        source.note_unrecorded_since(import.import_epoch - CLOCK_MARGIN);
    }
    Ok(())
}

fn has_only_copied(import: &Namespace) -> bool {
    claim_of(import) == Some(COPY_CLAIM)
}

/// Returns whether no `finish` but that with the claim `own` has claimed or finished an import.
async fn is_alone(target: &Server, own: u64) -> anyhow::Result<bool> {
    let is_free =
        |row| claim_of(&row).is_some_and(|claim| [own, COPY_CLAIM, LATER_COPY_CLAIM, UNDO_CLAIM].contains(&claim));
    Ok(namespace(target).await?.is_none_or(is_free))
}

async fn namespace(target: &Server) -> anyhow::Result<Option<Namespace>> {
    Ok(target.migration().await?.namespace.filter(|row| !is_deleted(row)))
}

/// Returns the claim of an unfinished import.
fn claim_of(row: &Namespace) -> Option<u64> {
    row.migration.filter(|migration| migration.stage() == Stage::Copying).map(|migration| migration.claim)
}
