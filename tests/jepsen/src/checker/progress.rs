//! Checks that work goes on *during* a long fault that leaves a healthy, connected majority: once the nodes have had time
//! to notice it, signals are acknowledged, and each workload with short runs completes one.

use std::collections::BTreeMap;

use crate::history::{History, Nanos};
use crate::nemesis::{Fault, Kind};
use crate::verdict::Checked;

const GRACE: Nanos = 15_000_000_000;
/// Workloads whose runs take seconds, and begin all the time.
const SHORT_RUNS: [&str; 5] = ["steps", "timers", "children", "sdk", "sdk-go"];

pub fn check(faults: &[Fault], history: &History) -> Checked {
    let mut checked = Checked::new("progress");
    let epoch = history.finals.get("epoch").and_then(serde_json::Value::as_i64).unwrap_or_default();
    let mut successes: BTreeMap<&str, Vec<Nanos>> = BTreeMap::new();
    for run in history.runs.iter().filter(|run| SHORT_RUNS.contains(&run.workload.as_str())) {
        let end = run.events.last().filter(|_| run.status == "Completed");
        successes.entry(&run.workload).or_default().extend(end.map(|end| end.time.abs_diff(epoch)));
    }
    for op in history.of("signals").filter(|op| op.f == "number") {
        successes.entry("signals").or_default().extend(op.ok().then_some(op.complete));
    }
    for fault in faults.iter().filter(|fault| matches!(fault.kind, Kind::OneLink | Kind::DiskHang) && !fault.combined) {
        for (workload, times) in &successes {
            checked.compared += 1;
            if !times.iter().any(|time| (fault.begin + GRACE..fault.end).contains(time)) {
                checked.violation(&fault.what, format!("the workload {workload} made no progress"));
            }
        }
    }
    checked
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::checker::testing::{history, run};

    #[test]
    fn a_run_that_completes_only_before_or_after_the_fault_is_found() {
        let (what, nodes, led, end) = (String::new(), vec![1], Vec::new(), 2 * GRACE);
        let fault = [Fault { kind: Kind::OneLink, what, nodes, led, begin: 0, end, whole: end, combined: false }];
        let violations = |seconds| {
            let run = run("children", "Completed", &vec![("", Value::Null); seconds]);
            check(&fault, &history(Vec::new(), vec![run])).violations.len()
        };
        assert_eq!([5, 20, 40].map(violations), [1, 0, 1]);
    }
}
