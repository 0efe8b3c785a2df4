//! Sweeps: changes to all runs of a namespace (retention, archival, deletion, the end of an import). A sweep is recorded in the namespace's row until
//! every data shard has applied it to its runs, page by page. The leader of the system shard drives it (`effects`), and
//! its successor continues from the row. After shards have lost entries, it has the sweeps repeated.

use super::namespace::is_deleted;
use crate::migration::MESSAGE_TIME;
use crate::op::{Done, EndSweep, answer};
use crate::reject::Decided;
use crate::split::layout;
use crate::state::migration::Stage;
use crate::state::{Cluster, Namespace, Sweep};
use crate::{Context, Effect, Fault, Kv, Rule, retention, tables};

/// Starts a sweep, replacing any sweep in progress for the namespace.
pub fn begin(ctx: &Context<'_, '_>, row: &mut Namespace, sweep: Sweep) -> Decided<()> {
    if tables::cluster(ctx.txn)?.is_none_or(|cluster| cluster.data_shards == 0) {
        return Ok(());
    }
    row.sweeps += 1;
    row.sweep = Some(Sweep { number: row.sweeps, ..sweep });
    Ok(())
}

/// Starts the sweep that gives closed runs the namespace's retention, and hands them to its archive. It never replaces one that
/// wakes an import, which starts it when it ends, nor a deletion.
pub fn begin_retention(ctx: &Context<'_, '_>, row: &mut Namespace) -> Decided<()> {
    let keeps_deletion = ctx.has(Rule::WaitingRunsReachArchive);
    if row.sweep.as_ref().is_some_and(|sweep| sweep.wake.is_some() || sweep.drop && keeps_deletion) {
        return Ok(());
    }
    let retention = super::namespace::retention(row);
    begin(ctx, row, Sweep { retention, ..Default::default() })
}

/// Returns whether the namespace came by an import that is finished.
pub fn is_imported(row: &Namespace) -> bool {
    let stage = row.migration.map(|migration| migration.stage());
    row.import_epoch != 0 && !matches!(stage, Some(Stage::Copying | Stage::HistoryFiles)) && !is_deleted(row)
}

/// Returns the time of the last recovery, resync or forced promotion, after which a data shard may be behind the system shard, or 0.
pub fn lost_at(kv: &dyn Kv) -> Result<i64, Fault> {
    Ok(tables::shard_row(kv)?.lost_at.max(tables::cluster(kv)?.map_or(0, |cluster| cluster.recovered)))
}

/// Returns whether shards have lost entries, at this time, since the namespace's sweeps or its import began.
pub fn needs_repeat(row: &Namespace, lost_at: i64) -> bool {
    (row.sweeps > 0 || row.import_epoch != 0) && row.created.max(row.resynced) < lost_at
}

/// Returns whether a shard may have missed the namespace's finished import, and have the runs from before an export instead.
/// The leader ends the import in all shards before it has the sweeps repeated.
pub fn may_have_older_runs(row: &Namespace, lost_at: i64) -> bool {
    is_imported(row) && needs_repeat(row, lost_at)
}

/// Begins the namespace's sweeps again in all shards.
pub fn repeat(ctx: &mut Context<'_, '_>, namespace_id: &str) -> Decided<answer::Kind> {
    let done = Ok(answer::Kind::Done(Done {}));
    let Some(mut row) = tables::namespace(ctx.txn, namespace_id)? else { return done };
    row.resynced = ctx.now;
    retention::end_shortening(&mut row);
    match row.sweep.take() {
        Some(sweep) if sweep.drop || sweep.wake.is_some() => {
            begin(ctx, &mut row, Sweep { shards_done: Vec::new(), ..sweep })?;
        }
        _ if is_imported(&row) => {
            let wake = Some(row.import_cut.saturating_sub(MESSAGE_TIME));
            begin(ctx, &mut row, Sweep { wake, ..Default::default() })?;
        }
        _ if row.sweeps > 0 => begin_retention(ctx, &mut row)?,
        _ => {}
    }
    super::namespace::put(ctx, &row);
    done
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
        retention::end_shortening(&mut row);
    }
    if over && drop {
        remove(ctx, &row)?;
    } else if over && wakes {
        let is_first_waking = row.migration.take_if(|migration| migration.stage() == Stage::Waking).is_some();
        if row.archival.is_some() || !is_first_waking {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::op::Kind;
    use crate::op::{InitCluster, Op, Proposal, Resync, TimeAndSeed};
    use crate::state::Migration;
    use crate::time::DAY;
    use crate::{Format, MemoryKv, Txn, apply};

    const ID: &str = "11111111-1111-4111-8111-111111111111";
    const NOW: i64 = 9 * DAY;

    /// Applies an op to the system shard of a cluster with one data shard and this namespace, and returns the namespace.
    fn after(row: &Namespace, kind: Kind) -> Namespace {
        let kv = MemoryKv::default();
        let mut txn = Txn::new(&kv);
        tables::put_namespace(&mut txn, &Namespace { id: ID.into(), ..row.clone() });
        let cluster = Some(Cluster { cluster_id: "c".into(), data_shards: 1, ..Default::default() });
        for kind in [Kind::InitCluster(InitCluster { cluster, ..Default::default() }), kind] {
            let time_and_seed = Some(TimeAndSeed { now: NOW, ..Default::default() });
            let (op, format) = (Some(Op { kind: Some(kind) }), Format::NEWEST.number());
            apply(&mut txn, &Proposal { time_and_seed, op, format, ..Default::default() }).expect("no fault");
        }
        tables::namespace(&txn, ID).expect("readable").expect("it was put")
    }

    fn repeated(row: &Namespace) -> Namespace {
        assert!(needs_repeat(row, NOW));
        let row = after(row, Kind::Resync(Resync { namespace_id: ID.into() }));
        assert!(!needs_repeat(&row, NOW));
        row
    }

    fn imported(stage: Option<Stage>) -> Namespace {
        let migration = stage.map(|stage| Migration { stage: stage.into(), ..Default::default() });
        Namespace { import_epoch: 1, import_cut: DAY, migration, ..Default::default() }
    }

    #[test]
    fn a_finished_import_is_woken_again_and_keeps_its_stage() {
        for stage in [None, Some(Stage::Sealed)] {
            let row = repeated(&imported(stage));
            assert_eq!(row.sweep.as_ref().and_then(|sweep| sweep.wake), Some(DAY - MESSAGE_TIME));
            let row = after(&row, Kind::EndSweep(EndSweep { namespace_id: ID.into(), number: row.sweeps, shard: 1 }));
            assert_eq!(row.migration, imported(stage).migration);
            assert!(row.sweep.is_some_and(|retention| retention.wake.is_none()));
        }
    }

    #[test]
    fn only_a_finished_import_waits_for_its_repeat() {
        assert!(may_have_older_runs(&imported(None), NOW));
        assert!(!may_have_older_runs(&repeated(&imported(None)), NOW));
        for row in [imported(Some(Stage::Copying)), Namespace { sweeps: 1, ..Default::default() }] {
            assert!(needs_repeat(&row, NOW) && !may_have_older_runs(&row, NOW));
        }
    }

    #[test]
    fn a_repeated_sweep_shortens_no_retention() {
        let mut row = Namespace { sweeps: 1, sweep: Some(Sweep::default()), ..Default::default() };
        retention::forget_past(&mut row);
        assert_eq!(repeated(&row).past_retention, Some(Default::default()));
    }

    #[test]
    fn a_deletion_begins_again_in_all_shards() {
        let sweep = Sweep { number: 1, drop: true, keep_until: 7, shards_done: vec![1], ..Default::default() };
        let row = repeated(&Namespace { sweeps: 1, sweep: Some(sweep.clone()), ..imported(None) });
        assert_eq!(row.sweep, Some(Sweep { number: 2, shards_done: Vec::new(), ..sweep }));
    }
}
