//! Folding a run's history gives its stored state.

use statemachine::testing::fold;
use statemachine::MemoryKv;

use super::Subject;
use crate::{require, Checked};

pub fn check(run: &Subject<'_>, kv: &MemoryKv) -> Checked {
    let Err(what) = fold::check_run(kv, run.row) else { return Ok(()) };
    // The state machine compares with `==`, so a state that contains NaN differs from itself. Compare the two states
    // printed in its error message instead.
    let shown: Vec<_> = what.lines().rev().collect();
    let is_same = matches!(shown[..], [stored, "and stored is", folded, ..] if stored == folded);
    require(is_same, "folded", || what.clone())
}
