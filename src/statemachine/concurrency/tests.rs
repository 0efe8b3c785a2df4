//! Tests what `testscripts/concurrency.txt` cannot show.

use super::op::Kind;
use super::*;
use crate::testing::harness::Mode;
use crate::testing::{Harness, script, scripts_test};

/// The harness checks the holders after every op. Eager starts and cancel requests end differently under a limit.
#[test]
fn no_script_leaks_a_place() {
    let differs =
        |line: &str| line.contains("eager") || ["cancel", "format"].contains(&line.split(' ').next().unwrap_or(line));
    let scripts = scripts_test::scripts().into_iter().filter(|(_, text)| !text.lines().any(differs));
    let outputs = scripts.map(|(_, text)| {
        script::run(&format!("limit T\n{}", text.replace("\ncomplete", "\nholders\ncomplete")), Mode::Plain)
    });
    assert!(outputs.filter(|output| output.contains(" holds ")).count() > 20);
}

#[test]
fn a_late_op_cannot_bring_back_an_earlier_fence() {
    let mut harness = Harness::default();
    let queue = queue_of(&harness.namespace.id, "q", "T");
    let mut after = |kind| {
        harness.propose(to_op(&queue, kind));
        tables::fence(&harness.kv, &queue).expect("no fault").map(|fence| (fence.version, fence.epoch, fence.node))
    };
    let copy = |replaces, version| Kind::Copy(CopyTypes { replaces, version, workflow_types: vec!["T".into()] });
    let begin = |version, epoch, node| Kind::BeginEpoch(BeginEpoch { version, epoch, node });
    assert_eq!(after(begin(1, 5, 1)), None);
    let adopted = |version| Kind::Adopt(Adopt { version, is_finished: true, ..Default::default() });
    for kind in [copy(None, 1), begin(1, 5, 1), adopted(2), begin(1, 5, 1), adopted(1)] {
        assert_eq!(after(kind), Some((1, 0, 0)));
    }
    for kind in [begin(1, 5, 1), begin(1, 4, 2), begin(1, 5, 2), copy(None, 7)] {
        assert_eq!(after(kind), Some((1, 5, 1)));
    }
    for kind in [copy(Some(1), 2), begin(1, 6, 1)] {
        assert_eq!(after(kind), Some((2, 0, 0)));
    }
}

#[test]
fn a_place_is_taken_no_earlier_than_another_shard_has_freed_it() {
    let mut harness = Harness::default();
    let task = Some(TaskRef { counted_at: harness.now + 5, ..Default::default() });
    let proposal = harness.proposal(crate::op::op::Kind::StartTask(crate::op::StartTask { task, poller: None }));
    assert_eq!(crate::shard_row_for(&proposal, Default::default()).expect("no fault").time, harness.now + 5);
}
