//! Quarantine: keeps a workflow, schedule, standalone activity or batch operation from stopping its shard
//! (docs/internals/adr/0011-quarantine.md).
//!
//! ```text
//!   an entry fails on every replica ─► refuse_entry ──┐
//!   the leader's own op exceeds the budget ───────────┴─► quarantined ── release, terminate or delete ─► releasing ─► gone
//!                                                              │                                             ▲
//!                      calls are refused; deadlines, messages and ready tasks are parked ────── put back ────┘
//! ```
//!
//! Putting a subject in quarantine writes one row and reads none of the subject's own, since they may be what failed. Its
//! deadlines and ready tasks stay where they are, and are parked when they come up. Reads are not affected.
//!
//! A bug that makes `apply` fail on a log entry fails on every replica, and would block the shard for good. Instead,
//! the replicas agree to refuse the entry and quarantine its subject: the workflow or other entity that the entry was
//! working on. The rest of the shard continues. `suspect` tracks the subject, `gate` keeps work away from it, and
//! `release` lets the parked work continue.

mod gate;
pub mod release;
mod subject;
mod suspect;

pub use gate::{Swept, guard, guard_deadline, guard_sweep, is_quarantined};
pub(crate) use gate::{guard_message, remove_ids_with_namespace, remove_with_namespace};
pub use proto::everstep::quarantine::v1::subject::Kind as SubjectKind;
pub use proto::everstep::quarantine::v1::{FailedDeadline, Quarantine, Refusal, Subject};
use subject::Role;
pub use subject::{About, describe, named_by, target_of};
pub use suspect::{Observer, Suspect};

use crate::op::answer;
use crate::op::op::Kind;
use crate::reject::{Decided, Limit, code};
use crate::{Context, Effect, Fault, Reject, op_metadata, tables, text};

/// Number of refused entries that a shard remembers, so that replicas that were offline can learn of the refusals.
const REFUSED_ENTRIES_KEPT: u64 = 10_000;
/// Maximum length of a stored failure reason. A panic message may contain a whole payload.
pub const REASON_BYTES_MAX: usize = 500;

/// Returns how many messages a release has yet to deliver.
pub fn waiting_messages(row: &Quarantine) -> u64 {
    row.messages.saturating_sub(row.handled.max(row.discarded))
}

/// Records that the replicas have agreed to refuse an entry of the shard's own log.
pub fn record_refusal(ctx: &mut Context<'_, '_>, refusal: &Refusal) -> Result<(), Fault> {
    let mut totals = tables::quarantine_totals(ctx.txn)?;
    totals.refused_entries += 1;
    totals.last_refused = refusal.index;
    tables::put_quarantine_totals(ctx.txn, &totals);
    tables::put_refused_entry(ctx.txn, refusal);
    if totals.refused_entries > REFUSED_ENTRIES_KEPT {
        tables::delete_oldest_refused_entry(ctx.txn)?;
    }
    ctx.txn.effect(Effect::EntryRefused(Box::new(refusal.clone())));
    Ok(())
}

/// Applies a log entry that the replicas have agreed to refuse: skips its op, and quarantines the subject that it
/// failed on.
pub fn refuse_entry(ctx: &mut Context<'_, '_>, kind: &Kind, refusal: &Refusal) -> Decided<answer::Kind> {
    if matches!(kind, Kind::Standby(_)) {
        // A quarantine that the primary does not have would make later entries end differently here.
        return Ok(failed(&refusal.reason).into());
    }
    for other in &refusal.others {
        impose(ctx, &other.subject.clone().unwrap_or_default(), &refusal.op, &other.reason, Role::Work)?;
    }
    let Some(subject) = &refusal.subject else { return Ok(failed(&refusal.reason).into()) };
    let (own, role) = subject::of_op(kind);
    if own.as_ref().is_some_and(|own| own != subject) {
        // The entry failed while starting another subject's waiting task for a reserved poller, so the op can be
        // retried.
        impose(ctx, subject, "StartTask", &refusal.reason, Role::Work)?;
        ctx.repeat = true;
        return Ok(Reject::new(code::UNAVAILABLE, "the operation was not applied; try again").into());
    }
    // A client's start that failed leaves nothing to protect, and the id stays free for a corrected start.
    if role == Role::Call && !subject::exists(ctx.txn, subject)? {
        return Ok(failed(&refusal.reason).into());
    }
    let row = impose(ctx, subject, &refusal.op, &refusal.reason, role)?;
    Ok(refusal_of_call(&row).into())
}

/// Refuses an op that exceeded the entry's budget and was rolled back. If the leader would propose the op again, the
/// op's subject is quarantined. All replicas count the budget alike, so they need no agreement first.
pub fn refuse_costly(ctx: &mut Context<'_, '_>, kind: &Kind, why: String) -> Decided<answer::Kind> {
    let (_, role) = subject::of_op(kind);
    match ctx.txn.suspect.about().map(|about| about.subject(ctx.txn)).transpose()? {
        Some(subject) if role != Role::Call => {
            let row = impose(ctx, &subject, &op_metadata::name(kind), &why, role)?;
            Ok(refusal_of_call(&row).into())
        }
        _ => Err(Reject::failed_precondition(format!("the operation is too costly: {why}"))
            .at_limit(Limit::EntryBudget)
            .into()),
    }
}

/// Puts a subject in quarantine, or keeps it there.
fn impose(ctx: &mut Context<'_, '_>, subject: &Subject, op: &str, reason: &str, role: Role) -> Decided<Quarantine> {
    let mut row = match tables::quarantine(ctx.txn, subject)? {
        Some(row) => row,
        None => {
            let mut totals = tables::quarantine_totals(ctx.txn)?;
            totals.quarantined += 1;
            totals.last_number += 1;
            tables::put_quarantine_totals(ctx.txn, &totals);
            Quarantine {
                subject: Some(subject.clone()),
                number: totals.last_number,
                since: ctx.now,
                ..Default::default()
            }
        }
    };
    row.op = op.into();
    row.reason = text::truncate(reason, REASON_BYTES_MAX).into();
    row.releasing = false;
    row.failed_sweeps += u32::from(role == Role::Sweep);
    tables::put_quarantine(ctx.txn, &row);
    ctx.any_quarantined = Some(true);
    ctx.txn.effect(Effect::Quarantined(Box::new(row.clone())));
    Ok(row)
}

/// Returns the refusal for a request that the server failed on. SDKs do not retry FAILED_PRECONDITION, so the same
/// request does not stall the shard again.
fn failed(reason: &str) -> Reject {
    Reject::failed_precondition(format!("the operation was refused because the server failed on it: {reason}"))
}

fn refusal_of_call(row: &Quarantine) -> Reject {
    let subject = describe(&row.subject.clone().unwrap_or_default());
    Reject::failed_precondition(format!(
        "{subject} is quarantined because the server failed on its {}: {}; see `everstep quarantine --help`",
        row.op, row.reason
    ))
}
