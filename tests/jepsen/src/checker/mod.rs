//! The checkers, one property per file.
//!
//! A checker is a pure function of the recorded client operations and of the final reads from the healed cluster. It
//! does no I/O, so `jep check FOLDER` can run all checkers again on the files of a finished run.
//!
//! Every checker counts the things it compared. A checker that compared nothing has proved nothing, and the run is then
//! a harness failure instead of a pass. So is a run in which a checker left something undecided.

mod accounts;
mod batches;
mod chains;
mod children;
mod closes;
mod dates;
mod digests;
pub mod failover;
mod limits;
mod lists;
mod nexus;
pub mod progress;
mod reads;
mod register;
pub mod revived;
mod rollout;
mod schedules;
mod sdk;
mod settled;
mod signals;
mod steps;
mod timers;
mod troubles;
mod updates;
pub mod wgl;

#[cfg(test)]
pub mod testing;

use crate::history::History;
use crate::verdict::Checked;
use crate::workload::sdk::Language;

/// The time from each fault's start until the cluster was healthy again, in nanoseconds since the epoch.
pub type Outages = Vec<(i64, i64)>;

pub fn all(history: &History, outages: &Outages) -> Vec<Checked> {
    vec![
        signals::check(history),
        reads::check(history),
        register::check(history),
        steps::check(history),
        timers::check(history, outages),
        updates::check(history),
        dates::check(history),
        accounts::check(history),
        children::check(history),
        chains::check(history),
        schedules::check(history, outages),
        batches::check(history),
        rollout::check(history),
        limits::check(history),
        nexus::check(history),
        troubles::check(history),
        closes::check(history),
        lists::check(history),
        digests::check(history),
        sdk::check(history, Language::Python),
        sdk::check(history, Language::Go),
    ]
}

/// Returns why these results are no pass even without a violation: a `required` checker compared nothing, or any
/// checker left something undecided.
pub fn unproven(checked: &[Checked], required: &[&str]) -> Vec<String> {
    let mut reasons = Vec::new();
    for name in required {
        if !checked.iter().any(|checked| checked.checker == *name && checked.compared > 0) {
            reasons.push(format!("the checker `{name}` compared nothing"));
        }
    }
    for Checked { checker, undecided, .. } in checked {
        reasons.extend(undecided.iter().map(|what| format!("the checker `{checker}` is undecided: {what}")));
    }
    reasons
}
