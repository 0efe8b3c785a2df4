//! The values of options that workflows and clients leave out.

use std::time::Duration;

use statemachine::limits::Limits;
use statemachine::retry_policy;
use statemachine::workflow::start::TASK_TIMEOUT_MAX;

const RETRIES: retry_policy::Defaults = retry_policy::Defaults::TEMPORAL;
const DAY: Duration = Duration::from_secs(24 * 3600);

setting::section! {
    /// The values of options that workflows and clients leave out. A change affects what is started afterwards.
    pub struct Defaults: "defaults." {
        /// Timeout of workflow tasks.
        workflow_task_timeout: Duration as "setting::duration"
            = time(Limits::default().workflow_task_timeout), min Duration::from_secs(1), max time(TASK_TIMEOUT_MAX);
        /// Delay before the first retry of an activity.
        activity_retry_initial_interval: Duration as "setting::duration"
            = time(RETRIES.initial_interval), min Duration::from_millis(1), max DAY;
        /// Factor by which the delay between retries of an activity grows.
        activity_retry_backoff_coefficient: f64 = RETRIES.backoff_coefficient, min 1.0, max 1e6;
        /// Longest delay between retries of an activity, as a multiple of the first.
        activity_retry_maximum_interval_factor: f64 = RETRIES.maximum_interval_factor, min 1.0, max 1e6;
        /// Maximum number of attempts of an activity; 0 is no limit.
        activity_retry_maximum_attempts: i32 = RETRIES.maximum_attempts, min 0;
        /// Delay before the first retry of a workflow with a retry policy.
        workflow_retry_initial_interval: Duration as "setting::duration"
            = time(RETRIES.initial_interval), min Duration::from_millis(1), max DAY;
        /// Factor by which the delay between retries of a workflow with a retry policy grows.
        workflow_retry_backoff_coefficient: f64 = RETRIES.backoff_coefficient, min 1.0, max 1e6;
        /// Longest delay between retries of a workflow with a retry policy, as a multiple of the first.
        workflow_retry_maximum_interval_factor: f64 = RETRIES.maximum_interval_factor, min 1.0, max 1e6;
        /// Maximum number of attempts of a workflow with a retry policy; 0 is no limit.
        workflow_retry_maximum_attempts: i32 = RETRIES.maximum_attempts, min 0;
    }
}

fn time(nanos: i64) -> Duration {
    Duration::from_nanos(nanos.unsigned_abs())
}
