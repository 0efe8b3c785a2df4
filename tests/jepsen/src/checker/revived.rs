//! Checks a cluster restored to a point in time: it has every event up to that time and no later client signal, and its
//! shards are consistent with each other, so that its workflows finish correctly.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{accounts, children, closes, lists};
use crate::history::{Event, History, Run};

/// Event types that may be stored later than their timestamp, together with the following event.
const STORED_LATER: [&str; 3] = ["WorkflowTaskScheduled", "WorkflowTaskStarted", "ActivityTaskStarted"];
/// Signals that only the clients of the original cluster send.
const OF_CLIENTS: [&str; 2] = ["number", "transfer"];

/// Returns the violations in the restored cluster. The other checkers have already verified `original`.
pub fn check(original: &History, revived: &History, moment: i64) -> Vec<String> {
    check_within(original, revived, moment..=moment)
}

/// Like `check`, for a moment that is only known to lie within a range.
pub fn check_within(original: &History, revived: &History, moments: RangeInclusive<i64>) -> Vec<String> {
    let (moment, latest) = moments.into_inner();
    let runs: BTreeMap<&str, &Run> = revived.runs.iter().map(|run| (run.run_id.as_str(), run)).collect();
    let mut wrong = Vec::new();
    for run in &original.runs {
        let earlier = run.events.iter().take_while(|event| event.time <= moment);
        let Some(last) = earlier.filter(|event| !STORED_LATER.contains(&event.kind.as_str())).last() else { continue };
        // An event's fingerprint covers all earlier events, so comparing the last event is enough.
        let is_same = |event: &Event| event.id == last.id && event.text("print") == last.text("print");
        if !runs.get(run.run_id.as_str()).is_some_and(|run| run.events.iter().any(is_same)) {
            wrong.push(format!("{} lacks its events up to {} ({}), from before {moment}", run.key, last.id, last.kind));
        }
    }
    for run in &revived.runs {
        let late = run.events.iter().find(|event| event.time > latest && OF_CLIENTS.contains(&event.text("name")));
        wrong.extend(late.map(|event| format!("{} has event {}, a signal from after {moment}", run.key, event.id)));
    }
    let others = [accounts::check, children::check, closes::check, lists::check].map(|check| check(revived));
    let violations = others.iter().flat_map(|checked| &checked.violations);
    wrong.extend(violations.map(|violation| format!("{}: {}", violation.key, violation.what)));
    wrong
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::checker::testing::{history, run};

    #[test]
    fn a_restore_has_all_events_up_to_its_time_and_none_after() {
        let with = |signals: usize| {
            let events = vec![("WorkflowExecutionSignaled", json!({ "name": "number" })); signals];
            history(Vec::new(), vec![run("signals", "Running", &events)])
        };
        let wrong = |signals| {
            check(&with(4), &with(signals), 1_500_000_000)
                .into_iter()
                .filter(|what| what.contains("1500000000"))
                .count()
        };
        assert_eq!([1, 2, 3].map(wrong), [1, 0, 1]);
    }
}
