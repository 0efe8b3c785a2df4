//! Checks that a worker loses its activity only after it has fallen silent, that the activity has one result, and that each end
//! starts one workflow of the hook.

use std::collections::BTreeSet;

use crate::history::History;
use crate::verdict::Checked;
use crate::workload::troubles::NAME;

pub fn check(history: &History) -> Checked {
    let mut checked = Checked::new(NAME);
    for key in BTreeSet::from_iter(history.of(NAME).filter(|op| op.f == "schedule").map(|op| op.key.as_str())) {
        let of = |f: &'static str| history.of(NAME).filter(move |op| op.key == key && op.f == f);
        checked.compared += 1;
        let last_report = of("report").map(|op| op.invoke).max().unwrap_or_default();
        match of("take").find(|op| op.number("attempt") > 1) {
            Some(taken) if taken.complete < last_report => checked.violation(key, "a live worker has lost it"),
            Some(_) if of("result").filter(|op| op.ok()).count() != 1 => {
                checked.violation(key, "it has not one result")
            }
            Some(_) => {}
            None => checked.violation(key, "a dead worker keeps it"),
        }
    }
    for ended in history.runs_of(NAME).filter(|run| run.status == "Terminated") {
        checked.compared += 1;
        let notices = history.runs_of(NAME).filter(|run| run.key.contains(&ended.run_id)).count();
        if notices != 1 {
            checked.violation(&ended.key, format!("its end has started {notices} workflows"));
        }
    }
    checked
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history, run};
    use crate::history::Run;

    /// The last report is at the time 5.
    fn violations(taken: Option<u64>, results: usize, notices: usize) -> usize {
        let op = |f, at| done(NAME, f, at, Value::Null, json!({ "attempt": 2 }));
        let mut ops = vec![op("schedule", 1), op("report", 5)];
        ops.extend(taken.map(|at| op("take", at)).into_iter().chain(vec![op("result", 9); results]));
        let mut runs = vec![Run { key: "hook/r".into(), ..run(NAME, "Running", &[]) }; notices];
        runs.push(run(NAME, "Terminated", &[]));
        check(&history(ops, runs)).violations.len()
    }

    #[test]
    fn each_kind_of_violation_is_found() {
        assert_eq!(violations(Some(8), 1, 1), 0);
        for (taken, results, notices) in
            [(Some(2), 1, 1), (None, 1, 1), (Some(8), 2, 1), (Some(8), 1, 0), (Some(8), 1, 2)]
        {
            assert_eq!(violations(taken, results, notices), 1, "{taken:?} {results} {notices}");
        }
    }
}
