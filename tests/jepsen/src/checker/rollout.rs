//! Checks that no workflow met a worker of the wrong version during a roll-out from version 1 to version 2.
//!
//! * A pinned workflow's tasks all go to the version that completed its first task.
//! * Any other workflow never returns to version 1, and its activities never reach version 2 before its own code does.
//! * Version 2 gets nothing before the ramp, about its share during the ramp, and everything once it is current.
//! * Version 1 is drained only after its pinned workflows were told to end, and is then deleted.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Event, History, Op, Run};
use crate::verdict::Checked;
use crate::worker::DONE;
use crate::workload::rollout::{SHARES, is_pinned, step_of};

const NAME: &str = "rollout";
const LAST_STEP: usize = SHARES.len() - 1;
/// Percentage points by which a ramp may exceed its share, because it draws workflows by a hash of their ids.
const SHARE_TOLERANCE: usize = 5;

pub fn check(history: &History) -> Checked {
    let mut checked = Checked::new(NAME);
    let mut pins = BTreeMap::new();
    for run in history.runs_of(NAME) {
        check_run(&mut checked, run);
        let first = run.events.iter().find(|event| event.kind == "WorkflowTaskCompleted");
        pins.extend(first.filter(|_| is_pinned(&run.key)).map(|first| (run.key.as_str(), worker(first))));
    }
    // Workers also see the attempts that leave no event.
    let tasks: Vec<&Op> = history.of(NAME).filter(|op| op.f == "task").collect();
    for task in tasks.iter().filter(|task| task.input["first"] == false) {
        checked.compared += 1;
        if let Some(pin) = pins.get(task.key.as_str()).filter(|pin| **pin != task.number("version")) {
            checked.violation(&task.key, format!("it is pinned to version {pin}: {}", task.line()));
        }
    }
    if history.runs_of(NAME).next().is_some() {
        check_shares(&mut checked, history, &tasks);
        check_drainage(&mut checked, history, &pins);
    }
    checked
}

/// Returns the version of the worker that an event names.
fn worker(event: &Event) -> i64 {
    event.text("worker").parse().unwrap_or_default()
}

fn check_run(checked: &mut Checked, run: &Run) {
    // The version that has completed the latest workflow task, and the lowest version that may start the next.
    let (mut completed, mut lowest) = (None, if step_of(&run.key) == Some(LAST_STEP) { 2 } else { 1 });
    let mut lowest_of_activities = BTreeMap::new();
    for event in &run.events {
        let allowed = match (event.kind.as_str(), completed.filter(|_| is_pinned(&run.key))) {
            ("WorkflowTaskStarted" | "ActivityTaskStarted", Some(pin)) => pin..=pin,
            ("WorkflowTaskStarted", None) => lowest..=2,
            ("ActivityTaskStarted", None) => {
                lowest_of_activities.get(&event.number("scheduled")).copied().unwrap_or(1)..=completed.unwrap_or(0)
            }
            (other, _) => {
                match other {
                    "WorkflowTaskCompleted" => completed = Some(worker(event)),
                    "ActivityTaskScheduled" => drop(lowest_of_activities.insert(event.id, lowest)),
                    "WorkflowExecutionSignaled" if event.facts["value"]["step"] == LAST_STEP => lowest = 2,
                    _ => {}
                }
                continue;
            }
        };
        checked.compared += 1;
        if !allowed.contains(&worker(event)) {
            let what = format!("event {} {} is on version {}, not {allowed:?}", event.id, event.kind, worker(event));
            checked.violation(&run.key, what);
        }
        lowest = lowest.max(worker(event));
    }
}

/// Counts the workflows that version 2 had met when the operator asked for the next share.
fn check_shares(checked: &mut Checked, history: &History, tasks: &[&Op]) {
    for (share, next) in SHARES.into_iter().zip(SHARES.into_iter().skip(1)) {
        let asked = history.of(NAME).find(|op| op.f == "route" && op.input["share"] == next);
        let early = tasks.iter().filter(|task| asked.is_none_or(|asked| task.complete < asked.invoke));
        let met: BTreeSet<_> = early.filter(|task| task.number("version") == 2).map(|task| &task.key).collect();
        let all = history.runs_of(NAME).count();
        if met.len() * 100 > if share == 0 { 0 } else { (share + SHARE_TOLERANCE) * all } {
            checked.violation(NAME, format!("at a share of {share} %, version 2 met {} of {all} workflows", met.len()));
        }
    }
}

fn check_drainage(checked: &mut Checked, history: &History, pins: &BTreeMap<&str, i64>) {
    if !history.of(NAME).any(|op| op.f == "delete" && op.ok()) {
        checked.violation(NAME, "version 1 was never deleted");
    }
    let Some(drained) = history.of(NAME).find(|op| op.f == "version" && op.output["drained"] == true) else { return };
    let told = history.of(NAME).filter(|op| op.f == DONE && op.invoke < drained.complete);
    let told: BTreeSet<&str> = told.map(|op| op.key.as_str()).collect();
    for (key, _) in pins.iter().filter(|(key, pin)| **pin == 1 && !told.contains(*key)) {
        checked.violation(key, format!("it was open when its version was drained: {}", drained.line()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history, run};

    const PINNED: &str = "rollout-0-0-pinned";
    const AUTO: &str = "rollout-0-1-auto";

    fn op(f: &str, key: &str, at: u64, input: Value, output: Value) -> Op {
        Op { key: key.into(), ..done(NAME, f, at, input, output) }
    }

    fn task(key: &str, at: u64, version: i64) -> Op {
        op("task", key, at, json!({ "version": version, "first": false }), Value::Null)
    }

    /// A roll-out whose ramp begins at 10, and whose version 1 is drained at 30.
    fn operator() -> Vec<Op> {
        let route = |share: &usize| op("route", NAME, 10, json!({ "share": share }), Value::Null);
        let mut ops: Vec<_> = SHARES[1..].iter().map(route).collect();
        ops.push(op(DONE, PINNED, 20, Value::Null, Value::Null));
        ops.push(op("version", NAME, 30, Value::Null, json!({ "drained": true })));
        ops.push(op("delete", NAME, 40, Value::Null, Value::Null));
        ops
    }

    /// Checks a workflow whose history is given in letters: `1` and `2` are workflow tasks of these versions, `a` and
    /// `b` are activities on version 1 and 2, and `s` is a signal at the last step.
    fn violations(key: &str, letters: &str, ops: Vec<Op>) -> usize {
        let mut events = Vec::new();
        for letter in letters.chars() {
            let worker = if "1a".contains(letter) { "1" } else { "2" };
            let facts = json!({ "worker": worker, "scheduled": events.len() + 1, "value": { "step": LAST_STEP } });
            let kinds: &[&str] = match letter {
                's' => &["WorkflowExecutionSignaled"],
                'a' | 'b' => &["ActivityTaskScheduled", "ActivityTaskStarted"],
                _ => &["WorkflowTaskStarted", "WorkflowTaskCompleted"],
            };
            events.extend(kinds.iter().map(|kind| (*kind, facts.clone())));
        }
        let run = Run { key: key.into(), ..run(NAME, "Completed", &events) };
        check(&history(ops, vec![run])).violations.len()
    }

    #[test]
    fn a_pinned_workflow_stays_on_its_version() {
        assert_eq!(violations(PINNED, "1as1a1", operator()), 0);
        assert_eq!(violations(PINNED, "1a2", operator()), 1, "a workflow task");
        assert_eq!(violations(PINNED, "1b1", operator()), 1, "an activity");
        assert_eq!(violations(PINNED, "1", [operator(), vec![task(PINNED, 15, 2)]].concat()), 1, "without an event");
    }

    #[test]
    fn any_other_workflow_only_moves_forward() {
        assert_eq!(violations(AUTO, "1a2bs2", operator()), 0);
        assert_eq!(violations(AUTO, "121", operator()), 1, "back to version 1");
        assert_eq!(violations(AUTO, "2a", operator()), 1, "an activity on version 1");
        assert_eq!(violations(AUTO, "1b", operator()), 1, "an activity before its workflow");
        assert_eq!(violations(AUTO, "1s1", operator()), 1, "version 2 is current");
        assert_eq!(violations("rollout-5-1-auto", "1", operator()), 1, "started when version 2 was current");
        assert_ne!(violations(AUTO, "2", [operator(), vec![task(AUTO, 5, 2)]].concat()), 0, "before the ramp");
    }

    #[test]
    fn version_1_is_drained_after_its_workflows_and_deleted() {
        let without = |f: &str| operator().into_iter().filter(|op| op.f != f).collect();
        assert_eq!(violations(PINNED, "1", without(DONE)), 1);
        assert_eq!(violations(PINNED, "1", without("delete")), 1);
    }
}
