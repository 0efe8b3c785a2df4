//! Repairs the exchange of messages between workflows after shards have lost their latest log entries.
//!
//! After such a loss, each shard's state dates from a different moment. A message that the sender has already deleted
//! from its outbox may never have reached its target, and a shard may have forgotten a child that the parent has
//! recorded as started. Without repair, the sender would wait forever.
//!
//! So every open run and schedule resends the messages whose replies it still awaits. The messages keep their request
//! ids, so a target that has already applied a message only replies again. The scan for open runs is driven by
//! deadlines, one page per entry.

use crate::op::{Done, answer};
use crate::reject::Decided;
use crate::state::{Child, External};
use crate::tables::{self, DeadlineKey, DeadlineKind, List, RunKey, Table, VisibleKey};
use crate::workflow::Run;
use crate::workflow::reset::messages::{repeat_external, repeat_start};
use crate::{Context, Effect, Rule, child, outbox};

/// Maximum number of visibility rows that one entry scans. The deadlines that it sets for those rows, and all other due
/// deadlines, fire before the next page is scanned.
const PAGE_MAX: usize = 256;

/// In the system shard, a resync makes the leader repeat the sweeps of namespaces.
pub fn decide(ctx: &mut Context<'_, '_>) -> Decided<answer::Kind> {
    if ctx.has(Rule::SweepsRepeated) && tables::cluster(ctx.txn)?.is_some() {
        ctx.txn.effect(Effect::ClusterChanged);
    }
    Ok(begin(ctx))
}

/// Starts the scan for open runs and schedules. A scan that is in progress starts over.
pub fn begin(ctx: &mut Context<'_, '_>) -> answer::Kind {
    ctx.shard.lost_at = ctx.now;
    continue_from(ctx, Vec::new());
    answer::Kind::Done(Done {})
}

fn continue_from(ctx: &mut Context<'_, '_>, position: Vec<u8>) {
    tables::put_resync_position(ctx.txn, position);
    DeadlineKey::new(ctx.now, DeadlineKind::Resync, RunKey::NONE).put(ctx.txn, "");
}

/// Scans the next page, and sets a deadline for each open run and schedule in it. Each of them resends its messages
/// when its deadline fires, and can then have an entry's whole budget.
pub fn resume(ctx: &mut Context<'_, '_>) -> Decided<()> {
    let Some(position) = tables::resync_position(ctx.txn)? else { return Ok(()) };
    let kind_of = |list| match list {
        List::Workflows => Some(DeadlineKind::ResyncRun),
        List::Schedules => Some(DeadlineKind::ResyncSchedule),
        List::Batches | List::Activities | List::Operations => None,
    };
    match wake_page(ctx, position, 0, kind_of)? {
        Some(position) => continue_from(ctx, position),
        None => tables::delete_resync_position(ctx.txn),
    }
    Ok(())
}

/// Scans a page of visibility rows from `position` on, and sets a deadline with `entity` for each open row of the lists
/// for which `kind_of` returns a kind. Returns the position to continue from, or `None` after the last row.
pub(crate) fn wake_page(
    ctx: &mut Context<'_, '_>,
    mut position: Vec<u8>,
    entity: i64,
    kind_of: fn(List) -> Option<DeadlineKind>,
) -> Decided<Option<Vec<u8>>> {
    for _ in 0..PAGE_MAX {
        let Some(key) = VisibleKey::first_from(ctx.txn, &position)? else { return Ok(None) };
        // Open rows sort first in a visibility list, so the first closed row ends the scan of that list.
        position = match kind_of(List::of(&key.list)).filter(|_| !key.closed) {
            Some(kind) => {
                DeadlineKey { entity, ..DeadlineKey::new(ctx.now, kind, key.run) }.put(ctx.txn, "");
                [key.encode(), vec![0]].concat()
            }
            None => key.after_list(),
        };
        if ctx.txn.budget.is_low() {
            break;
        }
    }
    Ok(Some(position))
}

/// Resends an open run's child starts, signals and cancel requests, in the order of their Initiated events.
pub fn ask_for_run(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some(run) = tables::run(ctx.txn, key.run)?.map(|row| Run::new(key.run, row)).filter(Run::is_open) else {
        return Ok(());
    };
    if run.is_dormant() {
        return Ok(());
    }
    if key.entity == 0 && run.row.first_task_withheld {
        report_start(ctx, &run)?;
    }
    let mut from = key.entity;
    loop {
        let child: Option<Child> = first_from(ctx, &run, Table::Child, from)?;
        let external: Option<External> = first_from(ctx, &run, Table::External, from)?;
        let next_external = external.as_ref().map_or(i64::MAX, |external| external.initiated_event_id);
        from = 1 + match (child.filter(|child| child.initiated_event_id < next_external), external) {
            (Some(child), _) => {
                let event_id = child.initiated_event_id;
                outbox::withdraw(ctx, child.outbox_id)?;
                repeat_start(ctx, &run, &run, child)?;
                event_id
            }
            (None, Some(external)) => {
                outbox::withdraw(ctx, external.outbox_id)?;
                repeat_external(ctx, &run, &run, external)?;
                next_external
            }
            (None, None) => return Ok(()),
        };
        if ctx.txn.budget.is_low() {
            DeadlineKey { due: ctx.now, entity: from, ..*key }.put(ctx.txn, "");
            return Ok(());
        }
    }
}

/// Returns the run's first row in `table` whose initiated event id is at least `event_id`.
fn first_from<M: proto::Message + Default>(
    ctx: &Context<'_, '_>,
    run: &Run,
    table: Table,
    event_id: i64,
) -> Decided<Option<M>> {
    let end = tables::prefix_end(&run.key.in_table(table).done());
    let row = tables::first_row(ctx.txn, &run.key.in_table(table).i64(event_id).done(), &end)?;
    Ok(row.map(|(_, value)| tables::decode("row of a message", &value)).transpose()?)
}

/// Reports again to the parent that this child exists and waits for its first workflow task. A parent that does not
/// know the child terminates it.
fn report_start(ctx: &mut Context<'_, '_>, run: &Run) -> Decided<()> {
    let Some(parent) = child::end::parent_of(run) else { return Ok(()) };
    child::start::report(ctx, &parent, child::start::reference(run), 0)
}
