//! Deletes the executions of deleted namespaces. A data shard that has lost entries may have missed a deletion, and would go on
//! with those timers, schedules and callbacks. So its leader deletes them before it does any other work. If it is the system
//! shard that has lost a deletion, the leader proposes that again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::{Router, SYSTEM_SHARD, Target};
use statemachine::op::{DeleteNamespace, op};
use statemachine::state::{Namespace, Sweep};
use statemachine::system::namespace::is_deleted;
use statemachine::system::sweep::{is_imported, lost_at};
use statemachine::tables::{self, List, VisibleKey};
use statemachine::{Fault, Kv, Rule};
use tokio::time::{Instant, sleep};

use super::sweep::{end_import, propose, sweep_shard};

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Returns once nothing is left, or if the rows cannot be read, which must not stop the shard's other work.
pub(super) async fn delete_left_behind(shard: u32, router: &Arc<Router>) {
    loop {
        match try_deleting(shard, router).await {
            Ok(true) => return,
            Ok(false) => sleep(RETRY_DELAY).await,
            Err(fault) => return tracing::error!(shard, %fault, "cannot read the namespaces"),
        }
    }
}

/// Repeats the deletion after each further loss, which `cluster resync` reports while the leader stays, and after a switch to a
/// format that can delete more.
pub(super) async fn watch_left_behind(shard: u32, router: Arc<Router>) {
    let mut checked = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let now = Some((losses(shard, &router).ok(), router.directory.format()));
        if now != checked {
            delete_left_behind(shard, &router).await;
            checked = now;
        }
    }
}

/// Returns the times of the last loss that this shard and the system shard know of.
fn losses(shard: u32, router: &Router) -> Result<[i64; 2], Fault> {
    let of = |shard| router.directory.local(shard).map_or(Ok(0), |rows| lost_at(&rows));
    Ok([of(shard)?, of(SYSTEM_SHARD)?])
}

async fn try_deleting(shard: u32, router: &Arc<Router>) -> Result<bool, Fault> {
    let Some(rows) = router.directory.local(shard).filter(|_| shard != SYSTEM_SHARD) else { return Ok(true) };
    if losses(shard, router)? == [0, 0] {
        return Ok(true);
    }
    let (mut stored, mut dropped) = (namespaces_with_executions(&rows)?, Vec::new());
    if let Some(system) = router.directory.local(SYSTEM_SHARD) {
        stored = deleted(&system, stored)?.into_iter().map(|(namespace, _)| namespace).collect();
        dropped = dropped_here(&rows, tables::namespaces(&system, None, usize::MAX)?)?;
    }
    drop(rows);
    if stored.is_empty() && dropped.is_empty() {
        return Ok(true);
    }
    // This read comes second, so it has every registration and deletion that the data shard knows of, unless they were lost.
    let Ok(system) = router.read(Target::System, Instant::now() + READ_TIMEOUT).await else { return Ok(false) };
    let (namespaces, mut revived) = (deleted(&system, stored)?, Vec::new());
    for before in dropped {
        let row = tables::namespace(&system, &before.id)?;
        revived.extend(row.filter(|row| row.import_epoch == before.import_epoch && !is_deleted(row)));
    }
    drop(system);
    for Namespace { id, .. } in revived {
        tracing::warn!(shard, namespace = id, "repeating the deletion of a namespace, which the system shard has lost");
        let delete = DeleteNamespace { namespace_id: id, ..Default::default() };
        propose(router, Target::System, op::Kind::DeleteNamespace(delete)).await.ok();
    }
    for (namespace, successor) in namespaces {
        tracing::warn!(shard, namespace = namespace.id, "deleting the runs of a namespace that no longer exists");
        let is_done = match successor.filter(is_imported) {
            // The shard may have executions of the successor too.
            Some(row) => {
                !router.directory.format().has(Rule::SweepsRepeated) || end_import(router, &row, &[shard]).await.is_ok()
            }
            None => sweep_shard(router, &namespace, &Sweep { drop: true, ..Default::default() }, shard).await.is_ok(),
        };
        if !is_done {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the namespaces that the system shard lacks, and those whose id a later import has taken, with that successor.
fn deleted(system: &dyn Kv, stored: Vec<Namespace>) -> Result<Vec<(Namespace, Option<Namespace>)>, Fault> {
    let mut deleted = Vec::new();
    for namespace in stored {
        let row = tables::namespace(system, &namespace.id)?;
        if row.as_ref().is_none_or(|row| row.import_epoch > namespace.import_epoch) {
            deleted.push((namespace, row));
        }
    }
    Ok(deleted)
}

/// Returns the namespaces that are not marked as deleted, although their deletion has reached the data shard.
fn dropped_here(rows: &dyn Kv, namespaces: Vec<Namespace>) -> Result<Vec<Namespace>, Fault> {
    let mut dropped = Vec::new();
    for row in namespaces.into_iter().filter(|row| !is_deleted(row)) {
        let here = tables::namespace_here(rows, &row.id)?;
        dropped.extend((here.dropped && here.import_epoch == row.import_epoch).then_some(row));
    }
    Ok(dropped)
}

/// Returns the namespaces' ids with the import that the shard knows, so that a deletion spares the copies of a later one.
fn namespaces_with_executions(rows: &dyn Kv) -> Result<Vec<Namespace>, Fault> {
    let (mut ids, mut from) = (BTreeSet::new(), Vec::new());
    while let Some(key) = VisibleKey::first_from(rows, &from)? {
        let id = namespace_of(rows, &key)?;
        from = if id.is_some() { key.after_list() } else { [key.encode(), vec![0]].concat() };
        ids.extend(id);
    }
    let with_epoch = |id: String| {
        Ok(Namespace { import_epoch: tables::namespace_here(rows, &id)?.import_epoch, id, ..Default::default() })
    };
    ids.into_iter().map(with_epoch).collect()
}

fn namespace_of(rows: &dyn Kv, key: &VisibleKey) -> Result<Option<String>, Fault> {
    Ok(match List::of(&key.list) {
        List::Workflows => Some(tables::id_text(&key.list)),
        List::Schedules => tables::schedule(rows, key.run)?.and_then(|row| row.namespace).map(|namespace| namespace.id),
        List::Batches => tables::batch(rows, key.run)?.map(|row| row.namespace_id),
        List::Activities => tables::standalone(rows, key.run)?.map(|row| row.namespace_id),
        List::Operations => tables::operation_execution(rows, key.run)?.map(|row| row.namespace_id),
    })
}

#[cfg(test)]
mod tests {
    use statemachine::state::NamespaceHere;
    use statemachine::{MemoryKv, Txn};

    use super::*;

    const ID: &str = "11111111-1111-4111-8111-111111111111";

    #[test]
    fn the_deletion_of_an_earlier_namespace_with_the_same_id_is_not_repeated() {
        let is_repeated = |dropped, import_epoch| {
            let kv = MemoryKv::default();
            let mut rows = Txn::new(&kv);
            tables::put_namespace_here(&mut rows, ID, &NamespaceHere { dropped, import_epoch, ..Default::default() });
            let row = Namespace { id: ID.into(), import_epoch: 2, ..Default::default() };
            !dropped_here(&rows, vec![row]).expect("no fault").is_empty()
        };
        assert_eq!([is_repeated(true, 2), is_repeated(true, 1), is_repeated(false, 2)], [true, false, false]);
    }

    #[test]
    fn runs_are_deleted_only_if_their_namespace_is_missing_or_has_a_later_import() {
        let stored = Namespace { id: ID.into(), import_epoch: 1, ..Default::default() };
        let is_deleted = |epoch: Option<i64>| {
            let kv = MemoryKv::default();
            let mut system = Txn::new(&kv);
            if let Some(import_epoch) = epoch {
                tables::put_namespace(&mut system, &Namespace { import_epoch, ..stored.clone() });
            }
            !deleted(&system, vec![stored.clone()]).expect("no fault").is_empty()
        };
        assert_eq!([None, Some(2), Some(1), Some(0)].map(is_deleted), [true, true, false, false]);
    }
}
