//! Size and count limits for runs. Each proposal carries the limits, so that all replicas apply it with the same
//! values.

use crate::op;
use crate::time::{MINUTE, SECOND};

/// Defines [`Limits`] and its defaults. A proposal carries each limit in the `op::Limits` field of the same name.
macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $default:expr;)*) => {
        #[derive(Debug, Clone, PartialEq)]
        pub struct Limits {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl Default for Limits {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }

        impl Limits {
            /// Returns the limits that a proposal carries, or the defaults.
            pub fn from_proposal(sent: Option<&op::Limits>) -> Self {
                sent.map_or_else(Self::default, |sent| Self { $($name: sent.$name as $type,)* })
            }

            pub fn to_proposal(&self) -> op::Limits {
                op::Limits { $($name: self.$name as _,)* }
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
}
