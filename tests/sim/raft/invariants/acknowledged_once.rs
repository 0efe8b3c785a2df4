//! An acknowledged signal is in its workflow's history exactly once, and an unacknowledged signal at most once.

use std::collections::BTreeSet;

use sim::{Checked, require};

use crate::history::{History, Workflow};

const NAME: &str = "acknowledged_once";

/// Checks the complete list of a workflow's signals at the end of the run.
pub fn check(history: &History, workflow: &Workflow, signals: &[String]) -> Checked {
    let mut found = BTreeSet::new();
    for name in signals {
        require(found.insert(name), NAME, || format!("{workflow:?} has {name} twice"))?;
        let sent = history.calls.get(name).is_some_and(|call| call.workflow == *workflow);
        require(sent, NAME, || format!("{workflow:?} has {name}, which was never sent to it"))?;
    }
    let acknowledged = history.calls.iter().filter(|(_, call)| call.workflow == *workflow && call.answered.is_some());
    let lost = acknowledged.map(|(name, _)| name).find(|name| !found.contains(name));
    require(lost.is_none(), NAME, || format!("{workflow:?}: the acknowledged signal {lost:?} is lost"))
}
