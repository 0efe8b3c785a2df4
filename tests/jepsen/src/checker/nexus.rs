//! Checks that every Nexus operation has exactly one outcome, which is a result that its handler gave, and that all
//! attempts of an operation had the request id of its Scheduled event.

use std::collections::BTreeMap;

use serde_json::json;

use crate::history::{Event, History, Op, Run};
use crate::verdict::Checked;
use crate::workload::nexus::NAME;

pub fn check(history: &History) -> Checked {
    let mut checked = Checked::new(NAME);
    let mut replies: BTreeMap<String, Vec<&Op>> = BTreeMap::new();
    for reply in history.of(NAME).filter(|op| op.f == "reply") {
        replies.entry(reply.input["operation"].to_string()).or_default().push(reply);
    }
    for run in history.runs_of(NAME) {
        for scheduled in run.events.iter().filter(|event| event.kind == "NexusOperationScheduled") {
            checked.compared += 1;
            let replies = replies.get(&scheduled.facts["input"].to_string()).map_or(&[][..], Vec::as_slice);
            if let Some(mistake) = mistake(run, scheduled, replies) {
                checked.violation(&run.key, format!("the operation of event {} {mistake}", scheduled.id));
            }
        }
    }
    checked
}

fn mistake(run: &Run, scheduled: &Event, replies: &[&Op]) -> Option<String> {
    let is_about =
        |event: &&Event| event.kind.starts_with("NexusOperation") && event.facts["scheduled"] == scheduled.id;
    let events: Vec<_> = run.events.iter().filter(is_about).collect();
    let kinds: Vec<_> = events.iter().map(|event| event.kind.trim_start_matches("NexusOperation")).collect();
    let result = events.last().map(|last| &last.facts["result"]);
    let (expected, was_given): (&[&str], _) = match scheduled.text("operation") {
        "sync" => (&["Completed"], replies.iter().any(|reply| Some(&reply.input["value"]) == result)),
        _ => (&["Started", "Completed"], result == Some(&json!("child"))),
    };
    if kinds != expected {
        return Some(format!("has the events {kinds:?}"));
    }
    if let Some(other) = replies.iter().find(|reply| reply.key != scheduled.text("request")) {
        return Some(format!("was sent with another request id: {}", other.line()));
    }
    (!was_given).then(|| format!("has the result {result:?}, which no handler gave"))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::checker::testing::{done, history, run};

    fn violations(request_id: &str, results: &[&str]) -> usize {
        let reply = done(NAME, "reply", 1, json!({ "operation": "w/0", "value": "given" }), Value::Null);
        let mut events =
            vec![("NexusOperationScheduled", json!({ "operation": "sync", "input": "w/0", "request": "r" }))];
        events.extend(
            results.iter().map(|result| ("NexusOperationCompleted", json!({ "scheduled": 1, "result": result }))),
        );
        check(&history(vec![Op { key: request_id.into(), ..reply }], vec![run(NAME, "Completed", &events)]))
            .violations
            .len()
    }

    #[test]
    fn an_operation_has_one_outcome_from_its_handler() {
        assert_eq!(violations("r", &["given"]), 0);
        assert_eq!(violations("r", &[]), 1, "no outcome");
        assert_eq!(violations("r", &["given", "given"]), 1, "two outcomes");
        assert_eq!(violations("r", &["invented"]), 1, "another result");
        assert_eq!(violations("other", &["given"]), 1, "another request id");
    }
}
