//! Guards that wrap all work on a subject: ops, deadlines, messages and sweeps.
//!
//! Each guard records the subject as the suspect, so that a failure of the entry can be blamed on it. If the subject is
//! quarantined, the guard refuses client requests and parks the leader's work: it moves the row that causes the work to
//! the `Parked` table, so that the leader does not propose the same op for ever.

use proto::everstep::batch::v1 as batch;
use proto::everstep::nexus::v1 as nexus;
use proto::everstep::schedule::v1 as schedule;
use proto::everstep::standalone::v1 as standalone;

use super::subject::{self, Role};
use super::{About, Quarantine, Subject, SubjectKind, impose, refusal_of_call, release};
use crate::op::op::Kind;
use crate::op::{Done, Op, StartTask, TaskRef, UnqueueTask, answer};
use crate::reject::{Decided, Stop, code};
use crate::tables::{self, DeadlineKey, DeadlineKind, ReadyKey, RunKey, Shelf, VisibleKey};
use crate::task_queue::lane_of_run;
use crate::{Context, Fault, Kv, Reject, Rule, callback, paging};

/// Number of failed sweeps after which sweeps skip a subject. The second sweep finds it quarantined, and deletes it
/// in a simpler way.
const FAILED_SWEEPS_MAX: u32 = 2;

/// Records the subject as the entry's suspect, puts its namespace's limits in force, and returns its quarantine, if any.
fn enter(ctx: &mut Context<'_, '_>, about: About) -> Decided<Option<Quarantine>> {
    let is_observed = ctx.txn.suspect.observer.is_some();
    ctx.txn.suspect.set(about.clone());
    let may_be_quarantined = any_quarantined(ctx)?;
    let is_needed = may_be_quarantined || ctx.namespace_limits.is_some();
    if !is_needed && !is_observed {
        return Ok(None);
    }
    // A read that only the observer needs must not be charged, or this replica would spend more than the others.
    let budget = (!is_needed).then(|| std::mem::take(&mut ctx.txn.budget));
    let subject = about.subject(ctx.txn)?;
    if let Some(budget) = budget {
        ctx.txn.budget = budget;
    }
    ctx.use_limits_of(&subject.namespace_id)?;
    let row = if may_be_quarantined { tables::quarantine(ctx.txn, &subject)? } else { None };
    ctx.txn.suspect.set(About::Named(subject));
    Ok(row)
}

/// Shows the observer that the work on the suspect is done.
fn leave<T>(ctx: &Context<'_, '_>, result: Decided<T>) -> Decided<T> {
    if let (Some(observe), Some(About::Named(subject))) = (&ctx.txn.suspect.observer, ctx.txn.suspect.about()) {
        observe(subject);
    }
    result
}

fn any_quarantined(ctx: &mut Context<'_, '_>) -> Result<bool, Fault> {
    if let Some(known) = ctx.any_quarantined {
        return Ok(known);
    }
    let any = ctx.has(Rule::Quarantine) && tables::quarantine_totals(ctx.txn)?.quarantined > 0;
    Ok(*ctx.any_quarantined.insert(any))
}

/// Returns whether the subject that the entry is working on is quarantined.
pub fn is_quarantined(ctx: &mut Context<'_, '_>) -> Result<bool, Fault> {
    if !any_quarantined(ctx)? {
        return Ok(false);
    }
    let Some(About::Named(subject)) = ctx.txn.suspect.about() else { return Ok(false) };
    Ok(tables::quarantine(ctx.txn, subject)?.is_some_and(|row| !row.releasing))
}

/// Decides an op, unless its subject is quarantined. Ops that terminate, delete or stop the subject are decided anyway,
/// and release the quarantine if no open run is left.
pub fn guard<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    kind: &Kind,
    decide: impl FnOnce(&mut Context<'a, 'b>) -> Decided<answer::Kind>,
) -> Decided<answer::Kind> {
    let (Some(subject), role) = subject::of_op(kind) else { return decide(ctx) };
    let Some(row) = enter(ctx, About::Named(subject.clone()))? else {
        let decided = decide(ctx);
        return leave(ctx, decided);
    };
    if !row.releasing && !ends_subject(kind) {
        if role == Role::Call {
            return Err(refusal_of_call(&row).into());
        }
        park_work(ctx, &row, kind)?;
        return Ok(refusal_of_call(&row).into());
    }
    if is_message_of_client(kind) {
        let why = format!("{} is being released from quarantine; try again", super::describe(&subject));
        return Err(Reject::new(code::UNAVAILABLE, why).into());
    }
    // The op expects to find the subject's ready rows in their usual tables.
    release::put_back_work(ctx, &row)?;
    if !row.releasing {
        // Ending the subject must succeed even if its rows exceed the budget, as rows from an earlier format can.
        ctx.txn.budget.lift();
    }
    let decided = decide(ctx);
    let answer = match leave(ctx, decided) {
        Err(Stop::Reject(reject)) if reject.code() == code::NOT_FOUND && is_only_an_id(ctx, &row)? => {
            release::begin(ctx, row, release::Messages::Discard);
            return Ok(answer::Kind::Done(Done {}));
        }
        decided => decided?,
    };
    if !row.releasing && !has_open_run(ctx, &subject)? {
        release::drop_moot_deadlines(ctx, &row)?;
        release::begin(ctx, row, release::Messages::Apply);
    }
    Ok(answer)
}

/// Returns whether a quarantine is for a workflow id without a run, such as the id of a child whose start failed.
fn is_only_an_id(ctx: &Context<'_, '_>, row: &Quarantine) -> Result<bool, Fault> {
    let subject = row.subject.clone().unwrap_or_default();
    Ok(!row.releasing && subject.kind() == SubjectKind::Workflow && !subject::exists(ctx.txn, &subject)?)
}

/// Releases a deleted namespace's quarantined workflow ids that have no run, and so no visibility row for the sweep to
/// find. Returns whether another entry must continue because the budget ran out.
pub(crate) fn remove_ids_with_namespace(ctx: &mut Context<'_, '_>, namespace_id: &str) -> Decided<bool> {
    if !any_quarantined(ctx)? {
        return Ok(false);
    }
    let (prefix, mut has_removed) = (tables::quarantined_workflows(namespace_id), false);
    let next = paging::each_row(ctx, &prefix, &[], |ctx, _, value| {
        let row = tables::decode("quarantine row", &value)?;
        if is_only_an_id(ctx, &row)? {
            release::begin(ctx, row, release::Messages::Discard);
            has_removed = true;
        }
        Ok(())
    })?;
    Ok(next.is_some() && has_removed)
}

/// Returns whether the op is a client's signal, cancel request or update. During a release, such an op would overtake
/// the parked messages and timers.
fn is_message_of_client(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::SignalWorkflow(_)
            | Kind::SignalWithStart(_)
            | Kind::RequestCancelWorkflow(_)
            | Kind::AdmitUpdate(_)
            | Kind::UpdateWithStart(_)
    )
}

fn ends_subject(kind: &Kind) -> bool {
    use standalone::op::Kind::{Delete, Terminate};
    matches!(
        kind,
        Kind::TerminateWorkflow(_)
            | Kind::DeleteWorkflow(_)
            | Kind::Schedule(schedule::Op { kind: Some(schedule::op::Kind::Delete(_)) })
            | Kind::Batch(batch::Op { kind: Some(batch::op::Kind::Stop(_)) })
            | Kind::Nexus(nexus::Op { kind: Some(nexus::op::Kind::Terminate(_) | nexus::op::Kind::Delete(_)) })
            | Kind::Standalone(standalone::Op { kind: Some(Terminate(_) | Delete(_)) })
    )
}

/// Returns whether the subject still has an open run.
fn has_open_run(ctx: &Context<'_, '_>, subject: &Subject) -> Result<bool, Fault> {
    let (namespace_id, id) = (&subject.namespace_id, &subject.id);
    Ok(match subject.kind() {
        SubjectKind::Workflow => {
            crate::workflow::run::find(ctx.txn, namespace_id, id, "")?.is_some_and(|run| run.is_open())
        }
        SubjectKind::Activity => {
            let latest = crate::standalone::find(ctx.txn, namespace_id, id, "")?;
            latest.is_some_and(|(_, row)| crate::standalone::is_open(row.status()))
        }
        SubjectKind::Operation => crate::nexus::standalone::Execution::find(ctx.txn, namespace_id, id, "")?
            .is_some_and(|found| found.is_open()),
        SubjectKind::Schedule | SubjectKind::Batch => false,
    })
}

/// Parks the row that made the leader propose an op, so that the leader does not propose the op again.
fn park_work(ctx: &mut Context<'_, '_>, row: &Quarantine, kind: &Kind) -> Decided<()> {
    let keys = match kind {
        Kind::StartTask(StartTask { task: Some(task), .. }) | Kind::UnqueueTask(UnqueueTask { task: Some(task) }) => {
            ready_keys(ctx.txn, task)
        }
        Kind::Nexus(nexus::Op { kind: Some(nexus::op::Kind::Settle(op)) }) => {
            crate::nexus::progress::ready_key_of(ctx.txn, op).map(Vec::from_iter)
        }
        Kind::SettleCallback(op) => callback::ready_key_of(ctx.txn, op).map(Vec::from_iter),
        Kind::Batch(batch::Op { kind: Some(batch::op::Kind::Advance(op)) }) => {
            crate::batch::running_key_of(ctx.txn, op).map(Vec::from_iter)
        }
        _ => Ok(Vec::new()),
    };
    let keys = match keys {
        Err(Fault::Corrupt { .. }) => Vec::new(),
        keys => keys?,
    };
    for key in keys {
        let Some(value) = ctx.txn.get(&key)? else { continue };
        tables::put_parked(ctx.txn, row.number, Shelf::Work, &key, value);
        release::announce_work(ctx, &key, None)?;
        ctx.txn.delete(key);
    }
    Ok(())
}

/// Returns the possible keys of a task's ready row. A `TaskRef` lacks the fairness key, which is part of the row's key.
fn ready_keys(kv: &dyn Kv, task: &TaskRef) -> Result<Vec<Vec<u8>>, Fault> {
    let Some(plain) = ReadyKey::of_task(task, String::new()) else { return Ok(Vec::new()) };
    if kv.get(&plain.encode())?.is_some() {
        return Ok(vec![plain.encode()]);
    }
    let key: RunKey = plain.run;
    let of_run = tables::run(kv, key)?.filter(|run| run.priority.is_some() || run.awaits_place);
    let of_activity = tables::activity(kv, key, task.scheduled_event_id)?.and_then(|activity| activity.priority);
    let lanes = of_run.as_deref().map(lane_of_run).into_iter().chain(of_activity.map(|priority| priority.fairness_key));
    Ok(lanes.map(|lane| ReadyKey { lane, ..plain.clone() }.encode()).collect())
}

/// Fires a deadline, or parks it if its subject is quarantined. The caller has already deleted the deadline's row.
pub fn guard_deadline<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    about: About,
    key: &DeadlineKey,
    name: &str,
    fire: impl FnOnce(&mut Context<'a, 'b>, &DeadlineKey, &str) -> Decided<()>,
) -> Decided<()> {
    if let Some(row) = enter(ctx, about.clone())? {
        if !row.releasing {
            tables::put_parked(ctx.txn, row.number, Shelf::Deadlines, &key.encode(), name.into());
            return Ok(());
        }
        // Postpone a resync until the release is over: the parked messages may be the results that it would ask for.
        if matches!(key.kind, DeadlineKind::ResyncRun | DeadlineKind::ResyncSchedule) {
            DeadlineKey { due: ctx.now.saturating_add(release::RETRY_DELAY), ..*key }.put(ctx.txn, name);
            return Ok(());
        }
        release::put_back_work(ctx, &row)?;
    }
    let mark = ctx.mark();
    let fired = fire(ctx, key, name);
    match leave(ctx, fired) {
        // Quarantine the subject: refusing the whole Tick would keep the shard's later deadlines from firing.
        Err(Stop::Reject(reject)) if ctx.has(Rule::Quarantine) => {
            ctx.roll_back_to(mark);
            let row = impose(ctx, &about.subject(ctx.txn)?, "Tick", reject.message(), Role::Work)?;
            tables::put_parked(ctx.txn, row.number, Shelf::Deadlines, &key.encode(), name.into());
            Ok(())
        }
        fired => fired,
    }
}

/// Applies a delivered message, or parks it if its target is quarantined. During a release, new messages queue behind
/// the parked messages.
pub(crate) fn guard_message<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    message: &Op,
    encoded: &[u8],
    receive: impl FnOnce(&mut Context<'a, 'b>, &Op) -> Decided<()>,
) -> Decided<()> {
    let quarantine = subject::of_message(message).map(|subject| enter(ctx, About::Named(subject))).transpose()?;
    let Some(mut row) = quarantine.flatten() else {
        let received = receive(ctx, message);
        return leave(ctx, received);
    };
    row.messages += 1;
    let key = [ctx.now.to_be_bytes(), row.messages.to_be_bytes()].concat();
    tables::put_parked(ctx.txn, row.number, Shelf::Messages, &key, encoded.to_vec());
    tables::put_quarantine(ctx.txn, &row);
    Ok(())
}

/// Applies a message that was parked for a subject.
pub(super) fn receive_parked(ctx: &mut Context<'_, '_>, subject: &Subject, encoded: Vec<u8>) -> Decided<()> {
    ctx.txn.suspect.set(About::Named(subject.clone()));
    ctx.use_limits_of(&subject.namespace_id)?;
    let message = crate::outbox::decode(ctx, encoded.into())?;
    let received = crate::outbox::receive(ctx, &message);
    leave(ctx, received)
}

/// Whether a sweep has processed a visibility row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swept {
    Yes,
    /// The row was skipped, because sweeps keep failing on its subject.
    LeftOut,
    /// The row was skipped and must not be read: a sweep failed on it even while skipping its subject.
    Unreadable,
}

/// Runs a sweep's work on one visibility row, even if the subject is quarantined. Skips a subject on which
/// `FAILED_SWEEPS_MAX` sweeps have failed.
pub fn guard_sweep<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    key: &VisibleKey,
    work: impl FnOnce(&mut Context<'a, 'b>) -> Decided<()>,
) -> Decided<Swept> {
    let failed_sweeps = enter(ctx, About::listed(key))?.map_or(0, |row| row.failed_sweeps);
    if failed_sweeps >= FAILED_SWEEPS_MAX {
        return Ok(if failed_sweeps == FAILED_SWEEPS_MAX { Swept::LeftOut } else { Swept::Unreadable });
    }
    let done = work(ctx);
    leave(ctx, done).map(|()| Swept::Yes)
}

/// Deletes a subject of a deleted namespace, and releases its quarantine, discarding the parked messages. If the sweep
/// skips the subject, a deadline deletes the subject after its release.
pub(crate) fn remove_with_namespace<'a, 'b>(
    ctx: &mut Context<'a, 'b>,
    key: &VisibleKey,
    remove: impl FnOnce(&mut Context<'a, 'b>) -> Decided<()>,
) -> Decided<Swept> {
    let swept = guard_sweep(ctx, key, |ctx| {
        let Some(row) = enter(ctx, About::listed(key))? else { return remove(ctx) };
        release::put_back_work(ctx, &row)?;
        remove(ctx)?;
        release::begin(ctx, row, release::Messages::Discard);
        Ok(())
    })?;
    if let Some(row) = (swept != Swept::Yes).then(|| enter(ctx, About::listed(key))).transpose()?.flatten() {
        let entity = row.subject.as_ref().map_or(0, |subject| subject.kind).into();
        let removal = DeadlineKey { entity, ..DeadlineKey::new(row.since, DeadlineKind::Dropped, key.run) };
        match row.releasing {
            true => removal.put(ctx.txn, ""),
            false => tables::put_parked(ctx.txn, row.number, Shelf::Deadlines, &removal.encode(), Vec::new()),
        }
    }
    Ok(swept)
}
