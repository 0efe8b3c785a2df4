//! Completion callbacks: URLs that get a request when a workflow or a standalone activity closes, or an update
//! completes. A start request attaches them, either to its new run or to the running one that it reuses. The next run of
//! a chain inherits a workflow's own callbacks.
//!
//! ```text
//!   attach ─► STANDBY ──the run closes for good──► SCHEDULED ─► effects: the request ─► settle ─► SUCCEEDED | FAILED
//!                                                     ▲                                   │
//!                                                     └───────── the backoff ends ─── BACKING_OFF
//! ```
//!
//! A scheduled callback has a row in the ready table, and a new leader continues from there. If the result of a request
//! was not recorded, the request is repeated.

pub mod of_update;

use std::collections::BTreeSet;

use proto::Message;
use proto::temporal::api::common::v1::Callback;
use proto::temporal::api::common::v1::callback::Variant;
use proto::temporal::api::enums::v1::CallbackState;
use proto::temporal::api::failure::v1::failure::FailureInfo;
use proto::temporal::api::failure::v1::{ApplicationFailureInfo, Failure};

use crate::op::{Done, SettleCallback, answer};
use crate::reject::Decided;
use crate::tables::{self, CallbackKey, DeadlineKey, DeadlineKind, RunKey};
use crate::time::{HOUR, SECOND};
use crate::workflow::Run;
use crate::{Context, Fault, Kv, Reject, Rule, Txn, state, text};

/// Maximum number of callbacks of a request, an update or a standalone activity. A workflow can have at least as many.
pub const PER_RUN_MAX: usize = 32;
/// URL scheme of callbacks to this cluster.
pub const OWN_SCHEME: &str = "temporal://";
/// Backoff after the first failed attempt. It doubles with each further failure.
const BACKOFF_FIRST: i64 = SECOND;
const BACKOFF_MAX: i64 = HOUR;
/// Maximum length of a destination in the ready table. The API refuses callbacks with longer ones.
const DESTINATION_MAX: usize = 1000;

/// Adds callbacks to a run, while an event is applied to the run's rows.
pub fn attach(txn: &mut Txn<'_>, run: &mut Run, sent: &[Callback], request_id: &str, time: i64) {
    for callback in sent {
        run.row.callbacks += 1;
        tables::put_callback(txn, run.key, &standby(run.row.callbacks, callback, request_id, time));
    }
}

/// Returns the row of a newly attached callback.
pub(crate) fn standby(number: i32, callback: &Callback, request_id: &str, time: i64) -> state::Callback {
    state::Callback {
        number: number as u64,
        callback: Some(callback.clone()),
        request_id: request_id.into(),
        registration_time: time,
        state: CallbackState::Standby as i32,
        ..Default::default()
    }
}

/// Returns whether a callback has been delivered or given up.
pub fn is_done(state: CallbackState) -> bool {
    matches!(state, CallbackState::Succeeded | CallbackState::Failed)
}

/// Refuses to attach `more` callbacks if the run would have too many. One entry must be able to schedule them all, so
/// large ones reach the limit earlier.
pub fn check_room(ctx: &Context<'_, '_>, run: &Run, more: usize) -> Decided<()> {
    let attached = (run.row.callbacks - run.row.update_callbacks) as usize;
    let mut max =
        if ctx.has(Rule::CallbackLimit) { (ctx.limits.callbacks as usize).max(PER_RUN_MAX) } else { PER_RUN_MAX };
    if more > 0 && (PER_RUN_MAX + 1..=max).contains(&(attached + more)) {
        tables::callbacks(ctx.txn, run.key)?;
        if ctx.txn.budget.spent().exceeds(ctx.txn.budget.size().part(8)) {
            max = attached.max(PER_RUN_MAX);
        }
    }
    if attached + more > max && (more > 0 || !ctx.has(Rule::CallbackLimit)) {
        let text =
            format!("cannot attach more than {max} callbacks to a workflow ({attached} callbacks already attached)");
        return Err(Reject::failed_precondition(text).into());
    }
    Ok(())
}

/// Returns the callbacks that the next run of the chain takes over.
pub fn on_standby(ctx: &Context<'_, '_>, run: &Run) -> Decided<Vec<Callback>> {
    if run.row.callbacks == 0 {
        return Ok(Vec::new());
    }
    let rows = tables::callbacks(ctx.txn, run.key)?;
    let is_inherited = |row: &state::Callback| row.state() == CallbackState::Standby && row.update_id.is_empty();
    Ok(rows.into_iter().filter(is_inherited).filter_map(|row| row.callback).collect())
}

/// Schedules all callbacks of a closed run that has no successor. `attached` is their number.
pub fn schedule_all(ctx: &mut Context<'_, '_>, run: RunKey, attached: i32) -> Decided<()> {
    if attached == 0 {
        return Ok(());
    }
    for row in tables::callbacks(ctx.txn, run)? {
        if row.state() == CallbackState::Standby {
            schedule(ctx, run, row);
        }
    }
    Ok(())
}

/// Schedules the callbacks of a run that a reset has terminated, except for those that the reset's new run has as well.
pub fn schedule_left_behind(ctx: &mut Context<'_, '_>, terminated: RunKey, new: &Run) -> Decided<()> {
    let encoded = |row: &state::Callback| row.callback.as_ref().map(Message::encode_to_vec);
    let taken_over: BTreeSet<_> = tables::callbacks(ctx.txn, new.key)?.iter().map(encoded).collect();
    for row in tables::callbacks(ctx.txn, terminated)? {
        if row.state() == CallbackState::Standby && !taken_over.contains(&encoded(&row)) {
            schedule(ctx, terminated, row);
        }
    }
    Ok(())
}

/// Returns whether a closed run has yet to complete a Nexus operation of this cluster.
pub fn owes_completion(ctx: &Context<'_, '_>, run: &Run) -> Decided<bool> {
    if run.row.callbacks == 0 || !ctx.has(Rule::Nexus) {
        return Ok(false);
    }
    Ok(tables::callbacks(ctx.txn, run.key)?.iter().any(|row| {
        let is_due = matches!(row.state(), CallbackState::Scheduled | CallbackState::BackingOff);
        is_due && ready_key(run.key, row).destination.starts_with(OWN_SCHEME)
    }))
}

fn schedule(ctx: &mut Context<'_, '_>, run: RunKey, mut row: state::Callback) {
    row.set_state(CallbackState::Scheduled);
    row.ready_time = ctx.now;
    ready_key(run, &row).put(ctx.txn);
    tables::put_callback(ctx.txn, run, &row);
}

fn ready_key(run: RunKey, row: &state::Callback) -> CallbackKey {
    let url = match row.callback.as_ref().and_then(|callback| callback.variant.as_ref()) {
        Some(Variant::Nexus(nexus)) => nexus.url.as_str(),
        _ => "",
    };
    let destination = destination(url).into();
    CallbackKey { destination, ready_time: row.ready_time, run, number: row.number }
}

/// Returns the encoded key of the ready row for the callback that a SettleCallback op names. The row may be gone.
pub fn ready_key_of(kv: &dyn Kv, op: &SettleCallback) -> Result<Option<Vec<u8>>, Fault> {
    let Some(run) = owner(kv, op)? else { return Ok(None) };
    Ok(tables::callback(kv, run, op.number)?.map(|row| ready_key(run, &row).encode()))
}

/// Returns a callback URL's scheme, host and port. Callbacks are grouped by this destination, so that an unavailable
/// server does not delay the callbacks to other servers.
pub fn destination(url: &str) -> &str {
    let host = url.find("://").map_or(0, |at| at + 3);
    let end = url.get(host..).and_then(|rest| rest.find(['/', '?', '#'])).map_or(url.len(), |at| host + at);
    text::truncate(url, end.min(DESTINATION_MAX))
}

/// Returns the execution that a SettleCallback op names. The callbacks of a deleted run may outlive it for a while.
fn owner(kv: &dyn Kv, op: &SettleCallback) -> Result<Option<RunKey>, Fault> {
    Ok(match op.of_activity {
        true => crate::standalone::find(kv, &op.namespace_id, &op.workflow_id, &op.run_id)?.map(|(key, _)| key),
        false => crate::workflow::run::find(kv, &op.namespace_id, &op.workflow_id, &op.run_id)?.map(|run| run.key),
    })
}

/// Records the result of a delivery attempt.
pub fn settle(ctx: &mut Context<'_, '_>, op: &SettleCallback) -> Decided<answer::Kind> {
    let done = answer::Kind::Done(Done {});
    let Some(run) = owner(ctx.txn, op)? else { return Ok(done) };
    let Some(mut row) = tables::callback(ctx.txn, run, op.number)? else { return Ok(done) };
    if row.state() != CallbackState::Scheduled || row.attempt != op.attempt {
        return Ok(done);
    }
    ready_key(run, &row).delete(ctx.txn);
    row.attempt += 1;
    row.last_attempt_time = ctx.now;
    row.ready_time = 0;
    row.last_failure = (!op.delivered).then(|| failure(op));
    match (op.delivered, op.retryable) {
        (true, _) => row.set_state(CallbackState::Succeeded),
        (false, false) => row.set_state(CallbackState::Failed),
        (false, true) => {
            row.set_state(CallbackState::BackingOff);
            row.ready_time = ctx.now.saturating_add(backoff(row.attempt));
            deadline(run, &row).put(ctx.txn, "");
        }
    }
    tables::put_callback(ctx.txn, run, &row);
    Ok(done)
}

fn failure(op: &SettleCallback) -> Failure {
    let info = ApplicationFailureInfo { non_retryable: !op.retryable, ..Default::default() };
    Failure {
        message: op.message.clone(),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Default::default()
    }
}

/// Returns the backoff after `attempts` failed attempts.
pub(crate) fn backoff(attempts: i32) -> i64 {
    let doublings = (attempts - 1).clamp(0, 30);
    BACKOFF_FIRST.saturating_mul(1 << doublings).min(BACKOFF_MAX)
}

fn deadline(run: RunKey, row: &state::Callback) -> DeadlineKey {
    let stamp = row.attempt as u64;
    DeadlineKey { due: row.ready_time, kind: DeadlineKind::CallbackRetry, run, entity: row.number as i64, stamp }
}

/// Schedules a callback again when its backoff has ended.
pub fn retry(ctx: &mut Context<'_, '_>, key: &DeadlineKey) -> Decided<()> {
    let Some(row) = tables::callback(ctx.txn, key.run, key.entity as u64)? else { return Ok(()) };
    if row.state() == CallbackState::BackingOff && row.attempt as u64 == key.stamp {
        schedule(ctx, key.run, row);
    }
    Ok(())
}

/// Removes the ready rows and deadlines of a deleted run's callbacks, which are never delivered.
pub fn cancel_all(ctx: &mut Context<'_, '_>, run: RunKey, attached: i32) -> Decided<()> {
    if attached == 0 {
        return Ok(());
    }
    for row in tables::callbacks(ctx.txn, run)? {
        match row.state() {
            CallbackState::Scheduled => ready_key(run, &row).delete(ctx.txn),
            CallbackState::BackingOff => deadline(run, &row).delete(ctx.txn),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_the_address_without_its_path() {
        assert_eq!(destination("http://127.0.0.1:80/done?x=1"), "http://127.0.0.1:80");
        assert_eq!(destination("https://example.com?x"), "https://example.com");
        assert_eq!(destination("temporal://system"), "temporal://system");
        assert_eq!(destination(""), "");
    }

    #[test]
    fn backoffs_double_from_a_second_to_an_hour() {
        let backoffs: Vec<_> = [1, 2, 3, 12, 13, 1000].map(|attempts| backoff(attempts) / SECOND).to_vec();
        assert_eq!(backoffs, [1, 2, 4, 2048, 3600, 3600]);
    }
}
