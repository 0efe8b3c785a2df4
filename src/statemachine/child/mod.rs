//! Child workflows, on both the parent's and the child's side. The two may be on different shards, so every arrow below
//! is a message through the outbox.
//!
//! ```text
//!   parent: command ─ Initiated ──StartChild──────────► child: created, without a first task
//!           Started | StartFailed ◄──ReportChildStart── ┘
//!                   └──────────────ScheduleFirstTask──► child: runs
//!           Completed | Failed | … ◄─ReportChildClose── child: the last run of its chain closed
//!           the parent closes ─────EndChild───────────► child: terminated or asked to cancel, as its policy says
//!           the parent was reset ──AskChild───────────► child: reports its end again, if it has closed
//! ```
//!
//! A child is created without a workflow task, and gets its first task only after the parent has recorded the start. If
//! the parent closes in between, the child is an orphan, and is terminated before any of its code has run.

pub(crate) mod again;
pub mod ask;
pub mod command;
pub mod end;
pub mod evolve;
pub mod report;
pub mod start;

use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;

use crate::reject::Decided;
use crate::workflow::Run;
use crate::{Context, Fault, tables};

/// Returns an event from the run's stored history.
pub(crate) fn stored_event(ctx: &Context<'_, '_>, run: &Run, event_id: i64) -> Decided<HistoryEvent> {
    Ok(tables::event(ctx.txn, run.key, event_id)?)
}

/// Returns the attributes of a stored event.
pub(crate) fn stored_attributes(ctx: &Context<'_, '_>, run: &Run, event_id: i64) -> Decided<Attributes> {
    let event = stored_event(ctx, run, event_id)?;
    Ok(event.attributes.ok_or_else(|| Fault::corrupt("history", format!("event {event_id} has no attributes")))?)
}
