//! Turns a schedule's due times and backfills into waiting actions.
//!
//! A schedule may be far behind, or backfill years, and finding even one matching time can be expensive. So that it
//! does not block its shard, one op handles at most `TIMES_MAX` times within a share of the entry's budget. The
//! schedule's row records how far the search got (`handled`, or a backfill's `after`), and its deadline continues from
//! there.

use proto::everstep::schedule::v1::{Backfill, WaitingStart};
use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::schedule::v1::ScheduleState;

use super::search::{self, Search};
use super::spec::{Next, Time};
use super::{Schedule, WAITING_MAX};
use crate::budget::{Budget, Cost};
use crate::time::{MILLISECOND, SECOND, nanos_or_zero};
use crate::time_zones::Rules;
use crate::{Context, Fault, Kv, Rule, ScheduleEvent};

/// Maximum number of schedule times that one op turns into actions.
const TIMES_MAX: usize = 1000;
/// Maximum number of a schedule's workflows whose start has been sent but not reported yet.
const STARTING_MAX: usize = 64;
/// Number of waiting actions that can be scanned for one step of the entry's budget.
const WAITING_COUNTED_PER_STEP: usize = 16;
/// Rate limit for backfills whose workflows may overlap: the interval between two starts, and the burst that starts
/// without waiting. Temporal starts 10 per second in a namespace.
const BACKFILL_INTERVAL: i64 = 100 * MILLISECOND;
const BACKFILL_BURST: i64 = 100;
/// Due time of a schedule without further times.
const NEVER: i64 = i64::MAX;
/// Delay before continuing a search that ran out of budget, so that one schedule never monopolises its shard.
const SEARCH_PAUSE: i64 = 10 * MILLISECOND;

/// Whether a search for schedule times finished or ran out of budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Searched {
    Enough,
    OutOfBudget,
}

/// Queues the actions that are due. Actions overdue by more than the catch-up window are only counted as missed.
pub fn take(ctx: &mut Context<'_, '_>, schedule: &mut Schedule) -> Result<Searched, Fault> {
    if schedule.row.next_due > ctx.now || !schedule.may_act() {
        return Ok(Searched::Enough);
    }
    let search = Search::new(ctx, schedule)?;
    let records_offset = ctx.has(Rule::TimeZonesAreData) && schedule.has_named_zone();
    let window = nanos_or_zero(schedule.policies().catchup_window.as_ref());
    let mut room = room(schedule, Policy::Unspecified).unwrap_or(TIMES_MAX);
    for _ in 0..TIMES_MAX {
        if room == 0 {
            break;
        }
        let time = match search.next(&ctx.txn.budget, schedule.row.handled, NEVER) {
            Next::Time(time) if time.due <= ctx.now => time,
            next => return Ok(note_next(schedule, next, ctx.now)),
        };
        schedule.set_handled(time.nominal);
        if records_offset {
            schedule.row.last_taken = search.local_time(time.nominal).or(schedule.row.last_taken);
        }
        if time.due <= schedule.row.taken_until {
            // The server from which the schedule was imported has dealt with this time.
        } else if ctx.now - time.due.max(schedule.row.woken) > window {
            schedule.row.missed_catchup_window += 1;
            schedule.count(ctx, ScheduleEvent::MissedCatchupWindow);
        } else {
            schedule.wait(ctx, WaitingStart { nominal: time.nominal, due: time.due, ..Default::default() });
            room -= 1;
        }
        if search.is_spent(&ctx.txn.budget) {
            return Ok(Searched::OutOfBudget);
        }
    }
    Ok(Searched::Enough)
}

/// Records when the schedule must next search for its times. A search that ran out of budget in the future resumes only
/// when the clock reaches that point, so a schedule that excludes nearly all times costs little once it has caught up.
fn note_next(schedule: &mut Schedule, next: Next, now: i64) -> Searched {
    schedule.row.next_due = match next {
        Next::Time(time) => time.due,
        Next::Never => NEVER,
        Next::NoneUntil(reached) => {
            schedule.set_handled(schedule.row.handled.max(reached.min(now)));
            if reached < now {
                return Searched::OutOfBudget;
            }
            reached.saturating_add(SECOND)
        }
    };
    Searched::Enough
}

/// Queues actions from the oldest backfills, as far as the waiting list's capacity and the backfill rate allow.
pub fn take_backfills(ctx: &mut Context<'_, '_>, schedule: &mut Schedule) -> Result<Searched, Fault> {
    if schedule.row.backfills.is_empty() {
        return Ok(Searched::Enough);
    }
    let search = Search::of_backfills(ctx, schedule)?;
    for _ in 0..TIMES_MAX {
        let Some(backfill) = schedule.row.backfills.first().copied() else { break };
        ctx.txn.budget.spend(Cost { steps: (schedule.row.waiting.len() / WAITING_COUNTED_PER_STEP) as u64, bytes: 0 });
        if !has_room_for_backfill(schedule, &backfill) || ctx.now < next_backfill_time(schedule, &backfill) {
            break;
        }
        let reached = match search.next(&ctx.txn.budget, backfill.after, backfill.end) {
            Next::Time(Time { nominal, due }) if due <= backfill.end => {
                let (overlap_policy, backfilled) = (backfill.overlap_policy, ctx.has(Rule::PauseEndsBackfills));
                schedule.wait(ctx, WaitingStart { nominal, due, overlap_policy, manual: true, backfilled });
                if ctx.has(Rule::BackfillHasRate) && may_overlap(schedule, &backfill) {
                    let until = &mut schedule.row.backfilled_until;
                    *until = ctx.now.max(*until).saturating_add(BACKFILL_INTERVAL);
                }
                Some(nominal)
            }
            Next::NoneUntil(reached) if reached < backfill.end => Some(reached),
            Next::Time(_) | Next::NoneUntil(_) | Next::Never => None,
        };
        match (reached, schedule.row.backfills.first_mut()) {
            (Some(reached), Some(first)) => first.after = reached,
            _ => _ = schedule.row.backfills.remove(0),
        }
        if search.is_spent(&ctx.txn.budget) {
            return Ok(Searched::OutOfBudget);
        }
    }
    Ok(Searched::Enough)
}

/// Returns how many more actions with this overlap policy can be queued, or `None` if the policy sets no limit.
fn room(schedule: &Schedule, policy: Policy) -> Option<usize> {
    let is_overlapping = |policy| schedule.resolved(policy) == Policy::AllowAll;
    let waiting = || schedule.row.waiting.iter().filter(|start| is_overlapping(start.overlap_policy())).count();
    is_overlapping(policy).then(|| starts_left(schedule).saturating_sub(waiting()))
}

fn may_overlap(schedule: &Schedule, backfill: &Backfill) -> bool {
    schedule.resolved(backfill.overlap_policy()) == Policy::AllowAll
}

/// Returns when the rate limit allows a backfill's next action. Only overlapping backfills are limited: the other
/// policies run one workflow at a time anyway.
fn next_backfill_time(schedule: &Schedule, backfill: &Backfill) -> i64 {
    match may_overlap(schedule, backfill) && schedule.row.backfilled_until != 0 {
        true => schedule.row.backfilled_until.saturating_sub((BACKFILL_BURST - 1) * BACKFILL_INTERVAL),
        false => i64::MIN,
    }
}

/// Ends the backfills in progress, because a user has paused the schedule.
pub fn end_backfills(ctx: &Context<'_, '_>, schedule: &mut Schedule) {
    if ctx.has(Rule::PauseEndsBackfills) {
        schedule.row.backfills.clear();
        schedule.row.waiting.retain(|start| !start.backfilled);
    }
}

fn has_room_for_backfill(schedule: &Schedule, backfill: &Backfill) -> bool {
    match room(schedule, backfill.overlap_policy()) {
        Some(room) => room > 0,
        None => schedule.row.waiting.len() < WAITING_MAX / 2,
    }
}

/// Returns the number of workflows that can be started now.
pub fn starts_left(schedule: &Schedule) -> usize {
    STARTING_MAX.saturating_sub(schedule.starting())
}

/// Returns when the schedule must wake next: at once if work is left, otherwise at its next due time. Returns `None` if
/// it has nothing to do, or if `STARTING_MAX` workflows are starting; their reports then wake the schedule.
pub fn next_wake(ctx: &Context<'_, '_>, schedule: &mut Schedule, mut searched: Searched) -> Result<Option<i64>, Fault> {
    if starts_left(schedule) == 0 {
        return Ok(None);
    }
    let soon =
        |searched| if searched == Searched::OutOfBudget { ctx.now.saturating_add(SEARCH_PAUSE) } else { ctx.now };
    let backfill = schedule.row.backfills.first().filter(|backfill| has_room_for_backfill(schedule, backfill));
    let backfill = backfill.map(|backfill| next_backfill_time(schedule, backfill).max(soon(searched)));
    if backfill == Some(soon(searched)) || !schedule.may_act() {
        return Ok(backfill);
    }
    if schedule.row.next_due == 0 && searched == Searched::Enough {
        let next = Search::new(ctx, schedule)?.next(&ctx.txn.budget, schedule.row.handled, NEVER);
        searched = note_next(schedule, next, ctx.now);
    }
    let own = (schedule.row.next_due != NEVER).then(|| schedule.row.next_due.max(soon(searched)));
    Ok(own.into_iter().chain(backfill).min())
}

/// Skips a schedule's past times, so that it acts only from now on. Used after a pause or a change of its
/// specification.
pub fn resume(ctx: &Context<'_, '_>, schedule: &mut Schedule) -> Result<(), Fault> {
    let handled = resumed(schedule, &Search::new(ctx, schedule)?, &ctx.txn.budget, ctx.now);
    schedule.set_handled(handled);
    Ok(())
}

/// Returns the `handled` watermark for a schedule that resumes at `now`. A past nominal time stays unhandled if jitter
/// has moved it into the future.
fn resumed(schedule: &Schedule, search: &Search, budget: &Budget, now: i64) -> i64 {
    let jitter = nanos_or_zero(schedule.spec().jitter.as_ref());
    let pending = (jitter > 0).then(|| last_until(search, budget, now, jitter)).flatten().filter(|time| time.due > now);
    schedule.row.handled.max(pending.map_or(now, |time| time.nominal - 1))
}

/// Returns the last schedule time whose nominal time is at most `jitter` before `now`. No earlier time can still be
/// due, because jitter never reaches the next nominal time. Also returns `None` if the budget runs out.
fn last_until(search: &Search, budget: &Budget, now: i64, jitter: i64) -> Option<Time> {
    let first_after = |after| match search.next(budget, after, now) {
        Next::Time(time) if time.nominal <= now => Some(time),
        Next::Time(_) | Next::NoneUntil(_) | Next::Never => None,
    };
    let (mut before, mut after) = (now.saturating_sub(jitter), now);
    let mut last = first_after(before)?;
    // Binary search. Nominal times are whole seconds, so it can stop at an interval of one second.
    while after - before > SECOND {
        let middle = before + (after - before) / 2;
        match first_after(middle) {
            _ if search.is_spent(budget) => return None,
            Some(time) => (before, last) = (middle, time),
            None => after = middle,
        }
    }
    Some(last)
}

/// Returns the schedule's next `max` action times, or fewer if the search takes more than about `steps` budget steps.
/// `rows` are those of the schedule's shard.
pub fn upcoming(rows: &dyn Kv, schedule: &Schedule, now: i64, max: usize, steps: u64) -> Result<Vec<i64>, Fault> {
    let budget = Budget::new(Cost { steps: steps.saturating_mul(search::BUDGET_PART), ..Cost::UNLIMITED });
    let rules = Rules::of_shard(rows)?;
    let search = Search::within(&budget, schedule, rules)?.without_repeats(schedule, rules);
    let state = schedule.row.schedule.as_ref().and_then(|schedule| schedule.state.clone()).unwrap_or_default();
    let ScheduleState { limited_actions, remaining_actions, .. } = state;
    let max = if limited_actions { max.min(usize::try_from(remaining_actions).unwrap_or_default()) } else { max };
    let mut after = if schedule.may_act() { schedule.row.handled } else { resumed(schedule, &search, &budget, now) };
    let next = || {
        let Next::Time(time) = search.next(&budget, after, NEVER) else { return None };
        after = time.nominal;
        Some(time.due)
    };
    Ok(std::iter::from_fn(next).take(max).collect())
}
