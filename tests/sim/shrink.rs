//! Reduces a failing list of steps (delta debugging) until no step can be left out.

use crate::{Trial, Violation};

/// Maximum runs for reducing one failure.
const TRIES_MAX: usize = 3000;
/// Length up to which the invariants are checked after every step.
const CHECK_ALWAYS_MAX: usize = 300;

/// Returns the shortest list found that violates the same invariant, and its violation.
pub fn shrink(trial: &Trial, violation: &Violation) -> (Trial, Violation) {
    let mut best = (trial.clone(), violation.clone());
    let mut tries = 0;
    // First cut the list at the violation.
    for check_every in [16, 1] {
        let trial = Trial { check_every, ..best.0.clone() };
        let verdict = trial.run();
        if let Err(found) = verdict.result
            && found.invariant == violation.invariant
        {
            let steps = trial.steps[..verdict.steps].to_vec();
            best = (Trial { steps, ..trial }, found);
        }
    }
    let mut chunk = best.0.steps.len() / 2;
    while chunk > 0 && tries < TRIES_MAX {
        let mut at = 0;
        let mut any = false;
        while at < best.0.steps.len() && tries < TRIES_MAX {
            tries += 1;
            match without(&best.0, at, chunk, violation.invariant) {
                Some(shorter) => {
                    best = shorter;
                    any = true;
                }
                None => at += chunk,
            }
        }
        chunk = if any && chunk == 1 { 1 } else { chunk / 2 };
    }
    best
}

/// Returns the trial without some steps if it still violates the same invariant.
fn without(trial: &Trial, at: usize, count: usize, invariant: &str) -> Option<(Trial, Violation)> {
    let mut steps = trial.steps.clone();
    steps.drain(at..(at + count).min(trial.steps.len()));
    let check_every = if steps.len() <= CHECK_ALWAYS_MAX { 1 } else { 16 };
    let shorter = Trial { steps, check_every, ..trial.clone() };
    let verdict = shorter.run();
    let found = verdict.result.err().filter(|found| found.invariant == invariant)?;
    let steps = shorter.steps[..verdict.steps].to_vec();
    Some((Trial { steps, ..shorter }, found))
}
