//! Sweeps: changes to all runs of a namespace (retention, archival, deletion, the end of an import). A sweep is recorded in the namespace's row until
//! every data shard has applied it to its runs, page by page. The leader of the system shard drives it (`effects`), and
//! its successor continues from the row.

use crate::op::{answer, Done, EndSweep};
use crate::reject::Decided;
use crate::split::layout;
use crate::state::{Cluster, Namespace, Sweep};
use crate::{tables, Context, Effect, Fault};

/// Starts a sweep, replacing any sweep in progress for the namespace.
pub fn begin(ctx: &Context<'_, '_>, row: &mut Namespace, sweep: Sweep) -> Decided<()> {
    if tables::cluster(ctx.txn)?.is_none_or(|cluster| cluster.data_shards == 0) {
        return Ok(());
    }
    row.sweeps += 1;
    row.sweep = Some(Sweep { number: row.sweeps, ..sweep });
    Ok(())
}

/// Starts the sweep that gives closed runs the namespace's retention, and hands them to its archive.
pub fn begin_retention(ctx: &Context<'_, '_>, row: &mut Namespace) -> Decided<()> {
    let retention = super::namespace::retention(row);
    begin(ctx, row, Sweep { retention, ..Default::default() })
}

/// Records that a shard has finished a sweep. After the last shard the sweep ends, and a deleted namespace is removed.
pub fn end(ctx: &mut Context<'_, '_>, op: &EndSweep) -> Decided<answer::Kind> {
    let done = Ok(answer::Kind::Done(Done {}));
    let Some(mut row) = tables::namespace(ctx.txn, &op.namespace_id)? else { return done };
    let Some(sweep) = row.sweep.as_mut().filter(|sweep| sweep.number == op.number) else { return done };
    if sweep.shards_done.contains(&op.shard) {
        return done;
    }
    sweep.shards_done.push(op.shard);
    let cluster = tables::cluster(ctx.txn)?.ok_or_else(|| Fault::corrupt("cluster row", "missing"))?;
    let over = shards_left(&cluster, sweep).is_empty();
    let (drop, wakes) = (sweep.drop, sweep.wake.is_some());
    if over {
        row.sweep = None;
    }
    if over && drop {
        remove(ctx, &row)?;
    } else if over && wakes {
        row.migration = None;
        if row.archival.is_some() {
            begin_retention(ctx, &mut row)?;
        }
        super::namespace::put(ctx, &row);
    } else {
        tables::put_namespace(ctx.txn, &row);
    }
    done
}

/// Returns the data shards that have yet to apply a sweep. The children of a shard that has applied it need not.
pub fn shards_left(cluster: &Cluster, sweep: &Sweep) -> Vec<u32> {
    let is_left = |shard: &u32| !sweep.shards_done.contains(shard);
    let ranges = layout::ranges(cluster.data_shards, cluster.splits.iter().filter(|split| is_left(&split.parent)));
    ranges.iter().map(|range| range.shard).filter(is_left).collect()
}

fn remove(ctx: &mut Context<'_, '_>, row: &Namespace) -> Decided<()> {
    for config in tables::queue_configs(ctx.txn, Some(&row.id), usize::MAX)? {
        super::queue_config::remove(ctx, &config);
    }
    tables::delete_namespace(ctx.txn, row);
    let name = row.info.as_ref().map(|info| info.name.clone()).unwrap_or_default();
    ctx.txn.effect(Effect::NamespaceChanged { id: row.id.clone(), name });
    Ok(())
}
