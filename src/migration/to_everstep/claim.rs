//! Decides among commands that run at once. The latest to *claim* the import at the target may close and reopen the source.

use anyhow::Context;
use proto::everstep::migration::v1::{self as ops, op::Kind, UndoImport};
use statemachine::migration::UNDO_CLAIM;
use statemachine::state::migration::Stage;
use statemachine::state::Namespace;
use statemachine::system::namespace::is_deleted;

use super::unfinished;
use crate::condition::Condition;
use crate::server::Server;
use crate::{fence, owner, Migration};

pub struct Claim {
    pub id: u64,
    /// The source, for changes that must cease when another command claims the import.
    pub source: Server,
    epoch: i64,
}

impl Claim {
    /// Takes the right to finish the import from all other commands.
    pub async fn take(migration: &Migration, epoch: i64) -> anyhow::Result<Self> {
        Self::take_from(migration, epoch, 0).await
    }

    async fn take_from(migration: &Migration, epoch: i64, only_from: u64) -> anyhow::Result<Self> {
        let id = rand::random_range(1..UNDO_CLAIM);
        migration.target.change_import(epoch, Kind::Claim(ops::Claim { claim: id, only_from })).await?;
        let stands = Condition::new(&migration.target, move |target| async move {
            Ok(namespace(&target).await?.is_some_and(|row| claim_of(&row) == Some(id)))
        });
        Ok(Self { id, source: migration.source.only_while(stands), epoch })
    }

    /// Reopens the source after a `finish` that has failed, unless another `finish` has taken over, which then decides about it.
    /// A command that has reopened the source already could not know what this one has closed since.
    pub async fn give_up(self, migration: &Migration) -> anyhow::Result<()> {
        let (Self { id, epoch, .. }, Migration { source, target, .. }) = (self, migration);
        match Self::take_from(migration, epoch, id).await {
            Ok(renewed) => owner::reopen(&renewed.source, target, epoch).await.map(drop),
            Err(_) if is_undone(target, epoch).await? => {
                owner::reopen(&until_next_finish(migration), target, epoch).await.map(drop)
            }
            Err(error) if owner::successor(source).await?.is_some() => Err(error),
            Err(_) => fence::reopen(&owner::while_open(source)).await,
        }
    }
}

pub async fn undo(migration: &Migration) -> anyhow::Result<bool> {
    let (target, epoch) = (&migration.target, unfinished(migration).await?.import_epoch);
    target.change_import(epoch, Kind::Claim(ops::Claim { claim: UNDO_CLAIM, only_from: 0 })).await?;
    let undone = async {
        let is_open = owner::reopen_for_undo(&until_next_finish(migration), target, epoch).await?;
        target.change_import(epoch, Kind::UndoImport(UndoImport {})).await?;
        anyhow::Ok(is_open)
    };
    undone
        .await
        .context("the `undo` is not complete: run it again, or `verify` if another command has run `finish` meanwhile")
}

/// Returns the source for changes that must cease when a `finish` claims this import, or a later one.
fn until_next_finish(migration: &Migration) -> Server {
    migration.source.only_while(Condition::new(&migration.target, |target| async move {
        Ok(namespace(&target).await?.is_none_or(|row| matches!(claim_of(&row), Some(0 | UNDO_CLAIM))))
    }))
}

/// Returns whether the import can no longer be finished, because an `undo` has begun or ended.
async fn is_undone(target: &Server, epoch: i64) -> anyhow::Result<bool> {
    let row = namespace(target).await?.filter(|row| row.import_epoch == epoch);
    Ok(row.is_none_or(|row| claim_of(&row) == Some(UNDO_CLAIM)))
}

async fn namespace(target: &Server) -> anyhow::Result<Option<Namespace>> {
    Ok(target.migration().await?.namespace.filter(|row| !is_deleted(row)))
}

/// Returns the claim of an unfinished import, or 0 if it has none.
fn claim_of(row: &Namespace) -> Option<u64> {
    row.migration.filter(|migration| migration.stage() == Stage::Copying).map(|migration| migration.claim)
}
