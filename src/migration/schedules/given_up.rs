//! The schedules that `finish --leave-refused` moves with a loss.
//!
//! No server describes waiting actions, and a paused schedule drops them. So only `finish` can see that some do not move,
//! and it records those schedules in the data of the target's namespace, for `verify`.

use std::collections::BTreeSet;

use super::{describe, ids, report_buffer};
use crate::report::{Problem, Report};
use crate::{owner, Migration, Server};

/// The key's value is a JSON array of schedule ids.
pub const KEY: &str = "everstep-given-up-schedules";

pub fn problem(id: &str) -> Problem {
    Problem::new("schedule", id, "`finish --leave-refused` has given up its waiting actions or other state")
}

/// Returns the schedules that are recorded at the target.
pub async fn recorded(target: &Server) -> anyhow::Result<BTreeSet<String>> {
    owner::names_in_data(target, KEY).await
}

/// Returns the schedules that a report names.
pub fn named_in(report: &Report) -> BTreeSet<String> {
    report.problems.iter().filter(|problem| problem.kind == "schedule").map(|problem| problem.id.clone()).collect()
}

pub fn value(ids: &BTreeSet<String>) -> String {
    serde_json::Value::from_iter(ids.iter().cloned()).to_string()
}

/// Reports the schedules of a sealed Everstep source whose waiting actions would not move. This must precede their pause,
/// which drops backfilled actions without a trace.
pub async fn before_pause(migration: &Migration) -> anyhow::Result<Report> {
    let (source, mut report) = (&migration.source, Report::default());
    let earlier = recorded(&migration.target).await?;
    for id in ids(source).await? {
        match describe(source, &id).await? {
            // An interrupted `finish` has given it up and paused it.
            Some(schedule) if schedule.pause.is_some() && earlier.contains(&id) => report.problem(problem(&id)),
            Some(schedule) if schedule.info().buffer_size > 0 => {
                report_buffer(source, &id, &schedule, &mut report).await?
            }
            _ => {}
        }
    }
    Ok(report)
}

/// Adds the problems of the schedules that a report does not name yet.
pub fn add_to(report: &mut Report, problems: impl IntoIterator<Item = Problem>) {
    let named = named_in(report);
    problems.into_iter().filter(|problem| !named.contains(&problem.id)).for_each(|problem| report.problem(problem));
}
