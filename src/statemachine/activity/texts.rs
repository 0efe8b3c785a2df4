//! Activity error messages, worded as in Temporal 1.31 (tests/golden/expected/activity.*.json).

/// The error for a task token whose attempt is not running or whose activity does not exist.
pub const NOT_RUNNING: &str = "invalid activityID or activity already timed out or invoking workflow is completed";
/// The error for a pause, unpause, reset or options update that matches no pending activity.
pub const NOT_PENDING: &str =
    "Can't find pending activity with such ID. Invalid activityID or activity already completed";
pub const NO_TARGET: &str = "Either Activity.Id or Activity.Type should be set on request.";
pub const CANCEL_NOT_REQUESTED: &str =
    "unable to mark activity as canceled without activity being request canceled first";

pub const RESULT_TOO_LARGE: &str = "Complete result exceeds size limit.";
pub const HEARTBEAT_TOO_LARGE: &str = "Heartbeat details exceed size limit.";
pub const CANCEL_DETAILS_TOO_LARGE: &str = "Cancel details exceed size limit.";
pub const INPUT_TOO_LARGE: &str = "ScheduleActivityTaskCommandAttributes.Input exceeds size limit.";
pub const NO_TIME_LEFT: &str =
    "Not enough time to schedule next retry before activity ScheduleToClose timeout, giving up retrying";
/// Details of an activity that was canceled before it started, as JSON.
pub const NOT_STARTED_DETAILS: &str = "\"ACTIVITY_ID_NOT_STARTED\"";

pub const OPTIONS_MISSING: &str = "ActivityOptions are not provided";
pub const MASK_MISSING: &str = "UpdateMask is not provided";
pub const MASK_AND_RESTORE: &str = "Both UpdateMask and RestoreOriginal are provided";
pub const QUEUE_MISSING: &str = "TaskQueue is not provided";
pub const POLICY_MISSING: &str = "RetryPolicy is not provided";
pub const PRIORITY_MISSING: &str = "Priority is not provided";

/// Returns the error message for an activity id that matches no pending activity.
pub fn unknown_id(activity_id: &str) -> String {
    format!(
        "cannot find pending activity with ActivityID {activity_id}, check workflow execution history for more details"
    )
}
