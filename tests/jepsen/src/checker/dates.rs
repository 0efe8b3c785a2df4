//! Checks that event times follow real time, even when single nodes have wrong clocks. An acknowledged signal's time
//! must lie between its sending and its acknowledgement, and no event's time may be later than the moment it was read.

use std::collections::BTreeMap;

use crate::history::{Event, History, Nanos, Run, Sleep};
use crate::verdict::Checked;

/// How far an event's time may be ahead of real time, in ns. A shard follows clock jumps of up to a second.
const AHEAD: i64 = 2_000_000_000;
/// How far an event's time may be behind real time, in ns. Under a leader whose clock is behind, a shard's time runs a
/// little slow until the nodes have compared clocks.
const BEHIND: i64 = 5_000_000_000;

/// How long a cluster may keep its old time after all its machines wake from sleep. Nodes follow a clock jump only once
/// it has persisted.
const WAKING: Nanos = 10_000_000_000;

/// By workflow id and signal number: the times of the signal's first attempt and of its acknowledgement.
type Sent<'a> = BTreeMap<(&'a str, i64), (Nanos, Nanos)>;

pub fn check(history: &History) -> Checked {
    let mut checked = Checked::new("dates");
    let moment = |name: &str| history.finals.get(name).and_then(serde_json::Value::as_i64);
    let (Some(epoch), Some(read)) = (moment("epoch"), moment("read")) else { return checked };
    let sent = acknowledged(history);
    let sleeps = sleeps(history);
    for run in &history.runs {
        for event in &run.events {
            checked.compared += 1;
            let (earliest, latest) = window(run, event, &sent).map_or((0, read), |(from, to)| {
                (epoch.saturating_add_unsigned(before_waking(from, &sleeps)), epoch.saturating_add_unsigned(to))
            });
            let seconds = |nanos: i64| nanos as f64 / 1e9;
            let (ahead, behind) = (event.time - latest, earliest - event.time);
            if ahead > AHEAD {
                let what = format!("event {} ({}) is dated {:.1} s too late", event.id, event.kind, seconds(ahead));
                checked.violation(&run.key, what);
            }
            if behind > BEHIND {
                let what = format!("event {} ({}) is dated {:.1} s too early", event.id, event.kind, seconds(behind));
                checked.violation(&run.key, what);
            }
        }
    }
    checked
}

fn sleeps(history: &History) -> Vec<Sleep> {
    let sleeps = history.finals.get("sleeps").cloned().unwrap_or_default();
    serde_json::from_value(sleeps).unwrap_or_default()
}

/// Returns the earliest time that the cluster may assign to a request received at `moment`.
fn before_waking(moment: Nanos, sleeps: &[Sleep]) -> Nanos {
    let waking = sleeps.iter().find(|sleep| (sleep.woke..sleep.woke + WAKING).contains(&moment));
    waking.map_or(moment, |sleep| moment - sleep.nanos)
}

fn acknowledged(history: &History) -> Sent<'_> {
    let mut first: BTreeMap<(&str, i64), Nanos> = BTreeMap::new();
    let mut sent = Sent::new();
    for op in history.of("signals").filter(|op| op.f == "number") {
        let key = (op.key.as_str(), op.number("n"));
        let first = *first.entry(key).or_insert(op.invoke);
        if op.ok() {
            sent.entry(key).or_insert((first, op.complete));
        }
    }
    sent
}

fn window(run: &Run, event: &Event, sent: &Sent) -> Option<(Nanos, Nanos)> {
    let is_number = event.kind == "WorkflowExecutionSignaled" && event.text("name") == "number";
    let number = is_number.then(|| event.facts["value"]["n"].as_i64())??;
    sent.get(&(run.key.as_str(), number)).copied()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history, run};

    const SECOND: i64 = 1_000_000_000;

    /// Returns the violations for a signal with event time `time` (in seconds) that was sent and acknowledged within
    /// second 1000, and read at second 1060.
    fn told(time: i64) -> Vec<String> {
        let op = done("signals", "number", 0, json!({ "n": 1 }), Value::Null);
        let mut run = run(
            "signals",
            "Running",
            &[
                ("WorkflowExecutionStarted", Value::Null),
                ("WorkflowExecutionSignaled", json!({ "name": "number", "value": { "n": 1 } })),
            ],
        );
        run.events[1].time = time * SECOND;
        let mut history = history(vec![op], vec![run]);
        history.finals.insert("epoch".into(), json!(1000 * SECOND));
        history.finals.insert("read".into(), json!(1060 * SECOND));
        let checked = check(&history);
        assert_eq!(checked.compared, 2);
        checked.violations.into_iter().map(|violation| violation.what).collect()
    }

    #[test]
    fn event_times_within_the_tolerance_pass() {
        assert_eq!((told(1000), told(1002), told(995)), (vec![], vec![], vec![]));
    }

    #[test]
    fn dates_from_a_clock_that_is_ahead_or_behind_are_found() {
        assert!(told(1003)[0].ends_with("too late"));
        assert!(told(994)[0].ends_with("too early"));
        assert!(told(4600)[0].contains("3600.0 s too late"));
    }

    #[test]
    fn event_times_may_lag_for_seconds_after_a_sleep() {
        let hour = 3_600_000_000_000;
        let sleeps = [Sleep { woke: 2 * hour, nanos: hour }];
        assert_eq!(before_waking(2 * hour + 1, &sleeps), hour + 1);
        assert_eq!(before_waking(2 * hour - 1, &sleeps), 2 * hour - 1);
        assert_eq!(before_waking(2 * hour + WAKING, &sleeps), 2 * hour + WAKING);
    }

    #[test]
    fn other_events_must_be_dated_before_the_final_read() {
        let mut history = history(Vec::new(), vec![run("timers", "Running", &[("TimerFired", Value::Null)])]);
        history.finals.insert("epoch".into(), json!(0));
        history.finals.insert("read".into(), json!(0));
        assert_eq!(check(&history).violations.len(), 0);
        history.runs[0].events[0].time = 3 * SECOND;
        assert_eq!(check(&history).violations.len(), 1);
    }
}
