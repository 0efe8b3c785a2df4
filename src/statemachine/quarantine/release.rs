//! Releases a subject from quarantine.
//!
//! The parked rows may exceed one entry's budget, so a `Release` deadline continues the work in steps. Ready tasks and
//! callbacks are put back first, so workers are served again. Then parked deadlines and messages take effect in time
//! order. Until the last step, clients' signals, cancel requests and updates get UNAVAILABLE, because they would
//! overtake the parked messages.

use proto::everstep::quarantine::v1::Release;

use super::{About, Quarantine, Subject, describe, gate};
use crate::op::{Done, answer};
use crate::reject::{Decided, Stop};
use crate::tables::{self, DeadlineKey, DeadlineKind, KeyReader, ReadyKey, RunKey, Shelf, Table, prefix_end};
use crate::time::SECOND;
use crate::{Context, Effect, Reject, Rule, outbox, paging, standalone, task_queue};

/// Delay before retrying a parked message that its target refused, such as a signal to a closing run.
pub(super) const RETRY_DELAY: i64 = SECOND;

/// What happens to the parked messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Messages {
    Apply,
    Discard,
}

/// Releases a subject at an operator's request.
pub fn decide(ctx: &mut Context<'_, '_>, op: &Release) -> Decided<answer::Kind> {
    let subject = op.subject.clone().unwrap_or_default();
    let row = tables::quarantine(ctx.txn, &subject)?;
    let row = row.ok_or_else(|| Reject::not_found(format!("{} is not quarantined", describe(&subject))))?;
    let messages = if op.discard_messages { Messages::Discard } else { Messages::Apply };
    if !row.releasing || messages == Messages::Discard {
        begin(ctx, row, messages);
    }
    Ok(answer::Kind::Done(Done {}))
}

pub(super) fn begin(ctx: &mut Context<'_, '_>, mut row: Quarantine, messages: Messages) {
    row.releasing = true;
    if messages == Messages::Discard {
        row.discarded = row.messages;
    }
    tables::put_quarantine(ctx.txn, &row);
    continue_at(ctx, &row, ctx.now);
}

/// Drops the parked deadlines that are obsolete once the subject has ended. Such a deadline may have caused the
/// failure.
pub(super) fn drop_moot_deadlines(ctx: &mut Context<'_, '_>, row: &Quarantine) -> Decided<()> {
    use DeadlineKind::*;
    let prefix = tables::shelf_key(row.number, Shelf::Deadlines);
    // Deadlines that the budget does not reach are put back later, and fire without effect.
    paging::each_row(ctx, &prefix, &[], |ctx, parked, _| {
        let key = DeadlineKey::decode(parked.get(prefix.len()..).unwrap_or_default())?;
        let is_moot = match key.kind {
            FirstTask | TaskStartToClose | TaskScheduleToStart | ActivityTimeout | ActivityRetry | Timer => true,
            RunTimeout | ResyncRun | ResyncSchedule | NexusOperation => true,
            Schedule => tables::schedule(ctx.txn, key.run)?.is_none_or(|schedule| schedule.wake_time != key.due),
            StandaloneOperation => {
                tables::operation_execution(ctx.txn, key.run)?.is_none_or(|row| row.removal_due != key.due)
            }
            Standalone => key.entity != standalone::REMOVAL,
            Retention | CallbackRetry | Batch | Cleanup | ResetDraft | Dropped | DeadlineKind::Release | Resync => {
                false
            }
        };
        if is_moot {
            ctx.txn.delete(parked);
        }
        Ok(())
    })?;
    Ok(())
}

fn continue_at(ctx: &mut Context<'_, '_>, row: &Quarantine, due: i64) {
    let Subject { kind, namespace_id, id } = row.subject.clone().unwrap_or_default();
    let key = DeadlineKey { entity: row.number as i64, ..DeadlineKey::new(due, DeadlineKind::Release, RunKey::NONE) };
    key.put(ctx.txn, &format!("{kind} {namespace_id} {id}"));
}

/// Parses the subject from the value of a `Release` deadline, as written by `continue_at`.
fn subject_named(name: &str) -> Option<Subject> {
    let mut parts = name.splitn(3, ' ');
    Some(Subject { kind: parts.next()?.parse().ok()?, namespace_id: parts.next()?.into(), id: parts.next()?.into() })
}

/// Continues a release, unless its subject has failed again.
pub fn resume(ctx: &mut Context<'_, '_>, key: &DeadlineKey, name: &str) -> Decided<()> {
    let subject = subject_named(name).unwrap_or_default();
    let row = tables::quarantine(ctx.txn, &subject)?;
    let Some(row) = row.filter(|row| row.releasing && row.number as i64 == key.entity) else { return Ok(()) };
    ctx.txn.suspect.set(About::Named(subject.clone()));
    let delay = match put_back(ctx, &row, Shelf::Work, &[])? {
        Some(_) => Some(0),
        None => advance(ctx, &row, &subject)?,
    };
    if let Some(delay) = delay {
        continue_at(ctx, &row, ctx.now.saturating_add(delay));
        return Ok(());
    }
    tables::delete_quarantine(ctx.txn, &subject);
    if ctx.has(Rule::WorkerDeployments) {
        // The subject's ready tasks have missed any change of routing during the quarantine.
        ctx.txn.effect(Effect::RoutingChanged);
    }
    let mut totals = tables::quarantine_totals(ctx.txn)?;
    totals.quarantined = totals.quarantined.saturating_sub(1);
    tables::put_quarantine_totals(ctx.txn, &totals);
    Ok(())
}

/// Takes one step of a release: puts back the deadlines that were due before the first parked message arrived, or else
/// applies that message. Returns the delay before the next step, or `None` if nothing is parked any more.
fn advance(ctx: &mut Context<'_, '_>, row: &Quarantine, subject: &Subject) -> Decided<Option<i64>> {
    let Some((key, message)) = first_on(ctx, row, Shelf::Messages)? else {
        return Ok(put_back(ctx, row, Shelf::Deadlines, &[])?.map(|_| 0));
    };
    let mut parts = KeyReader::new(&key)?;
    parts.raw(size_of::<u64>() + 1)?; // The number of the quarantine, and the shelf.
    let (time, number) = (parts.u64()? as i64, parts.u64()?);
    if put_back_deadlines_until(ctx, row, time)? {
        return Ok(Some(0));
    }
    let mark = ctx.mark();
    ctx.txn.delete(key);
    tables::put_quarantine(ctx.txn, &Quarantine { handled: number, ..row.clone() });
    let handled = match number <= row.discarded {
        true => outbox::discard(ctx, message.into()),
        false => gate::receive_parked(ctx, subject, message),
    };
    match handled {
        // The target may accept the message only after a timeout has fired, so put all deadlines back and retry later.
        Err(Stop::Reject(_)) => {
            ctx.roll_back_to(mark);
            put_back(ctx, row, Shelf::Deadlines, &[])?;
            Ok(Some(RETRY_DELAY))
        }
        handled => handled.map(|()| Some(0)),
    }
}

fn first_on(ctx: &Context<'_, '_>, row: &Quarantine, shelf: Shelf) -> Decided<Option<(Vec<u8>, Vec<u8>)>> {
    let prefix = tables::shelf_key(row.number, shelf);
    Ok(tables::first_row(ctx.txn, &prefix, &prefix_end(&prefix))?)
}

/// Puts back the parked deadlines due up to `time`, while the budget lasts. Returns whether there were any.
fn put_back_deadlines_until(ctx: &mut Context<'_, '_>, row: &Quarantine, time: i64) -> Decided<bool> {
    let (skipped, mut has_any) = (tables::shelf_key(row.number, Shelf::Deadlines).len(), false);
    while let Some((parked, value)) = first_on(ctx, row, Shelf::Deadlines)? {
        let key = parked.get(skipped..).unwrap_or_default().to_vec();
        let due = DeadlineKey::decode(&key)?.due;
        if due > time || (has_any && ctx.txn.budget.is_low()) {
            break;
        }
        ctx.txn.delete(parked);
        ctx.txn.put(key, value);
        ctx.txn.effect(Effect::DeadlineSet { due });
        has_any = true;
    }
    Ok(has_any)
}

/// Puts back all parked ready tasks, ready callbacks and running batch jobs. A run has a limited number of such rows.
pub(super) fn put_back_work(ctx: &mut Context<'_, '_>, row: &Quarantine) -> Decided<()> {
    let mut from = Some(Vec::new());
    while let Some(next) = from {
        from = put_back(ctx, row, Shelf::Work, &next)?;
    }
    Ok(())
}

/// Puts the rows of a shelf back while the budget lasts. Returns the key to continue from, if rows may be left.
fn put_back(ctx: &mut Context<'_, '_>, row: &Quarantine, shelf: Shelf, from: &[u8]) -> Decided<Option<Vec<u8>>> {
    let prefix = tables::shelf_key(row.number, shelf);
    paging::each_row(ctx, &prefix, from, |ctx, parked, value| {
        let key = parked.get(prefix.len()..).unwrap_or_default().to_vec();
        ctx.txn.delete(parked);
        match shelf {
            Shelf::Deadlines => ctx.txn.effect(Effect::DeadlineSet { due: DeadlineKey::decode(&key)?.due }),
            Shelf::Work | Shelf::Messages => announce_work(ctx, &key, Some(&value))?,
        }
        ctx.txn.put(key, value);
        Ok(())
    })
}

/// Emits the effect that tells the leader about a row of the `Work` shelf: put back with `value`, or parked if `None`.
pub(super) fn announce_work(ctx: &mut Context<'_, '_>, key: &[u8], value: Option<&[u8]>) -> Decided<()> {
    let is_in = |table: Table| key.get(2) == Some(&(table as u8));
    match value {
        _ if is_in(Table::BatchReady) => ctx.txn.effect(Effect::BatchReady),
        Some(_) if is_in(Table::NexusReady) => ctx.txn.effect(Effect::NexusReady),
        Some(_) if is_in(Table::CallbackReady) => ctx.txn.effect(Effect::CallbackReady),
        Some(value) => task_queue::announce(ctx, ReadyKey::decode(key)?, &tables::decode("ready row", value)?),
        None => {}
    }
    Ok(())
}
