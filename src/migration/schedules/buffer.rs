//! The actions of a schedule that wait for its running workflow.

use proto::temporal::api::enums::v1::ScheduleOverlapPolicy as Policy;
use proto::temporal::api::schedule::v1::ScheduleInfo;
use statemachine::schedule::import::continues_after;
use statemachine::time::{nanos_or_zero, SECOND};

use super::{scheduler, times, Schedule, LAG_MAX};
use crate::report::Problem;
use crate::server::Failed;
use crate::{now, rfc3339, time_of, Report, Server};

/// How long a migration's pause is expected to take at most.
const PAUSE_MAX: i64 = 600 * SECOND;

/// Counts the times that wait for a schedule's running workflow.
pub async fn waiting_times(server: &Server, id: &str, schedule: &Schedule) -> Result<usize, Failed> {
    let (info, until) = (schedule.info(), schedule.pause.map_or_else(now, |pause| pause.time));
    let mut after = continues_after(&ScheduleInfo { buffer_size: 1, ..info.clone() }, until);
    if schedule.waiting_times_max() == 1 {
        // The times during which the last action itself waited were skipped.
        after = info.recent_actions.iter().map(|action| time_of(action.actual_time)).fold(after, i64::max);
    }
    Ok(times(server, id, after, until).await?.len().min(schedule.waiting_times_max()))
}

/// Reports the waiting actions that a target would not find again. No server describes them, so a target takes the times
/// that follow the last action.
pub async fn report_buffer(server: &Server, id: &str, schedule: &Schedule, report: &mut Report) -> Result<(), Failed> {
    let info = schedule.info();
    if schedule.hides_buffer(server)
        && scheduler::may_have_other_actions(server, id, &info, schedule.policies().overlap_policy()).await?
    {
        let reason = "actions may wait that were triggered, backfilled or due before its last update; it would move without them";
        report.problem(Problem::new("schedule", id, reason));
    }
    if info.buffer_size > 0 {
        let until = schedule.pause.map_or_else(now, |pause| pause.time + LAG_MAX);
        let found = times(server, id, continues_after(&info, schedule.taken_until()), until).await?.len();
        // Of the times that wait for a workflow to be stopped, only the last one starts.
        let stops = matches!(schedule.policies().overlap_policy(), Policy::CancelOther | Policy::TerminateOther);
        let lost = if stops { 1 } else { info.buffer_size } - found.min(schedule.waiting_times_max()) as i64;
        if lost > 0 {
            let reason =
                format!("{lost} of its waiting actions were triggered, backfilled or due before its last update; it would move without them");
            report.problem(Problem::new("schedule", id, reason));
        }
    }
    Ok(())
}

/// Reports the times that an import would skip, because it takes them anew after the catch-up window has passed.
pub async fn report_catchup(server: &Server, id: &str, schedule: &Schedule, report: &mut Report) -> Result<(), Failed> {
    let (info, window) = (schedule.info(), nanos_or_zero(schedule.policies().catchup_window.as_ref()));
    if window <= 0 || schedule.state().paused {
        return Ok(());
    }
    let older = format!("older than its catch-up window of {} s", window / SECOND);
    if window < PAUSE_MAX {
        report.note(format!("the schedule {id:?} skips the times that are {older} when the pause ends"));
    }
    if info.buffer_size > 0 {
        let (after, oldest) = (continues_after(&info, schedule.taken_until()), now().saturating_sub(window).max(0));
        let has_substitute = schedule.waiting_times_max() == 1 && !times(server, id, oldest, now()).await?.is_empty();
        if let Some(first) = times(server, id, after, oldest).await?.first().filter(|_| !has_substitute) {
            let advice = format!("move it without them, and backfill from {}", rfc3339(*first));
            report.problem(Problem::new(
                "schedule",
                id,
                format!("actions wait that are {older}; let it catch up, or {advice}"),
            ));
        }
    }
    if window < PAUSE_MAX && schedule.pause.is_none() && scheduler::lets_wait(schedule.policies().overlap_policy()) {
        let advice = format!("raise the window to {} s", PAUSE_MAX / SECOND);
        report.problem(Problem::new(
            "schedule",
            id,
            format!("actions that wait during the pause can get {older}; {advice}"),
        ));
    }
    Ok(())
}
