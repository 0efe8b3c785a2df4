//! Every schedule has an id row and stays within its limits. At most one of its non-overlapping workflows runs at a
//! time. A schedule with work left has a deadline or waits for a workflow's report, so no schedule is stuck
//! unless an export has suspended it.

use std::collections::BTreeMap;

use proto::everstep::schedule::v1::Schedule;
use statemachine::schedule::{BACKFILLS_MAX, WAITING_MAX, is_open, is_starting};

use crate::view::{ShardView, name};
use crate::{Checked, require};

const NAME: &str = "schedules";

pub fn check(view: &ShardView<'_>) -> Checked {
    let mut ids = BTreeMap::new();
    for (key, row) in &view.schedules {
        ids.insert(name(&row.namespace.clone().unwrap_or_default().id, &row.schedule_id), *key);
        of_schedule(row)?;
        let unsent =
            row.actions.iter().find(|action| is_starting(action) && !(1..=view.sent).contains(&action.outbox_id));
        require(unsent.is_none(), NAME, || format!("{}: no message for {unsent:?}", row.schedule_id))?;
    }
    let has_ids = ids == view.schedule_ids && ids.len() == view.schedules.len();
    require(has_ids, NAME, || format!("schedules {ids:?}, ids {:?}", view.schedule_ids))
}

fn of_schedule(row: &Schedule) -> Checked {
    let fails = |why: &str| format!("{why}: {row:?}");
    require(row.waiting.len() <= WAITING_MAX && row.backfills.len() <= BACKFILLS_MAX, NAME, || fails("too much"))?;
    let is_numbered = row.actions.is_sorted_by(|left, right| left.number < right.number)
        && row.actions.last().is_none_or(|last| last.number <= row.last_action);
    require(is_numbered, NAME, || fails("actions are out of order"))?;
    let alone = row.actions.iter().filter(|action| is_open(action) && !action.overlapping).count();
    require(alone <= 1, NAME, || fails("workflows overlap"))?;

    let state = row.schedule.as_ref().and_then(|schedule| schedule.state.clone()).unwrap_or_default();
    if row.suspension.is_some() {
        return require(state.paused && row.wake_time == 0, NAME, || fails("it is suspended, but not at rest"));
    }
    let wakes = row.wake_time != 0 || row.actions.iter().any(is_starting);
    let has_work = !row.waiting.is_empty() || !row.backfills.is_empty();
    require(!has_work || wakes || alone == 1, NAME, || fails("actions wait for nothing"))?;
    let may_act = !state.paused && (!state.limited_actions || state.remaining_actions > 0);
    require(!may_act || row.next_due == i64::MAX || wakes, NAME, || fails("nothing wakes it at its next time"))?;
    require(state.paused || wakes || row.actions.iter().any(is_open), NAME, || fails("it never expires"))
}
