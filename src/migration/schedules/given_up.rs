//! The schedules that `finish --leave-refused` moves with a loss.
//!
//! No server describes waiting actions, and a paused schedule drops them. So only `finish` can see that some do not move,
//! and it records those schedules in the data of the target's namespace, for `verify`.

use std::collections::BTreeSet;

use crate::report::{Problem, Report};
use crate::{Server, owner};

/// The key's value is a JSON array of schedule ids.
pub const KEY: &str = "everstep-given-up-schedules";

pub fn problem(id: &str) -> Problem {
    Problem::new("schedule", id, "`finish --leave-refused` has given up its waiting actions or other state")
}

/// Returns the schedules that are recorded at the target.
pub async fn recorded(target: &Server) -> anyhow::Result<BTreeSet<String>> {
    owner::names_in(target, KEY, owner::data(target, KEY).await?.as_deref().unwrap_or("[]"))
}

/// Returns the schedules that a report names.
pub fn named_in(report: &Report) -> BTreeSet<String> {
    report.problems.iter().filter(|problem| problem.kind == "schedule").map(|problem| problem.id.clone()).collect()
}

pub fn value(ids: &BTreeSet<String>) -> String {
    serde_json::Value::from_iter(ids.iter().cloned()).to_string()
}
