//! Estimates how long `finish` keeps a namespace closed.

use statemachine::time::SECOND;

use super::{Copied, FINISH_RATE};
use crate::version::Version;
use crate::{Report, Server, now, runs, settings, workers};

/// The part of the pause that does not depend on the number of runs: the last workflow tasks time out.
const PAUSE_SECONDS_MIN: i64 = 12;
/// The shortest time for which an SDK waits for a call by default. That is Go's deadline.
const PATIENCE_SECONDS: i64 = 10;

pub(super) async fn report(source: &Server, found: &Copied, report: &mut Report) -> anyhow::Result<()> {
    let (open, all) = (report.counted("open_runs"), report.counted("open_runs") + report.counted("closed_runs"));
    let each = (found.describing.as_secs_f64() / all.max(1) as f64 / runs::CONCURRENCY as f64)
        .max(1.0 / f64::from(FINISH_RATE));
    let pass = (each * open as f64).ceil() as i64;
    let mut pause = PAUSE_SECONDS_MIN + pass;
    let slow = if source.is_everstep() { None } else { workers::slow_to_rule_out(source, &found.queues).await? };
    if let Some((worker, queue)) = slow {
        let wait = workers::POLL_INTERVAL_MAX / SECOND;
        report.note(format!("the pause includes {wait} s to make sure that workers like {worker:?} on the task queue {queue:?} have stopped; stop them that much earlier, and it takes {pause} s; if their processes also run workflows, see `finish --workers-stop-together`"));
        pause = pause.max(wait) + pass;
        if let Some(activity) = found.queues.activities.timing_out_before(now() + pause * SECOND) {
            report.note(format!("`finish` stops if an activity would time out in that wait, as {activity} would now; see --let-activities-time-out"));
        }
    } else if found.queues.has_activities() && !source.is_everstep() {
        pause += pass;
    }
    if found.queues.has_activities() && source.version.is_before(Version::ZERO_RATE_LIMIT) {
        report.note("with pending activities, `finish` needs --busy-workers-stopped, because it cannot close the task queues of this version, and a busy worker looks stopped");
    } else if settings::require_consent(source).is_err() && !source.version.is_before(Version::ZERO_RATE_LIMIT) {
        report.note("if activities are pending then, `finish` needs --replace-queue-limits to close their task queues, or else --busy-workers-stopped");
    }
    if let Some(activity) = &found.queues.activities.may_overlap {
        report.note(format!("`finish` stops for a running attempt that needs heartbeats, such as that of {activity}; see --busy-workers-stopped"));
    }
    report.count("expected_pause_seconds", pause);
    report.note(format!("clients that call more than {PATIENCE_SECONDS} to 20 s before the pause ends get the error Unavailable with their SDK's defaults, and must call again; the pause begins when the first client is pointed at the target"));
    Ok(())
}
