//! Limits and defaults for runs. A proposal carries those of its leader's configuration file, and stored settings override
//! them (`settings`), so all replicas apply it with the same values.

use std::collections::BTreeMap;

use crate::op;
use crate::retry_policy::Defaults;
use crate::time::{MINUTE, SECOND};

/// A limit's value as it is stored under its name.
trait Stored: Copy {
    fn store(self) -> i64;
    fn load(stored: i64) -> Self;
}

macro_rules! stored_integers {
    ($($type:ty)*) => {$(
        impl Stored for $type {
            fn store(self) -> i64 {
                self.try_into().unwrap_or(i64::MAX)
            }

            fn load(stored: i64) -> Self {
                stored.max(0).try_into().unwrap_or(Self::MAX)
            }
        }
    )*};
}

stored_integers!(i32 i64 u64 usize);

impl Stored for bool {
    fn store(self) -> i64 {
        self.into()
    }

    fn load(stored: i64) -> Self {
        stored != 0
    }
}

impl Stored for f64 {
    fn store(self) -> i64 {
        self.to_bits().cast_signed()
    }

    fn load(stored: i64) -> Self {
        Self::from_bits(stored.cast_unsigned())
    }
}

/// Defines [`Limits`] and its defaults. A proposal carries each limit before the `--` in the `op::Limits` field of the same
/// name, and the others by name. The names are part of the data format.
macro_rules! limits {
    (
        $($(#[$doc:meta])* $name:ident: $type:ty = $default:expr;)*
        --
        $($(#[$named_doc:meta])* $named:ident: $named_type:ty = $named_default:expr;)*
    ) => {
        #[derive(Debug, Clone, PartialEq)]
        pub struct Limits {
            $($(#[$doc])* pub $name: $type,)*
            $($(#[$named_doc])* pub $named: $named_type,)*
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $default,)* $($named: $named_default,)* }
            }
        }

        impl Limits {
            /// Returns the limits that a node sees in a proposal if it knows none by name.
            pub(crate) fn from_fields(sent: Option<&op::Limits>) -> Self {
                sent.map_or_else(Self::default, |sent| Self { $($name: sent.$name as $type,)* ..Self::default() })
            }

            pub fn to_proposal(&self) -> op::Limits {
                let differs = |name: &&str| self.get(name) != Self::default().get(name);
                let by_name = self.by_name([$(stringify!($named)),*].into_iter().filter(differs));
                op::Limits { $($name: self.$name as _,)* by_name }
            }

            pub fn get(&self, name: &str) -> Option<i64> {
                match name {
                    $(stringify!($name) => Some(self.$name.store()),)*
                    $(stringify!($named) => Some(self.$named.store()),)*
                    _ => None,
                }
            }

            /// Returns these limits with some of them replaced.
            pub fn with(mut self, by_name: &BTreeMap<String, i64>) -> Self {
                for (name, value) in by_name {
                    match name.as_str() {
                        $(stringify!($name) => self.$name = Stored::load(*value),)*
                        $(stringify!($named) => self.$named = Stored::load(*value),)*
                        _ => {}
                    }
                }
                self
            }
        }
    };
}

limits! {
    /// Maximum bytes of one payload field: input, result, details or failure.
    blob_bytes: usize = 2 << 20;
    memo_bytes: usize = 2 << 20;
    pending_activities: i32 = 2000;
    pending_children: i32 = 2000;
    pending_signals: i32 = 2000;
    pending_cancels: i32 = 2000;
    pending_nexus_operations: i32 = 30;
    callbacks: i32 = 1000;
    buffered_events: i32 = 100;
    buffered_bytes: i64 = 2 << 20;
    signals: i64 = 10_000;
    history_events: i64 = 50 * 1024;
    history_bytes: i64 = 50 << 20;
    suggest_continue_events: i64 = 4096;
    suggest_continue_bytes: i64 = 4 << 20;
    /// Minimum time between the starts of two runs of a chain, in ns.
    run_gap_min: i64 = SECOND;
    eager_activities: bool = true;
    updates_in_flight: i64 = 10;
    updates_total: i64 = 2000;
    cross_namespace_commands: bool = true;
    /// Maximum time that heartbeats can keep a workflow task alive, in ns.
    workflow_task_heartbeat: i64 = 30 * MINUTE;
    /// The budget of one entry: see [`crate::budget`].
    entry_steps: u64 = 600_000;
    entry_bytes: u64 = 56 << 20;
    --
    workflow_id_bytes: usize = 1000;
    search_attributes: usize = 100;
    search_attribute_value_bytes: usize = 2048;
    search_attributes_total_bytes: usize = 40 << 10;
    /// For starts that name none, in ns.
    workflow_task_timeout: i64 = 10 * SECOND;
    activity_retry_initial_interval: i64 = Defaults::TEMPORAL.initial_interval;
    activity_retry_backoff_coefficient: f64 = Defaults::TEMPORAL.backoff_coefficient;
    activity_retry_maximum_interval_factor: f64 = Defaults::TEMPORAL.maximum_interval_factor;
    activity_retry_maximum_attempts: i32 = Defaults::TEMPORAL.maximum_attempts;
    workflow_retry_initial_interval: i64 = Defaults::TEMPORAL.initial_interval;
    workflow_retry_backoff_coefficient: f64 = Defaults::TEMPORAL.backoff_coefficient;
    workflow_retry_maximum_interval_factor: f64 = Defaults::TEMPORAL.maximum_interval_factor;
    workflow_retry_maximum_attempts: i32 = Defaults::TEMPORAL.maximum_attempts;
}

/// The most to which `workflow_id_bytes` can be raised. Ids are parts of keys, tokens and URLs.
pub const WORKFLOW_ID_BYTES_MAX: usize = 4000;

impl Limits {
    /// Returns the limits that a proposal carries, or the defaults.
    pub fn from_proposal(sent: Option<&op::Limits>) -> Self {
        sent.iter().fold(Self::from_fields(sent), |limits, sent| limits.with(&sent.by_name))
    }

    /// Returns the values of those names that are limits.
    pub fn by_name<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> BTreeMap<String, i64> {
        names.into_iter().filter_map(|name| Some((name.into(), self.get(name)?))).collect()
    }

    pub fn activity_retries(&self) -> Defaults {
        Defaults {
            initial_interval: self.activity_retry_initial_interval,
            backoff_coefficient: self.activity_retry_backoff_coefficient,
            maximum_interval_factor: self.activity_retry_maximum_interval_factor,
            maximum_attempts: self.activity_retry_maximum_attempts,
        }
    }

    pub fn workflow_retries(&self) -> Defaults {
        Defaults {
            initial_interval: self.workflow_retry_initial_interval,
            backoff_coefficient: self.workflow_retry_backoff_coefficient,
            maximum_interval_factor: self.workflow_retry_maximum_interval_factor,
            maximum_attempts: self.workflow_retry_maximum_attempts,
        }
    }
}
