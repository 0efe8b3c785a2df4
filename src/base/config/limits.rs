//! Sizes and counts above which requests are refused, with Temporal's defaults. 0 means no limit, except where one run could then
//! fill a node's memory.

use std::time::Duration;

use statemachine::limits::{Limits as CoreLimits, WORKFLOW_ID_BYTES_MAX};

use super::{Config, Defaults, Features};
use crate::clock::nanos;

/// The largest factor by which raised limits multiply a log entry's work and memory budget. A limit of 0 (unlimited)
/// gives this factor.
const UNLIMITED_GROWTH: u64 = 32;
/// Temporal's default, which also fits into a message between nodes.
const COMPLETION_BYTES_MAX: u64 = 40 << 20;
/// The largest payload that the other limits follow. A request with it still fits into a message between nodes.
const PAYLOAD_BYTES_MAX: usize = 32 << 20;
/// Room for what a request has beside its payload.
const ENVELOPE_BYTES: usize = 16 << 10;
/// A history that follows the payload limit has room for so many of the largest payloads.
const PAYLOADS_IN_HISTORY: i64 = 8;

setting::section! {
    /// Sizes and counts above which requests are refused. The defaults of the limits that the state machine enforces
    /// come from the state machine.
    pub struct Limits: "limits." {
        /// Maximum size of one input, result, details or failure payload. The limits on requests follow it up to 32 MiB, and so
        /// do `buffered_bytes` and `history_bytes` while they have their defaults.
        blob_bytes: usize as "setting::amount::limit" = core().blob_bytes;
        /// Maximum size of a memo.
        memo_bytes: usize as "setting::amount::limit" = core().memo_bytes;
        /// Maximum length of a workflow id, from 1000 to 4000. Other ids and names have at most 1000 bytes.
        workflow_id_bytes: usize as "setting::amount"
            = core().workflow_id_bytes, min core().workflow_id_bytes, max WORKFLOW_ID_BYTES_MAX;
        /// Maximum number of search attributes in one request or command.
        search_attributes: usize as "setting::amount" = core().search_attributes, min 1, max 1000;
        /// Maximum size of a search attribute's value.
        search_attribute_value_bytes: usize as "setting::amount" = core().search_attribute_value_bytes, min 1, max 1 << 20;
        /// Maximum total size of a run's search attributes.
        search_attributes_total_bytes: usize as "setting::amount" = core().search_attributes_total_bytes, min 1, max 1 << 20;
        /// Maximum number of pending activities per run.
        pending_activities: i32 as "setting::amount::limit" = core().pending_activities;
        /// Maximum number of pending child workflows per run.
        pending_children: i32 as "setting::amount::limit" = core().pending_children;
        /// Maximum number of undelivered signals from one run to other workflows.
        pending_signals: i32 as "setting::amount::limit" = core().pending_signals;
        /// Maximum number of undelivered cancel requests from one run to other workflows.
        pending_cancels: i32 as "setting::amount::limit" = core().pending_cancels;
        /// Maximum number of pending Nexus operations of one run.
        pending_nexus_operations: i32 as "setting::amount::limit" = core().pending_nexus_operations;
        /// Maximum number of completion callbacks of one run, such as those of Nexus callers that wait for it. At least 32 are
        /// always accepted.
        callbacks: i32 as "setting::amount" = core().callbacks;
        /// Maximum number of signals that one run accepts.
        signals: i64 as "setting::amount::limit" = core().signals;
        /// Maximum number of events buffered while a workflow task runs. More events fail the task.
        buffered_events: i32 as "setting::amount" = core().buffered_events, min 1;
        /// Maximum total size of the events buffered while a workflow task runs. A larger size fails the task.
        buffered_bytes: i64 as "setting::amount" = core().buffered_bytes, min 1;
        /// Maximum number of events in a history. A run that exceeds it is terminated.
        history_events: i64 as "setting::amount" = core().history_events, min 1;
        /// Maximum size of a history. A run that exceeds it is terminated.
        history_bytes: i64 as "setting::amount" = core().history_bytes, min 1;
        /// Number of history events at which the server suggests continue-as-new to the workflow.
        suggest_continue_events: i64 as "setting::amount::limit" = core().suggest_continue_events;
        /// History size at which the server suggests continue-as-new to the workflow.
        suggest_continue_bytes: i64 as "setting::amount::limit" = core().suggest_continue_bytes;
        /// Maximum number of in-flight updates per run.
        updates_in_flight: i64 as "setting::amount::limit" = core().updates_in_flight;
        /// Maximum number of updates that one run accepts.
        updates_total: i64 as "setting::amount::limit" = core().updates_total;
        /// Maximum number of queries per run that wait for the run's workflow task.
        buffered_queries: usize as "setting::amount::limit" = 100;
        /// Maximum number of links in one request.
        links_per_request: usize as "setting::amount::limit" = 10;
        /// Maximum size of one link.
        link_bytes: usize as "setting::amount::limit" = 4000;
        /// Shortest time between the starts of two runs of a workflow that continues as new, is retried or has a cron schedule.
        run_gap_min: Duration as "setting::duration" = Duration::from_nanos(core().run_gap_min.unsigned_abs());
        /// Maximum time for which a worker may keep a workflow task alive with heartbeats.
        workflow_task_heartbeat: Duration as "setting::duration"
            = Duration::from_nanos(core().workflow_task_heartbeat.unsigned_abs()), min Duration::from_millis(1);
        /// CPU budget for applying one Raft log entry, in steps of about 100 ns. An operation that needs more continues
        /// in later entries or is refused.
        entry_steps: u64 as "setting::amount" = core().entry_steps, min core().entry_steps / 4;
        /// Memory budget for applying one Raft log entry. This budget and `entry_steps` grow automatically if you raise
        /// `blob_bytes`, `buffered_bytes` or a `pending_` limit.
        entry_bytes: u64 as "setting::amount" = core().entry_bytes, min core().entry_bytes / 4;
        /// Shortest retention a namespace may have.
        retention_min: Duration as "setting::duration" = Duration::from_secs(3600);
    }
}

impl Limits {
    pub(super) fn for_core(&self, features: &Features, defaults: &Defaults) -> CoreLimits {
        CoreLimits {
            blob_bytes: self.blob_bytes,
            memo_bytes: self.memo_bytes,
            workflow_id_bytes: self.workflow_id_bytes,
            search_attributes: self.search_attributes,
            search_attribute_value_bytes: self.search_attribute_value_bytes,
            search_attributes_total_bytes: self.search_attributes_total_bytes,
            workflow_task_timeout: nanos(defaults.workflow_task_timeout),
            activity_retry_initial_interval: nanos(defaults.activity_retry_initial_interval),
            activity_retry_backoff_coefficient: defaults.activity_retry_backoff_coefficient,
            activity_retry_maximum_interval_factor: defaults.activity_retry_maximum_interval_factor,
            activity_retry_maximum_attempts: defaults.activity_retry_maximum_attempts,
            workflow_retry_initial_interval: nanos(defaults.workflow_retry_initial_interval),
            workflow_retry_backoff_coefficient: defaults.workflow_retry_backoff_coefficient,
            workflow_retry_maximum_interval_factor: defaults.workflow_retry_maximum_interval_factor,
            workflow_retry_maximum_attempts: defaults.workflow_retry_maximum_attempts,
            pending_activities: self.pending_activities,
            pending_children: self.pending_children,
            pending_signals: self.pending_signals,
            pending_cancels: self.pending_cancels,
            pending_nexus_operations: self.pending_nexus_operations,
            callbacks: self.callbacks,
            buffered_events: self.buffered_events,
            buffered_bytes: self.following(self.buffered_bytes, core().buffered_bytes, 1),
            signals: self.signals,
            history_events: self.history_events,
            history_bytes: self.following(self.history_bytes, core().history_bytes, PAYLOADS_IN_HISTORY),
            suggest_continue_events: self.suggest_continue_events,
            suggest_continue_bytes: self.suggest_continue_bytes,
            run_gap_min: nanos(self.run_gap_min),
            eager_activities: features.eager_activities,
            updates_in_flight: self.updates_in_flight,
            updates_total: self.updates_total,
            cross_namespace_commands: features.cross_namespace_commands,
            workflow_task_heartbeat: nanos(self.workflow_task_heartbeat),
            entry_steps: self.entry_steps.saturating_mul(self.growth()),
            entry_bytes: self.entry_bytes.saturating_mul(self.growth()),
        }
    }

    /// Returns a limit, which grows to hold so many payloads if it has its default.
    fn following(&self, value: i64, default: i64, payloads: i64) -> i64 {
        if value == default { value.max(payloads * self.blob_bytes.min(PAYLOAD_BYTES_MAX) as i64) } else { value }
    }

    /// Returns the factor for a log entry's budget: the largest ratio of configured to default value among the limits
    /// that make entries costlier. Without it, the budget would refuse operations that the raised limits allow.
    fn growth(&self) -> u64 {
        let factor = |value: u64, default: u64| match value {
            0 => UNLIMITED_GROWTH,
            _ => value.div_ceil(default).min(UNLIMITED_GROWTH),
        };
        let count = |value: i32, default: i32| factor(value.unsigned_abs().into(), default.unsigned_abs().into());
        let factors = [
            factor(self.blob_bytes as u64, core().blob_bytes as u64),
            factor(self.search_attributes_total_bytes as u64, core().search_attributes_total_bytes as u64),
            factor(self.buffered_bytes.unsigned_abs(), core().buffered_bytes.unsigned_abs()),
            count(self.pending_activities, core().pending_activities),
            count(self.pending_children, core().pending_children),
            count(self.pending_signals, core().pending_signals),
            count(self.pending_cancels, core().pending_cancels),
            count(self.pending_nexus_operations, core().pending_activities),
        ];
        factors.into_iter().max().unwrap_or(1)
    }
}

impl Config {
    /// Returns the maximum size of a request. A raised payload limit raises it, with room for the payload's base64 form in JSON.
    pub fn request_bytes(&self) -> usize {
        let Limits { blob_bytes, memo_bytes, .. } = self.limits;
        let payload = blob_bytes.max(memo_bytes).min(PAYLOAD_BYTES_MAX);
        let needed = if payload > core().blob_bytes { payload / 2 * 3 + (1 << 20) } else { 0 };
        self.frontend.message_bytes_max.max(needed)
    }

    /// Returns the maximum size of a workflow task's completion, with all its pages and update results.
    pub fn completion_bytes(&self) -> usize {
        let budget = self.limits.entry_bytes.saturating_mul(self.limits.growth());
        self.request_bytes().max((budget / 4).min(COMPLETION_BYTES_MAX) as usize)
    }

    /// Returns as much of a payload's or a memo's limit as a request can reach.
    pub fn reachable(&self, limit: usize) -> usize {
        limit.min(self.request_bytes() - ENVELOPE_BYTES.min(self.request_bytes() / 4))
    }

    /// Refuses a payload limit that requests cannot follow. 0 stands for the most that they can.
    pub fn check_payload_limits(&self) -> Result<(), String> {
        let most = PAYLOAD_BYTES_MAX.max(self.frontend.message_bytes_max);
        let limits = [("blob_bytes", self.limits.blob_bytes), ("memo_bytes", self.limits.memo_bytes)];
        match limits.iter().find(|(_, bytes)| (most + 1..i64::MAX as usize).contains(bytes)) {
            Some((name, _)) => Err(format!("limits.{name} must be {}MiB or less", most >> 20)),
            None => Ok(()),
        }
    }
}

fn core() -> CoreLimits {
    CoreLimits::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_equal_the_state_machines_defaults() {
        assert_eq!(Limits::default().for_core(&Features::default(), &Defaults::default()), CoreLimits::default());
    }

    #[test]
    fn requests_buffers_and_histories_follow_the_payload_limit() {
        let mebibytes = |file: &str| {
            let config = Config::parse(file).expect(file);
            let (core, announced) = (config.core_limits(), config.reachable(config.limits.blob_bytes));
            [announced, config.request_bytes(), core.buffered_bytes as usize, core.history_bytes as usize]
                .map(|it| it >> 20)
        };
        assert_eq!(mebibytes(""), [2, 4, 2, 50]);
        assert_eq!(mebibytes("limits.blob_bytes = '16MiB'"), [16, 25, 16, 128]);
        assert_eq!(mebibytes("limits.blob_bytes = 0"), [48, 49, 32, 256]);
        assert_eq!(mebibytes("limits = { blob_bytes = '16MiB', history_bytes = '20MiB' }"), [16, 25, 16, 20]);
        assert_eq!(mebibytes("frontend.message_bytes_max = '1536KiB'"), [1, 1, 2, 50]);
    }

    #[test]
    fn the_budget_grows_with_raised_limits() {
        let steps = |limits: Limits| {
            limits.for_core(&Features::default(), &Defaults::default()).entry_steps / core().entry_steps
        };
        assert_eq!(steps(Limits { pending_children: 10, ..Limits::default() }), 1);
        assert_eq!(steps(Limits { pending_children: 5000, ..Limits::default() }), 3);
        assert_eq!(steps(Limits { blob_bytes: 0, ..Limits::default() }), UNLIMITED_GROWTH);
    }
}
