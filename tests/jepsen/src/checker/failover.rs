//! Checks how long clients wait when a leader goes away (`--failover-limits`). After kill -9, the node's shards must
//! soon acknowledge writes again. A node that gets SIGTERM hands its shards over first, so no signal may fail or wait
//! for an election.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{History, Nanos, Op};
use crate::nemesis::Kind;
use crate::report::Struck;
use crate::verdict::Checked;

pub const NAME: &str = "failover";
/// Limit of the time from a kill until every shard that the node led has acknowledged a write.
pub const KILL_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Limit of that time's median over all kills.
const KILL_PAUSE_MEDIAN_MAX: Duration = Duration::from_secs(1);
/// Limit of the time from a signal's first attempt to its acknowledgement, while a node stops and starts again.
const RESTART_CALL_MAX: Duration = Duration::from_millis(300);
/// How long after a restart signals are still watched, because the node then gets its shards back.
const HAND_BACK: Nanos = 3_000_000_000;

pub fn check(faults: &[Struck], history: &History) -> Checked {
    let mut checked = Checked::new(NAME);
    let of = |kind| faults.iter().filter(move |struck| struck.fault.kind == kind && !struck.fault.led.is_empty());
    check_kills(&mut checked, of(Kind::Kill));
    let signals = signals(history);
    for Struck { fault, .. } in of(Kind::Restart) {
        for (sent, last) in
            signals.iter().filter(|(sent, last)| *sent < fault.whole + HAND_BACK && last.complete > fault.begin)
        {
            // An SDK stays with the node that it has moved to. These clients return at once, and wait for the start.
            if last.ok() && last.complete > fault.end && fault.nodes.contains(&last.node) {
                continue;
            }
            checked.compared += 1;
            let took = Duration::from_nanos(last.complete - sent);
            if !last.ok() || took > RESTART_CALL_MAX {
                checked.violation(&fault.what, format!("a signal ended after {took:.2?} with: {}", last.line()));
            }
        }
    }
    checked
}

fn check_kills<'a>(checked: &mut Checked, kills: impl Iterator<Item = &'a Struck>) {
    let mut pauses = Vec::new();
    for Struck { fault, next_write_ms, .. } in kills {
        checked.compared += 1;
        let seconds = |shard| next_write_ms.get(shard).map_or(f64::INFINITY, |millis| millis / 1e3);
        let pause = fault.led.iter().map(seconds).fold(0.0, f64::max);
        if pause > KILL_PAUSE_MAX.as_secs_f64() {
            checked.violation(&fault.what, format!("a shard paused for {pause:.2} s, more than {KILL_PAUSE_MAX:?}"));
        }
        pauses.push(pause);
    }
    pauses.sort_by(f64::total_cmp);
    if let Some(median) = pauses.get(pauses.len() / 2).filter(|median| **median > KILL_PAUSE_MEDIAN_MAX.as_secs_f64()) {
        checked.violation("kills", format!("the median pause is {median:.2} s, more than {KILL_PAUSE_MEDIAN_MAX:?}"));
    }
}

/// Returns, for each numbered signal, when it was first sent and its last attempt.
fn signals(history: &History) -> Vec<(Nanos, &Op)> {
    let mut signals = BTreeMap::new();
    for op in history.of("signals").filter(|op| op.f == "number") {
        signals.entry((&op.key, op.number("n"))).or_insert((op.invoke, op)).1 = op;
    }
    signals.into_values().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::{done, history};
    use crate::history::Outcome;
    use crate::nemesis::Fault;

    const MILLI: Nanos = 1_000_000;

    /// A fault of the leader of shards 1 and 2, in the run's first second.
    fn struck(kind: Kind, next_write_ms: &[f64]) -> Struck {
        let (what, end) = (String::new(), 1000 * MILLI);
        let fault = Fault { kind, what, nodes: vec![1], led: vec![1, 2], begin: 0, end, whole: end, combined: false };
        Struck { fault, operations: Default::default(), next_write_ms: (1..).zip(next_write_ms.to_vec()).collect() }
    }

    #[test]
    fn slow_and_missing_failovers_after_kills_are_found() {
        let violations = |third: &[f64]| {
            let kills = [&[500.0, 600.0], &[500.0, 1900.0], third].map(|millis| struck(Kind::Kill, millis));
            check(&kills, &History::default()).violations.len()
        };
        assert_eq!(violations(&[500.0, 900.0]), 0);
        assert_eq!(violations(&[500.0, 1100.0]), 1, "the median");
        assert_eq!(violations(&[500.0, 2100.0]), 2, "the median and the worst");
        assert_eq!(violations(&[500.0]), 2, "shard 2 is never written again");
    }

    #[test]
    fn slow_and_failed_signals_during_a_restart_are_found() {
        let attempt = |millis, outcome| Op {
            outcome,
            ..done("signals", "number", millis * MILLI, json!({ "n": 1 }), Value::Null)
        };
        let violations = |retry| {
            let history = history(vec![attempt(100, Outcome::Info), retry], Vec::new());
            check(&[struck(Kind::Restart, &[])], &history).violations.len()
        };
        assert_eq!(violations(attempt(350, Outcome::Ok)), 0);
        assert_eq!(violations(attempt(450, Outcome::Ok)), 1);
        assert_eq!(violations(attempt(200, Outcome::Info)), 1);
        assert_eq!(violations(attempt(1100, Outcome::Ok)), 0, "it waited for the starting node");
        assert_eq!(violations(Op { node: 2, ..attempt(1100, Outcome::Ok) }), 1);
    }
}
