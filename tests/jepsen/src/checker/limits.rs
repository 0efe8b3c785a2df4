//! Checks that no concurrency limit was exceeded, and that no place was held in the end. The times are the workers', which
//! wrong clocks of the nodes do not affect.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::history::{History, Nanos};
use crate::verdict::Checked;
use crate::workload::limits::{NAME, OF_ACTIVITIES, OF_WORKFLOWS, fairness_key};

pub fn check(history: &History) -> Checked {
    let mut checked = Checked::new(NAME);
    let named = |name: &'static str| history.of(NAME).filter(move |op| op.f == name);
    // A workflow holds its place from its first task at least until a worker first asks to close it.
    let mut workflows = BTreeMap::new();
    for op in named("task") {
        let (held, is_closing) = workflows.entry(op.key.as_str()).or_insert((op.invoke..op.invoke, false));
        if !*is_closing {
            (held.end, *is_closing) = (op.invoke, op.input["closes"] == true);
        }
    }
    within(&mut checked, workflows.into_iter().map(|(id, (held, _))| (id, held)).collect(), OF_WORKFLOWS);
    let attempts = named("activity")
        .filter(|op| op.ok())
        .map(|op| (op.key.as_str(), op.number("received").cast_unsigned()..op.invoke));
    within(&mut checked, attempts.collect(), OF_ACTIVITIES);
    if let Some(last) = named("unfinished").last().filter(|op| !op.ok() || op.number("tasks") > 0) {
        checked.violation(NAME, format!("in the end, places are held or awaited: {}", last.line()));
    }
    checked
}

fn within(checked: &mut Checked, mut all: Vec<(&str, Range<Nanos>)>, (total, per_key): (u32, u32)) {
    all.sort_by_key(|(_, held)| held.start);
    let mut together = Vec::new();
    for (id, held) in all {
        checked.compared += 1;
        together.push((id, held.clone()));
        together.retain(|(_, other)| other.contains(&held.start));
        let of_key = together.iter().filter(|(other, _)| fairness_key(other) == fairness_key(id)).count();
        if together.len() > total as usize || of_key > per_key as usize {
            checked.violation(id, format!("{together:?} exceed {total} in total or {per_key} per key"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history};
    use crate::history::Op;

    /// Each workflow is named twice: for its first task, and for its last.
    fn violations(tasks: &[&str], unfinished: u32) -> usize {
        let task = |(at, id): (usize, &&str)| Op {
            key: (*id).into(),
            ..done(NAME, "task", at as u64, json!({ "closes": tasks[..at].contains(id) }), Value::Null)
        };
        let last = done(NAME, "unfinished", 99, Value::Null, json!({ "tasks": unfinished }));
        check(&history(tasks.iter().enumerate().map(task).chain([last]).collect(), Vec::new())).violations.len()
    }

    #[test]
    fn overlaps_and_leaks_are_violations() {
        assert_eq!(violations(&["1-a", "2-b", "1-a", "3-a", "3-a", "2-b"], 0), 0);
        assert_eq!(violations(&["1-a", "2-a", "1-a", "2-a"], 0), 1);
        assert_eq!(violations(&["a", "b", "c", "d"].repeat(2), 0), 1);
        assert_eq!(violations(&["1-a", "1-a"], 1), 1);
    }
}
