//! A schedule acts once at each of its times, never early, at no other time, and late only during a fault. It may miss a
//! time only if it could not act within the catch-up window.

use std::collections::BTreeMap;

use chrono::DateTime;

use super::Outages;
use super::timers::{LATE, calm_between};
use crate::history::{History, Op, Run};
use crate::verdict::Checked;

const SECOND: i64 = 1_000_000_000;
/// Tolerated difference between a shard's time and real time while a node's clock is wrong.
const CLOCKS: i64 = 5 * SECOND;

pub fn check(history: &History, outages: &Outages) -> Checked {
    let mut checked = Checked::new("schedules");
    let epoch = history.finals.get("epoch").and_then(serde_json::Value::as_i64).unwrap_or_default();
    let mut runs: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    for run in history.runs_of("schedules") {
        runs.entry(&run.key).or_default().push(run);
    }
    let mut calls: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in history.of("schedules") {
        calls.entry(&op.key).or_default().push(op);
    }
    for (key, calls) in calls {
        one_schedule(&mut checked, key, epoch, &calls, &mut runs, outages);
    }
    for workflow in runs.keys() {
        checked.violation(workflow, "a schedule started it at a time that it does not have");
    }
    checked
}

/// Checks one schedule, and removes the runs that it started from `runs`.
fn one_schedule(
    checked: &mut Checked,
    key: &str,
    epoch: i64,
    calls: &[&Op],
    runs: &mut BTreeMap<&str, Vec<&Run>>,
    outages: &Outages,
) {
    let creates: Vec<_> = calls.iter().filter(|op| op.f == "create").collect();
    let Some(first) = creates.first() else { return };
    let created = creates.iter().find(|op| op.ok()).map(|op| epoch + op.complete as i64);
    let (every, end) = (first.number("every") * SECOND, first.number("end") * SECOND);
    let earliest = (epoch + first.invoke as i64 - CLOCKS).div_euclid(every) + 1;
    let mut actions = 0;
    for time in (earliest..=end / every).map(|number| number * every) {
        checked.compared += 1;
        let name = DateTime::from_timestamp_nanos(time).format("%Y-%m-%dT%H:%M:%SZ");
        let workflow = format!("{key}-{name}");
        let found = runs.remove(workflow.as_str()).unwrap_or_default();
        actions += found.len() as i64;
        let must = created.is_some_and(|created| time > created + CLOCKS);
        match found[..] {
            [] if must && !excused(first, time, outages) => checked.violation(&workflow, "it was never started"),
            [] => {}
            [run] => on_time(checked, run, first, time, outages),
            [..] => checked.violation(&workflow, format!("it was started {} times", found.len())),
        }
    }
    let last = calls.iter().rfind(|op| op.f == "describe" && op.ok());
    if let Some(last) = last.filter(|last| last.number("left") == 0 && last.number("actions") != actions) {
        checked.violation(key, format!("it counts {} actions, and there are {actions}", last.number("actions")));
    }
}

/// Whether a fault kept the schedule from acting within its catch-up window.
fn excused(create: &Op, time: i64, outages: &Outages) -> bool {
    let window = create.number("window") * SECOND;
    window > 0 && calm_between(time, time + window, outages) < window
}

fn on_time(checked: &mut Checked, run: &Run, create: &Op, time: i64, outages: &Outages) {
    let Some(started) = run.events.first().map(|event| event.time) else { return };
    let early = time - started;
    if early > CLOCKS || (early > 0 && calm_between(started, time, outages) > 0) {
        checked.violation(&run.key, format!("it was started {:.3} s early", early as f64 / 1e9));
    }
    // Buffered actions wait for those before them.
    let late = calm_between(time, started, outages);
    if late > LATE && create.text("overlap").ends_with("ALLOW_ALL") {
        checked.violation(&run.key, format!("it was started {:.1} s late with nothing broken", late as f64 / 1e9));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history, run};

    /// Returns the violations for a schedule created at 0 s that must act at 10, 20 and 30 s. `starts` has the nominal
    /// and the actual second of each run.
    fn told(window: i64, starts: &[(i64, i64)], outages: &Outages) -> Vec<String> {
        let input = json!({ "every": 10, "end": 30, "window": window, "overlap": "ALLOW_ALL" });
        let describe = done("schedules", "describe", 40, Value::Null, json!({ "actions": starts.len(), "left": 0 }));
        let runs = starts.iter().map(|(time, started)| {
            let mut run = run("schedules", "Completed", &[("WorkflowExecutionStarted", Value::Null)]);
            run.key = format!("k-1970-01-01T00:00:{time:02}Z");
            run.events[0].time = started * SECOND;
            run
        });
        let history = history(vec![done("schedules", "create", 0, input, Value::Null), describe], runs.collect());
        check(&history, outages).violations.into_iter().map(|violation| violation.what).collect()
    }

    #[test]
    fn timely_actions_and_delays_during_faults_pass() {
        let nothing: [&str; 0] = [];
        assert_eq!(told(0, &[(10, 10), (20, 21), (30, 30)], &vec![]), nothing);
        let fault = vec![(9 * SECOND, 40 * SECOND)];
        assert_eq!(told(0, &[(10, 41), (20, 41), (30, 41)], &fault), nothing, "late because of a fault");
        assert_eq!(told(10, &[(30, 41)], &fault), nothing, "missed because of a fault");
    }

    #[test]
    fn missing_doubled_early_late_and_unexpected_actions_are_found() {
        let fault = vec![(9 * SECOND, 40 * SECOND)];
        assert_eq!(told(0, &[(10, 41), (30, 41)], &fault), ["it was never started"]);
        assert_eq!(told(10, &[(10, 10), (20, 20)], &vec![]), ["it was never started"]);
        assert_eq!(told(0, &[(10, 10), (10, 11), (20, 20), (30, 30)], &vec![]), ["it was started 2 times"]);
        assert_eq!(told(0, &[(10, 9), (20, 20), (30, 30)], &vec![]), ["it was started 1.000 s early"]);
        assert_eq!(
            told(0, &[(10, 19), (20, 20), (30, 30)], &vec![]),
            ["it was started 9.0 s late with nothing broken"]
        );
        let strange = told(0, &[(10, 10), (15, 15), (20, 20), (30, 30)], &vec![]);
        assert_eq!(strange[1], "a schedule started it at a time that it does not have");
    }
}
