//! Folding a run's history gives its stored state.

use proto::temporal::api::history::v1::history_event::Attributes;
use statemachine::tables::RunKey;
use statemachine::testing::fold;

use super::Subject;
use crate::shard::Shard;
use crate::{Checked, require};

pub fn check(run: &Subject<'_>, key: RunKey, shard: &Shard) -> Checked {
    let Err(what) = fold::check_run(&shard.kv, run.row) else { return Ok(()) };
    // A shard that is still in format 2 ignores the version that a child inherits, while the fold uses today's format.
    if inherits_version(run) && shard.early_runs.iter().any(|early| early.ends_with(&key.run)) {
        return Ok(());
    }
    // The state machine compares with `==`, so a state that contains NaN differs from itself. Compare the two states
    // printed in its error message instead.
    let shown: Vec<_> = what.lines().rev().collect();
    let is_same = matches!(shown[..], [stored, "and stored is", folded, ..] if stored == folded);
    require(is_same, "folded", || what.clone())
}

fn inherits_version(run: &Subject<'_>) -> bool {
    matches!(run.events.first().and_then(|event| event.attributes.as_ref()), Some(Attributes::WorkflowExecutionStartedEventAttributes(started))
        if started.inherited_pinned_version.is_some() || started.inherited_auto_upgrade_info.is_some())
}
