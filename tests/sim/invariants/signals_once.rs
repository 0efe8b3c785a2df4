//! An acknowledged signal is exactly once in the history or in the buffered events of its run.

use std::collections::BTreeMap;

use proto::temporal::api::history::v1::HistoryEvent;
use proto::temporal::api::history::v1::history_event::Attributes;
use statemachine::op::op::Kind;

use super::Subject;
use crate::ledger::Ledger;
use crate::{Checked, require};

const NAME: &str = "signals_once";

/// Name prefix of the signals that workflows send.
pub const EXTERNAL: &str = "external";

pub fn name(event: &HistoryEvent) -> Option<&str> {
    match &event.attributes {
        Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) => Some(&a.signal_name),
        _ => None,
    }
}

/// Remembers the signal of a request that is repeated after other requests.
pub fn note_repeated(ledger: &mut Ledger, kind: &Kind) {
    if let Kind::SignalWorkflow(op) = kind {
        ledger.repeated_signals.extend(op.request.as_ref().map(|request| request.signal_name.clone()));
    } else if let Kind::SignalWithStart(op) = kind {
        ledger.repeated_signals.extend(op.request.as_ref().map(|request| request.signal_name.clone()));
    }
}

pub fn check(run: &Subject<'_>, ledger: &Ledger) -> Checked {
    let mut found: BTreeMap<&str, u32> = BTreeMap::new();
    let held_back = run.rows.buffered.iter().filter_map(|row| row.event.as_ref());
    for name in run.events.iter().chain(held_back).filter_map(name) {
        *found.entry(name).or_default() += 1;
    }
    // A signal may appear twice after a reset: a very late retry may reach a second run of the chain, and the reset
    // reapplies the signals of both runs.
    let is_merged = |name: &str| {
        run.row.kept_event_id != 0 && (name.starts_with(EXTERNAL) || ledger.repeated_signals.contains(name))
    };
    let twice = found.iter().find(|(name, count)| **count > 1 && !is_merged(name));
    require(twice.is_none(), NAME, || format!("{}: {twice:?}", run.name()))?;
    let acknowledged = ledger.signals.get(&run.row.run_id);
    let lost = acknowledged.into_iter().flatten().find(|name| !found.contains_key(name.as_str()));
    require(lost.is_none(), NAME, || format!("{}: the acknowledged signal {lost:?} is lost", run.name()))
}
