//! Signals and reads of a workflow are linearizable. A read returns every signal that was acknowledged or returned by another read before
//! it started. A signal that was acknowledged before another was sent precedes it in the history.

use sim::{Checked, require};

use crate::history::{History, Reading, Workflow};

const NAME: &str = "linearizable";

/// Checks the result of a read.
pub fn read(history: &mut History, reading: &Reading, signals: &[String]) -> Checked {
    let workflow = &reading.workflow;
    let due = |call: &crate::history::Call| {
        call.workflow == *workflow && call.answered.is_some_and(|answered| answered < reading.invoked)
    };
    let mut acknowledged = history.calls.iter().filter(|(_, call)| due(call)).map(|(name, _)| name);
    let missing = acknowledged.find(|name| !signals.contains(name));
    require(missing.is_none(), NAME, || format!("a read of {workflow:?} lacks {missing:?}: {signals:?}"))?;
    require(signals.len() >= reading.known, NAME, || {
        format!("a read of {workflow:?} returned {} signals, but an earlier one {}", signals.len(), reading.known)
    })?;
    let longest = history.longest.entry(workflow.clone()).or_default();
    let shared = longest.len().min(signals.len());
    require(longest[..shared] == signals[..shared], NAME, || {
        format!("{workflow:?} was read as {longest:?} and as {signals:?}")
    })?;
    if signals.len() > longest.len() {
        *longest = signals.to_vec();
    }
    Ok(())
}

/// Checks the complete list of a workflow's signals at the end of the run.
pub fn order(history: &History, workflow: &Workflow, signals: &[String]) -> Checked {
    let mut latest: Option<(&String, u64)> = None;
    for name in signals {
        let Some(call) = history.calls.get(name) else { continue };
        if let (Some((before, invoked)), Some(answered)) = (latest, call.answered) {
            require(answered > invoked, NAME, || {
                format!("{workflow:?}: {name} was acknowledged before {before} was sent, and is after it")
            })?;
        }
        if latest.is_none_or(|(_, invoked)| invoked < call.invoked) {
            latest = Some((name, call.invoked));
        }
    }
    Ok(())
}
