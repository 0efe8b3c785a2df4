//! The draft of a reset: the new run while its history is still being written.
//!
//! Copying a long history does not fit into one entry's budget. So each entry copies or reapplies some events and
//! stores the draft, and the op is proposed again. Meanwhile the old run stays open and may get more events. The entry
//! in which the draft has caught up completes the reset, and only that entry changes anything that clients can see. A
//! draft whose client has given up expires.

use proto::temporal::api::enums::v1::ResourceExhaustedCause;
use proto::temporal::api::workflowservice::v1::ResetWorkflowExecutionRequest as Request;

use super::fork;
use super::reapply::{self, Excluded};
use crate::reject::Decided;
use crate::state::ResetDraft;
use crate::tables::{self, DeadlineKey, DeadlineKind, RunKey};
use crate::time::SECOND;
use crate::workflow::{Run, cleanup, run};
use crate::{Context, Fault, Reject, Rule};

/// Maximum number of runs in a chain whose events a reset reapplies.
const RUNS_MAX: u32 = 1000;
/// For this long after a draft last advanced, other resets of the same run are rejected as busy. Afterwards they
/// replace the draft.
const BUSY_FOR: i64 = 2 * SECOND;
/// A draft is deleted this long after it last advanced. Until then, a retry of the reset request continues it.
const KEPT_FOR: i64 = 60 * SECOND;
/// New events are written to the transaction whenever they reach this size, so that the budget counts them.
const UNWRITTEN_BYTES_MAX: i64 = 256 << 10;

pub struct Draft {
    pub run: Run,
    /// The draft's stored row, whose `run` field has been moved to `Draft::run`.
    row: ResetDraft,
    base: RunKey,
    excluded: Excluded,
    /// The new run's history size when its events were last written.
    written_size: i64,
}

impl Draft {
    /// Returns this request's stored draft, or else a new draft. The caller must store the draft or complete the reset.
    pub fn take(ctx: &mut Context<'_, '_>, base: &Run, request: &Request, excluded: Excluded) -> Decided<Self> {
        let (finish, request_id) = (request.workflow_task_finish_event_id, request.request_id.clone());
        let stored = tables::reset_draft(ctx.txn, base.key)?;
        let mut row = match stored {
            Some(row) if row.request_id == request_id && row.finish == finish => {
                forget(ctx, base.key, &row);
                row
            }
            Some(other) if ctx.now < other.last_time.saturating_add(BUSY_FOR) => {
                let why = "another reset of this run is under way";
                return Err(Reject::resource_exhausted(ResourceExhaustedCause::BusyWorkflow, why).into());
            }
            _ => {
                discard(ctx, base.key)?;
                let run_id = ctx.new_id();
                let run = Some(fork::blank(ctx, base, finish, run_id));
                ResetDraft {
                    request_id,
                    finish,
                    run,
                    source_run_id: base.row.run_id.clone(),
                    next_event_id: 1,
                    ..Default::default()
                }
            }
        };
        let mut run = run_of(base.key, &mut row)?;
        (run.visible_changed, run.current_changed) = (true, true);
        Ok(Self { written_size: run.row.history_size, run, row, base: base.key, excluded })
    }

    /// Stores the draft for the next entry of its request.
    pub fn store(mut self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        self.run.write_events(ctx)?;
        let row = ResetDraft { run: Some(*self.run.row), last_time: ctx.now, ..self.row };
        tables::put_reset_draft(ctx.txn, self.base, &row);
        expiry(self.base, &row).put(ctx.txn, "");
        Ok(())
    }

    /// Copies and reapplies events until the budget is low. Returns whether this entry can complete the reset: the
    /// draft has all of the chain's current events, and reading them has left enough budget for the final steps.
    pub fn advance(&mut self, ctx: &mut Context<'_, '_>, request: &Request) -> Decided<bool> {
        let before = ctx.txn.budget.spent();
        let has_all = self.read(ctx, request, |ctx| ctx.txn.budget.is_low())?;
        let has_room = !ctx.txn.budget.spent().exceeds(before.plus(ctx.txn.budget.size().part(16)));
        // A draft that has caught up waits for a fresh budget only once. Otherwise a steady stream of new events could
        // postpone the reset forever.
        Ok(has_all && (has_room || std::mem::replace(&mut self.row.has_caught_up, true)))
    }

    /// Reapplies all remaining events, even if the budget is low, and returns the new run.
    pub fn complete(mut self, ctx: &mut Context<'_, '_>, request: &Request) -> Decided<Run> {
        self.read(ctx, request, |_| false)?;
        Ok(self.run)
    }

    fn read(
        &mut self,
        ctx: &mut Context<'_, '_>,
        request: &Request,
        stops: fn(&Context<'_, '_>) -> bool,
    ) -> Decided<bool> {
        let mut is_first = true;
        loop {
            let (namespace_id, workflow_id) = (&self.run.row.namespace_id, &self.run.row.workflow_id);
            let Some(source) = run::find(ctx.txn, namespace_id, workflow_id, &self.row.source_run_id)? else { break };
            let mut successor = None;
            while self.row.next_event_id < source.row.next_event_id {
                if !std::mem::take(&mut is_first) && stops(ctx) {
                    return Ok(false);
                }
                successor = self.read_batch(ctx, &source, request)?;
                self.check_size(ctx)?;
            }
            if self.row.runs_followed == RUNS_MAX {
                let text =
                    format!("the workflow has continued as new more than {RUNS_MAX} times since the reset point");
                return Err(Reject::failed_precondition(text).into());
            }
            let Some(successor) = successor else { break };
            self.row.runs_followed += 1;
            (self.row.source_run_id, self.row.next_event_id) = (successor, 1);
        }
        self.read_outcomes(ctx, stops)
    }

    /// Completes the Nexus operations whose outcomes other runs have received. Returns `false` if it has stopped early.
    fn read_outcomes(&mut self, ctx: &mut Context<'_, '_>, stops: fn(&Context<'_, '_>) -> bool) -> Decided<bool> {
        if self.excluded.nexus || self.run.row.pending_nexus_operations == 0 {
            return Ok(true);
        }
        let runs = crate::nexus::reset::runs_with_outcomes(ctx, &self.run, self.base)?;
        for row in tables::nexus_operations(ctx.txn, self.run.key)? {
            if crate::nexus::reset::complete_from(ctx, &mut self.run, row, &runs)? {
                self.check_size(ctx)?;
                if stops(ctx) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Copies or reapplies the `source` run's next history batch. Returns the successor's run id if the batch ends with
    /// a continue-as-new.
    fn read_batch(&mut self, ctx: &mut Context<'_, '_>, source: &Run, request: &Request) -> Decided<Option<String>> {
        let (first, finish) = (self.row.next_event_id, self.row.finish);
        let batch = tables::batch_at_or_before(ctx.txn, source.key, first)?;
        let mut events = batch.as_ref().map(fork::events_of).transpose()?.unwrap_or_default();
        events.retain(|event| event.event_id >= first);
        let last = events.last().ok_or_else(|| Fault::corrupt("history", format!("no event {first}")))?;
        self.row.next_event_id = last.event_id + 1;
        let is_base = source.key == self.base;
        if is_base && first < finish {
            let later = events.split_off(events.partition_point(|event| event.event_id < finish));
            fork::copy(ctx, &mut self.run, events)?;
            self.written_size = self.run.row.history_size;
            events = later;
        }
        let mut successor = None;
        for event in events {
            if is_base && event.event_id == finish {
                fork::fail_task(ctx, &mut self.run, source, &request.reason)?;
                fork::check_first_dropped(ctx, &event)?;
            }
            if is_base {
                reapply::results(ctx, &mut self.run, &event, (finish, self.excluded))?;
                if !self.excluded.nexus {
                    crate::nexus::reset::reapply(ctx, &mut self.run, &event)?;
                }
            }
            successor = reapply::repeat(ctx, &mut self.run, event, self.excluded)?;
        }
        Ok(successor)
    }

    fn check_size(&mut self, ctx: &mut Context<'_, '_>) -> Decided<()> {
        if ctx.has(Rule::EntryBudget) && self.run.row.history_size - self.written_size > UNWRITTEN_BYTES_MAX {
            self.run.write_events(ctx)?;
            self.written_size = self.run.row.history_size;
        }
        refuse_oversized(ctx, &self.run)
    }
}

/// Refuses a reset whose new run would be terminated at once for the size of its history.
pub fn refuse_oversized(ctx: &Context<'_, '_>, run: &Run) -> Decided<()> {
    let limit = match &ctx.limits {
        _ if !ctx.has(Rule::OversizedResetRefused) => return Ok(()),
        limits if run.row.history_size > limits.history_bytes => format!("{} bytes", limits.history_bytes),
        limits if run.row.next_event_id - 1 > limits.history_events => format!("{} events", limits.history_events),
        _ => return Ok(()),
    };
    Err(Reject::failed_precondition(format!(
        "the history of the new run would exceed the limit of {limit}: choose another reset point, or exclude signals and \
         updates from being reapplied"
    ))
    .into())
}

fn run_of(base: RunKey, row: &mut ResetDraft) -> Result<Run, Fault> {
    let run = row.run.take().unwrap_or_default();
    let id = tables::id_bytes(&run.run_id).ok_or_else(|| Fault::corrupt("reset draft", "the run id is not a UUID"))?;
    Ok(Run::new(RunKey { run: id, ..base }, Box::new(run)))
}

fn expiry(base: RunKey, row: &ResetDraft) -> DeadlineKey {
    DeadlineKey::new(row.last_time.saturating_add(KEPT_FOR), DeadlineKind::ResetDraft, base)
}

fn forget(ctx: &mut Context<'_, '_>, base: RunKey, row: &ResetDraft) {
    expiry(base, row).delete(ctx.txn);
    tables::delete_reset_draft(ctx.txn, base);
}

/// Deletes the base run's stored reset draft, if any, and the rows already written for the draft's new run.
pub fn discard(ctx: &mut Context<'_, '_>, base: RunKey) -> Decided<()> {
    let Some(mut row) = tables::reset_draft(ctx.txn, base)? else { return Ok(()) };
    forget(ctx, base, &row);
    let run = run_of(base, &mut row)?;
    cleanup::delete_rows(ctx, &run)
}

/// Deletes a draft whose caller has given up.
pub fn expire(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    if tables::reset_draft(ctx.txn, key.run)?.is_some_and(|row| expiry(key.run, &row) == *key) {
        discard(ctx, key.run)?;
    }
    Ok(())
}
