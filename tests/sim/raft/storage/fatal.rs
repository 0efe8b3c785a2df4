//! Replaces the server's `storage::fatal`: no simulated fault may make a node stop itself.

use crate::record;

/// Records a violation, and panics to end the task.
pub fn stop(what: &str, why: impl std::fmt::Display) -> ! {
    record::violated("no_fault", format!("{what}: {why}"));
    panic!("{what}: {why}")
}
