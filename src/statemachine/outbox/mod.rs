//! Messages between workflows, and between schedules and workflows.
//!
//! An op can write only to its own shard, but the target of a child start or a signal may be on another shard. So the
//! op stores a message in its shard's outbox, atomically with its other writes. The leader then proposes the message to
//! the target's shard until it is acknowledged. Messages within one shard take the same path.
//!
//! ```text
//!   source: send ─► Outbox row ─► effects: Deliver{from, id, floor} ─► target: Inbox row + the message's own effect
//!              ◄─ AckOutbox ◄──────────── Done ◄──────────────────────┘   (delivered again: Done, nothing else)
//! ```
//!
//! A message may be delivered several times, so the target records its id in an inbox and applies it only once. To keep
//! the inbox small, each delivery carries the source's floor: the lowest id still in its outbox. The target forgets ids
//! below the floor and treats them all as applied, which also covers a late delivery by a former leader. A message
//! never fails at its target: if the source needs a result, the target sends a message back.

use bytes::Bytes;
use proto::Message;
use proto::weight::Shape;

use crate::op::op::Kind;
use crate::op::{AckOutbox, Deliver, Done, Op, Proposal, answer};
use crate::reject::{Decided, Stop, code};
use crate::{Context, Effect, Fault, Format, Reject, Rule, child, external, quarantine, schedule, state, tables};

/// Maximum time in nanoseconds by which the clocks of two leaders may differ without being corrected.
pub const CLOCKS_DIFFER_MAX: i64 = 1_000_000_000;

/// Maximum number of inbox rows that one delivery removes.
const RECORDS_REPLACED_MAX: usize = 1024;

/// Returns the time at which a proposal is applied: `now`, or the time of its cause on another shard if that is later. The
/// cause is the sending of its message, or the freeing of the place that its task takes. A backup restores all shards to
/// the same moment, and must never contain an effect without its cause. A time more than `CLOCKS_DIFFER_MAX` ahead is
/// ignored, because the other shard's clock is wrong.
pub fn not_before_cause(now: i64, format: Format, proposal: &Proposal) -> i64 {
    let cause = match proposal.op.as_ref().and_then(|op| op.kind.as_ref()) {
        Some(Kind::Deliver(deliver)) if format.has(Rule::DeliveryNotBeforeSending) => deliver.sent,
        Some(Kind::StartTask(start)) if format.has(Rule::KeyConcurrency) => {
            start.task.as_ref().map_or(now, |task| task.counted_at)
        }
        _ => now,
    };
    if cause.saturating_sub(now) <= CLOCKS_DIFFER_MAX { now.max(cause) } else { now }
}

/// Sends a message to a workflow and returns the message's id, or 0 if its namespace is being deleted.
pub fn send(ctx: &mut Context<'_, '_>, namespace_id: &str, workflow_id: &str, kind: Kind) -> Decided<u64> {
    if ctx.dropped_namespace.as_deref() == Some(namespace_id) {
        return Ok(0);
    }
    let least = if ctx.has(Rule::MessageIdsFromTime) { ctx.now.max(0) as u64 } else { 0 };
    let id = tables::next_outbox_id(ctx.txn, least)?;
    let op = Op { kind: Some(kind) }.encode_to_vec().into();
    let row = state::Outbox { id, op, workflow_id: workflow_id.into(), namespace_id: namespace_id.into() };
    tables::put_outbox(ctx.txn, &row);
    ctx.txn.effect(Effect::OutboxReady { id });
    Ok(id)
}

/// Removes a message from the outbox that is no longer needed. The message may already have been delivered.
///
/// For a message from before a split it is too late, because the other children deliver their copies. This shard's copy stays,
/// so that its later messages wait for that one.
pub fn withdraw(ctx: &mut Context<'_, '_>, id: u64) -> Result<(), Fault> {
    if !ctx.has(Rule::Splits) || tables::lineage(ctx.txn)?.iter().all(|split| id > split.last_message) {
        remove(ctx, id);
    }
    Ok(())
}

/// Removes a message from the outbox that its target has answered.
pub fn remove(ctx: &mut Context<'_, '_>, id: u64) {
    if id != 0 {
        tables::delete_outbox(ctx.txn, id);
    }
}

/// Deletes messages that were applied at their targets.
pub fn ack(ctx: &mut Context<'_, '_>, op: &AckOutbox) -> answer::Kind {
    for &id in &op.ids {
        tables::delete_outbox(ctx.txn, id);
    }
    answer::Kind::Done(Done {})
}

/// Applies delivered messages in order, skipping duplicates. If the op is rejected, the source sends the messages
/// again. If only some messages are applied, the answer asks for the op to be proposed again.
pub fn deliver(ctx: &mut Context<'_, '_>, op: &Deliver) -> Decided<answer::Kind> {
    let later = op.later.iter().filter(|_| ctx.format.has(Rule::DeliveryInBatches));
    let messages: Vec<_> = [(op.id, &op.op)].into_iter().chain(later.map(|later| (later.id, &later.op))).collect();
    let mut is_first = true;
    for (id, message) in messages {
        if tables::is_delivered(ctx.txn, op.from_shard, id)? {
            continue;
        }
        if std::mem::take(&mut is_first) {
            let records_max = if ctx.has(Rule::EntryBudget) { ctx.items_max(RECORDS_REPLACED_MAX) } else { usize::MAX };
            tables::raise_floor(ctx.txn, op.from_shard, op.floor, records_max)?;
            deliver_one(ctx, op.from_shard, id, message)?;
        } else if ctx.txn.budget.is_low() || !try_to_deliver(ctx, op.from_shard, id, message)? {
            ctx.repeat = true;
            break;
        }
    }
    Ok(answer::Kind::Done(Done {}))
}

fn deliver_one(ctx: &mut Context<'_, '_>, from_shard: u32, id: u64, encoded: &Bytes) -> Decided<()> {
    tables::put_delivered(ctx.txn, from_shard, id);
    let message = decode(ctx, encoded.clone())?;
    quarantine::guard_message(ctx, &message, encoded, receive)
}

/// Applies a further message of a delivery. Returns `false` and rolls back only this message if it is refused or
/// exceeds the entry's budget.
fn try_to_deliver(ctx: &mut Context<'_, '_>, from_shard: u32, id: u64, encoded: &Bytes) -> Decided<bool> {
    let mark = ctx.mark();
    match deliver_one(ctx, from_shard, id, encoded).and_then(|()| Ok(ctx.txn.budget.check()?)) {
        Err(Stop::Reject(_) | Stop::Fault(Fault::OverBudget)) => {
            ctx.roll_back_to(mark);
            ctx.txn.budget.extend();
            Ok(false)
        }
        delivered => delivered.map(|()| true),
    }
}

/// Decodes a message and charges the entry's budget. It never fails for size, which was checked on sending.
pub(crate) fn decode(ctx: &Context<'_, '_>, encoded: Bytes) -> Decided<Op> {
    ctx.txn.budget.spend_on_decoding(Shape::OP, &encoded).ok();
    Ok(Op::decode(encoded).map_err(|error| Reject::new(code::INTERNAL, error.to_string()))?)
}

/// Drops a message without applying it. A sender that waits for a result is told that the message has failed.
pub(crate) fn discard(ctx: &mut Context<'_, '_>, encoded: Bytes) -> Decided<()> {
    let Ok(message) = decode(ctx, encoded) else { return Ok(()) };
    match &message.kind {
        Some(Kind::StartChild(message)) => child::start::discard(ctx, message),
        Some(Kind::SignalExternal(message)) => external::receive::discard_signal(ctx, message),
        Some(Kind::CancelExternal(message)) => external::receive::discard_cancel(ctx, message),
        Some(Kind::Schedule(message)) => schedule::workflow::discard(ctx, message),
        _ => Ok(()),
    }
}

/// Applies a message to its target.
pub(crate) fn receive(ctx: &mut Context<'_, '_>, message: &Op) -> Decided<()> {
    match &message.kind {
        Some(Kind::StartChild(message)) => child::start::create(ctx, message.try_into()?)?,
        Some(Kind::ScheduleFirstTask(message)) => child::start::schedule_first_task(ctx, message)?,
        Some(Kind::EndChild(message)) => child::end::decide(ctx, message)?,
        Some(Kind::AskChild(message)) => child::ask::decide(ctx, message)?,
        Some(Kind::ReportChildStart(message)) => child::report::start(ctx, message)?,
        Some(Kind::ReportChildClose(message)) => child::report::close(ctx, message)?,
        Some(Kind::SignalExternal(message)) => external::receive::signal(ctx, message.try_into()?)?,
        Some(Kind::CancelExternal(message)) => external::receive::cancel(ctx, message.try_into()?)?,
        Some(Kind::ReportExternal(message)) => external::report::decide(ctx, message)?,
        Some(Kind::Schedule(message)) => schedule::deliver(ctx, message)?,
        _ => {
            return Err(Reject::new(
                code::UNIMPLEMENTED,
                "unknown message: this node may run an older version of Everstep",
            )
            .into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Txn;
    use crate::testing::harness::START;
    use crate::testing::{Harness, script};

    #[test]
    fn a_message_from_before_a_split_is_not_withdrawn() {
        let mut harness = Harness::default();
        let mut txn = Txn::new(&harness.replica);
        // An id is at least the message's time, so those of the first second count as inherited.
        let last_message = START.unsigned_abs() + 999_999_999;
        tables::put_lineage(&mut txn, vec![state::Split { last_message, ..Default::default() }]);
        harness.kv.write(txn.into_writes());
        harness.replica = harness.kv.clone();
        let text = "schedule create s trigger queue=inherited\nschedule delete s\ntick 1s\n\
                    schedule create t trigger wf=other queue=own\nschedule delete t\ndeliver";
        let said = script::run_in(harness, text, |_| {});
        assert!(said.contains("ready on inherited") && !said.contains("ready on own"), "{said}");
    }

    #[test]
    fn a_message_arrives_no_earlier_than_it_was_sent() {
        let applied_at = |now, sent, format| {
            let op = Op { kind: Some(Kind::Deliver(Deliver { sent, ..Default::default() })) };
            not_before_cause(now, format, &Proposal { op: Some(op), ..Default::default() })
        };
        assert_eq!((applied_at(5, 8, Format::V2), applied_at(8, 5, Format::V2)), (8, 8));
        assert_eq!(applied_at(5, 8, Format::V1), 5, "as version 0.1.0 applies it");
        assert_eq!(applied_at(5, 6 + CLOCKS_DIFFER_MAX, Format::V2), 5, "the source's clock is wrong");
    }
}
