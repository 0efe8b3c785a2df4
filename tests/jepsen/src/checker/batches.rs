//! Checks that a batch operation signals each target exactly once, and reports the right number of targets.

use std::collections::BTreeMap;

use crate::history::{History, Op};
use crate::verdict::Checked;

pub fn check(history: &History) -> Checked {
    let mut checked = Checked::new("batches");
    let mut results: BTreeMap<&str, &Op> = BTreeMap::new();
    for op in history.of("batches").filter(|op| op.f == "result" && op.ok()) {
        results.insert(&op.key, op);
    }
    let mut targets: BTreeMap<&str, i64> = BTreeMap::new();
    for run in history.runs_of("batches") {
        let job = run.key.rsplit_once('-').map_or("", |(job, _)| job);
        let signals = run.events.iter().filter(|event| event.kind == "WorkflowExecutionSignaled").count();
        let completed = results.get(job).is_some_and(|result| result.text("state") == "completed");
        // The targets exist even if the server has refused every batch operation.
        checked.compared += u64::from(completed);
        *targets.entry(job).or_default() += 1;
        match signals {
            0 if completed => checked.violation(&run.key, "the batch operation left it out"),
            0 | 1 => {}
            more => checked.violation(&run.key, format!("the batch operation signalled it {more} times")),
        }
    }
    for (job, result) in results {
        let found = targets.get(job).copied().unwrap_or_default();
        match result.text("state") {
            "completed" if result.number("failed") == 0 && result.number("done") == found => {}
            state => checked.violation(job, format!("it is {state} with {}, for {found} workflows", result.output)),
        }
    }
    checked
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history, run};

    /// Checks a batch operation with this state and reported count, whose targets received these numbers of signals.
    fn violations(state: &str, done_targets: usize, signals: &[usize]) -> usize {
        let output = json!({ "state": state, "done": done_targets, "failed": 0 });
        let mut result = done("batches", "result", 9, Value::Null, output);
        result.key = "batches-1-0".into();
        let runs = signals.iter().enumerate().map(|(target, &signals)| {
            let mut run = run("batches", "Terminated", &vec![("WorkflowExecutionSignaled", Value::Null); signals]);
            run.key = format!("batches-1-0-{target}");
            run
        });
        check(&history(vec![result], runs.collect())).violations.len()
    }

    #[test]
    fn targets_without_a_completed_operation_prove_nothing() {
        assert_eq!(check(&history(Vec::new(), vec![run("batches", "Terminated", &[])])).compared, 0);
    }

    #[test]
    fn each_target_gets_one_signal() {
        assert_eq!(violations("completed", 3, &[1, 1, 1]), 0);
        assert_eq!(violations("completed", 3, &[1, 0, 1]), 1, "left out");
        assert_eq!(violations("completed", 3, &[1, 2, 1]), 1, "twice");
        assert_eq!(violations("completed", 2, &[1, 1, 1]), 1, "a wrong number");
        assert_eq!(violations("running", 3, &[1, 1, 1]), 1, "no end");
    }
}
