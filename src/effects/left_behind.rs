//! Deletes the executions of namespaces that the system shard does not have. A data shard that has lost entries may have missed a
//! namespace's deletion, and its timers and schedules would go on for ever. Runs on the data shard's leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use everstep_cluster::{Directory, Router, Target, SYSTEM_SHARD};
use statemachine::state::migration::Stage;
use statemachine::state::{Namespace, Sweep};
use statemachine::tables::{self, List, VisibleKey};
use statemachine::{Fault, Kv};
use tokio::time::{sleep, Instant};

use super::sweep::sweep_shard;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval between checks whether a resync has begun.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Returns whether the executions of a namespace may be left from a deletion, so that they must send nothing: the namespace is
/// missing, or its import is not finished. That is also true for a moment if this node has yet to learn of either.
pub(super) fn may_be_left_behind(directory: &Directory, namespace_id: &str) -> Result<bool, Fault> {
    let Some(rows) = directory.local(SYSTEM_SHARD) else { return Ok(true) };
    Ok(tables::namespace(&rows, namespace_id)?
        .is_none_or(|row| row.migration.is_some_and(|it| it.stage() == Stage::Copying)))
}

pub(super) async fn delete_left_behind(shard: u32, router: Arc<Router>) {
    let mut checked = 0;
    loop {
        let is_done = delete_after_loss(shard, &router, &mut checked).await.unwrap_or_else(|fault| {
            tracing::error!(shard, %fault, "cannot read the namespaces");
            false
        });
        sleep(if is_done { CHECK_INTERVAL } else { RETRY_DELAY }).await;
    }
}

/// Returns whether nothing is left. `checked` is the time of the last loss that was dealt with.
async fn delete_after_loss(shard: u32, router: &Arc<Router>, checked: &mut i64) -> Result<bool, Fault> {
    let Some(rows) = router.directory.local(shard) else { return Ok(false) };
    let lost_at = tables::shard_row(&rows)?.lost_at;
    if lost_at == *checked {
        return Ok(true);
    }
    let stored = namespaces_with_executions(&rows)?;
    drop(rows);
    // The system shard is read second, so it has every namespace of these executions that still exists.
    let Ok(system) = router.read(Target::System, Instant::now() + READ_TIMEOUT).await else { return Ok(false) };
    let mut missing = Vec::new();
    for namespace in stored {
        if tables::namespace(&system, &namespace.id)?.is_none() {
            missing.push(namespace);
        }
    }
    drop(system);
    for namespace in missing {
        tracing::warn!(shard, namespace = namespace.id, "deleting the runs of a namespace that no longer exists");
        if !sweep_shard(router, &namespace, &Sweep { drop: true, ..Default::default() }, shard).await {
            return Ok(false);
        }
    }
    *checked = lost_at;
    Ok(true)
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
