//! Options of workflows and activities: retries, priorities, links, callbacks and masks.

use prost_types::FieldMask;
use proto::temporal::api::activity::v1::ActivityOptions;
use proto::temporal::api::common::v1::{Callback, Link, Priority, RetryPolicy, callback, link};
use proto::temporal::api::enums::v1::VersioningBehavior;
use proto::temporal::api::workflow::v1::versioning_override::{
    OneTimeOverride, Override, PinnedOverride, PinnedOverrideBehavior,
};
use proto::temporal::api::workflow::v1::{VersioningOverride, WorkflowExecutionOptions};
use statemachine::callback::PER_RUN_MAX;
use statemachine::time::{MILLISECOND, SECOND};

use super::{Draw, texts};
use crate::api::ID_BYTES_MAX;

const FAIRNESS_KEY_BYTES_MAX: usize = 64;

const ACTIVITY_PATHS: [&str; 6] = [
    "schedule_to_close_timeout",
    "schedule_to_start_timeout",
    "start_to_close_timeout",
    "heartbeat_timeout",
    "task_queue.name",
    "retry_policy.maximum_attempts",
];

const RARER_ACTIVITY_PATHS: [&str; 11] = [
    "start_delay",
    "startDelay",
    "task_queue",
    "retry_policy",
    "retryPolicy.initialInterval",
    "retry_policy.backoff_coefficient",
    "retry_policy.maximum_interval",
    "priority",
    "priority.priority_key",
    "priority.fairness_key",
    "priority.fairness_weight",
];

const WORKFLOW_PATHS: [&str; 5] =
    ["versioning_override", "priority", "priority.priority_key", "priority.fairness_key", "priority.fairness_weight"];

impl Draw<'_> {
    pub fn retry_policy(&mut self) -> RetryPolicy {
        let backoff_coefficient = if self.is_wrong() {
            self.random.one_of([0.5, -1.0, f64::NEG_INFINITY])
        } else if self.is_odd() {
            self.random.one_of([0.0, f64::MAX, f64::INFINITY, f64::NAN])
        } else {
            self.random.one_of([1.0, 2.0])
        };
        let attempts = if self.is_odd() { [1, -1, i32::MAX] } else { [0, 2, 4] };
        let fatal =
            if self.is_odd() { ["", "TemporalTimeout:StartToClose", "TemporalTimeout:é"] } else { ["Fatal"; 3] };
        RetryPolicy {
            initial_interval: self.maybe(90, |draw| draw.duration_of([10 * MILLISECOND, SECOND])),
            backoff_coefficient,
            maximum_interval: self.maybe(80, |draw| draw.duration_of([SECOND, 10 * SECOND])),
            maximum_attempts: self.random.one_of(attempts),
            non_retryable_error_types: self.maybe(30, |draw| draw.random.one_of(fatal).into()).into_iter().collect(),
        }
    }

    pub fn fairness_key(&mut self) -> String {
        if self.is_wrong() {
            let bytes = self.random.one_of([FAIRNESS_KEY_BYTES_MAX + 1, texts::HUGE_BYTES]);
            texts::filled(self.random, "k", bytes)
        } else if self.is_odd() {
            texts::odd_id(self.random, "k", FAIRNESS_KEY_BYTES_MAX)
        } else {
            self.random.one_of(["", "", "k1", "k2"]).into()
        }
    }

    pub fn priority(&mut self) -> Priority {
        let keys = if self.is_odd() { [0, 6, 256, -1, i32::MAX] } else { [1, 2, 3, 4, 5] };
        let weights =
            if self.is_odd() { [f32::MIN_POSITIVE, f32::INFINITY, f32::NAN, -1.0] } else { [0.0, 0.0, 1.0, 2.5] };
        Priority {
            priority_key: self.random.one_of(keys),
            fairness_key: self.fairness_key(),
            fairness_weight: self.random.one_of(weights),
        }
    }

    pub fn links(&mut self) -> Vec<Link> {
        let count = if self.is_odd() { self.random.one_of([1, 10]) } else { 0 };
        self.several(count, |draw| Link {
            variant: Some(link::Variant::BatchJob(link::BatchJob { job_id: draw.name("job") })),
        })
    }

    /// Returns completion callbacks. Nothing ever connects to their addresses.
    pub fn callbacks(&mut self) -> Vec<Callback> {
        let count = if self.is_odd() { PER_RUN_MAX as u64 } else { self.random.between(1, 2) as u64 };
        self.several(count, |draw| {
            let url = match draw.is_odd() {
                true => texts::filled(draw.random, "https://", ID_BYTES_MAX - ".invalid".len()) + ".invalid",
                false => {
                    draw.random.one_of(["https://a.invalid/1", "http://é.invalid:1?é", "temporal://system"]).into()
                }
            };
            let header = draw.rarely(|draw| (draw.short_text("İ"), draw.short_text("v"))).into_iter().collect();
            Callback { variant: Some(callback::Variant::Nexus(callback::Nexus { url, header })), links: Vec::new() }
        })
    }

    pub fn valid_versioning_override(&mut self) -> VersioningOverride {
        let version = Some(crate::versions::any(self.random));
        let chosen = match self.random.below(4) {
            0 => Override::AutoUpgrade(true),
            1 => Override::OneTime(OneTimeOverride { target_deployment_version: version }),
            _ => Override::Pinned(PinnedOverride { behavior: PinnedOverrideBehavior::Pinned as i32, version }),
        };
        VersioningOverride { r#override: Some(chosen), ..Default::default() }
    }

    #[expect(deprecated, reason = "clients still send the older fields")]
    pub fn versioning_override(&mut self) -> VersioningOverride {
        if self.percent(40) {
            return self.valid_versioning_override();
        }
        let r#override = match self.random.below(5) {
            0 => None,
            1 => Some(Override::Pinned(Default::default())),
            2 => Some(Override::OneTime(Default::default())),
            _ => Some(Override::AutoUpgrade(self.percent(80))),
        };
        VersioningOverride {
            r#override,
            behavior: self.maybe(30, Self::variant::<VersioningBehavior>).unwrap_or_default(),
            pinned_version: if self.is_wrong() { "d.é".into() } else { String::new() },
            deployment: None,
        }
    }

    /// Returns new options of a workflow, and the mask that names some of them.
    pub fn workflow_options(&mut self) -> (WorkflowExecutionOptions, FieldMask) {
        let options = WorkflowExecutionOptions {
            versioning_override: self.maybe(40, Self::versioning_override),
            priority: self.maybe(80, Self::priority),
            ..Default::default()
        };
        (options, FieldMask { paths: self.some_of(&WORKFLOW_PATHS, 40) })
    }

    /// Returns new options of an activity, and the mask that names some of them.
    pub fn activity_options(&mut self) -> (ActivityOptions, FieldMask) {
        let options = ActivityOptions {
            schedule_to_close_timeout: self.duration(50),
            schedule_to_start_timeout: self.duration(50),
            start_to_close_timeout: self.required(|draw| draw.duration_of([SECOND, 20 * SECOND])),
            heartbeat_timeout: self.duration(50),
            retry_policy: self.required(Self::retry_policy),
            task_queue: self.unchecked_queue(),
            priority: self.maybe(90, Self::priority),
            start_delay: self.duration(70),
        };
        let mut paths = self.some_of(&ACTIVITY_PATHS, 40);
        paths.extend(self.some_of(&RARER_ACTIVITY_PATHS, 10));
        if self.is_wrong() {
            paths.push(self.random.one_of(["", "priority.É", "retry_policyé", "É"]).into());
        }
        (options, FieldMask { paths })
    }

    fn some_of(&mut self, paths: &[&str], chance: u64) -> Vec<String> {
        paths.iter().filter(|_| self.percent(chance)).map(|path| (*path).to_owned()).collect()
    }
}
