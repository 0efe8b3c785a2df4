//! Lists what an operator's refusal of a log entry may set back.

use std::collections::BTreeSet;

use statemachine::op::{op::Kind, Proposal};
use statemachine::quarantine::{self, describe, Subject};
use statemachine::{deadline, time};

use super::Router;
use crate::raft::Group;
use crate::storage::blocking;

/// Maximum size of the list.
const LIST_BYTES_MAX: usize = 1 << 20;
/// Maximum number of deadlines that are read for it.
const DEADLINES_MAX: usize = 16_384;

#[derive(Default)]
struct List {
    lines: BTreeSet<String>,
    bytes: usize,
}

impl Router {
    /// Names the subjects of the log's entries from `index` on, and those of the deadlines that their Ticks may have fired. Only their
    /// changes can be lost, and any of them can: without the entry, later Ticks may fire other timers.
    pub(super) fn at_risk(&self, group: &Group, index: u64) -> String {
        let mut list = List::default();
        let rest = match blocking::in_place(|| self.list_at_risk(group, index, &mut list)) {
            Err(error) => format!("\n  and perhaps further ones: {error}"),
            Ok(false) => "\n  and further ones, which are too many to list".into(),
            Ok(true) if list.lines.is_empty() => return String::new(),
            Ok(true) => String::new(),
        };
        let lines: String = list.lines.into_iter().collect();
        format!(
            "if a missing node had applied the entry, these may be set back, and repeat activities, signals and the starts of children; \
             check their parents, their children and the receivers of their signals too:{lines}{rest}"
        )
    }

    /// Returns whether the list is complete.
    fn list_at_risk(&self, group: &Group, index: u64, list: &mut List) -> anyhow::Result<bool> {
        let mut last_tick = None;
        group.failed_entries().visit_log(index, |proposal| {
            last_tick = last_tick.max(time_of_tick(&proposal));
            quarantine::named_by(&proposal).iter().for_each(|subject| self.add_to(list, subject));
            list.bytes < LIST_BYTES_MAX
        })?;
        let has_all_deadlines = match last_tick {
            // A shard's time may be a little ahead of its leader's.
            Some(now) => {
                deadline::visit_due(&group.snapshot(), now.saturating_add(time::SECOND), DEADLINES_MAX, |subject| {
                    self.add_to(list, &subject)
                })?
            }
            None => true,
        };
        Ok(has_all_deadlines && list.bytes < LIST_BYTES_MAX)
    }

    fn add_to(&self, list: &mut List, subject: &Subject) {
        let line = format!("\n  {} in namespace {:?}", describe(subject), self.directory.namespace_of(subject));
        let length = line.len();
        if list.bytes < LIST_BYTES_MAX && list.lines.insert(line) {
            list.bytes += length;
        }
    }
}

fn time_of_tick(proposal: &Proposal) -> Option<i64> {
    let is_tick = matches!(proposal.op.as_ref()?.kind, Some(Kind::Tick(_)));
    proposal.stamp.as_ref().filter(|_| is_tick).map(|stamp| stamp.now)
}
