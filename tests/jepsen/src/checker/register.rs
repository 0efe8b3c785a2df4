//! Checks that start, describe and terminate on one workflow id behave as a linearizable register: at most one run is
//! open, a repeated request returns the same run, a refused start reports the open run, and describe returns the newest
//! run.

use std::collections::{BTreeMap, BTreeSet};

use super::settled;
use super::wgl::{self, Answer, Model};
use crate::history::{History, Op, Outcome};
use crate::verdict::{Checked, Violation};

/// The newest run of a workflow id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Newest {
    run: String,
    /// Id of the request that started the run.
    request: String,
    open: bool,
}

struct Register;

impl Model for Register {
    type State = Newest;

    fn initial(&self) -> Newest {
        Newest::default()
    }

    fn step(&self, state: &Newest, op: &Op) -> Option<Newest> {
        match (op.f.as_str(), op.outcome) {
            ("start", Outcome::Fail) => (state.open && state.run == op.text("run")).then(|| state.clone()),
            ("start", _) => start(state, op),
            ("describe", Outcome::Ok) => {
                let same = state.run == op.text("run") && state.open == (op.output["open"] == true);
                same.then(|| state.clone())
            }
            ("describe", Outcome::Fail) => state.run.is_empty().then(|| state.clone()),
            ("terminate", Outcome::Ok | Outcome::Info) => {
                let its = op.text("run").is_empty() || op.text("run") == state.run;
                (state.open && its).then(|| Newest { open: false, ..state.clone() })
            }
            ("terminate", Outcome::Fail) => (!state.open).then(|| state.clone()),
            _ => None,
        }
    }
}

fn start(state: &Newest, op: &Op) -> Option<Newest> {
    let request = op.input["request"].as_str().unwrap_or_default();
    let run = match op.text("run") {
        // No client learned this run's id, so make up a unique name for it.
        "" => format!("started by {request}"),
        run => run.to_owned(),
    };
    // As in Temporal, a request id is compared with the newest run only. After another run has started, the same
    // request starts a new run.
    if state.request == request {
        return (state.run == run).then(|| state.clone());
    }
    (!state.open).then(|| Newest { run, request: request.into(), open: true })
}

pub fn check(history: &History) -> Checked {
    check_within(history, wgl::STEPS_MAX)
}

fn check_within(history: &History, steps_max: u64) -> Checked {
    let mut checked = Checked::new("register");
    let ops = settled::operations(history);
    let mut keys: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in &ops {
        keys.entry(&op.key).or_default().push(op);
    }
    for (key, ops) in keys {
        checked.compared += ops.len() as u64;
        match wgl::check(&Register, &ops, steps_max) {
            Answer::Linearizable => {}
            Answer::GaveUp => {
                checked.compared -= ops.len() as u64;
                checked.undecided.push(format!("the search gave up on the {} operations of {key}", ops.len()));
            }
            Answer::Not { example } => checked.violations.push(Violation {
                example,
                ..Violation::new("register", key, "start, describe and terminate have no order that explains them")
            }),
        }
    }
    for (request, runs) in settled::doubled(history) {
        checked.violation(request, format!("one terminate call ended {runs} runs"));
    }
    open_runs(history, &mut checked);
    checked
}

/// Checks that each workflow id has at most one open run at the end.
fn open_runs(history: &History, checked: &mut Checked) {
    let mut open: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for run in history.runs_of("register").filter(|run| run.status == "Running") {
        open.entry(&run.key).or_default().insert(&run.run_id);
    }
    for (key, runs) in open.into_iter().filter(|(_, runs)| runs.len() > 1) {
        checked.violation(key, format!("{} runs are open at once: {runs:?}", runs.len()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history, run};

    fn start(at: u64, request: &str, run: &str) -> Op {
        done("register", "start", at, json!({ "request": request }), json!({ "run": run }))
    }

    fn describe(at: u64, run: &str, open: bool) -> Op {
        done("register", "describe", at, Value::Null, json!({ "run": run, "open": open }))
    }

    fn terminate(at: u64) -> Op {
        done("register", "terminate", at, Value::Null, Value::Null)
    }

    fn with(outcome: Outcome, op: Op) -> Op {
        Op { outcome, ..op }
    }

    fn violations(ops: Vec<Op>) -> usize {
        check(&history(ops, Vec::new())).violations.len()
    }

    #[test]
    fn linearizable_histories_pass() {
        let found = with(Outcome::Fail, start(20, "b", "1"));
        let ops = vec![start(10, "a", "1"), found, describe(30, "1", true), terminate(40), describe(50, "1", false)];
        assert_eq!(violations(ops), 0);
        // A start with an unknown outcome whose run is seen later, and a retry of the same request.
        let unknown = with(Outcome::Info, Op { output: Value::Null, ..start(10, "a", "") });
        let mut started = run("register", "Running", &[("WorkflowExecutionStarted", json!({ "request": "a" }))]);
        started.run_id = "1".into();
        let ops = vec![unknown.clone(), start(20, "a", "1"), describe(30, "1", true)];
        assert_eq!(check(&history(ops, vec![started])).violations, []);
        // A start with an unknown outcome takes effect, another run replaces its run, and its retry then starts a new
        // run, as in Temporal.
        let again = vec![unknown.clone(), terminate(20), start(30, "b", "2"), terminate(40), start(50, "a", "3")];
        let mut first = run("register", "Terminated", &[("WorkflowExecutionStarted", json!({ "request": "a" }))]);
        first.run_id = "1".into();
        assert_eq!(check(&history(again, vec![first])).violations, []);
        // A start has an unknown outcome, another client sees its run, and its retry returns that run.
        let seen = vec![unknown.clone(), describe(15, "1", true), start(20, "a", "1")];
        assert_eq!(violations(seen), 0);
        // A start with an unknown outcome that never took effect.
        assert_eq!(violations(vec![unknown, with(Outcome::Fail, describe(30, "", false))]), 0);
    }

    #[test]
    fn a_search_that_gives_up_is_a_harness_failure_although_another_key_is_decided() {
        let other = Op { key: "other".into(), ..start(40, "b", "2") };
        let stale = history(vec![start(10, "a", "1"), terminate(20), describe(30, "1", true), other], Vec::new());
        assert_eq!(check(&stale).violations.len(), 1);
        let checked = check_within(&stale, 2);
        assert_eq!((checked.compared, checked.violations.len()), (1, 0));
        let reasons = crate::checker::unproven(&[checked], &["register"]);
        assert_eq!(reasons, ["the checker `register` is undecided: the search gave up on the 3 operations of k"]);
    }

    #[test]
    fn two_open_runs_stale_reads_and_doubled_requests_are_found() {
        assert_eq!(violations(vec![start(10, "a", "1"), start(20, "b", "2")]), 1, "two open runs");
        assert_eq!(violations(vec![start(10, "a", "1"), start(20, "a", "2")]), 1, "one request, two runs");
        assert_eq!(violations(vec![start(10, "a", "1"), terminate(20), describe(30, "1", true)]), 1, "a stale read");
        let missing = with(Outcome::Fail, Op { output: Value::Null, ..describe(20, "", false) });
        assert_eq!(violations(vec![start(10, "a", "1"), missing]), 1, "an acknowledged start is not there");
        let open = |id: &str| crate::history::Run {
            run_id: id.into(),
            ..run("register", "Running", &[("WorkflowExecutionStarted", json!({ "request": id }))])
        };
        assert_eq!(check(&history(Vec::new(), vec![open("1"), open("2")])).violations.len(), 1);
    }
}
